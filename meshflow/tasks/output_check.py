"""The last task of a workflow function in which late rows decide whether two steps write the same file."""

from collections import defaultdict
from collections.abc import Collection, Mapping

from meshflow.errors import UsageError
from meshflow.models.action import Action
from meshflow.models.datastore import DataStoreDocument
from meshflow.models.signal import TaskSignal
from meshflow.models.task import BaseTask
from meshflow.models.task_context import TaskContext
from meshflow.models.task_data import MultiTaskData
from meshflow.volumes.output_files import entries_of


class OutputCheck(BaseTask):
    """Fails if two steps have written one file in no order. `earlier` has each step, with those that are before it."""

    _job_role = "builtin"

    def __init__(self, name: str, earlier: Mapping[str, Collection[str]], queue: str) -> None:
        super().__init__(name, queue=queue, force_run=True)
        self._earlier = earlier

    def run(
        self, data: MultiTaskData, store: DataStoreDocument, signal: TaskSignal, context: TaskContext, **kwargs: object
    ) -> Action:
        """Raises:
        UsageError: the message names both tasks and the file.
        """
        writers: dict[tuple[str, str], dict[str, str]] = defaultdict(dict)
        for (_, task, key), files in entries_of(data).items():
            step = task.rpartition("[")[0] if task.endswith("]") else task
            if files and step in self._earlier:
                others = writers[files[0].volume.url, key]
                for other in others.keys() - {step, *self._earlier[step]}:
                    if step not in self._earlier[other]:
                        raise written_twice(others[other], task, key)
                others[step] = task
        return Action.of(None)


def written_twice(first: str, second: str, key: str) -> UsageError:
    """The error for two tasks with the same output."""
    return UsageError(
        f"tasks {first!r} and {second!r} have both written {key!r}; put a placeholder for what tells their rows apart "
        "into the name"
    )
