"""Common functions for the tasks of all workflows: each task writes its start and its end to a file, and waits for the
store if it is unavailable.

The notes are the real events, independent of the reports of the mesh. A line is written with one call and synced before
the task continues, so it exists even if everything is killed immediately after it. The clock is the monotonic one,
which all processes of a machine share.
"""

import json
import os
import random
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any, TypeVar

from meshflow.errors import StoreUnavailable
from meshflow.models import DataStoreDocument, MultiTaskData, Option, Parameters, TaskContext, TaskSignal

FOLDER_VARIABLE = "MESHFLOW_CHAOS_FOLDER"
"""The environment variable with the folder of the notes."""

NOTES = "tasks.jsonl"

PARAMETERS = Parameters(
    [Option("seed", type=int, help="what the answer follows from"), Option("mark", type=int, help="which run this is")]
)

_SHORT_S, _LONG_S = (0.02, 0.4), (1.0, 4.0)
"""The durations of tasks. Most are short, so that there are many events. Some are longer than the time in which a
silent node is declared dead."""

_LONG_SHARE = 0.08

_RETRY_S = 90.0
"""The time for which tasks wait for the store, as a task of a user might: longer than any fault."""

_PAUSE_S = 0.25

T = TypeVar("T")
Step = Callable[[MultiTaskData, DataStoreDocument, TaskSignal, TaskContext], None]


def folder() -> Path:
    """The folder of the notes."""
    return Path(os.environ[FOLDER_VARIABLE])


def noted(step: Step, *, is_short: bool = False, work_s: float = 0.0) -> Step:
    """The same step with a note before and after it, and a pause between them: `work_s`, or else a random one."""

    def run(data: MultiTaskData, store: DataStoreDocument, signal: TaskSignal, context: TaskContext) -> None:
        with noting(context, is_short=is_short, work_s=work_s):
            step(data, store, signal, context)

    return run


@contextmanager
def noting(context: TaskContext, *, is_short: bool = False, work_s: float = 0.0) -> Iterator[None]:
    """As `noted`, for a block."""
    execution = os.urandom(6).hex()
    pause_s = work_s or random.uniform(*(_SHORT_S if is_short or random.random() >= _LONG_SHARE else _LONG_S))
    _note("start", context, execution=execution, work_s=pause_s)
    time.sleep(pause_s)
    yield
    _note("complete", context, execution=execution)


def note_folder(home: Path, context: TaskContext) -> None:
    """Note whether this host sees the submitter's home folder, which contains the project."""
    _note("folder", context, is_visible=home.exists())


def note_write(value: str, context: TaskContext) -> None:
    """Note that the store has answered the write of this value."""
    _note("write", context, value=value)


def with_retries(ask: Callable[[], T], errors: tuple[type[Exception], ...] = (StoreUnavailable,)) -> T:
    """The result of `ask`, which is repeated while it raises one of the errors `errors`, because the store is
    unavailable.

    Raises:
        StoreUnavailable, or another error in `errors`: the store is unavailable for longer than any fault.
    """
    until = time.monotonic() + _RETRY_S
    while True:
        try:
            return ask()
        except errors:
            if time.monotonic() > until:
                raise
            time.sleep(_PAUSE_S)


def seed_of(store: DataStoreDocument) -> int:
    """The argument of the run."""
    return int(with_retries(lambda: store.get("seed")))


def answer(store: DataStoreDocument, value: object) -> None:
    """Store the answer of the run."""
    with_retries(lambda: store.set("answer", str(value)))


def append(path: Path, line: str) -> None:
    """Add a line to a file that other processes also use. The line is on the disk when this returns."""
    descriptor = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_APPEND | os.O_CLOEXEC, 0o600)
    try:
        os.write(descriptor, f"{line}\n".encode())
        os.fsync(descriptor)
    finally:
        os.close(descriptor)


def starts(context: TaskContext) -> int:
    """The number of starts of this task, including this one."""
    this = ("start", context.workflow_id, _task(context))
    return sum((note["kind"], note["run"], note["task"]) == this for note in read_notes(folder()))


def read_notes(where: Path) -> list[dict[str, Any]]:
    """All notes in this folder. An incomplete note is left out, because a task may be writing it."""
    path = where / NOTES
    text = path.read_text("utf-8") if path.exists() else ""
    return [json.loads(line) for line in text.rpartition("\n")[0].splitlines()]


def _note(kind: str, context: TaskContext, **fields: object) -> None:
    note = {
        "kind": kind,
        "at": time.monotonic(),
        "run": context.workflow_id,
        "task": _task(context),
        "node": context.worker_hostname,
        **fields,
    }
    append(folder() / NOTES, json.dumps(note))


def _task(context: TaskContext) -> str:
    return f"{context.dag_name}/{context.task_name}"
