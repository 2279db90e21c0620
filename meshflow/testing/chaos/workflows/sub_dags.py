"""Sub-dags, and a task that waits for them."""

from meshflow.models import Dag, DataStoreDocument, MultiTaskData, TaskContext, TaskSignal
from meshflow.tasks import PythonTask
from meshflow.testing.chaos.plans import SUB_DAG_COUNT
from meshflow.testing.chaos.steps import PARAMETERS, answer, noted, seed_of, with_retries

parameters = PARAMETERS


def ask(data: MultiTaskData, store: DataStoreDocument, signal: TaskSignal, context: TaskContext) -> None:
    """Start the sub-dags and wait for them."""
    started = []
    for number in range(1, SUB_DAG_COUNT + 1):
        data["product"] = number * seed_of(store)
        data["number"] = number
        started.append(signal.start_dag("part", data=data))
    signal.join_dags(started)


def count(data: MultiTaskData, store: DataStoreDocument, signal: TaskSignal, context: TaskContext) -> None:
    """Store the result, because a sub-dag returns nothing else."""
    with_retries(lambda: store.set(f"products.p{data['number']}", data["product"]))


def add(data: MultiTaskData, store: DataStoreDocument, signal: TaskSignal, context: TaskContext) -> None:
    """Add the stored results."""
    answer(store, sum(with_retries(lambda: store.get("products")).values()))


main = Dag("main")
main.define({PythonTask("ask", noted(ask)): PythonTask("total", noted(add))})
part = Dag("part", autostart=False)
part.define({PythonTask("count", noted(count)): None})
