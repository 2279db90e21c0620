"""Reads the log of a dag run with calls and waits for the checks, without the code of the core."""

from collections import defaultdict
from collections.abc import Iterable
from dataclasses import dataclass, field

from meshflow.protocol import wire
from meshflow.protocol.graph import DagDefinition, DagSpec, TaskSpec
from meshflow.protocol.inbox import ValueWait
from meshflow.protocol.noted_adapter import (
    WaitChanged,
    read_noted,
)
from meshflow.protocol.records import Entry, Noted, State, TaskCalled, TaskEnded, TaskStarted, ValuesLost
from meshflow.testing.sim.violation import require


@dataclass(slots=True)
class LoggedCall:
    """A call of one task."""

    caller: int
    key: str
    tasks: list[int] = field(default_factory=list)
    """The task, and then its instances."""
    may_repeat: bool = False
    """Whether the call has failed, and then an attempt of its caller has failed too."""


class CallLog:
    """The state at the end of the log.

    Raises:
        Violation: the log repeats a call, a task or a wait that has ended.
    """

    def __init__(self, definition: DagDefinition, entries: Iterable[Entry]) -> None:
        self.specs: list[TaskSpec] = [*definition.spec.tasks]
        self.ends: dict[int, TaskEnded] = {}
        self.calls: dict[int, dict[str, LoggedCall]] = defaultdict(dict)
        """For each caller, its last call with each key."""
        self.call_of: dict[int, LoggedCall] = {}
        self.ended_keys: dict[int, list[str]] = defaultdict(list)
        """For each caller, its calls in the order of their ends."""
        self.waits: dict[int, ValueWait] = {}
        for entry in entries:
            self._apply(entry)

    def _apply(self, entry: Entry) -> None:
        match entry:
            case TaskCalled():
                earlier = self.calls[entry.caller].get(entry.key)
                require(earlier is None or earlier.may_repeat, f"a call was made again: {earlier}")
                call = LoggedCall(entry.caller, entry.key)
                self.calls[entry.caller][entry.key] = call
                self._add(call, wire.decode(DagSpec, entry.spec).tasks[0])
            case TaskStarted():
                require(entry.task not in self.ends, f"a task has started after its end: {entry}")
            case TaskEnded(retry=False):
                self._end(entry)
            case TaskEnded(state=State.FAILED):
                for call in self.calls[entry.task].values():
                    call.may_repeat = self._has_failed(call) and not self.specs[call.tasks[0]].at_most_once
            case ValuesLost():
                for task in entry.tasks:
                    require(task not in self.call_of, f"the result of the called task {task} was not stored")
                    del self.ends[task]
            case Noted():
                change = read_noted(entry)
                if isinstance(change, WaitChanged):
                    self._note_wait(change.task, change.wait)

    def _note_wait(self, task: int, wait: ValueWait) -> None:
        begun = self.waits.get(task)
        is_its_end = begun is None or (wait.is_over and not begun.is_over and wait.until == begun.until)
        require(is_its_end, f"the wait {begun} was logged again as {wait}")
        self.waits[task] = wait

    def _add(self, call: LoggedCall, spec: TaskSpec) -> None:
        call.tasks.append(len(self.specs))
        self.call_of[len(self.specs)] = call
        self.specs.append(spec)

    def _end(self, end: TaskEnded) -> None:
        require(end.task not in self.ends, f"a task has two recorded ends: {end}")
        self.ends[end.task] = end
        call = self.call_of.get(end.task)
        if call is None:
            return
        for _ in end.rows or ():
            self._add(call, self.specs[end.task])
        if self._has_ended(call):
            self.ended_keys[call.caller].append(call.key)

    def _has_ended(self, call: LoggedCall) -> bool:
        return all(task in self.ends for task in call.tasks)

    def _has_failed(self, call: LoggedCall) -> bool:
        return self._has_ended(call) and any(self.ends[task].state is not State.COMPLETED for task in call.tasks)
