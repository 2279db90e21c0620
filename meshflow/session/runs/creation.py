"""Converts a packed workflow to the requests that save its run in the store.

Invariant: the record of the run is written last, so a visible run is complete.
"""

import time
from collections.abc import Iterator
from contextlib import contextmanager
from typing import TYPE_CHECKING
from weakref import WeakKeyDictionary

from meshflow.core.run.provenance import instant
from meshflow.core.upkeep.code import UNUSED_S, save_requests
from meshflow.errors import StoreUnavailable, UsageError
from meshflow.ids import RunId
from meshflow.packing.submission import Submission
from meshflow.passwords import hide_passwords
from meshflow.protocol import wire
from meshflow.protocol.catalog import mark_used
from meshflow.protocol.graph import WorkflowSpec
from meshflow.protocol.records import RunRecord
from meshflow.protocol.requests import CreateRun, Pickled, PutBlob, Refused, Request
from meshflow.session.connection.mesh import NoMesh
from meshflow.session.runs.project_runs import folders_of
from meshflow.session.runs.tracing import current_traceparent
from meshflow.sources.snapshot import Snapshot

if TYPE_CHECKING:
    from meshflow.session.runs.session import Session

_MAX_ARGUMENT_BYTES = 4096
"""For a larger argument, the record of a run contains only a description."""

_MAX_SETTINGS_BYTES = 32 * 1024
"""The same for a dictionary or an object, which may hold a whole file of `--params`."""

_MAX_INLINE_BYTES = 4 * 1024 * 1024
"""If the blobs are larger than this together, they are sent one by one before their run, to keep messages small."""

_noted_at: "WeakKeyDictionary[Session, dict[str, float]]" = WeakKeyDictionary()
"""When each client last reported to its store that a run needs a snapshot, by snapshot."""


def creation_requests(
    submission: Submission,
    run: RunId,
    wall_at: float,
    *,
    start_at: float | None = None,
    part_of: RunId | None = None,
    keep_going: bool = False,
    user: str = "",
) -> tuple[RunRecord, list[Request]]:
    """The record of a new run, and the requests that create it, to be performed in order. `start_at`: the wall clock
    time before which the run does not start; None: it starts at once. `part_of`: the run of flows that starts it."""
    spec = submission.spec
    record = RunRecord(
        run=run,
        name=spec.name,
        workflow=spec.name,
        queue=spec.queue,
        created_at=wall_at,
        arguments={name: _abbreviate(value) for name, value in submission.arguments.items()},
        start_at=start_at,
        part_of=part_of,
        has_parts=submission.has_parts,
        snapshot="" if submission.snapshot is None else submission.snapshot.name,
        source=submission.source,
        trace=current_traceparent(),
        keep_going=keep_going,
        user=user,
        folders=folders_of(spec, submission.source),
    )
    meta = {"name": spec.name, "queue": spec.queue, "start_time": instant(wall_at)}
    document: dict[str, object] = {"meta": meta, "data": submission.arguments}
    blobs = {f"dag/{name}": wire.encode(definition) for name, definition in submission.dags.items()}
    uploads: list[Request] = []
    if sum(map(len, blobs.values())) > _MAX_INLINE_BYTES:
        uploads = [PutBlob(run, key, data) for key, data in blobs.items()]
        blobs = {}
    return record, [*uploads, CreateRun(record, {"workflow": wire.encode(spec), **blobs}, document)]


def check_same(id: str, stored: RunRecord, new: RunRecord, submission: Submission, stored_spec: object) -> None:
    """Check that a submission repeats the one that has made the run with this `id`. Defaults may differ: one may be
    today's date. `stored_spec` is the blob with its `WorkflowSpec`.

    Raises:
        UsageError: it is of another workflow, or has other arguments, or its relative paths start elsewhere.
    """
    submitted = submission.spec.submitted
    given = new.arguments if submitted is None else submitted.given
    before, now = ({name: wire.encode_value(each.arguments.get(name)) for name in given} for each in (stored, new))
    if stored.workflow != new.workflow:
        difference = f"of the workflow {stored.workflow!r}"
    elif other := [name for name in given if before[name] != now[name]]:
        difference = hide_passwords(f"with {other[0]}={stored.arguments.get(other[0])!r:.80}")
    elif (
        submitted is not None
        and submitted.folder
        and (folder := _base_folder(stored_spec)) not in ("", submitted.folder)
    ):
        difference = f"whose relative paths start at {folder}"
    else:
        return
    raise UsageError(f"the id {id!r} is that of run {stored.run}, {difference}; give this submission another id")


def _base_folder(spec: object) -> str:
    submitted = wire.decode(WorkflowSpec, spec).submitted if isinstance(spec, bytes) else None
    return "" if submitted is None else submitted.folder


def save_code(client: "Session", submission: Submission) -> None:
    """Save the modules that the code of a workflow imports in the store. Raises: as `save_snapshot`."""
    if submission.snapshot is not None:
        save_snapshot(client, submission.snapshot)


def save_snapshot(client: "Session", snapshot: Snapshot) -> None:
    """Save the files from which code imports in the store, unless it has them.

    Raises:
        SnapshotOutdated: one of them has just been changed.
        UsageError: the store refuses them.
        NoMesh, StoreUnavailable: the mesh or its store did not answer.
    """
    now, noted_at = time.time(), _noted_at.setdefault(client, {})
    if now - noted_at.get(snapshot.name, 0.0) < UNUSED_S / 2:
        return
    if not client.ask(mark_used(RunId(snapshot.name), now)):
        for request in save_requests(snapshot.name, *snapshot.pack(), now):
            if isinstance(answer := client.ask(request), Refused):
                raise UsageError(f"the code of this program cannot be stored: {answer.reason}")
    noted_at[snapshot.name] = now


def _abbreviate(value: object) -> object:
    """The form of an argument in the record of a run, which is read for every list of runs. Tasks find the complete
    value in the document."""
    size_bytes = len(wire.encode_value(value))
    max_bytes = _MAX_SETTINGS_BYTES if isinstance(value, dict | Pickled) else _MAX_ARGUMENT_BYTES
    return value if size_bytes <= max_bytes else f"<{type(value).__name__.lower()}, {size_bytes} bytes>"


@contextmanager
def run_id_in_errors(run: RunId) -> Iterator[None]:
    """Add a note to errors while a run is being created: the mesh may have accepted the run."""
    try:
        yield
    except (NoMesh, StoreUnavailable) as problem:
        problem.message += (
            f"; run {run} may have been accepted, so check this before you try again: meshflow status {run}"
        )
        raise
