"""Starts and ends the attempts of one dag run, and keeps the log, the states and the nodes in step with that.

Invariants:
1. A task is CHAINED or RUNNING exactly while it has a current attempt (`active_attempts.py`).
2. The start of an `at_most_once` task is in the log before its job is sent. After that entry, there is no second
   attempt.
"""

from collections.abc import Container, Mapping, Sequence
from typing import NamedTuple

from meshflow.core.owner.dying_attempts import DyingAttempts
from meshflow.core.owner.jobs import PreparedJob
from meshflow.core.owner.scheduler import DagScheduler
from meshflow.core.owner.stop_notices import stop_messages
from meshflow.core.owner.task_states import CHAINED
from meshflow.core.run.packs import start_entry
from meshflow.core.run.retries import interrupted_entry, lost_entry
from meshflow.core.worker.backlog import rows_bytes
from meshflow.ids import NodeId
from meshflow.protocol.attempts import Attempt
from meshflow.protocol.effects import Effect, Emit, Send
from meshflow.protocol.events import JobRequeued
from meshflow.protocol.jobs import ChainJob, GroupJob
from meshflow.protocol.messages import Cancel, Work
from meshflow.protocol.needs import Needs
from meshflow.protocol.noted_adapter import as_noted
from meshflow.protocol.outcome_adapter import read_outcome
from meshflow.protocol.outcomes import Cause, Note, Topic
from meshflow.protocol.records import Noted, State, TaskEnded, TaskStarted, ValuesLost

_DEATHS = (Cause.CRASHED, Cause.OUT_OF_MEMORY, Cause.NODE_LOST)


class CallWaiter(NamedTuple):
    """An attempt that waits for the end of a call (`call_handler.py`)."""

    sender: NodeId
    key: str
    start: int
    awaited: tuple[str, ...]
    is_blocked: bool


