"""The callers of one dag run that wait without a process (state SUSPENDED; `docs/internals/suspension.md`).

Invariants:
1. Whether a caller is held follows from the log and the time, so a new owner holds the same callers.
2. In doubt a caller runs again, which only costs a replay.
"""

import math
from collections.abc import Sequence

from meshflow.core.dispatch.deadlines import Deadlines
from meshflow.core.run.dagrun import DagRun
from meshflow.protocol.records import Stop


class SuspendedCallers:
    """All times are those of the wall clock."""

    def __init__(self, fold: DagRun) -> None:
        self._fold = fold
        self._held: dict[int, None] = {}
        self._timers = Deadlines[int]()
        self._stop = fold.stop

    def hold_back(self, tasks: Sequence[int]) -> dict[int, None]:
        """Those of these ready tasks that are suspended, and have nothing to do yet."""
        held = dict.fromkeys(filter(self._must_wait, tasks))
        self._held |= held
        for task in held:
            suspension = self._fold.history.suspensions[task]
            if suspension.timeout_s is not None:
                self._timers.set(task, suspension.since + suspension.timeout_s)
        return held

    def is_holding(self, task: int) -> bool:
        """Whether `release` will return the task at some time."""
        return task in self._held

    def note_change(self, task: int) -> None:
        """A caller has a newly ended call, or must end."""
        if task in self._held and not self._must_wait(task):
            self._timers.set(task, -math.inf)

    def release(self, wall_at: float) -> list[int]:
        """The callers that must run again now."""
        if self._stop is not self._fold.stop:
            self._stop = self._fold.stop
            for task in self._held:
                self.note_change(task)
        due = self._timers.pop_due(wall_at)
        for task in due:
            del self._held[task]
            self._fold.history.suspensions.pop(task, None)
        return due

    def deadline(self) -> float:
        """When `release` is next due."""
        return self._timers.next_at()

    def _must_wait(self, task: int) -> bool:
        suspension = self._fold.history.suspensions.get(task)
        if suspension is None or suspension.attempt != self._fold.attempts[task] or must_end(self._fold, task):
            return False
        if task in self._fold.calls.holds:  # Its calls wait until it has its resources again.
            return False
        caller = self._fold.calls.callers[task]
        if suspension.keys:
            return all(key in caller.open for key in suspension.keys)
        return bool(caller.open) and len(caller.ended) == suspension.seen_count


def must_end(fold: DagRun, task: int) -> bool:
    """Whether a caller needs a process to clean up."""
    return fold.stop is not Stop.NONE or fold.calls.callers[task].ending is not None
