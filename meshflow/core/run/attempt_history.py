"""Why the tasks of a dag run have had further attempts, and what this means for their needs and their calls."""

from collections import Counter
from typing import NamedTuple

from meshflow.core.dispatch.deadlines import Deadlines
from meshflow.core.run.needs import RunNeeds
from meshflow.core.run.task_calls import TaskCalls
from meshflow.ids import NodeId
from meshflow.protocol.job_adapter import read_needs
from meshflow.protocol.outcome_adapter import read_outcome
from meshflow.protocol.outcomes import Cause
from meshflow.protocol.records import State, TaskEnded
from meshflow.protocol.suspension import Suspension


class Failure(NamedTuple):
    """An attempt that has failed, and is repeated after its task's delay."""

    attempt: int
    ended_at: float
    """Wall clock of the executing host; 0: unknown."""


class AttemptHistory:
    """Counts by task. An attempt that was returned before it started counts nowhere."""

    def __init__(self, needs: RunNeeds, calls: TaskCalls) -> None:
        self._needs = needs
        self._calls = calls
        self.failures: Counter[int] = Counter()
        """The attempts that failed and were repeated."""
        self.last_failures: dict[int, Failure] = {}
        self.losses: Counter[int] = Counter()
        """The attempts and results that were lost."""
        self.resumes: Counter[int] = Counter()
        """The attempts that a guest has interrupted."""
        self.lost_on: dict[tuple[int, NodeId], None] = {}
        """The tasks and nodes of the losses that have counted."""
        self.suspensions: dict[int, Suspension] = {}
        """What each caller waits for that is suspended, or is about to be."""
        self.suspended: dict[int, None] = {}
        """The callers whose last attempt was suspended. Their calls are not orphaned until they start again."""
        self.timeouts: Deadlines[int] | None = None
        """When the timeouts of callers pass, by the wall clock. The owner removes those that are due."""

    def start_timeout(self, task: int, timeout_at: float) -> None:
        """This time holds until the caller fails, or is interrupted at a checkpoint."""
        self.timeouts = self.timeouts or Deadlines()
        self.timeouts.set(task, timeout_at)

    def note_retry(self, end: TaskEnded, node: NodeId) -> None:
        """An attempt on this node has ended, and another one follows."""
        task = end.task
        cause = read_outcome(end).cause
        if cause is Cause.SUSPENDED and task in self._calls.callers:
            self.suspended[task] = None
            self._calls.changed[task] = None
            return
        self.suspensions.pop(task, None)
        if self.timeouts and (end.state is State.FAILED or cause is Cause.INTERRUPTED):
            self.timeouts.drop(task)
        self._calls.note_restart(task, end.attempt if end.state is State.LOST else None)
        if cause is Cause.INTERRUPTED:
            self.resumes[task] += 1
        elif cause is Cause.PREEMPTED and end.needs:
            self._needs.own[task] = read_needs(end.needs)
        elif end.state is State.LOST and not end.is_excused:
            self.losses[task] += 1
            self.lost_on[task, node] = None
        elif end.needs:
            self._needs.note_raise(task, read_needs(end.needs))
        elif end.state is State.FAILED and not end.is_excused:
            self.failures[task] += 1
            self.last_failures[task] = Failure(end.attempt, end.ended_at)
            self._calls.supersede_failed(task, read_outcome(end))

    def note_resumed(self, task: int) -> None:
        """A suspended caller starts again."""
        del self.suspended[task]
        self.suspensions.pop(task, None)
        self._calls.note_restart(task)

    def undo_loss(self, task: int, attempt: int, node: NodeId) -> None:
        """A node has come back with an attempt that was declared lost."""
        self._calls.undo_restart(task, attempt)
        if (task, node) in self.lost_on:
            del self.lost_on[task, node]
            self.losses[task] -= 1

    def note_reopened(self, task: int, *, is_lost: bool) -> None:
        """A task that had ended runs again, because its result is lost or its files are needed."""
        self.losses[task] += is_lost
        if self.timeouts:
            self.timeouts.drop(task)
        self._calls.note_reopened(task)
