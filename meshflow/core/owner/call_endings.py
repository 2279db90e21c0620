"""Cancels calls, and lets callers clean up before they end (`docs/internals/task-calls.md`).

Invariants:
1. That a caller must end is in the log. So the caller cleans up even if it must first start again.
2. The open calls of an ending or ended caller are cancelled, except those that clean up. In a stopping run, the calls
   of an ended caller finish, unless it is part of a clean-up, or was cancelled before one.
3. A restarted caller gets no SIGTERM while it replays, because it would clean up after an earlier part of its work.
4. A cancelled run ends, even if its clean-up does not.
5. A retry that is refused or stopped does not clean up in the middle of its replay. It would refund a shipped order.
"""

import math

from meshflow.core.owner.attempts import Attempts
from meshflow.core.owner.scheduler import DagScheduler
from meshflow.core.run.task_calls import Call, Caller
from meshflow.protocol.effects import Send
from meshflow.protocol.messages import Cancel
from meshflow.protocol.noted_adapter import CallerEnding, as_noted
from meshflow.protocol.outcome_adapter import with_outcome
from meshflow.protocol.outcomes import Cause, Note, Outcome, Topic
from meshflow.protocol.records import State, Stop, TaskEnded

CANCEL_PATIENCE_S = 60.0
"""A cancelled run waits this long for the next of its callers to finish its clean-up."""

_REPLAYED = Outcome(Cause.ABANDONED, "it has not cleaned up, because that could undo calls of the earlier run")


