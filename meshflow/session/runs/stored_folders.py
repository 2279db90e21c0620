"""Reads to which folders runs and schedules are bound."""

from collections.abc import Iterable, Iterator
from contextlib import suppress

from meshflow.errors import PeerError
from meshflow.ids import RunId
from meshflow.protocol import wire
from meshflow.protocol.folders import BoundFolder
from meshflow.protocol.graph import DagDefinition, WorkflowSpec
from meshflow.protocol.requests import GetBlob
from meshflow.session.connection.mesh import Mesh


def stored_folders(mesh: Mesh, runs: Iterable[RunId]) -> Iterator[BoundFolder]:
    """The folders of these runs or schedules, and of their loaders. Unreadable definitions are left out."""
    for run in runs:
        (data,) = mesh.perform([GetBlob(run, "workflow")])
        if not isinstance(data, bytes):
            continue
        with suppress(PeerError):
            spec = wire.decode(WorkflowSpec, data)
            yield from spec.folders
            loader = mesh.perform([GetBlob(run, f"dag/{spec.loader}")])[0] if spec.loader else None
            if isinstance(loader, bytes):
                yield from wire.decode(DagDefinition, loader).spec.folders
