"""The callers of a dag run that hold named resources for their calls (`docs/internals/limits.md`).

Invariant: a task *holds* only while the attempt in its last `ResourceHold` runs, and lends that attempt's loans.
"""

from collections.abc import Container, Iterable, Iterator
from typing import TYPE_CHECKING

from meshflow.protocol.call_facts import ResourceHold
from meshflow.protocol.needs import Loan
from meshflow.protocol.structs import replace

if TYPE_CHECKING:
    from meshflow.core.run.dagrun import DagRun
    from meshflow.core.run.task_calls import Call, TaskCalls


def holds(fold: "DagRun", task: int) -> bool:
    """Whether the running attempt at a task has made a request, and so lends its resources."""
    hold = fold.calls.holds.get(task)
    return hold is not None and fold.started_on.get(task, ())[:2] == hold.attempt


def absent_holder(fold: "DagRun", task: int) -> int | None:
    """A caller above the task that has lost its resources; None: there is none."""
    for caller in callers_of(fold.calls, task):
        if caller in fold.calls.holds and not holds(fold, caller):
            return caller
    return None


def may_have_instrument(calls: "TaskCalls", caller: int) -> bool:
    """Whether this caller, or one above it, may hold more than limits."""
    found = [calls.holds[each] for each in (caller, *callers_of(calls, caller)) if each in calls.holds]
    return any(hold.instruments or hold.salted_by for hold in found)


def callers_of(calls: "TaskCalls", task: int) -> Iterator[int]:
    """From the nearest."""
    while task in calls.of_task:
        task = calls.of_task[task].caller
        yield task


def tasks_below(fold: "DagRun", top: int) -> Iterator[int]:
    """The tasks of the open calls of a task, and of the callers among them."""
    callers = [top] if top in fold.calls.callers else []
    for caller in callers:
        for call in fold.calls.callers[caller].open.values():
            tasks = _tasks_of(fold, call)
            callers += filter(fold.calls.callers.__contains__, tasks)
            yield from tasks


def declared_names(fold: "DagRun", task: int) -> list[str]:
    """The named resources of a task, including borrowed ones."""
    return [name for name, _ in fold.needs.of(task, fold.tasks.shapes[task]).declared.named]


def note_hold(fold: "DagRun", holder: int, hold: ResourceHold) -> None:
    """The log says that an attempt holds. Ended calls get its loans too, because a step may have to run again."""
    fold.calls.holds[holder] = hold
    worklist = [(holder, declared_names(fold, holder))] if holder in fold.calls.callers else []
    for above, names in worklist:
        caller = fold.calls.callers[above]
        for call in (*caller.ended, *caller.open.values()):
            call.lent = _with_lender(call.lent, names, hold.lender)
            for task in _tasks_of(fold, call):
                if needs := fold.needs.own.get(task):
                    fold.needs.own[task] = replace(needs, borrowed=_with_lender(needs.borrowed, names, hold.lender))
                if task in fold.calls.callers:
                    worklist.append((task, [name for name in names if name not in declared_names(fold, task)]))


def infer_hold(fold: "DagRun", caller: int) -> None:
    """The log has a call with loans. An owner of version 0.4.0 has logged no hold before it."""
    if caller in fold.started_on and not holds(fold, caller) and declared_names(fold, caller):
        attempt = fold.started_on[caller][:2]
        fold.calls.holds[caller] = ResourceHold(attempt, salted_by=attempt)


def _tasks_of(fold: "DagRun", call: "Call") -> list[int]:
    return [each for own in call.tasks for each in (own, *fold.instances(own))]


def _with_lender(loans: Iterable[Loan], names: Container[str], lender: str) -> tuple[Loan, ...]:
    return tuple([loan._replace(lender=lender) if loan.name in names else loan for loan in loans])
