"""The runs that a flush must look at: those that were touched, and those whose time has come.

The time of a run is a lower bound. If a noted time is no longer relevant, it only causes an unnecessary look. No entry
is removed before its time.
"""

import heapq
import math

from meshflow.ids import RunId


class Agenda:
    """Runs that have something to do, now or later."""

    def __init__(self) -> None:
        self._touched: dict[RunId, None] = {}
        self._due: list[tuple[float, RunId]] = []
        self._due_at: dict[RunId, float] = {}
        """The earliest valid time in `_due` for each run."""

    def touch(self, run: RunId) -> None:
        """Note that something has happened in the run."""
        self._touched[run] = None

    def touch_due(self, now: float) -> None:
        """Touch the runs that are due."""
        while self._due and self._due[0][0] <= now:
            at, run = heapq.heappop(self._due)
            if self._due_at.get(run) == at:
                del self._due_at[run]
                self._touched[run] = None

    @property
    def touched(self) -> tuple[RunId, ...]:
        """The runs that were touched since the last `take`, in this order."""
        return tuple(self._touched)

    def take(self) -> tuple[RunId, ...]:
        """The touched runs. Afterwards, they count as checked."""
        touched, self._touched = self._touched, {}
        return tuple(touched)

    def schedule(self, run: RunId, at: float) -> None:
        """Touch the run at the time `at`; infinity: never."""
        if at < self._due_at.get(run, math.inf):
            self._due_at[run] = at
            heapq.heappush(self._due, (at, run))

    def drop(self, run: RunId) -> None:
        """Remove a run that this node no longer manages."""
        self._touched.pop(run, None)
        self._due_at.pop(run, None)

    def deadline(self) -> float:
        """The time at which `touch_due` may find something."""
        return self._due[0][0] if self._due else math.inf
