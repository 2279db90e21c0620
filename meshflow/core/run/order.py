"""The tasks of a dag run that go before its others, because large values stay in memory until they have run.

These are the tasks that get such a value, and the tasks for which those still wait. The latest come first, so a run
follows one element to its end before it begins the next.

Invariant: the work for a task does not grow with the size of the dag.

Source: depth-first scheduling, which needs memory in proportion to the number of slots (Blumofe and Leiserson 1999).
"""

from collections.abc import Collection, Iterable

from meshflow.core.run.dagrun import DagRun

_MAX_VISITED = 16
"""The number of tasks that are looked at for each value. A task with more parents collects results, so its inputs
are in memory together in any order."""


def frees_memory(run: DagRun, task: int) -> bool:
    """Whether a ready task gets a large value from a node, or lets the instances that will get such values begin."""
    row = run.rows.get(task)
    if (row is not None and row.holder) or run.followed(task):
        return True
    return bool(run.held) and any(producer in run.held for producer in run.producers(task))


def blockers(run: DagRun, waiting: Iterable[int]) -> list[int]:
    """The open tasks for which these tasks wait, directly or through some others."""
    found: dict[int, None] = {}
    for first in waiting:
        before = [] if run.states[first].is_final else run.awaited(first, _MAX_VISITED)
        for task in before:
            if run.is_open(task):
                found[task] = None
            elif len(before) < _MAX_VISITED:
                before += run.awaited(task, _MAX_VISITED)
    return list(found)


def memory_blockers(run: DagRun, task: int) -> list[int]:
    """The open tasks that keep the value of this task in memory, because its successors wait for them too."""
    return blockers(run, run.first_consumers(task, _MAX_VISITED)) if task in run.held else []


def blockers_of_instances(run: DagRun, instances: Collection[int]) -> list[int]:
    """For the new instances of a map that follows several maps: the open tasks that keep their inputs in memory."""
    if not instances or len(run.followed(run.mapped_of(next(iter(instances))))) < 2:
        return []
    return blockers(run, [each for each in instances if frees_memory(run, each)])
