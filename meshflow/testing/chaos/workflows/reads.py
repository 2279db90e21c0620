"""More tasks than two hosts have slots, which need the data folder and the disk of their host. Each may fail once."""

import os
import tempfile
from pathlib import Path

from meshflow.models import Dag, DataStoreDocument, MultiTaskData, TaskContext, TaskSignal
from meshflow.tasks import PythonTask
from meshflow.testing.chaos.plans import DATA_FILE, READER_COUNT
from meshflow.testing.chaos.steps import PARAMETERS, answer, noted, seed_of

parameters = PARAMETERS

_WORK_S = 0.5


def read(data: MultiTaskData, store: DataStoreDocument, signal: TaskSignal, context: TaskContext) -> None:
    """Pass on the number in the data folder, by way of a temporary file."""
    with tempfile.TemporaryFile(buffering=0, dir=os.environ["TMPDIR"]) as scratch:
        scratch.write((Path.home() / DATA_FILE).read_bytes())
        scratch.seek(0)
        data["value"] = int(scratch.read())


def add(data: MultiTaskData, store: DataStoreDocument, signal: TaskSignal, context: TaskContext) -> None:
    """Add the numbers."""
    answer(store, seed_of(store) + sum(data(f"read{number}")["value"] for number in range(READER_COUNT)))


readers = [PythonTask(f"read{number}", noted(read, work_s=_WORK_S), retries=1) for number in range(READER_COUNT)]
main = Dag("main")
main.define(dict.fromkeys(readers, PythonTask("total", noted(add))))
