"""The attempts that were lost with nodes that may come back: a suspended batch job, or a host behind a broken link.

If nobody else was given a task by then, its attempt goes on. Otherwise a node that is suspended again and again would
never finish a long task.
"""

from typing import NamedTuple

from meshflow.core.owner.active_attempts import ActiveAttempts
from meshflow.core.run.dagrun import DagRun
from meshflow.ids import NodeId
from meshflow.protocol.attempts import Attempt


class _Lost(NamedTuple):
    attempt: Attempt
    is_started: bool
    """False: it was behind another one in a chain."""


class AbsentNodes:
    """The nodes that were declared dead while they had attempts of one dag run."""

    def __init__(self, fold: DagRun, active: ActiveAttempts) -> None:
        self._fold = fold
        self._active = active
        self._lost: dict[NodeId, list[_Lost]] = {}

    def gone(self, node: NodeId) -> None:
        """The current attempts of this node are about to be lost."""
        if held := self._active.at(node):
            self._lost[node] = [_Lost(attempt, task in self._fold.started_on) for task, attempt in held]

    def is_awaited(self, node: NodeId) -> bool:
        """Whether an attempt would go on if the node came back now."""
        return any(map(self._may_go_on, self._lost.get(node, ())))

    def back(self, node: NodeId) -> list[Attempt]:
        """The attempts that go on now that the node is back, and then those that may follow them in chains."""
        lost = self._lost.pop(node, [])
        started = [each.attempt for each in lost if self._may_go_on(each)]
        chained = [each.attempt for each in lost if not each.is_started and each.attempt.task not in self._active]
        return started and started + [each for each in chained if not self._fold.is_open(each.task)]

    def _may_go_on(self, lost: _Lost) -> bool:
        task = lost.attempt.task
        is_latest = self._fold.attempts[task] == lost.attempt.attempt and task not in self._active
        return lost.is_started and is_latest and self._fold.is_open(task)
