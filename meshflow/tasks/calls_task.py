"""Many calls of one function as a dag, for `Client.map_durable`.

Each task makes some of the calls one after the other, and returns all results. If a call raises an error, this is a
result like any other, after its retries within the task. So a task fails only if its process dies or its time is over,
and then all its calls are made again. So they are if all of them raise, and the owner finds the host at fault.
"""

import math
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Any, Unpack

from meshflow.core.caller.call_batches import Repeats
from meshflow.dependencies.observer import observer
from meshflow.errors import UsageError
from meshflow.models import job_needs, task_notes
from meshflow.models.action import Action
from meshflow.models.coroutines import completed
from meshflow.models.dag import Dag
from meshflow.models.datastore import DataStoreDocument
from meshflow.models.option_table import read_options
from meshflow.models.signal import TaskSignal
from meshflow.models.task import BaseTask
from meshflow.models.task_context import TaskContext
from meshflow.models.task_data import MultiTaskData
from meshflow.packing.calls import dump_arguments, flat_results, pack_flat, unpack_flat
from meshflow.pickling import buffers
from meshflow.protocol.dependencies import Dependency, Kind
from meshflow.protocol.limits import limit_of
from meshflow.tasks.options import TaskOptions

DAG_NAME = "calls"

_MAX_TASKS = 1024
"""Short lists of arguments are divided into at most this number of tasks, which is enough to spread them well."""

_MAX_CALLS = 256
"""The maximum number of calls in a task. When its process dies, all of them are repeated."""

_MAX_BYTES = 256 * 1024
"""The maximum size of the arguments in a task with more than one call."""


_DEATHS = 2
"""The default for the retries of a task."""


class CallsTask(BaseTask):
    """Calls one function several times."""

    _repeats_errors = False

    def __init__(
        self,
        name: str,
        function: Callable[..., object],
        calls: bytes,
        repeats_errors: bool = False,
        **options: Unpack[TaskOptions],
    ) -> None:
        """`calls` are the arguments of all calls, as packed by `calls.pack_flat`."""
        super().__init__(name, **options)
        self._share_limit(DAG_NAME)
        self._function = function
        self._calls = calls
        if repeats_errors:
            self._repeats_errors = True

    def run(
        self,
        data: MultiTaskData,
        store: DataStoreDocument,
        signal: TaskSignal,
        context: TaskContext,
        **kwargs: object,
    ) -> Action:
        """Perform the calls. The result is in the format of `calls.unpack_flat`."""
        period_s = job_needs.granted.period_s if self.job_needs else 0.0
        if period_s and len(calls_of(self.name)) > 1:
            raise UsageError("map_durable needs a limit with a rate, which counts tasks; leave out calls_per_task")
        delay_s = max(self.retry_delay, limit_of(self._job_limit).period_s, period_s)
        repeats = Repeats(self.retries, delay_s, self.backoff, self._retry_on) if self._repeats_errors else None
        results, note = flat_results(self._function, self._calls, repeats)
        if note:
            task_notes.add(note)
        if note and self.cache:
            observer.add(Dependency(Kind.UNKNOWN, "one of its calls has raised an error"))
        return Action.of(results)

    def call_plainly(self, place: int | None) -> Any:
        """The result of one call, or with None those of all. In `run`, their errors would be results."""
        calls = unpack_flat(self._calls)
        chosen = map(buffers.load, calls if place is None else [calls[place]])
        results = [
            completed(self._function(*arguments, **(keywords or {})), is_call=True) for arguments, keywords in chosen
        ]
        return results if place is None else results[0]

    @property
    def _settle_s(self) -> float:
        """One that repeats its call keeps its turn until its end."""
        return math.inf if self._repeats_errors else super()._settle_s

    def fingerprint_parts(self) -> dict[str, object]:
        """As for all tasks. Errors are not kept, so it makes no difference whether they are repeated."""
        return {name: value for name, value in super().fingerprint_parts().items() if name != "_repeats_errors"}


def calls_dag(
    function: Callable[..., object],
    rows: Iterable[tuple[Any, ...]],
    calls_per_task: int | None = None,
    keywords: Mapping[str, object] | None = None,
    **options: Unpack[TaskOptions],
) -> Dag:
    """A dag whose tasks call the function with each row of arguments, in order. The name of each task contains the
    numbers of its first and its last call.

    Raises:
        PickleFailed: an argument cannot be pickled.
        UsageError: an option is out of its range.
    """
    values = read_options("map_durable", {**options, "calls_per_task": calls_per_task})
    options.setdefault("retries", 0 if values.get("at_most_once") else _DEATHS)
    calls = [dump_arguments(row, keywords, uses=[]) for row in rows]
    if values.get("rate") and (calls_per_task or 1) > 1:
        raise UsageError("map_durable has a rate, which counts tasks; leave out calls_per_task")
    is_single = values.get("timeout") or values.get("rate") or values.get("needs")
    usual_count = 1 if is_single else min(_MAX_CALLS, -(-len(calls) // _MAX_TASKS))
    max_calls = values["calls_per_task"] or usual_count
    tasks: list[BaseTask] = []
    first = 0
    while first < len(calls):
        count = _count(calls[first : first + max_calls])
        name = f"{first}-{first + count - 1}"
        tasks.append(
            CallsTask(name, function, pack_flat(calls[first : first + count]), bool(values.get("retries")), **options)
        )
        first += count
    dag = Dag(DAG_NAME)
    dag.define(dict.fromkeys(tasks), validate=False)
    return dag


def _count(calls: Sequence[Any]) -> int:
    """The number of these calls that one task performs."""
    size_bytes = 0
    for count, call in enumerate(calls):
        size_bytes += len(call)
        if count and size_bytes > _MAX_BYTES:
            return count
    return len(calls)


def calls_of(name: str) -> range:
    """The numbers of the calls that the task with this name performs."""
    first, _, last = name.partition("-")
    return range(int(first), int(last) + 1)
