"""The attempts that were lost with nodes that may come back: a suspended batch job, or a host behind a broken link.

If nobody else was given a task by then, its attempt goes on. Otherwise a node that is suspended again and again would
never finish a long task. If the next attempt has started, the one that is further ahead goes on.

Invariant: an attempt replaces the next one only if that has saved no output, has called no task, has used no
instrument, and has worked in a folder of its own or on other disks. It may have truncated a file otherwise, which
nobody would write again.
"""

from collections.abc import Mapping
from typing import NamedTuple

from meshflow.core.dispatch.dispatch import Dispatcher
from meshflow.core.owner.active_attempts import ActiveAttempts
from meshflow.core.run.dagrun import DagRun
from meshflow.ids import NodeId
from meshflow.protocol.attempts import Attempt
from meshflow.protocol.member import may_share_disks
from meshflow.protocol.records import Stop


class _Lost(NamedTuple):
    attempt: Attempt
    is_started: bool
    """False: it was behind another one in a chain."""
    latest: int
    """The highest number of an attempt at its task until then."""


class AbsentNodes:
    """The nodes that were declared dead while they had attempts of one dag run."""

    def __init__(self, fold: DagRun, active: ActiveAttempts, dispatcher: Dispatcher) -> None:
        self._fold = fold
        self._active = active
        self._dispatcher = dispatcher
        self._lost: dict[NodeId, list[_Lost]] = {}
        self._returned: dict[NodeId, list[_Lost]] = {}
        """For the nodes that are back, but have not listed their attempts yet: those that may replace others."""

    def gone(self, node: NodeId) -> None:
        """The current attempts of this node are about to be lost."""
        fold = self._fold
        repeatable = [each for each in self._active.at(node) if not fold.tasks.shapes[each[0]].at_most_once]
        lost = [_Lost(attempt, task in fold.started_on, fold.attempts[task]) for task, attempt in repeatable]
        lost += self._returned.pop(node, ())
        if lost:
            self._lost[node] = lost

    def forget(self, task: int | None) -> None:
        """The current attempt of a task is about to save an output, so no earlier one may replace it."""
        for by_node in (self._lost, self._returned):
            for node, lost in by_node.items():
                by_node[node] = [each for each in lost if each.attempt.task != task]

    def is_awaited(self, node: NodeId) -> bool:
        """Whether an attempt might go on if the node came back now, or if it listed its attempts."""
        lost = self._lost.get(node) or self._returned.get(node)
        return lost is not None and any(self._may_go_on(each) or self._may_replace(each) for each in lost)

    def back(self, node: NodeId) -> list[Attempt]:
        """The attempts that go on now that the node is back, and then those that may follow them in chains."""
        lost = self._lost.pop(node, [])
        if rivals := [each for each in lost if self._may_replace(each)]:
            self._returned[node] = rivals
        started = [each.attempt for each in lost if self._may_go_on(each)]
        chained = [each.attempt for each in lost if not each.is_started and each.attempt.task not in self._active]
        return started and started + [each for each in chained if not self._fold.is_open(each.task)]

    def ahead(self, node: NodeId, running_times: Mapping[Attempt, float], now: float) -> list[Attempt]:
        """A node has listed its attempts. If it is back, returns those that replace the current ones."""
        rivals = [each.attempt for each in self._returned.pop(node, ()) if self._may_replace(each)]
        ahead = [each for each in rivals if running_times.get(each, 0.0) > self._age_s(each.task, now)]
        return [each for each in ahead if self._is_apart(each.task, node)]

    def _may_go_on(self, lost: _Lost) -> bool:
        task = lost.attempt.task
        is_latest = self._fold.attempts[task] == lost.latest and task not in self._active
        return lost.is_started and is_latest and self._fold.is_open(task)

    def _may_replace(self, lost: _Lost) -> bool:
        fold = self._fold
        task = lost.attempt.task
        if not lost.is_started or task not in fold.started_on or task not in self._active or fold.stop is not Stop.NONE:
            return False
        is_next = self._active.get(task)[0].attempt == lost.latest + 1
        return is_next and task not in fold.calls.callers and not fold.needs.of(task, fold.tasks.shapes[task]).named

    def _age_s(self, task: int, now: float) -> float:
        return max(0.0, now - self._active.sent_at(task))

    def _is_apart(self, task: int, node: NodeId) -> bool:
        members = self._dispatcher.members
        other = self._active.get(task)[1]
        if node not in members or other not in members:
            return False
        return self._fold.tasks.shapes[task].has_files or not may_share_disks(members[node], members[other])
