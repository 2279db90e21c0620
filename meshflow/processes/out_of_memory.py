"""Tells whether the kernel has killed a process for lack of memory, and what the limit was.

The exit status of such a process is that of any other SIGKILL. But the kernel counts its victims for each control
group. So a SIGKILL is taken for one of them if the count has grown. This is wrong only if a program of the same group
was the victim, and a task process is killed by hand later.

Invariant: after the start, files are read only if a process has died of SIGKILL.
"""

import os
from collections.abc import Iterator
from contextlib import suppress

_MIB = 1024 * 1024


class Victims:
    """The processes that the kernel has killed in the control group of this process since this object was made. `root`
    is the folder with `proc` and `sys`."""

    def __init__(self, root: str = "/") -> None:
        self._root = root
        self._taken = _count(root)

    def take(self) -> bool:
        """Whether there is a victim that no earlier call has taken."""
        if _count(self._root) <= self._taken:
            return False
        self._taken += 1
        return True


def describe(peak_mib: int, root: str = "/") -> str:
    """The end of a victim that has used this much memory at most."""
    host_bytes = os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE")
    texts = [_read(folder, name) for folder in _groups(root) for name in ("memory.max", "memory.limit_in_bytes")]
    limit_bytes = min([host_bytes, *(int(text) for text in texts if text.isdigit())])
    whose = "the host has" if limit_bytes == host_bytes else "the limit of the node's control group is"
    return f"ran out of memory and was killed: its peak was {peak_mib:,} MiB, and {whose} {limit_bytes // _MIB:,} MiB"


def _count(root: str) -> int:
    """The victims of the nearest group that counts them, or else of the host; 0 if nothing can be read."""
    places = [(folder, name) for folder in _groups(root) for name in ("memory.events", "memory.oom_control")]
    for place in (*places, (root, "proc/vmstat")):
        for line in _read(*place).splitlines():
            name, _, count = line.partition(" ")
            if name == "oom_kill" and count.isdigit():
                return int(count)
    return 0


def _groups(root: str) -> Iterator[str]:
    """The folders of this process's control group for memory and of those above it, in both versions of cgroups."""
    for line in _read(root, "proc/self/cgroup").splitlines():
        controllers, _, path = line.partition(":")[2].partition(":")
        if not controllers or "memory" in controllers.split(","):
            names = [name for name in path.split("/") if name]
            for depth in range(len(names), -1, -1):
                yield os.path.join(root, "sys/fs/cgroup", controllers, *names[:depth])


def _read(folder: str, name: str) -> str:
    with suppress(OSError), open(os.path.join(folder, name), "rb") as file:
        return os.fsdecode(file.read()).strip()
    return ""
