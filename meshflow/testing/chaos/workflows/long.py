"""Tasks that work through most of a fault, so that it shows if they start again."""

from meshflow.models import Dag, DataStoreDocument, MultiTaskData, TaskContext, TaskSignal
from meshflow.tasks import PythonTask
from meshflow.testing.chaos.plans import LONG_COUNT
from meshflow.testing.chaos.steps import PARAMETERS, answer, noted, seed_of

parameters = PARAMETERS

_WORK_S = 15.0


def work(data: MultiTaskData, store: DataStoreDocument, signal: TaskSignal, context: TaskContext) -> None:
    """Pass on a number."""
    data["value"] = 1


def add(data: MultiTaskData, store: DataStoreDocument, signal: TaskSignal, context: TaskContext) -> None:
    """Add the numbers."""
    answer(store, seed_of(store) + sum(data(f"work{number}")["value"] for number in range(LONG_COUNT)))


workers = [PythonTask(f"work{number}", noted(work, work_s=_WORK_S)) for number in range(LONG_COUNT)]
main = Dag("main")
main.define(dict.fromkeys(workers, PythonTask("total", noted(add))))