class CallEndings:
    """For the dag run of `scheduler`."""

    def __init__(self, scheduler: DagScheduler, attempts: Attempts) -> None:
        self.caught_up: dict[int, int] = {}
        """For each restarted caller, the last attempt that has come to the end of its ended calls."""
        self.give_up_at = math.inf
        self._scheduler = scheduler
        self._attempts = attempts
        self._fold = scheduler.fold
        self._fewest_callers = math.inf

    def end_caller(self, task: int, outcome: Outcome, *, is_terminated: bool = False) -> None:
        """Let a caller clean up, and then end with this outcome. `is_terminated`: it has got SIGTERM already."""
        fold = self._fold
        caller = fold.calls.callers[task]
        if fold.states[task].is_final or caller.ending is not None:
            return
        self._scheduler.record(as_noted(CallerEnding(task, outcome)))
        if is_terminated or task not in self._scheduler.active:
            return
        attempt, node = self._scheduler.active.get(task)
        if not caller.restarts or self.caught_up.get(task) == attempt.attempt:  # invariant 3
            self._scheduler.log.add(then=[Send(node, Cancel((attempt,)))])

    def update(self, task: int, caller: Caller) -> None:
        """Cancel the calls that a caller no longer wants (invariant 2)."""
        fold = self._fold
        name = fold.tasks.names[task]
        if task in fold.calls.refused:  # invariant 5
            self._skip_cleanup(task)
        if fold.stop is Stop.CANCEL and task in fold.calls.with_handlers and not fold.is_cleanup(task):
            self.end_caller(task, Outcome(Cause.KILLED, "cancelled"))
        if fold.states[task].is_final:
            precedes_cleanup = fold.states[task] is State.CANCELLED and bool(fold.calls.with_handlers)
            cancels = fold.stop is Stop.NONE or precedes_cleanup or fold.is_cleanup(task)
            unwanted = [call for call in caller.open.values() if cancels and not call.outlasts_ending]
            why = f"its caller {name!r} has ended"
        elif caller.ending is not None:
            unwanted = [call for call in caller.open.values() if not call.outlasts_ending]
            why = f"its caller {name!r} must end"
        elif caller.has_void_calls:
            unwanted = [call for call in caller.open.values() if call.is_void and not call.outlasts_ending]
            why = f"its caller {name!r} starts afresh"
        else:
            return
        for call in unwanted:
            self.cancel(call, f"cancelled, because {why}")

    def end_replay(self, task: int, why: str) -> bool:
        """A running caller in a retry refuses to make a call, or was interrupted before it has come to the end of its
        earlier calls. Returns whether it was ended for invariant 5."""
        calls = self._fold.calls
        callers = [task, *(call.caller for call in calls.calls_above(task))]
        if not calls.is_replaying(task) or not any(each in calls.with_handlers for each in callers):
            return False
        if self._fold.stop is not Stop.NONE:
            for each in callers:
                self._skip_cleanup(each)
            return True
        self._warn_of_skipped_cleanup(task)
        attempt, node = self._scheduler.active.take(task)
        end = with_outcome(TaskEnded(task, attempt.attempt, State.ABORTED), Outcome(Cause.DECLINED, why))
        self._scheduler.log.add(then=self._attempts.log_end(end))
        self._attempts.cancel((attempt,), node)
        return True

    def _skip_cleanup(self, task: int) -> None:
        self._warn_of_skipped_cleanup(task)
        self.end_at_once(task, _REPLAYED)

    def _warn_of_skipped_cleanup(self, task: int) -> None:
        if task in self._fold.calls.with_handlers and not self._fold.calls.has_only_replayed(task):
            self._attempts.warn(Topic.UNFINISHED_CLEANUP, task)

    def cancel(self, call: Call, why: str) -> None:
        """Later tasks go first, so that no cancellation makes a task of the call ready."""
        fold = self._fold
        outcome = Outcome(Cause.ABANDONED, why)
        tasks = [each for own in call.tasks for each in (own, *fold.instances(own))]
        has_begun = any(fold.attempts[task] for task in tasks if not fold.tasks.shapes[task].always)
        cleanups = [task for task in call.tasks if fold.tasks.shapes[task].always and not fold.is_halted(task)]
        has_cleanup = has_begun and bool(cleanups)
        for task in reversed(tasks):
            if has_begun and fold.tasks.shapes[task].always and not fold.is_halted(task):
                continue  # The `finally` of a called workflow.
            if task in fold.calls.with_handlers:
                self.end_caller(task, outcome)
                continue
            if has_cleanup and task in self._scheduler.active and not fold.tasks.shapes[task].wait_name:
                self._attempts.warn(Topic.OVERLAPPING_CLEANUP, task)
            self.end_at_once(task, outcome)

    def end_at_once(self, task: int, outcome: Outcome) -> None:
        """End a called task without its clean-up."""
        if self._fold.states[task].is_final:
            return
        wait = self._fold.value_waits.get(task)
        if wait is not None and wait.value is not None:
            outcome = outcome.with_notes([Note(Topic.IGNORED_VALUE, repr(self._fold.tasks.names[task]))])
        active = self._scheduler.active
        self._scheduler.unqueue((task,))
        running = active.take(task) if task in active else None
        end = TaskEnded(task, running[0].attempt if running else 0, State.CANCELLED)
        self._scheduler.record(with_outcome(end, outcome))
        if running:
            self._attempts.cancel(running[:1], running[1])
            self._attempts.dying.add(*running)

    def limit_cleanup(self, now: float) -> None:
        """Invariant 4. The run is cancelled."""
        calls = self._fold.calls
        if len(calls.with_handlers) < self._fewest_callers:
            self._fewest_callers = len(calls.with_handlers)
            self.give_up_at = now + CANCEL_PATIENCE_S
        if now < self.give_up_at:
            return
        self.give_up_at = math.inf
        for task in sorted({*calls.with_handlers, *calls.cleanups}, reverse=True):
            note = Note(Topic.UNFINISHED_CLEANUP, repr(self._fold.tasks.names[task]))
            why = f"cancelled, because the clean-up took more than {CANCEL_PATIENCE_S:g} s"
            self.end_at_once(task, Outcome(Cause.ABANDONED, why, notes=(note,)))
