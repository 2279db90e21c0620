"""Stores and fetches the large data of a run's tasks and arguments (`pickling/run_data.py`)."""

from collections.abc import Mapping
from contextlib import closing
from typing import TYPE_CHECKING

from meshflow.errors import UsageError
from meshflow.ids import RunId
from meshflow.protocol import parts
from meshflow.protocol.records import Value
from meshflow.protocol.requests import PutBlob, Refused
from meshflow.session.connection.mesh import Mesh
from meshflow.store.base import perform_steps

if TYPE_CHECKING:
    from meshflow.pickling.pickler import Large
    from meshflow.pickling.run_data import Fetch
    from meshflow.session.runs.session import Session


def fetcher(client: "Session", run: RunId) -> "Fetch":
    """The function by which a program gets the data of a run."""
    return lambda key, size_bytes: client.mesh.fetch(run, Value(b"", key, size_bytes))


def save_data(mesh: Mesh, run: RunId, data: Mapping[str, "Large"], earlier: RunId | None = None) -> None:
    """Save the data of a run, before its record. What the run `earlier` has is copied within the store.

    Raises:
        UsageError: the store refuses it.
        NoMesh, StoreUnavailable: the mesh or its store did not answer.
    """
    if not data:
        return
    with closing(mesh.clone_at_store()) as direct:
        refused = perform_steps(direct, _save_all(run, data, earlier))
    if refused:
        raise UsageError(f"the data in the tasks and arguments of the workflow cannot be stored: {refused.reason}")


def _save_all(run: RunId, data: Mapping[str, "Large"], earlier: RunId | None) -> parts.Steps[Refused | None]:
    listed: list[str] = []
    for key, content in data.items():
        head = parts.Head(key, len(content)) if parts.is_in_parts(run, key, len(content)) else None
        keys = [key] if head is None else [*(part for part, _, _ in head.parts()), key]
        listed += keys
        is_copied = earlier is not None and (yield from parts.copy(run, earlier, keys))
        if not is_copied and (refused := (yield from parts.write_data(run, key, memoryview(content)))):
            return refused
    (answer,) = yield (PutBlob(run, parts.DATA_KEYS, "\n".join(listed).encode()),)
    return answer if isinstance(answer, Refused) else None
