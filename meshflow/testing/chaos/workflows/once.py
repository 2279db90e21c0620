"""A task that may run at most once, between two that may run again."""

from meshflow.models import Dag, DataStoreDocument, MultiTaskData, TaskContext, TaskSignal
from meshflow.tasks import PythonTask
from meshflow.testing.chaos.steps import PARAMETERS, answer, noted, seed_of

parameters = PARAMETERS


def begin(data: MultiTaskData, store: DataStoreDocument, signal: TaskSignal, context: TaskContext) -> None:
    """Start with the argument."""
    data["value"] = seed_of(store)


def count(data: MultiTaskData, store: DataStoreDocument, signal: TaskSignal, context: TaskContext) -> None:
    """Increase the value."""
    data["value"] += 1


def finish(data: MultiTaskData, store: DataStoreDocument, signal: TaskSignal, context: TaskContext) -> None:
    """Store the result."""
    count(data, store, signal, context)
    answer(store, data["value"] + 1)


first, only = PythonTask("first", noted(begin)), PythonTask("only", noted(count), at_most_once=True)
main = Dag("main")
main.define({first: only, only: PythonTask("last", noted(finish))})
