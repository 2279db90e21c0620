"""Moves the tasks of one dag run through their states (`task_states.py`), as entries are added to its log.

A task that becomes ready passes the *holds* in `_route`, and stops in the state of the first one that applies. When
that hold is released, the task passes all of them again. So holds need not know of each other.

Invariants:
1. Every entry that changes a task goes through `record`, so the log, the fold and the states agree.
2. Only a QUEUED task is sent. The dispatcher may still have entries of other tasks, which are skipped.
3. The instances of a mapped task are UNLOGGED until the log has their split, so that a later owner gives them the same
   numbers. The same is true for called tasks.
4. A later task of a chain (`chains.py`) is CHAINED on its node, and starts when the end of its parent is known. If it
   is returned or lost earlier, nothing has happened, and its next attempt has the same number. If it may have
   run with an invalid input, it is *abandoned*, and its number is not used again.
5. Before an entry stops the run, the CHAINED tasks start in the log, because their nodes may have run them already. So
   their results are kept, and cleanups wait for them.
"""

import math
from collections import deque
from collections.abc import Container, Sequence
from typing import TYPE_CHECKING, NamedTuple

from meshflow.core.dispatch.deadlines import Deadlines
from meshflow.core.owner.active_attempts import ActiveAttempts
from meshflow.core.owner.limits import Limits
from meshflow.core.owner.ownership import RunLog
from meshflow.core.owner.task_queueing import TaskQueueing
from meshflow.core.owner.task_states import (
    AWAITING,
    BACKOFF,
    CHAINED,
    DEFERRED,
    ENDED,
    LIMITED,
    PAUSED,
    QUEUED,
    READY,
    RUNNING,
    SUSPENDED,
    TAKEOVER,
    THROTTLED,
    UNLOGGED,
    UPSTREAM,
    WAITING,
    TaskStates,
)
from meshflow.core.run import order
from meshflow.core.run.dagrun import NOTHING, DagRun, Step
from meshflow.ids import NO_NODE, NodeId
from meshflow.protocol.effects import Effect
from meshflow.protocol.noted_adapter import (
    as_noted,
)
from meshflow.protocol.records import (
    Entry,
    PackEnded,
    PackStarted,
    State,
    Stop,
    StopAsked,
    TaskCalled,
    TaskEnded,
    TasksQueued,
    TaskStarted,
    ValuesLost,
)
from meshflow.protocol.waits import TaskState

if TYPE_CHECKING:
    from meshflow.core.owner.backpressure import Backpressure
    from meshflow.core.owner.removals import Removals
    from meshflow.core.owner.suspended_callers import SuspendedCallers
    from meshflow.core.owner.value_order import Callers
    from meshflow.core.owner.value_waits import ValueWaits
    from meshflow.core.run.stages import Stages

_ENTRY_BYTES = 96
"""The approximate size of an entry without its value. It only limits the size of a batch."""

_ROUNDING_S = 1e-6
"""A time of the wall clock may come back this much earlier from the monotonic clock."""


class _Barrier(NamedTuple):
    """These tasks are not sent until the log has written so many batches."""

    written_count: int
    tasks: range | dict[int, None]


