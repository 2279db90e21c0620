"""The control groups that limit the memory of this process, in both versions. `root` is the folder with `proc` and
`sys`."""

import os
from collections.abc import Iterator
from contextlib import suppress


def limit_bytes(root: str = "/") -> int:
    """The memory of the host, or the lowest limit of a container, a service or a batch job."""
    texts = [read(folder, name) for folder in groups(root) for name in ("memory.max", "memory.limit_in_bytes")]
    return min([host_bytes(), *(int(text) for text in texts if text.isdigit())])


def host_bytes() -> int:
    """The memory of the host."""
    return os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE")


def groups(root: str) -> Iterator[str]:
    """The folders of this process's control group for memory and of those above it."""
    for line in read(root, "proc/self/cgroup").splitlines():
        controllers, _, path = line.partition(":")[2].partition(":")
        if not controllers or "memory" in controllers.split(","):
            names = [name for name in path.split("/") if name]
            for depth in range(len(names), -1, -1):
                yield os.path.join(root, "sys/fs/cgroup", controllers, *names[:depth])


def read(folder: str, name: str) -> str:
    """The text of a file of the kernel; empty if it cannot be read."""
    with suppress(OSError), open(os.path.join(folder, name), "rb") as file:
        return os.fsdecode(file.read()).strip()
    return ""
