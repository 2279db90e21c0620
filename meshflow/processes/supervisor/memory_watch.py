"""Finds the task that must end when the tasks of a node use more memory than it has.

Nodes in batch jobs or under ssh seldom may create control groups, so memory is watched, not limited. A task may exceed
its request as long as there is room: hours of work should not die on an empty machine.

Only anonymous memory counts, because the kernel can drop cached and mapped files.
"""

import math
from collections.abc import Iterable, Sequence
from typing import NamedTuple

from meshflow.protocol.resources import size_text
from meshflow.system import process_tree
from meshflow.system.control_groups import read_numbers

_KIB = 1024

_SHORT_SHARE = 0.8
"""Memory is short if tasks use this share of their limit, or if the host has only `_NOTABLE_SHARE` left."""

_NOTABLE_SHARE = 0.05


class Running(NamedTuple):
    """A task process with a job."""

    pid: int
    requested_bytes: int
    shared_bytes: int = 0
    """The size of an input whose pages a writer has too. Like an input in a file, it does not count."""


class Victim(NamedTuple):
    """The task that must end."""

    place: int
    used_bytes: int
    reason: str


def find_victim(tasks: Sequence[Running], limit_bytes: int) -> Victim | None:
    """The task that is furthest above its request, if all together use more than the limit."""
    if not tasks or 0 < _host_bytes() <= limit_bytes:
        return None
    trees = [process_tree.tree_of(task.pid) for task in tasks]
    if sum(map(_rough_bytes, trees)) <= limit_bytes:
        return None
    used = [_exact_bytes(tree) - task.shared_bytes // 2 for tree, task in zip(trees, tasks, strict=True)]
    place = max(range(len(tasks)), key=lambda place: used[place] - tasks[place].requested_bytes)
    if sum(used) <= limit_bytes or used[place] <= tasks[place].requested_bytes:
        return None
    reason = (
        f"ran out of memory and was ended: it used {size_text(used[place])}, and its node has "
        f"{size_text(limit_bytes)} for all tasks"
    )
    return Victim(place, used[place], reason)


def callers_take_scarce_memory(pids: Sequence[int], callers: Sequence[int], limit_bytes: int) -> bool:
    """Whether memory is short for these task processes, and the waiting `callers` among them have a notable share."""
    host = read_numbers("/proc", "meminfo")
    if host.get("MemAvailable:", math.inf) >= _NOTABLE_SHARE * host.get("MemTotal:", 0):
        short_bytes = _SHORT_SHARE * limit_bytes
        if 0 < _host_bytes() <= short_bytes:
            return False
        processes = [each for pid in pids for each in process_tree.tree_of(pid)]
        if _rough_bytes(processes) <= short_bytes or _exact_bytes(processes) <= short_bytes:
            return False
    return _rough_bytes(callers) >= _NOTABLE_SHARE * limit_bytes


def _host_bytes() -> int:
    """The memory of all processes of the host; 0: it is unknown."""
    return read_numbers("/proc", "meminfo").get("AnonPages:", 0) * _KIB


def _rough_bytes(pids: Iterable[int]) -> int:
    """The memory of these processes. Pages that forks share count for each of them."""
    return sum(read_numbers(f"/proc/{pid}", "status").get("RssAnon:", 0) for pid in pids) * _KIB


def _exact_bytes(pids: Iterable[int]) -> int:
    """The same with each page counted once. For this, the kernel looks at all pages."""
    found = {pid: read_numbers(f"/proc/{pid}", "smaps_rollup").get("Pss_Anon:") for pid in pids}
    return sum(_rough_bytes((pid,)) if count is None else count * _KIB for pid, count in found.items())
