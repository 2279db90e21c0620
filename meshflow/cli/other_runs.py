"""Notices runs of one pipeline that work in the same folder at the same time.

Each such run gets its own files, but runs the steps that the other has not finished, and the folder keeps the outputs
that were saved last. Private nodes do not see each other's open runs, so `meshflow run` uses file locks. Each lock is
one byte of a single empty file, and ends with its process.
"""

import os
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from hashlib import blake2b
from typing import IO, TYPE_CHECKING

from meshflow.cli.base import hint
from meshflow.errors import MeshflowError
from meshflow.network.folder import state_folder, state_path
from meshflow.network.private import BadFolder
from meshflow.protocol import wire
from meshflow.protocol.graph import Tasks, WorkflowSpec
from meshflow.protocol.records import State
from meshflow.protocol.requests import GetBlob, ListRuns
from meshflow.sources.script import current_folder
from meshflow.system.platforms import IS_LINUX, fcntl
from meshflow.views.references import WaitTimeout

if TYPE_CHECKING:
    from meshflow.packing.submission import Submission
    from meshflow.session.runs.handle import RunHandle
    from meshflow.session.runs.part import Part

_LOCK_FILE = "pipelines.lock"
_POLL_S = 0.1
_MAX_RUNS = 20
_CONSEQUENCE = "steps that both runs need may run twice, and its older results may replace those of this run"


@contextmanager
def after_identical_runs(
    mesh: str, submission: "Submission", part: "Part", timeout_s: float | None, *, is_remote: bool
) -> Iterator[None]:
    """Wait while another command runs the same tasks with the same arguments in this folder. Another run of the
    script, such as one of a parameter sweep, only causes a note; on a remote mesh, that is left to
    `note_other_run`. Without file locks, nothing is noticed.

    Raises:
        WaitTimeout: the other command has not ended in time.
    """
    if not IS_LINUX or not _has_receipts(submission):
        yield
        return
    from meshflow.system.file_locks import lock_folder  # `submit` does not need it.

    script = current_folder(), submission.source
    tasks = [shape.fingerprint for dag in submission.dags.values() for shape in Tasks.of(dag.spec.tasks).shapes]
    work = _offset(script, tasks, sorted(submission.arguments.items()), part)
    with ExitStack() as opened:
        with suppress(OSError, BadFolder):
            if is_remote:  # No node has created it.
                lock_folder(state_folder(mesh, os.environ)).mkdir(parents=True, exist_ok=True)
            file = opened.enter_context(open(lock_folder(state_path(mesh, os.environ)) / _LOCK_FILE, "a+b"))
            if not _try_lock(file, work):
                hint("note: another `meshflow run` is doing the same work in this folder; waiting to use its results")
                _await_lock(file, work, timeout_s)
            if not _try_lock(file, _offset(script)) and not is_remote:
                hint(
                    f"note: another `meshflow run` of this workflow is running in this folder; {_CONSEQUENCE}; "
                    "if it is outdated, stop it"
                )
            fcntl.lockf(file, fcntl.LOCK_SH, 1, _offset(script))
        yield


def _has_receipts(submission: "Submission") -> bool:
    kinds = (kind for dag in submission.dags.values() for kind in Tasks.of(dag.spec.tasks).kinds())
    return any(kind.has_files and kind.has_cache for kind in kinds)


def _offset(*key: object) -> int:
    return int.from_bytes(blake2b(ascii(key).encode(), digest_size=7).digest())


def _try_lock(file: IO[bytes], offset: int) -> bool:
    try:
        fcntl.lockf(file, fcntl.LOCK_EX | fcntl.LOCK_NB, 1, offset)
    except (BlockingIOError, PermissionError):
        return False
    return True


def _await_lock(file: IO[bytes], offset: int, timeout_s: float | None) -> None:
    began_at = time.monotonic()
    while not _try_lock(file, offset):
        if timeout_s is not None and time.monotonic() - began_at > timeout_s:
            raise WaitTimeout(f"nothing was started, because the other run did not end within {timeout_s:g} s")
        time.sleep(_POLL_S)


def _note_abandoned_runs(run: "RunHandle") -> None:
    """A run whose command has ended waits for the folder of this client."""
    with suppress(MeshflowError):
        records = run.session.ask(ListRuns(is_open=True, workflows_only=True, limit=_MAX_RUNS))
        assert isinstance(records, tuple)
        for other in records:
            is_alike = other.run != run.id and (other.user, other.folders) == (run.record.user, run.record.folders)
            if is_alike and other.start_at is None:
                hint(f"note: run {other.run} of this folder has not ended; to end it: meshflow cancel {other.run}")


def note_other_run(run: "RunHandle", submission: "Submission") -> None:
    """Print a note if the mesh is running the same workflow for this folder already."""
    if run.session._own_folders.is_needed_by(run.id):
        _note_abandoned_runs(run)
        return
    if not _has_receipts(submission):
        return
    with suppress(MeshflowError):  # The run was accepted, so its id must still be printed.
        ask = run.session.ask
        records = ask(ListRuns(is_open=True, workflows_only=True, workflow=run.record.workflow, limit=_MAX_RUNS))
        assert isinstance(records, tuple)
        for other in records:
            is_active = other.run != run.id and (other.state is State.RUNNING or other.start_at is None)
            if is_active and isinstance(spec := ask(GetBlob(other.run, "workflow")), bytes):
                placement = wire.decode(WorkflowSpec, spec).placement
                if placement is not None and placement.folder == current_folder():
                    hint(
                        f"note: run {other.run} of this workflow and folder has not ended; {_CONSEQUENCE}; "
                        f"if it is outdated: meshflow cancel {other.run}"
                    )
                    return
