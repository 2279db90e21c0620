"""Reads the pools of a mesh for those who show them."""

from collections.abc import Sequence
from contextlib import suppress
from typing import TYPE_CHECKING

from meshflow.errors import StoreUnavailable
from meshflow.protocol.catalog import POOLS, pools_in
from meshflow.session.connection.mesh import Mesh, NoMesh, OutdatedNodes
from meshflow.session.runs.explanation import store_error_of
from meshflow.views.nodes import NodeReport, Problem

if TYPE_CHECKING:
    from meshflow.views.pools import PoolReport


def pools_of(mesh: Mesh, nodes: Sequence[NodeReport]) -> tuple[list["PoolReport"], list[Problem]]:
    """The pools of a mesh with these nodes, and their problems; none while the store does not answer."""
    with suppress(StoreUnavailable, NoMesh, OutdatedNodes):
        if not store_error_of(nodes) and (found := pools_in(mesh.perform([POOLS.all()])[0])):
            from meshflow.views.pools import pool_problems, pool_reports  # Few meshes have pools.

            reports = pool_reports([each.value for each in found], nodes)
            return reports, pool_problems(reports)
    return [], []
