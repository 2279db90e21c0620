"""Finds the deadlocks among blocked tasks.

With counts above 1 a cycle is not enough. So the graph is first reduced by all tasks that can go on once others have
ended. A deadlock is a *knot* of the rest: tasks that wait only for each other, without those that queue behind them.
"""

from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from typing import NamedTuple

from meshflow.ids import workflow_of
from meshflow.protocol.permits import BlockedTask, Resource, Use

_MAX_NAMED = 8


class Deadlock(NamedTuple):
    """The first of its tasks is the one to fail."""

    tasks: tuple[BlockedTask, ...]
    resources: tuple[Resource, ...]

    def describe(self) -> str:
        """For people."""
        parts: dict[object, str] = {}
        for each in self.tasks:
            held = self._users(each.held)
            wanted = self._users(use for option in each.options for use in option)
            clauses = [f"{task!r} holds {title}" for title, task in held.items()]
            clauses += [f"{task!r} waits for {title}" for title, task in wanted.items()]
            parts.setdefault(((*held,), (*wanted,)), f"in run {workflow_of(each.run)}, {' and '.join(clauses)}")
        cycle = "; ".join([*parts.values()][:_MAX_NAMED])
        return f"deadlock: {cycle}; request them all in the outermost task, or always in the same order"

    def _users(self, uses: Iterable[Use]) -> dict[str, str]:
        return {use.resource.title: use.task for use in uses if use.resource in self.resources}


def deadlocks(blocked: Sequence[BlockedTask]) -> list[Deadlock]:
    """The result does not depend on the order of the tasks."""
    stuck = _reduced(blocked)
    waits_for: dict[Resource, dict[Resource, None]] = {}
    for task, lacking in stuck.items():
        for use in task.held:
            waits_for.setdefault(use.resource, {}).update(dict.fromkeys(lacking))
    reach = {resource: _reachable(resource, waits_for) for resource in waits_for}
    knots = {tuple(sorted(own)) for start, own in reach.items() if all(start in reach[each] for each in own)}
    found = []
    for knot in sorted(knots):
        tasks = [task for task in stuck if any(use.resource in knot for use in task.held)]
        found.append(Deadlock(tuple(sorted(tasks, key=_rank_as_victim, reverse=True)), knot))
    return found


def _reduced(blocked: Sequence[BlockedTask]) -> dict[BlockedTask, list[Resource]]:
    """The tasks that can never go on, each with what it lacks."""
    capacities = Counter[Resource]()
    for use in [use for task in blocked for uses in (task.held, *task.options) for use in uses]:
        capacities[use.resource] = max(capacities[use.resource], use.capacity, use.amount)
    while True:
        free = capacities.copy()
        for use in [use for task in blocked for use in task.held]:
            free[use.resource] -= use.amount
        stuck = {}
        for task in blocked:
            lacks = [[use.resource for use in option if use.amount > free[use.resource]] for option in task.options]
            if lacks and all(lacks):
                stuck[task] = [resource for each in lacks for resource in each]
        if len(stuck) == len(blocked):
            return stuck
        blocked = [*stuck]


def _reachable(start: Resource, waits_for: Mapping[Resource, Iterable[Resource]]) -> dict[Resource, None]:
    found: dict[Resource, None] = {}
    worklist = [start]
    for resource in worklist:
        new = [each for each in waits_for[resource] if each not in found]
        found |= dict.fromkeys(new)
        worklist += new
    return found


def _rank_as_victim(task: BlockedTask) -> tuple[bool, bool, float, str, int]:
    """One that is ending anyway, or else the youngest."""
    return task.is_ending, task.is_caller, task.created_at, task.run, task.task
