"""Tells whether memory is short, whether the kernel has killed a process for lack of it, and what the limit was.

The exit status of such a process is that of any other SIGKILL. But the kernel counts its victims for each control
group. So a SIGKILL is taken for one of them if the count has grown. This is wrong only if a program of the same group
was the victim, and a task process is killed by hand later.
"""

import mmap

from meshflow.system.control_groups import groups, host_bytes, limit_bytes, read, read_numbers

_MIB = 1024 * 1024

_SHORT = 0.1
"""Memory is short if less than this part of it is available."""


class OomKills:
    """The processes that the kernel has killed in the control group of this process since this object was made. `root`
    is the folder with `proc` and `sys`. Forked processes share the count, so only one of them takes a victim."""

    def __init__(self, root: str = "/") -> None:
        self._root = root
        self._claimed = memoryview(mmap.mmap(-1, mmap.PAGESIZE)).cast("q")
        self._claimed[0] = _count(root)

    def take(self) -> bool:
        """Whether there is a victim that no earlier call has taken."""
        if _count(self._root) <= self._claimed[0]:
            return False
        self._claimed[0] += 1
        return True


def kills_all(root: str = "/") -> bool:
    """Whether the kernel kills this process together with any victim of its group, as Kubernetes has it do."""
    return any(read(folder, "memory.oom.group") == "1" for folder in groups(root))


def is_short(root: str = "/") -> bool:
    """Whether the host, or a control group of this process, has little memory left. Cached files count as free."""
    host = read_numbers(root, "proc/meminfo")
    if host.get("MemAvailable:", 1) < _SHORT * host.get("MemTotal:", 0):
        return True
    for folder in groups(root):
        limit = read(folder, "memory.max") or read(folder, "memory.limit_in_bytes")
        if limit.isdigit() and int(limit) < host_bytes():
            used = read_numbers(folder, "memory.stat")
            used_bytes = sum(used.get(name, 0) for name in ("anon", "total_rss"))
            if used_bytes + used.get("total_shmem", used.get("shmem", 0)) > (1 - _SHORT) * int(limit):
                return True
    return False


def describe(peak_mib: int, root: str = "/") -> str:
    """The end of a victim that has used this much memory at most."""
    most_bytes = limit_bytes(root)
    whose = "the host has" if most_bytes == host_bytes() else "the limit of the node's control group is"
    return f"ran out of memory and was killed: its peak was {peak_mib:,} MiB, and {whose} {most_bytes // _MIB:,} MiB"


def _count(root: str) -> int:
    """The victims of the nearest group that counts them, or else of the host; 0 if nothing can be read."""
    places = [(folder, name) for folder in groups(root) for name in ("memory.events", "memory.oom_control")]
    for place in (*places, (root, "proc/vmstat")):
        if (count := read_numbers(*place).get("oom_kill")) is not None:
            return count
    return 0
