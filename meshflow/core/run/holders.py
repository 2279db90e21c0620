"""The callers of a dag run that hold named resources for their calls (`docs/internals/limits.md`).

Invariant: a task *holds* only while the attempt in its last `ResourceHold` runs, and lends that attempt's loans.
"""

from collections.abc import Iterator

from meshflow.core.run.dagrun import DagRun
from meshflow.core.run.task_calls import TaskCalls


def holds(fold: DagRun, task: int) -> bool:
    """Whether the running attempt at a task has made a request, and so lends its resources."""
    hold = fold.calls.holds.get(task)
    return hold is not None and fold.started_on.get(task, ())[:2] == hold.attempt


def absent_holder(fold: DagRun, task: int) -> int | None:
    """A caller above the task that has lost its resources; None: there is none."""
    for caller in callers_of(fold.calls, task):
        if caller in fold.calls.holds and not holds(fold, caller):
            return caller
    return None


def may_have_instrument(calls: TaskCalls, caller: int) -> bool:
    """Whether this caller, or one above it, may hold more than limits."""
    found = [calls.holds[each] for each in (caller, *callers_of(calls, caller)) if each in calls.holds]
    return any(hold.instruments or hold.salted_by for hold in found)


def callers_of(calls: TaskCalls, task: int) -> Iterator[int]:
    """From the nearest."""
    while task in calls.of_task:
        task = calls.of_task[task].caller
        yield task


def tasks_below(fold: DagRun, top: int) -> Iterator[int]:
    """The tasks of the open calls of a task, and of the callers among them."""
    callers = [top] if top in fold.calls.callers else []
    for caller in callers:
        for call in fold.calls.callers[caller].open.values():
            tasks = [each for own in call.tasks for each in (own, *fold.instances(own))]
            callers += filter(fold.calls.callers.__contains__, tasks)
            yield from tasks


def declared_names(fold: DagRun, task: int) -> list[str]:
    """The named resources of a task, including borrowed ones."""
    return fold.needs.names(task, fold.tasks.shapes[task])
