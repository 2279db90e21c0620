"""The anonymous memory of processes. Cached and mapped files do not count, because the kernel can drop them."""

from collections.abc import Iterable

from meshflow.system.control_groups import read_numbers

_KIB = 1024


def host_bytes() -> int:
    """That of all processes of the host; 0: it is unknown."""
    return read_numbers("/proc", "meminfo").get("AnonPages:", 0) * _KIB


def rough_bytes(pids: Iterable[int]) -> int:
    """That of these processes. Pages that forks share count for each of them."""
    return sum(read_numbers(f"/proc/{pid}", "status").get("RssAnon:", 0) for pid in pids) * _KIB


def exact_bytes(pids: Iterable[int]) -> int:
    """The same with each page counted once. For this, the kernel looks at all pages."""
    found = {pid: read_numbers(f"/proc/{pid}", "smaps_rollup").get("Pss_Anon:") for pid in pids}
    return sum(rough_bytes((pid,)) if count is None else count * _KIB for pid, count in found.items())
