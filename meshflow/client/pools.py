"""Reads the pools of a mesh for those who show them."""

from collections.abc import Sequence
from contextlib import suppress
from typing import TYPE_CHECKING

from meshflow.errors import StoreUnavailable
from meshflow.ids import POOLS
from meshflow.protocol.requests import ListRuns
from meshflow.session.connection.mesh import Mesh, NoMesh, OutdatedNodes
from meshflow.session.runs.explanation import store_error_of
from meshflow.views.nodes import NodeReport, Problem

if TYPE_CHECKING:
    from meshflow.views.pools import PoolReport


def pools_of(mesh: Mesh, nodes: Sequence[NodeReport]) -> tuple[list["PoolReport"], list[Problem]]:
    """The pools of a mesh with these nodes, and their problems; none while the store does not answer."""
    with suppress(StoreUnavailable, NoMesh, OutdatedNodes):
        if not store_error_of(nodes) and (records := mesh.perform([ListRuns(parent=POOLS)])[0]):
            from meshflow.protocol.pools import pools_in  # Few meshes have pools.
            from meshflow.views.pools import pool_problems, pool_reports

            reports = pool_reports([pool for _, pool in pools_in(records)], nodes)
            return reports, pool_problems(reports)
    return [], []
