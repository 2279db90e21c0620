"""Deadlocks among blocked tasks."""

import random
from itertools import permutations

from meshflow.core.limits.wait_graph import deadlocks
from meshflow.protocol.permits import BlockedTask, Resource, Use
from tests.core.builders import RUN

CAPACITIES = {"a": 1, "b": 2, "c": 2, "d": 1}


def uses(names):
    return tuple(Use("task", Resource(name), 1, CAPACITIES[name]) for name in names)


def blocked(task, held, *options):
    return BlockedTask(RUN, task, 0, uses(held), tuple(map(uses, options)))


def can_go_on(task, others):
    held = [use for each in (task, *others) for use in each.held]
    return any(all(held.count(use) < use.capacity for use in option) for option in task.options)


def test_a_task_that_queues_behind_a_deadlock_is_no_part_of_it():
    (found,) = deadlocks([blocked(0, "a", "d"), blocked(1, "d", "a"), blocked(2, "b", "a")])
    assert [each.task for each in found.tasks] == [1, 0]


def test_there_is_a_deadlock_exactly_if_the_tasks_can_end_in_no_order():
    draw = random.Random(1)
    for _ in range(200):
        tasks = [
            blocked(task, held, *[draw.sample("abcd", draw.randint(1, 2)) for _ in range(draw.randint(1, 2))])
            for task, held in enumerate(draw.sample("abbccd", 4))
        ]
        can_end = any(all(can_go_on(order[at], order[at + 1 :]) for at in range(4)) for order in permutations(tasks))
        assert bool(deadlocks(tasks)) != can_end
        assert deadlocks(tasks) == deadlocks(tasks[::-1])