class Attempts:
    """The attempts of the dag run of `scheduler`. `names` has the names of nodes."""

    def __init__(self, scheduler: DagScheduler, names: Mapping[NodeId, str], max_losses: int) -> None:
        self.names, self.max_losses = names, max_losses
        self.cancelled: dict[Attempt, None] = {}
        """Outdated attempts that were told to end, and must not be adopted later."""
        self.waiting_callers: dict[int, CallWaiter] = {}
        self.dying = DyingAttempts(scheduler.fold)
        self._scheduler = scheduler
        self._fold, self._log, self._active = scheduler.fold, scheduler.log, scheduler.active

    # --- starting ---

    def start(self, prepared: PreparedJob, to: NodeId, codes: Mapping[str, bytes], now: float) -> None:
        """A job goes to a node. If it must wait for the log (invariant 2), the log sends it."""
        job, _, waits = prepared
        self._active.put(job.attempt, to, now, job.more if isinstance(job, GroupJob) else (), is_sent=not waits)
        if isinstance(job, ChainJob):
            self._scheduler.states.move(job.more, CHAINED)
            if job.more_number:
                self._active.renumber(job.more, job.more_number)
        later = [Send(to, Work((job,), {job.payload: codes[job.payload]}, 0))] if waits else []
        self._scheduler.record(start_entry(job, to), then=later)

    def adopt(self, attempt: Attempt, node: NodeId, now: float) -> bool:
        """Make an attempt current that a node has already. Its task must have no other. Returns False if the task is
        neither ready nor behind a current attempt in a chain."""
        task = attempt.task
        if self._fold.is_open(task):
            self._scheduler.unqueue((task,))
            self._active.put(attempt, node, now)
            self._scheduler.record(TaskStarted(task, attempt.attempt, attempt.epoch, node))
            return True
        parent = None if self._fold.states[task].is_final else self._fold.only_parent(task)
        if parent is None or not self._active.is_current(attempt._replace(task=parent), node):
            return False
        self._active.put(attempt, node, now)
        self._scheduler.states.move((task,), CHAINED)
        return True

    def release(self, effects: Sequence[Effect], now: float) -> list[Effect]:
        """Bring effects up to date that have waited for the log."""
        released: list[Effect] = []
        for effect in effects:
            match effect:
                case Send(message=Work(jobs=jobs)):
                    for attempt in [attempt for job in jobs for attempt in job.attempts]:
                        self._active.note_sent(attempt, now)
                case Send(to=node, message=Cancel(attempts=attempts)):  # In a chain, an attempt may be current again.
                    effect = Send(node, Cancel(tuple([each for each in attempts if self._must_end(each, node)])))
            released.append(effect)
        return released

    def _must_end(self, attempt: Attempt, node: NodeId) -> bool:
        caller = self._fold.calls.callers.get(attempt.task)
        return not self._active.is_current(attempt, node) or (caller is not None and caller.ending is not None)

    # --- ending ---

    def remove(self, task: int) -> bool:
        """Remove the current attempt of a task. Returns whether it has started: then the caller must call `end`."""
        self._active.take(task)
        if task in self._fold.started_on:
            return True
        self._scheduler.reschedule(task)
        return False

    def end(self, end: TaskEnded, retry_at: float | None = None, lost_inputs: tuple[int, ...] = ()) -> list[Effect]:
        """Log the end of a removed attempt. A further attempt waits until `retry_at`, and until the tasks
        `lost_inputs` have run again."""
        effects = self.log_end(end)
        if lost_inputs:
            self.recompute(lost_inputs)
        if end.retry:
            self._scheduler.reschedule(end.task, retry_at)
        return effects

    def recompute(self, tasks: tuple[int, ...]) -> None:
        """These tasks have lost their results. Where tasks call tasks, users rely on finished tasks not to repeat.
        And a task that has read the first result may have got another value than the later readers will."""
        fold = self._fold
        again = {*tasks}
        told = [task for task in tasks if fold.calls.callers or self._has_reader(task, again)]
        self._scheduler.record(ValuesLost(tasks))
        for mapped in dict.fromkeys(map(fold.mapped_of, told)):
            name = fold.tasks.names[mapped]
            self._scheduler.record(as_noted(Note(Topic.RECOMPUTED, repr(name), name)))

    def _has_reader(self, task: int, without: Container[int]) -> bool:
        fold = self._fold
        others = (each for each in fold.consumers(task) if each not in without)
        return any(each in fold.started_on or fold.states[each] is State.COMPLETED for each in others)

    def log_end(self, end: TaskEnded) -> list[Effect]:
        """As `end`, but the caller must reschedule the task."""
        stop = self._fold.stop
        if end.task in self._fold.calls.with_handlers and not end.retry and read_outcome(end).cause in _DEATHS:
            self.warn(Topic.DEAD_CALLER, end.task)
        if end.state is State.FAILED and not end.retry and self._fold.calls.follows_failure(end.task):
            self.warn(Topic.FAILED_CLEANUP, end.task)
        size_bytes = len(end.value.inline) + len(end.error) + len(end.reason + end.labels + end.needs)
        if rows := end.rows or end.new_rows:
            size_bytes += rows_bytes(rows) + sum(map(len, (end.inputs or {}).values()))
        for name in self._scheduler.record(end, size_bytes).unknown_limits:
            self._log.add(Noted(f"limit names {name!r}, which is no successor of the task; it is ignored", end.task))
        return [] if self._fold.stop is stop else self.stop_messages()

    def warn(self, topic: Topic, task: int) -> None:
        """Add a note on a task to the run."""
        self._scheduler.record(as_noted(Note(topic, repr(self._fold.tasks.names[task]))))

    def lose(
        self, task: int, why: str, needs: Needs | None = None, *, is_preempted: bool = False, is_excused: bool = False
    ) -> list[Effect]:
        """End the current attempt of a task without a report. The other arguments are those of `lost_entry`."""
        attempt, node = self._active.get(task)
        if not self.remove(task):
            return []
        name = self.names.get(node, node)
        is_excused |= self.waiting_callers.pop(task, None) is not None  # It has not caused the loss.
        if is_preempted and self._fold.tasks.shapes[task].resumes:
            end = interrupted_entry(attempt, self._fold, name)
        else:
            end = lost_entry(attempt, why, self._fold, name, self.max_losses, needs, is_excused=is_excused)
        requeued = JobRequeued(attempt.run, self._fold.tasks.names[task], attempt.attempt, node, end.reason)
        return [Emit(requeued), *self.end(end)]

    def take_back(self, tasks: Sequence[int], why: str) -> list[Effect]:
        """End the current attempts of these tasks, through no fault of theirs, and tell their nodes."""
        effects: list[Effect] = []
        for task in filter(self._active.__contains__, tasks):
            attempt, node = self._active.get(task)
            self.abandon_followers(attempt, node)
            effects += self.lose(task, why, is_excused=True)
            self.cancel((attempt,), node)
        return effects

    def abandon_followers(self, attempt: Attempt, node: NodeId) -> None:
        """The result of an attempt will not count. So neither do the attempts behind it in a chain, which its node may
        have started with that result."""
        task, abandoned = attempt.task, list[Attempt]()
        if task not in self._fold.started_on:
            self._active.abandoned[task] = attempt.attempt
        while children := self._fold.first_consumers(task, 1):
            if self._scheduler.states.codes[task := children[0]] != CHAINED or self._active.get(task)[1] != node:
                break
            follower = self._active.get(task)[0]
            self._active.abandoned[task] = follower.attempt
            self.remove(task)
            abandoned.append(follower)
        if abandoned:
            self.cancel(tuple(abandoned), node)

    def cancel(self, attempts: tuple[Attempt, ...], node: NodeId) -> None:
        """Tell a node to end outdated attempts, once the log says why. Until then, another owner may need them."""
        self.cancelled.update(dict.fromkeys(attempts))
        self._log.add(then=[Send(node, Cancel(attempts))])

    def stop_messages(self, *nodes: NodeId) -> list[Effect]:
        """If the run is stopping, tell these nodes, or all nodes with attempts."""
        return [] if self._fold.is_cleaning_up else stop_messages(self._log.run, self._fold, self._active, *nodes)
