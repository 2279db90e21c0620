"""Holds back the ready tasks of a dag run that `concurrency` or `rate` do not allow yet, or whose caller has lost its
named resources (`loans.py`).

A job may wait for long before its code runs, so the rate is not counted when it is sent (`core/limits/gate.py`).

Invariants:
1. A task passes its gate when it is released. It is in no queue before, so nodes and pools do not see it.
2. An attempt has surely reached its service after its end, or `settle_s` after its signal `BEGIN`.
3. A new owner has no tokens for one period, and takes the attempts that it adopts to have just begun.
4. A suspended caller keeps its place.
"""

import math
from collections import OrderedDict
from collections.abc import Sequence

from meshflow.core.limits.gate import Gate
from meshflow.core.run.dagrun import DagRun
from meshflow.core.run.holders import absent_holder, holds
from meshflow.core.run.packs import expand_packs
from meshflow.protocol.limits import Limit, limit_of
from meshflow.protocol.records import Entry, Noted, State, TaskEnded, TaskStarted, ValuesLost

_ADOPTED_SETTLE_S = 2.0


class _Gate(Gate[int]):
    """The gate of one limit, with the tasks that wait before it."""

    def __init__(self, limit: Limit, opens_at: float) -> None:
        super().__init__(limit, opens_at)
        self.waiting: OrderedDict[int, None] = OrderedDict()

    def end(self, key: int) -> None:
        """The task needs its place no longer."""
        self.waiting.pop(key, None)
        super().end(key)


class Limits:
    """The limits of one dag run."""

    def __init__(self, fold: DagRun) -> None:
        self.has_concurrency = False
        self._fold = fold
        self._gates: dict[str, _Gate] = {}
        self._taken_over_at = -math.inf
        self._adopted: list[int] = []
        self._without_holder: dict[int, dict[int, None]] = {}
        """By holder, the tasks below it that wait until it holds again."""
        self._returned: list[int] = []
        """The holders among these that hold again."""

    @property
    def holders(self) -> dict[int, None]:
        """The tasks that have a place of a `concurrency`."""
        return {task: None for gate in self._gates.values() if gate.limit.concurrency for task in gate.holders}

    def _gate(self, task: int) -> _Gate | None:
        """None: no limit holds for the task."""
        text = self._fold.tasks.shapes[task].limit
        if text and text not in self._gates:
            limit = limit_of(text)
            self.has_concurrency |= limit.concurrency > 0
            self._gates[text] = _Gate(limit, max(0.0, self._taken_over_at + limit.period_s))
        return self._gates.get(text)

    def take_over(self, now: float) -> None:
        """Another node has owned the run until now."""
        self._taken_over_at = now
        suspended = [task for task in self._fold.history.suspended if not self._fold.states[task].is_final]
        for task in (*self._fold.started_on, *suspended):
            self._note_started(task)

    def hold_back(self, tasks: Sequence[int]) -> dict[int, None]:
        """Those of these ready tasks that must wait for `release`. The others may be queued."""
        held: dict[int, None] = {}
        for task in tasks:
            gate = self._gate(task)
            holder = absent_holder(self._fold, task) if self._fold.calls.holds else None
            if holder is not None:
                held[task] = None
                self._without_holder.setdefault(holder, {})[task] = None
                if gate is not None:
                    gate.end(task)
            elif gate is not None and task not in gate.holders:
                held[task] = gate.waiting[task] = None
        return held

    def forget(self, tasks: Sequence[int]) -> None:
        """These tasks, which have not started, give up their places until they are ready again."""
        for task in tasks:
            if (gate := self._gate(task)) is not None:
                gate.end(task)

    def is_holding(self, task: int) -> bool:
        """Whether a task waits for `release`."""
        if any(task in tasks for tasks in self._without_holder.values()):
            return True
        return (gate := self._gate(task)) is not None and task in gate.waiting

    def release(self, now: float) -> list[int]:
        """The waiting tasks for which there is room now."""
        while self._adopted:
            self.begin(self._adopted.pop(), now + _ADOPTED_SETTLE_S)
        tasks: list[int] = []
        while self._returned:
            tasks += self._without_holder.pop(self._returned.pop(), ())
        for gate in self._gates.values():
            gate.advance(now)
            while gate.waiting and gate.room_at() <= now:
                task, _ = gate.waiting.popitem(last=False)
                if self._fold.is_open(task):
                    gate.take(task)
                    tasks.append(task)
        return tasks

    def begin(self, task: int, reached_at: float) -> None:
        """An attempt has sent `BEGIN`, and will have reached its service at that time."""
        for gate in self._gates.values():
            if task in gate.holders:
                gate.begin(task, reached_at)

    def note(self, *entries: Entry) -> None:
        """The fold has applied these entries."""
        for each in expand_packs(entries):
            if (
                isinstance(each, TaskStarted | Noted)
                and each.task in self._without_holder
                and holds(self._fold, each.task)
            ):
                self._returned.append(each.task)
            if isinstance(each, TaskStarted):
                self._note_started(each.task)
            elif isinstance(each, TaskEnded) and (gate := self._gate(each.task)):
                if each.state is not State.QUEUED or each.task not in self._fold.calls.callers:  # invariant 4
                    gate.end(each.task)
            elif isinstance(each, ValuesLost):
                self._withdraw()

    def _note_started(self, task: int) -> None:
        gate = self._gate(task)
        if gate is not None and task not in gate.holders:
            gate.waiting.pop(task, None)
            gate.take(task)
            self._adopted.append(task)

    def _withdraw(self) -> None:
        """Tasks whose inputs must be made again give up their places, which their parents may need."""
        for gate in self._gates.values():
            for task in [*gate.holders]:
                if task not in self._fold.started_on and not self._fold.is_open(task):
                    gate.end(task)

    def deadline(self) -> float:
        """When `release` is next due."""
        if self._returned:
            return -math.inf
        return min((gate.room_at() for gate in self._gates.values() if gate.waiting), default=math.inf)
