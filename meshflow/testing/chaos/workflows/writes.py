"""A chain of tasks that write to the store, and note each write that it has answered."""

import os
import time

from meshflow.models import Dag, DataStoreDocument, MultiTaskData, TaskContext, TaskSignal
from meshflow.tasks import PythonTask
from meshflow.testing.chaos.plans import WRITER_COUNT, WRITTEN
from meshflow.testing.chaos.steps import PARAMETERS, note_write, noted

parameters = PARAMETERS

_WRITE_COUNT = 5
_PAUSE_S = 0.05


def write(data: MultiTaskData, store: DataStoreDocument, signal: TaskSignal, context: TaskContext) -> None:
    """Append values that no other execution appends. Nothing is repeated here, so an election must not show."""
    data["value"] = (data["value"] if "value" in data else store.get("seed")) + 1
    for _ in range(_WRITE_COUNT):
        value = os.urandom(6).hex()
        store.push(WRITTEN, value)
        note_write(value, context)
        time.sleep(_PAUSE_S)


def finish(data: MultiTaskData, store: DataStoreDocument, signal: TaskSignal, context: TaskContext) -> None:
    """Store the result."""
    store.set("answer", str(data["value"]))


writers = [PythonTask(f"write{number}", noted(write, is_short=True)) for number in range(WRITER_COUNT)]
main = Dag("main")
main.define(dict(zip(writers, [*writers[1:], PythonTask("tell", noted(finish, is_short=True))], strict=True)))
