"""The *context* of a wait that a task has called: a digest of all that a person may have judged before sending a value.

The context has the place of the wait among the calls, the code and arguments of the earlier calls of its callers, and
the results that these callers have so far, with the files that were read for them. In a retry, only a wait with the
same context gets the same value again.
Large results have other keys in each run, and parallel calls may end in another order. Then the wait asks again.
A wait has no context if a call is still open that the person may judge too (`core/run/judged_calls.py`).
"""

from collections import deque
from collections.abc import Iterable

from meshflow.core.owner.open_steps import OpenSteps
from meshflow.core.retry.changes import ARGUMENT
from meshflow.core.run.dagrun import DagRun
from meshflow.core.run.task_calls import Call, translate
from meshflow.ids import short_digest
from meshflow.protocol import dependencies
from meshflow.protocol.graph import OF_LISTS
from meshflow.protocol.task_calls import CHECKED_KINDS


class WaitContexts:
    """Reads each call of a dag run once, however many waits follow it."""

    def __init__(self, fold: DagRun) -> None:
        self._fold = fold
        self._steps = OpenSteps(fold)
        self._task_count = len(fold.spec.tasks)
        self._made: dict[int, str] = {}
        """For each caller, the digest of its calls."""
        self._made_before: dict[int, str] = {}
        """That digest before each call, by the result task of the call."""
        self._results: dict[int, tuple[int, str]] = {}
        """For each caller, the number of its ended calls, and the digest of their results."""
        self._open: dict[int, dict[str, deque[Call]]] = {}
        """For each caller and name, its calls from the first one that may be open. Waits are left out."""

    def of(self, task: int) -> str:
        """The context of a wait that begins now; empty: it has none, or no task has called it."""
        fold = self._fold
        if (call := fold.calls.of_task.get(task)) is None:
            return ""
        self._read_new_calls()
        if any(map(self._is_beside_open_call, fold.calls.calls_above(task))) or self._steps.is_beside_open_step(task):
            return ""
        parents = [each for parent, _ in fold.parents(task) for each in (parent, *fold.instances(parent))]
        parts: list[object] = [call.path, call.key, translate(fold.tasks.names[task], call.local_names)]
        parts += [fold.ends[each].value for each in parents if each in fold.ends]
        if call.facts is not None and call.result == task and not fold.tasks.shapes[task].wait_about:
            parts += call.facts.variables  # One of them may be the subject.
        while call is not None:
            parts += [self._made_before[call.result], self._results_of(call.caller)]
            parts += [call.facts.read_digest] if call.facts is not None and call.facts.read_digest else []
            parts += self._files_of(parent for parent, _ in fold.parents(task) if not fold.is_split(parent))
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
                if not self._fold.tasks.shapes[call.result].wait_name:
                    by_name = self._open.setdefault(call.caller, {})
                    by_name.setdefault(self._fold.calls.name_of(call), deque()).append(call)
        self._task_count = self._fold.total_count

    def _is_beside_open_call(self, call: Call) -> bool:
        unrelated = self._fold.calls.unrelated_names(call)
        for name, calls in self._open.get(call.caller, {}).items():
            while calls and calls[0].ended_turn:
                calls.popleft()
            if calls and name not in unrelated:
                return True
        return False

    def _results_of(self, caller: int) -> str:
        (count, digest), ended = self._results.get(caller, (0, "")), self._fold.calls.callers[caller].ended
        for call in ended[count:]:
            if not self._fold.tasks.shapes[call.result].wait_name:  # In a retry, waits end much earlier.
                digest = _digest(digest, call.key, self._values_of(call), *self._files_of(call.tasks))
        self._results[caller] = len(ended), digest
        return digest

    def _files_of(self, tasks: Iterable[int]) -> list[str]:
        """The states of the files that these tasks and those below them have read. A draft may only return a path."""
        calls = self._fold.calls
        states: list[str] = []
        worklist = [*tasks]
        for task in worklist:
            if task in calls.records:
                record = dependencies.decode(calls.records[task][1])
                states += [each.state for each in record.dependencies if each.kind in CHECKED_KINDS]
            worklist += self._fold.instances(task)
            for call in calls.callers[task].made if task in calls.callers else ():
                worklist += call.tasks
        return states

    def _values_of(self, call: Call) -> list[object]:
        return [self._fold.calls.values.get(each) for each in (call.result, *self._fold.instances(call.result))]


def _digest(*parts: object) -> str:
    return short_digest(repr(parts).encode())
