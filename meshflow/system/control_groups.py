"""The control groups that limit this process, in both versions. `root` is the folder with `proc` and `sys`."""

import math
import os
from collections.abc import Iterator
from contextlib import suppress


def limit_bytes(root: str = "/") -> int:
    """The memory of the host, or the lowest limit of a container, a service or a batch job."""
    return _lowest_limit(root)[0]


def limiting_group(root: str = "/") -> str:
    """The folder of the group with that limit; empty: there is none."""
    return _lowest_limit(root)[1]


def _lowest_limit(root: str) -> tuple[int, str]:
    texts = [(read(group, name), group) for group in groups(root) for name in ("memory.max", "memory.limit_in_bytes")]
    return min([(host_bytes(), ""), *((int(text), group) for text, group in texts if text.isdigit())])


def cpu_limit(root: str = "/") -> float:
    """The lowest quota of processor time, in cores; infinity: there is none."""
    limit = math.inf
    for group in groups(root, "cpu"):
        words = read(group, "cpu.max").split() or [read(group, f"cpu.cfs_{name}_us") for name in ("quota", "period")]
        if len(words) == 2 and all(word.isdigit() and int(word) for word in words):
            limit = min(limit, int(words[0]) / int(words[1]))
    return limit


def host_bytes() -> int:
    """The memory of the host."""
    return os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE")


def groups(root: str, controller: str = "memory") -> Iterator[str]:
    """The folders of this process's control group for a controller and of those above it."""
    for line in read(root, "proc/self/cgroup").splitlines():
        controllers, _, path = line.partition(":")[2].partition(":")
        if not controllers or controller in controllers.split(","):
            names = [name for name in path.split("/") if name]
            for depth in range(len(names), -1, -1):
                yield os.path.join(root, "sys/fs/cgroup", controllers, *names[:depth])


def read(folder: str, name: str) -> str:
    """The text of a file of the kernel; empty if it cannot be read."""
    with suppress(OSError), open(os.path.join(folder, name), "rb") as file:
        return os.fsdecode(file.read()).strip()
    return ""


def read_numbers(folder: str, name: str) -> dict[str, int]:
    """The lines of such a file that begin with a name and a number."""
    lines = map(str.split, read(folder, name).splitlines())
    return {words[0]: int(words[1]) for words in lines if len(words) > 1 and words[1].isdigit()}
