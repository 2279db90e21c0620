"""Ends the wait of a task for a run when the task is asked to stop."""

import os
import select
from collections.abc import Iterator
from contextlib import contextmanager
from threading import Thread

from meshflow.ids import RunId
from meshflow.models.signal import TaskSignal
from meshflow.protocol.records import Stop
from meshflow.session.connection.task_slot import released_slot
from meshflow.session.runs.handle import RunHandle
from meshflow.session.runs.session import Session

CANCELLED = "the run of flows was cancelled"
"""The reason for the end of the flows in a cancelled run of flows."""


@contextmanager
def propagate_stop(signal: TaskSignal, client: Session, parent_run: RunId, run: RunHandle) -> Iterator[None]:
    """A context in which `run` ends as soon as the task with `signal` is asked to stop. `run` ends in the same way as
    `parent_run`, the run that contains it."""
    fileno = signal.stop_fileno()
    if fileno is None:
        yield
        return
    reader, writer = os.pipe()

    def watch() -> None:
        ready, _, _ = select.select([fileno, reader], [], [])
        if fileno in ready:
            if client.load(parent_run).stop is Stop.CANCEL:
                run.cancel(CANCELLED)
            else:
                run.stop("the run of flows was stopped")

    watcher = Thread(target=watch, daemon=True)
    watcher.start()
    try:
        yield
    finally:
        os.close(writer)
        watcher.join()
        os.close(reader)


def pause(signal: TaskSignal, seconds: float) -> bool:
    """Wait for this time without using the slot, or until the task is asked to stop. Returns whether it was asked."""
    fileno = signal.stop_fileno()
    with released_slot():
        ready, _, _ = select.select([] if fileno is None else [fileno], [], [], seconds)
    return bool(ready)
