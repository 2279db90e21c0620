"""What the tasks of a dag run lend to their calls, and what becomes of the calls when such a *holder* is interrupted.

Invariants:
1. No task below a holder starts while that holder does not hold (`core/run/holders.py`; the hold is in `limits.py`).
2. Holders below it start again too, because they would keep resources that it may need.
3. A holder finds its earlier calls, unless another job may have had one of its instruments.
4. When a holder has ended, all tasks below it end at once.
"""

from collections.abc import Iterator, Sequence

from meshflow.core.dispatch.constraints import match, requirements
from meshflow.core.dispatch.dispatch import Dispatcher
from meshflow.core.owner.attempts import Attempts
from meshflow.core.owner.call_endings import CallEndings
from meshflow.core.owner.scheduler import DagScheduler
from meshflow.core.run.holders import absent_holder, callers_of, declared_names, holds, tasks_below
from meshflow.core.run.task_calls import Caller
from meshflow.protocol.attempts import Attempt
from meshflow.protocol.call_facts import ResourceHold
from meshflow.protocol.graph import TaskSpec
from meshflow.protocol.job_adapter import read_needs
from meshflow.protocol.needs import Loan, Needs
from meshflow.protocol.noted_adapter import CallsVoided, ResourcesHeld, as_noted
from meshflow.protocol.outcomes import Cause, Note, Outcome, Topic
from meshflow.protocol.records import Stop
from meshflow.protocol.structs import replace
from meshflow.protocol.waits import Mismatch

_SALTING_BUILD = 10
"""Its nodes make the attempt of a holder a part of the keys of its calls."""

_INTERRUPTED = "a caller above it has lost its resources"


class Loans:
    """For the dag run of `scheduler`."""

    def __init__(
        self, scheduler: DagScheduler, attempts: Attempts, endings: CallEndings, dispatcher: Dispatcher
    ) -> None:
        self._scheduler = scheduler
        self._attempts = attempts
        self._endings = endings
        self._dispatcher = dispatcher
        self._run = scheduler.log.run
        self._fold = scheduler.fold

    def begin_hold(self, task: int, instruments: str) -> bool:
        """A task has sent a request, with this token of its node. Returns whether its attempt goes on."""
        fold = self._fold
        if task not in fold.started_on or holds(fold, task) or not declared_names(fold, task):
            return True
        if absent_holder(fold, task) is not None:
            self._attempts.take_back([task], _INTERRUPTED)
            return False
        number, epoch, node = fold.started_on[task]
        lender = self._declared_needs(task).lent_by(self._run, task, number)[0].lender
        earlier = fold.calls.holds.get(task, ResourceHold((0, 0)))
        hold = replace(earlier, attempt=(number, epoch), lender=lender, instruments=instruments)
        member = self._dispatcher.members.get(node)
        if member is not None and member.build == _SALTING_BUILD:
            hold = replace(hold, salted_by=hold.attempt)
        caller = fold.calls.callers.get(task)
        if caller and caller.made and (instruments != earlier.instruments or hold.salted_by != earlier.salted_by):
            hold = replace(hold, is_refused=not caller.is_repeatable)
            self._scheduler.record(as_noted(CallsVoided(task)))
            self._warn(task, caller)
        self._scheduler.record(as_noted(ResourcesHeld(task, hold)))
        return True

    def _warn(self, task: int, caller: Caller) -> None:
        resources = " and ".join(map(repr, declared_names(self._fold, task)))
        detail = f"{self._fold.tasks.names[task]!r} with {resources}"
        if caller.ending is not None or self._fold.stop is not Stop.NONE:
            self._scheduler.record(as_noted(Note(Topic.NO_CLEANUP, detail)))
        elif caller.is_repeatable:
            self._scheduler.record(as_noted(Note(Topic.LOST_INSTRUMENT, detail)))

    def salt(self, task: int) -> str:
        """As in `CallEnds`."""
        hold = self._fold.calls.holds.get(task)
        return repr(Attempt(self._run, task, *hold.salted_by)) if hold and hold.salted_by else ""

    def update(self, holder: int) -> None:
        """An attempt at a holder may have ended (invariants 1, 2 and 4)."""
        fold = self._fold
        if holds(fold, holder):
            return
        below = [*tasks_below(fold, holder)]
        if fold.states[holder].is_final:
            why = f"cancelled, because its caller {fold.tasks.names[holder]!r} has lost its resources"
            for task in reversed(below):
                self._endings.end_at_once(task, Outcome(Cause.ABANDONED, why))
        else:
            self._scheduler.unqueue(below)
            self._scheduler.requeue(below)
            self._attempts.take_back([task for task in below if task in fold.calls.holds], _INTERRUPTED)

    def lent_by(self, task: int) -> tuple[Loan, ...]:
        """What the calls of the running attempt at a task may borrow, from this task or from its callers."""
        fold, (attempt, _, _) = self._fold, self._fold.started_on.get(task, (0, 0, ""))
        inherited = fold.calls.of_task[task].lent if task in fold.calls.of_task else ()
        own = fold.needs.of(task, fold.tasks.shapes[task]).lent_by(self._run, task, attempt)
        nearest = {loan.name: loan for loan in (*inherited, *own)}
        return tuple(sorted(nearest.values()))

    def problems(self, task: int, own: Sequence[TaskSpec], lent: tuple[Loan, ...]) -> Iterator[str]:
        """Why a task that lends `lent` cannot make a call with the tasks `own`."""
        fold = self._fold
        if task in fold.calls.holds and fold.calls.holds[task].is_refused:
            yield (
                "its caller was interrupted, and another run may have used its instrument since, so all its calls "
                "would run again, but one of them has at_most_once"
            )
        for name, count, _ in lent:
            for child in [each for each in own if name in read_needs(each.needs).amounts]:
                needs = read_needs(child.needs)
                if (needed := needs.amounts[name]) > count:
                    yield f"{child.name!r} needs {name}={needed}, but its caller holds only {name}={count}"
                above = (task, *callers_of(fold.calls, task))
                lender = next(each for each in above if name in declared_names(fold, each))
                if lender in fold.started_on and (node := self._dispatcher.members.get(fold.started_on[lender][2])):
                    mismatches = match(requirements(child.queue, needs, child.at_most_once), [node]).mismatches
                    if mismatches.get(node.id, Mismatch.DRAINING) is not Mismatch.DRAINING:
                        yield (
                            f"{child.name!r} needs {name!r}, which its caller holds on node {node.name}, but cannot "
                            "run there; give the caller the same queue, or take this need from the caller"
                        )

    def _declared_needs(self, task: int) -> Needs:
        return self._fold.needs.of(task, self._fold.tasks.shapes[task]).declared
