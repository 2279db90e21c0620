"""Finds the task that must end when the tasks of a node use more memory than it has.

Nodes in batch jobs or under ssh seldom may create control groups, so memory is watched, not limited. A task may exceed
its request as long as there is room: hours of work should not die on an empty machine.
"""

from collections.abc import Sequence
from typing import NamedTuple

from meshflow.protocol.resources import size_text
from meshflow.system import memory_use, process_tree


class Running(NamedTuple):
    """A task process with a job."""

    pid: int
    requested_bytes: int


class Victim(NamedTuple):
    """The task that must end."""

    place: int
    used_bytes: int
    reason: str


def find_victim(tasks: Sequence[Running], limit_bytes: int) -> Victim | None:
    """The task that is furthest above its request, if all together use more than the limit."""
    if not tasks or 0 < memory_use.host_bytes() <= limit_bytes:
        return None
    trees = [process_tree.tree_of(task.pid) for task in tasks]
    if sum(map(memory_use.rough_bytes, trees)) <= limit_bytes:
        return None
    used = list(map(memory_use.exact_bytes, trees))
    place = max(range(len(tasks)), key=lambda place: used[place] - tasks[place].requested_bytes)
    if sum(used) <= limit_bytes or used[place] <= tasks[place].requested_bytes:
        return None
    reason = (
        f"ran out of memory and was ended: it used {size_text(used[place])}, and its node has "
        f"{size_text(limit_bytes)} for all tasks"
    )
    return Victim(place, used[place], reason)
