"""The cancelled attempts of called tasks whose processes may still run their own `finally`.

Their ends are in the log at once. But the callers above them hear of nothing until the processes are gone, so that a
shutter is not closed while its exposure goes on. This is not logged: a new owner does not wait.
"""

import math
from typing import NamedTuple

from meshflow.core.run.task_calls import TaskCalls
from meshflow.ids import NodeId
from meshflow.protocol.attempts import Attempt

PATIENCE_S = 30.0
"""A node that has never got the job reports nothing."""


class _Dying(NamedTuple):
    node: NodeId
    callers: list[int]


class DyingAttempts:
    """For the dag run with these calls."""

    def __init__(self, calls: TaskCalls) -> None:
        self.give_up_at = math.inf
        self._calls = calls
        self._attempts: dict[Attempt, _Dying] = {}
        self._counts: dict[int, int] = {}
        """The number of attempts below each caller."""
        self._has_new = False

    def add(self, attempt: Attempt, node: NodeId) -> None:
        """The node is told to end the attempt."""
        callers = [call.caller for call in self._calls.calls_above(attempt.task)]
        self._attempts[attempt] = _Dying(node, callers)
        self._has_new = True
        for task in callers:
            self._counts[task] = self._counts.get(task, 0) + 1

    def delays(self, caller: int) -> bool:
        """Whether any attempt is below this task."""
        return caller in self._counts

    def remove(self, attempt: Attempt) -> None:
        """Any attempt that is not current was reported."""
        dying = self._attempts.pop(attempt, None)
        for task in () if dying is None else dying.callers:
            self._counts[task] -= 1
            if not self._counts[task]:
                del self._counts[task]
                self._calls.changed[task] = None
        if not self._attempts:
            self.give_up_at = math.inf

    def node_gone(self, node: NodeId) -> None:
        """It will report nothing."""
        for attempt in [attempt for attempt, dying in self._attempts.items() if dying.node == node]:
            self.remove(attempt)

    def advance(self, now: float) -> None:
        """Give up if the latest attempt was added too long ago."""
        if self._has_new and self._attempts:
            self.give_up_at = now + PATIENCE_S
        self._has_new = False
        for attempt in [*self._attempts] if now >= self.give_up_at else ():
            self.remove(attempt)
