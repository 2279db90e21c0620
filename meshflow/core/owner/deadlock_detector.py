"""Ends deadlocks of limits. Each owner with blocked tasks stores them once a second, and reads those of the others.

Invariants:
1. A deadlock counts only if it is unchanged after each of its owners has looked again. Then all its tasks were blocked
   at the same moment.
2. All owners choose the same task to fail, and only the owner of that task acts.
"""

import math
from collections.abc import Callable, Mapping, Sequence

from meshflow.core.limits.node_entries import NodeEntries
from meshflow.core.limits.wait_graph import Deadlock, deadlocks
from meshflow.core.owner.blocked_tasks import BlockedTasks
from meshflow.core.owner.dagowner import DagOwner
from meshflow.core.owner.task_states import LIMITED, QUEUED
from meshflow.core.run.holders import tasks_below
from meshflow.ids import NodeId, RunId
from meshflow.protocol.asks import BlockedScan, PendingAsks
from meshflow.protocol.catalog import BLOCKED_TASKS
from meshflow.protocol.effects import Effect
from meshflow.protocol.member import Member
from meshflow.protocol.noted_adapter import as_noted
from meshflow.protocol.outcomes import Cause, Note, Outcome, Topic
from meshflow.protocol.permits import BlockedTask

_LOOK_S = 1.0
_SILENT_S = 10.0
_CONFIRMING_WRITES = 2
"""The first of them may have been on its way already."""


class DeadlockDetector:
    """For the owner `me` of `dags`. `touch` lets a dag run be flushed."""

    def __init__(
        self, me: NodeId, dags: Mapping[RunId, DagOwner], asks: PendingAsks, touch: Callable[[RunId], None]
    ) -> None:
        self.due_at = math.inf
        self._me = me
        self._dags = dags
        self._asks = asks
        self._touch = touch
        self._entries = NodeEntries(BLOCKED_TASKS, me)
        self._watched: dict[RunId, None] = {}
        self._has_entry = False
        self._first_seen: dict[Deadlock, dict[NodeId, int]] = {}
        """With the epochs that the entries of its owners had then."""
        self._confirmed: list[Deadlock] = []

    def watch(self, run: RunId, now: float) -> None:
        """A dag run with callers and limits has changed."""
        self._watched[run] = None
        self.due_at = min(self.due_at, now + _LOOK_S)

    def flush(self, members: Sequence[Member], now: float) -> list[Effect]:
        """To be called at `due_at`."""
        self.due_at = now + _LOOK_S
        if self._asks.is_pending(BlockedScan()):
            return []
        blocked = [task for run in self._watched for task in self._look_at(run, members)]
        self._watched = {task.run: None for task in blocked}
        for deadlock in self._confirmed:
            if deadlock.tasks[0] in blocked:
                blocked.remove(deadlock.tasks[0])
                self._fail(deadlock)
        if not self._watched:
            self.due_at = math.inf
        return self._store(blocked)

    def _look_at(self, run: RunId, members: Sequence[Member]) -> list[BlockedTask]:
        dag = self._dags.get(run)
        if dag is None or not (QUEUED in dag.scheduler.states.codes or LIMITED in dag.scheduler.states.codes):
            return []
        waiter_count = len(dag.calls.waiters)
        blocked = BlockedTasks(dag, members).all()
        if len(dag.calls.waiters) < waiter_count:  # The questions to these callers must be sent.
            self._touch(run)
        return blocked

    def _store(self, blocked: Sequence[BlockedTask]) -> list[Effect]:
        if not blocked and not self._has_entry:
            return []
        self._has_entry = bool(blocked)
        writes = self._entries.write(tuple(blocked)) if blocked else [self._entries.remove(self._me)]
        return [self._asks.ask(BlockedScan(), *writes, *self._entries.scan())]

    def note_scan(self, answer: object, now: float) -> None:
        """The store has listed the entries of all owners."""
        self._entries.note_scan(answer, now)
        seen = self._entries.seen
        latest: dict[tuple[RunId, int], tuple[BlockedTask, NodeId]] = {}
        for node, entry in sorted(seen.items(), key=lambda each: each[1].changed_at):  # A run may have moved.
            if now < entry.changed_at + _SILENT_S:
                latest |= {(each.run, each.task): (each, node) for each in entry.value}
        owners = dict(latest.values())
        self._confirmed = []
        before = self._first_seen
        self._first_seen = {}
        for deadlock in deadlocks([*owners]):
            epochs = {owners[task]: seen[owners[task]].epoch for task in deadlock.tasks}
            first = epochs | before.get(deadlock, {})
            self._first_seen[deadlock] = first
            if all(epoch >= first[node] + _CONFIRMING_WRITES for node, epoch in epochs.items()):
                self._confirmed.append(deadlock)

    def _fail(self, deadlock: Deadlock) -> None:
        victim = deadlock.tasks[0]
        dag = self._dags[victim.run]
        self._touch(victim.run)
        if victim.is_ending:  # Its clean-up is blocked too.
            for task in dag.scheduler.states.select(tasks_below(dag.fold, victim.task), QUEUED, LIMITED):
                note = Note(Topic.BLOCKED_CLEANUP, repr(dag.fold.tasks.names[task]))
                dag.scheduler.record(as_noted(note))
                dag.calls.endings.end_at_once(task, Outcome(Cause.ABANDONED, deadlock.describe()))
        elif victim.is_caller:
            dag.calls.end_caller(victim.task, Outcome(Cause.DEADLOCK, deadlock.describe()).as_permanent())
