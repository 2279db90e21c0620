"""The *context* of a wait that a task has called: a digest of all that a person may have judged before sending a value.

The context has the place of the wait among the calls, the code and arguments of the earlier calls of its callers, and
the results that these callers have so far. In a retry, only a wait with the same context gets the same value again.
Large results have other keys in each run, and parallel calls may end in another order. Then the wait asks again.
"""

from meshflow.core.retry.changes import ARGUMENT
from meshflow.core.run.dagrun import DagRun
from meshflow.core.run.task_calls import Call, translate
from meshflow.ids import short_digest
from meshflow.protocol.graph import OF_LISTS


class WaitContexts:
    """Reads each call of a dag run once, however many waits follow it."""

    def __init__(self, fold: DagRun) -> None:
        self._fold = fold
        self._task_count = len(fold.spec.tasks)
        self._made: dict[int, str] = {}
        """For each caller, the digest of its calls."""
        self._made_before: dict[int, str] = {}
        """That digest before each call, by the result task of the call."""
        self._results: dict[int, tuple[int, str]] = {}
        """For each caller, the number of its ended calls, and the digest of their results."""

    def of(self, task: int) -> str:
        """The context of a wait that begins now; empty: no task has called the wait."""
        fold = self._fold
        if (call := fold.calls.of_task.get(task)) is None:
            return ""
        self._read_new_calls()
        parents = [each for parent, _ in fold.parents(task) for each in (parent, *fold.instances(parent))]
        parts: list[object] = [call.path, call.key, translate(fold.tasks.names[task], call.local_names)]
        parts += [fold.ends[each].value for each in parents if each in fold.ends]
        while call is not None:
            parts += [self._made_before[call.result], self._results_of(call.caller)]
            task, call = call.caller, fold.calls.of_task.get(call.caller)
        fingerprint = fold.tasks.shapes[task].fingerprint
        ingredients = (fold.spec.ingredients or {}).get(fingerprint)
        arguments = [each for each in (ingredients or {}).items() if each[0].startswith(ARGUMENT)]
        return _digest(parts, arguments, fingerprint.partition(OF_LISTS)[2] if ingredients else fingerprint)

    def _read_new_calls(self) -> None:
        for task in range(self._task_count, self._fold.total_count):
            if (call := self._fold.calls.of_task.get(task)) is not None and call.result not in self._made_before:
                before = self._made_before[call.result] = self._made.get(call.caller, "")
                self._made[call.caller] = _digest(before, call.key)
        self._task_count = self._fold.total_count

    def _results_of(self, caller: int) -> str:
        (count, digest), ended = self._results.get(caller, (0, "")), self._fold.calls.callers[caller].ended
        for call in ended[count:]:
            if not self._fold.tasks.shapes[call.result].wait_name:  # In a retry, waits end much earlier.
                digest = _digest(digest, call.key, self._values_of(call))
        self._results[caller] = len(ended), digest
        return digest

    def _values_of(self, call: Call) -> list[object]:
        return [self._fold.calls.values.get(each) for each in (call.result, *self._fold.instances(call.result))]


def _digest(*parts: object) -> str:
    return short_digest(repr(parts).encode())
