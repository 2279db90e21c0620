"""A task that fails at first."""

from meshflow.models import Dag, DataStoreDocument, MultiTaskData, TaskContext, TaskSignal
from meshflow.tasks import PythonTask
from meshflow.testing.chaos.plans import FAILURE_COUNT
from meshflow.testing.chaos.steps import PARAMETERS, answer, noted, seed_of, starts

parameters = PARAMETERS


def shaky(data: MultiTaskData, store: DataStoreDocument, signal: TaskSignal, context: TaskContext) -> None:
    """Fail a few times, then succeed.

    Raises:
        RuntimeError: the task has not failed often enough.
    """
    count = starts(context)
    if count <= FAILURE_COUNT:
        raise RuntimeError(f"start {count} fails, as it should")
    data["value"] = 3 * seed_of(store)


def finish(data: MultiTaskData, store: DataStoreDocument, signal: TaskSignal, context: TaskContext) -> None:
    """Store the result."""
    answer(store, data["value"])


main = Dag("main")
main.define(
    {PythonTask("shaky", noted(shaky), retries=8, retry_delay=0.1, backoff=1.5): PythonTask("tell", noted(finish))}
)
