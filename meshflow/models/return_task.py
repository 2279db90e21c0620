"""The last task of a workflow function that returns several results, or a part of one."""

from typing import Any

from meshflow.models.action import Action
from meshflow.models.datastore import DataStoreDocument
from meshflow.models.signal import TaskSignal
from meshflow.models.task import BaseTask
from meshflow.models.task_context import TaskContext
from meshflow.models.task_data import RETURNED, MultiTaskData
from meshflow.models.wiring import ValueOf, Wiring, map_leaves
from meshflow.protocol.graph import RETURN_SLOT

_NAME = "return"


class ReturnTask(BaseTask):
    """Its result is `value`, with results in place of its placeholders. Those of skipped tasks are None."""

    _job_role = "builtin"

    def __init__(self, name: str, value: object, parents: tuple[str, ...], queue: str) -> None:
        super().__init__(name, queue=queue, force_run=True)
        self._value = value
        self._parents = parents

    @property
    def returns_result(self) -> bool:
        """It is that of the run."""
        return True

    def run(
        self, data: MultiTaskData, store: DataStoreDocument, signal: TaskSignal, context: TaskContext, **kwargs: object
    ) -> Action:
        """Put the value together."""
        results = {
            name: data(name)[RETURNED][0] for name in self._parents if data.has_alias(name) and RETURNED in data(name)
        }
        return Action.of(
            map_leaves(self._value, lambda leaf: leaf.value_in(results) if isinstance(leaf, ValueOf) else leaf)
        )


def as_one_result(wiring: Wiring, returned: Any) -> Any:
    """What a workflow function has returned; or if this contains handles, the handle of a new task that returns it."""
    parents: dict[str, None] = {}
    value = map_leaves(returned, wiring.handle_replacer(_NAME, parents))
    if not parents or type(value) is ValueOf:
        return returned
    queue = wiring.task(next(iter(parents))).queue  # Its nodes have the packages for the result.
    handle = wiring.add(ReturnTask(wiring.unique_name(_NAME), value, tuple(parents), queue), ())
    wiring.connect(parents, handle, RETURN_SLOT)
    return handle
