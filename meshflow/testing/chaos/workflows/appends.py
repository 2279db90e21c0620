"""A chain of tasks that add lines to a file."""

from meshflow.models import Dag, DataStoreDocument, MultiTaskData, TaskContext, TaskSignal
from meshflow.tasks import PythonTask
from meshflow.testing.chaos.plans import LINK_COUNT
from meshflow.testing.chaos.steps import PARAMETERS, answer, append, folder, noted, seed_of

parameters = PARAMETERS


def link(data: MultiTaskData, store: DataStoreDocument, signal: TaskSignal, context: TaskContext) -> None:
    """Add a line, and pass on the next number."""
    number = data["number"] if "number" in data else seed_of(store)
    append(folder() / f"{context.workflow_id}.appended", str(number))
    data["number"] = number + 1


def read(data: MultiTaskData, store: DataStoreDocument, signal: TaskSignal, context: TaskContext) -> None:
    """Read the lines. A line may exist twice, because a task may run twice, but never before the lines of earlier
    tasks."""
    lines = (folder() / f"{context.workflow_id}.appended").read_text("ascii").split()
    answer(store, " ".join(dict.fromkeys(lines)))


links = [PythonTask(f"link{number}", noted(link)) for number in range(LINK_COUNT)]
main = Dag("main")
main.define(dict(zip(links, [*links[1:], PythonTask("read", noted(read))], strict=True)))