class DagScheduler:
    """The states of the tasks of the dag run whose log is `log`. `fold` has all its entries so far."""

    def __init__(self, fold: DagRun, log: RunLog, active: ActiveAttempts, queueing: TaskQueueing) -> None:
        self.fold, self.log, self.active = fold, log, active
        self.states = TaskStates(_states_in_log(fold))
        self.limits = Limits(fold) if fold.spec.limits or fold.calls.callers else None
        self.suspensions: dict[TaskState, None] = {}
        """The holds that apply to all tasks now: TAKEOVER and PAUSED."""
        self.value_waits: ValueWaits | None = None
        """None until the first task of `wait_for` is ready."""
        self.suspended_callers: SuspendedCallers | None = None
        self.wall_offset_s = 0.0
        self._queueing = queueing
        self._retry_at: Deadlines[int] | None = None
        self._removals: Removals | None = None
        self._backpressure: Backpressure | None = None
        """None until a task of a stage has a large result or temporary files."""
        self._stages: Stages | None = None
        self._barriers: deque[_Barrier] = deque()

    # --- entries ---

    def record(self, entry: Entry, size_bytes: int = 0, then: Sequence[Effect] = ()) -> Step:
        """Add an entry to the log, and make the transitions that follow from it. The effects `then` wait until the
        entry is written. After an attempt that does not end its task, the caller must call `reschedule`."""
        match entry:
            case StopAsked() | TaskEnded(state=State.FAILED | State.ABORTED) if self.fold.is_first_stop(entry):
                self._start_chains()
        self.log.add(entry, then=then, size_bytes=size_bytes + _ENTRY_BYTES)
        step, states = self.fold.apply(entry), self.states
        if self.limits:
            self.limits.note(entry, *step.ended)
        match entry:
            case TaskStarted(task=task):
                states.move((task,), RUNNING)
            case PackStarted(tasks=tasks):
                states.move(tasks, RUNNING)
            case PackEnded(tasks=tasks):
                states.move(tasks, ENDED)
            case TaskEnded(task=task, retry=False):
                states.move((task,), ENDED)
                if entry.rows:
                    states.grow(self.fold.total_count)
                    self.hold_until_logged(self.fold.instances(task))  # invariant 3
                if task in self.fold.held:
                    self._prioritize(order.memory_blockers(self.fold, task), entry.value.holder)
                if self._backpressure is None and (entry.temporary is not None or task in self.fold.held):
                    self._watch_backlogs(task)
            case TaskCalled():
                self.limits = self.limits or Limits(self.fold)
                self.hold_until_logged(range(len(states.codes), self.fold.total_count))  # invariant 3
                states.grow(self.fold.total_count)
            case ValuesLost(tasks=tasks):
                states.move([each for each in states.select(tasks, ENDED) if not self._has_ended(each)], UPSTREAM)
        if step is not NOTHING:
            self._follow(step)
        if self._backpressure is not None:
            self._backpressure.note(entry, *step.ended)
        if self._removals is not None:
            released = states.select(self._removals.release(_ended_by(entry, step)), DEFERRED)
            if released:
                self._route(released, is_new=True)
        return step

    def _watch_backlogs(self, producer: int) -> None:
        if self._stages is None:
            from meshflow.core.run.stages import Stages  # Few runs need it.

            self._stages = Stages(self.fold)
        if self._stages.of(producer) is not None:
            from meshflow.core.owner.backpressure import Backpressure

            self._backpressure = Backpressure(self.fold, self._stages, self._queueing.slot_count)

    def _has_ended(self, task: int) -> bool:
        return self.fold.states[task].is_final

    def _follow(self, step: Step) -> None:
        if step.ended or step.blocked:
            for end in step.ended:
                self.log.add(end, size_bytes=_ENTRY_BYTES)
            ended = [end.task for end in step.ended if self.states.codes[end.task] != CHAINED]
            blocked = [task for task in self.states.select(step.blocked, *WAITING) if not self.fold.is_open(task)]
            is_stopping = self.fold.stop is not Stop.NONE
            if not is_stopping:
                self.unqueue([*ended, *blocked])
            self.states.move(blocked, UPSTREAM)
            self.states.move(ended, ENDED)
            if is_stopping:
                self.requeue_all()  # In a large dag, this is much faster than removing each task.
        if step.ready:
            self.make_ready(step.ready)

    # --- becoming ready ---

    def make_ready(self, tasks: Sequence[int]) -> None:
        """The parents of these tasks are done. Tasks that wait or run already do not change."""
        codes = self.states.codes
        others = [task for task in tasks if codes[task] != UPSTREAM]
        for task in others:
            if codes[task] == CHAINED:  # invariant 4
                self._start_chained(task)
        if len(others) < len(tasks):  # There may be a million, so they are only copied if necessary.
            self._route(self.states.select(tasks, UPSTREAM) if others else tasks, is_new=True)

    def _start_chained(self, task: int) -> None:
        attempt, node = self.active.get(task)
        self.record(TasksQueued((task,)))  # Clients that watch get each state.
        self.record(TaskStarted(task, attempt.attempt, attempt.epoch, node))

    def _start_chains(self) -> None:
        """Start the tasks behind each running attempt on its node, if their other inputs still count (invariant 5)."""
        running = [task for task in self.fold.started_on if task in self.active]
        while running:
            parent = running.pop()
            child = self.fold.only_child(parent)
            if child is None or self.states.codes[child] != CHAINED:
                continue
            if self.active.get(child)[1] == self.active.get(parent)[1]:
                self._start_chained(child)
                running.append(child)

    def reschedule(self, task: int, retry_at: float | None = None) -> None:
        """The task no longer has an attempt on a node. Unless it has ended, it waits for another attempt, which starts
        no earlier than `retry_at`."""
        if self.states.codes[task] not in (RUNNING, CHAINED):
            return
        if retry_at is not None:
            self.delay(task, retry_at)
        if self.fold.is_open(task):
            self._route((task,), is_new=True)
        else:
            self.states.move((task,), ENDED if self._has_ended(task) else UPSTREAM)

    def delay(self, task: int, retry_at: float) -> None:
        """If the task becomes ready before this time, it waits in BACKOFF."""
        self._retry_at = self._retry_at or Deadlines()
        self._retry_at.set(task, retry_at)

    def _route(self, tasks: Sequence[int], *, is_new: bool = False) -> None:
        """Give each task the state of its first hold, or queue it. `is_new`: the log must say that the tasks wait."""
        self.states.move(tasks, READY)
        if self._retry_at is not None:
            tasks = self._hold(tasks, self._retry_at, BACKOFF)
        if self.fold.history.suspensions:
            tasks = self._hold_suspended(tasks)
        if self.fold.temporaries.absent:
            tasks = self._hold_removers(tasks)
        if is_new and tasks:
            self.record(TasksQueued(tuple(tasks)))
        shapes = self.fold.tasks.shapes
        for task in tasks:  # `any` would make a call for each task.
            if shapes[task].wait_name:
                tasks = self._hold_for_values(tasks)
                break
        for barrier in self._barriers:
            tasks = self._hold(tasks, barrier.tasks, UNLOGGED)
        if self.suspensions:
            self.states.move(tasks, min(self.suspensions))
            return
        if self._backpressure is not None:
            tasks = self._hold(tasks, self._backpressure.hold_back(tasks), THROTTLED)
        if self.limits:
            tasks = self._hold(tasks, self.limits.hold_back(tasks), LIMITED)
        if tasks:
            self.states.move(tasks, QUEUED)
            self._queueing.push(tasks)

    def _hold(self, tasks: Sequence[int], held: Container[int], state: TaskState) -> list[int]:
        """Move the tasks that are `held` to the state. Returns the others."""
        self.states.move([task for task in tasks if task in held], state)
        return [task for task in tasks if task not in held]

    def _hold_suspended(self, tasks: Sequence[int]) -> list[int]:
        from meshflow.core.owner.suspended_callers import SuspendedCallers  # Few runs need it.

        self.suspended_callers = self.suspended_callers or SuspendedCallers(self.fold)
        return self._hold(tasks, self.suspended_callers.hold_back(tasks), SUSPENDED)

    def _hold_removers(self, tasks: Sequence[int]) -> list[int]:
        from meshflow.core.owner.removals import Removals  # Few runs need it.

        self._removals = self._removals or Removals(self.fold)
        return self._hold(tasks, self._removals.hold_back(tasks), DEFERRED)

    def _hold_for_values(self, tasks: Sequence[int]) -> list[int]:
        from meshflow.core.owner.value_waits import ValueWaits  # Few runs need it.

        self.value_waits = self.value_waits or ValueWaits(self.log.run, self.fold, self.states)
        return self._hold(tasks, self.value_waits.hold_back(tasks), AWAITING)

    # --- queued tasks ---

    def unqueue(self, tasks: Sequence[int]) -> None:
        """Remove tasks from the dispatcher, before they get another state."""
        self._queueing.remove(self.states.select(tasks, QUEUED))

    def requeue(self, tasks: Sequence[int]) -> None:
        """These tasks have left the dispatcher without being sent."""
        self._route(self.states.select(tasks, QUEUED))

    def requeue_all(self) -> None:
        """Route all queued tasks again, because there is a new hold, or their constraints have changed."""
        self.requeue(self._queueing.remove_all())

    def _prioritize(self, tasks: Sequence[int], meeting: NodeId = NO_NODE) -> None:
        self._queueing.push_first(self.states.select(tasks, QUEUED), meeting)

    # --- holds ---

    def suspend(self, state: TaskState) -> None:
        """Hold all ready tasks in this state until `resume`. Repeating this changes nothing."""
        assert state in (TAKEOVER, PAUSED), state
        self.suspensions[state] = None
        self.requeue_all()

    def resume(self, state: TaskState) -> None:
        """End a suspension."""
        self.suspensions.pop(state, None)
        self._route(self.states.find(state))

    def hold_until_logged(self, tasks: Sequence[int]) -> None:
        """Hold these tasks, none of which is queued, until the log has all entries so far. That append also proves that
        this node is still the owner."""
        self._barriers.append(_Barrier(self.log.barrier(), tasks if isinstance(tasks, range) else dict.fromkeys(tasks)))

    def chainable(self, tasks: Sequence[int]) -> Sequence[int]:
        """The first of these tasks that may be sent behind their parents (invariants 3 and 4)."""
        for place, task in enumerate(tasks):
            is_unlogged = self._barriers and any(task in barrier.tasks for barrier in self._barriers)
            if is_unlogged or self.states.codes[task] != UPSTREAM or task in self.active.abandoned:
                return tasks[:place]
            if self._backpressure is not None and not self._backpressure.may_chain(task):
                return tasks[:place]
        return tasks

    def release_logged(self) -> None:
        """The log has written another batch."""
        while self._barriers and self._barriers[0].written_count <= self.log.written_count:
            tasks = self._barriers.popleft().tasks
            self._prioritize(order.blockers_of_instances(self.fold, tasks))
            self._route(self.states.select(tasks, UNLOGGED))

    def release_due(self, now: float) -> None:
        """Release the tasks whose retry delay or suspension is over, and those for which their limit has room."""
        if self._retry_at is not None and (due := self._retry_at.pop_due(now)):
            self._route(self.states.select(due, BACKOFF), is_new=True)
        if self.suspended_callers and (due := self.suspended_callers.release(now + self.wall_offset_s)):
            self._route(self.states.select(due, SUSPENDED), is_new=True)
            self._prioritize(due)  # With its process, a caller would not have waited for a slot at all.
        if self._backpressure is not None and self._backpressure.is_due:
            self._apply_backpressure(self._backpressure)
        if self.limits and (admitted := self.limits.release(now)):
            self._route(self.states.select(admitted, LIMITED))

    def _apply_backpressure(self, backpressure: "Backpressure") -> None:
        offered = self.states.select(backpressure.throttle(), QUEUED, LIMITED)
        if offered:
            self.unqueue(offered)
            if self.limits:
                self.limits.forget(offered)
            self._route(offered)
        self._route(self.states.select(backpressure.release(), THROTTLED))

    def release_awaiting(self, now: float, wall_offset_s: float, callers: "Callers") -> None:
        """Log the waits that begin or end. A task gets its value only after the log says which value that is."""
        released: dict[int, None] = {}
        for entry in self.value_waits.entries(now, wall_offset_s, callers) if self.value_waits else ():
            self.record(as_noted(entry), len(entry.wait.value.text.encode()) if entry.wait.value else 0)
            if entry.wait.is_over:
                released[entry.task] = None
        for note in self.value_waits.take_notes() if self.value_waits else ():
            self.record(as_noted(note))
        if released:
            self.hold_until_logged([*released])
            self._route([*released])

    def will_release(self, task: int) -> bool:
        """Whether the hold that the state of the task names really has the task, which would otherwise wait forever."""
        state = self.states.codes[task]
        if state == BACKOFF:
            return self._retry_at is not None and task in self._retry_at
        if state == SUSPENDED:
            return self.suspended_callers is not None and self.suspended_callers.is_holding(task)
        if state == DEFERRED:
            return self._removals is not None and self._removals.is_holding(task)
        if state == AWAITING:
            return self.value_waits is not None and self.value_waits.is_holding(task)
        if state == UNLOGGED:
            return any(task in barrier.tasks for barrier in self._barriers) and not self.log.is_idle
        if state == THROTTLED:
            return self._backpressure is not None and self._backpressure.is_holding(task)
        if state == LIMITED:
            return self.limits is not None and self.limits.is_holding(task)
        return state in self.suspensions

    def monotonic(self, wall_at: float) -> float:
        """When the wall clock has reached this time."""
        return wall_at - self.wall_offset_s + _ROUNDING_S

    def deadline(self) -> float:
        """When `release_due` or `release_awaiting` is next due."""
        if self._backpressure is not None and self._backpressure.is_due:
            return -math.inf
        due = math.inf if self._retry_at is None else self._retry_at.next_at()
        if self.suspended_callers:
            due = min(due, self.monotonic(self.suspended_callers.deadline()))
        if self.value_waits:
            due = min(due, self.value_waits.deadline())
        return min(due, self.limits.deadline()) if self.limits else due


def _ended_by(entry: Entry, step: Step) -> list[int]:
    ended = [end.task for end in step.ended]
    if isinstance(entry, PackEnded):
        ended += entry.tasks
    elif isinstance(entry, TaskEnded) and not entry.retry:
        ended.append(entry.task)
    return ended


def _states_in_log(fold: DagRun) -> bytearray:
    """The states at a claim. Ready tasks are still UPSTREAM."""
    codes = bytearray(fold.total_count)
    for task, state in enumerate(fold.states if fold.done_count else ()):
        if state.is_final:
            codes[task] = ENDED
    for task in fold.started_on:
        codes[task] = RUNNING
    return codes
