"""The cancelled attempts of called tasks whose processes may still run their own `finally`.

Their ends are in the log at once. But the next call and the end of their caller wait until the processes are gone, so
that a shutter is not closed while its exposure goes on. This is not logged: a new owner only warns.
"""

import math
from collections import Counter, deque
from typing import NamedTuple

from meshflow.core.run.dagrun import DagRun
from meshflow.ids import NodeId
from meshflow.protocol.attempts import Attempt

PATIENCE_S = 30.0
"""A node that has never got the job reports nothing."""


class _Dying(NamedTuple):
    node: NodeId
    caller: int
    """The nearest one that has not ended."""


class DyingAttempts:
    """For the dag run whose state is `fold`."""

    def __init__(self, fold: DagRun) -> None:
        self._fold = fold
        self._attempts: dict[Attempt, _Dying] = {}
        self._counts: Counter[int] = Counter()
        """By caller."""
        self._new: list[Attempt] = []
        self._deadlines: deque[tuple[float, Attempt]] = deque()

    @property
    def give_up_at(self) -> float:
        """When `advance` is next due."""
        return self._deadlines[0][0] if self._deadlines else math.inf

    def add(self, attempt: Attempt, node: NodeId) -> None:
        """The node is told to end the attempt."""
        self._new.append(attempt)
        self._assign(attempt, node)

    def _assign(self, attempt: Attempt, node: NodeId) -> None:
        callers = (call.caller for call in self._fold.calls.calls_above(attempt.task))
        caller = next((task for task in callers if not self._fold.states[task].is_final), None)
        if caller is not None:
            self._attempts[attempt] = _Dying(node, caller)
            self._counts[caller] += 1

    def note_end(self, caller: int) -> None:
        """A caller has ended, so the one above it must wait."""
        for attempt, dying in [*self._attempts.items()] if self.delays(caller) else ():
            if dying.caller == caller:
                self.remove(attempt)
                self._assign(attempt, dying.node)

    def delays(self, caller: int) -> bool:
        """Whether this task waits for any of them."""
        return caller in self._counts

    def remove(self, attempt: Attempt) -> None:
        """Any attempt that is not current was reported."""
        dying = self._attempts.pop(attempt, None)
        if dying is None:
            return
        self._counts[dying.caller] -= 1
        if not self._counts[dying.caller]:
            del self._counts[dying.caller]
            self._fold.calls.changed[dying.caller] = None

    def node_gone(self, node: NodeId) -> None:
        """It will report nothing."""
        for attempt in [attempt for attempt, dying in self._attempts.items() if dying.node == node]:
            self.remove(attempt)

    def advance(self, now: float) -> None:
        """Give up on those that were added too long ago."""
        self._deadlines.extend((now + PATIENCE_S, attempt) for attempt in self._new)
        self._new.clear()
        while self._deadlines and (self.give_up_at <= now or self._deadlines[0][1] not in self._attempts):
            self.remove(self._deadlines.popleft()[1])
