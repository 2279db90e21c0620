"""The processor time and the memory that task processes use.

`Meter` measures a task from inside its process, with the programs that it has waited for, and the workers that it
leaves. Short tasks are not measured, because that would take longer than they do. What they use counts for the next
long task of their job.

`ProcessClock` measures from outside how long a process has worked, without the time in which it was ready but had no
CPU. The kernel counts this waiting time when it is over (proc(5): `schedstat`). So while a process is not asleep, only
the time counts in which it had a CPU. If the kernel provides no such data, all time counts.
"""

import os
from contextlib import suppress
from resource import RUSAGE_CHILDREN, RUSAGE_SELF, getrusage

from meshflow.protocol.records import Usage
from meshflow.system import process_tree
from meshflow.system.control_groups import read_numbers

BUSY_S = 0.05
"""A task is measured if it has used this processor time, or has taken `_LONG_S`."""

_LONG_S = 1.0

_LINE_BYTES = 128

_UNIT_BYTES = 1024


class Meter:
    """Measures from its creation, or from the last measured task."""

    def __init__(self) -> None:
        self._cpu_s, _, self._children_bytes = _read()

    def take(self, took_s: float) -> Usage | None:
        """The usage of the task that has just ended after this time; None: it was too short."""
        # A process with workers takes no further task, so they count only once.
        workers = process_tree.tree_of(os.getpid())[1:] if process_tree.has_children() else []
        cpu_s, own_bytes, children_bytes = _read()
        used_s = cpu_s - self._cpu_s + sum(map(process_tree.cpu_s, workers))
        if used_s < BUSY_S and took_s < _LONG_S:
            return None
        # The kernel only keeps the largest peak of all children so far.
        ended_bytes = children_bytes if children_bytes > self._children_bytes else 0
        usage = Usage(round(used_s, 3), max(own_bytes + sum(map(_worker_bytes, workers)), ended_bytes))
        self._cpu_s, self._children_bytes = cpu_s, children_bytes
        with suppress(OSError), open("/proc/self/clear_refs", "wb", buffering=0) as file:
            file.write(b"5")  # The peak begins anew: proc(5).
        return usage


class ProcessClock:
    """Measures the CPU time of process `pid` from now on. `now` is in monotonic seconds."""

    def __init__(self, pid: int, now: float) -> None:
        self._pid = pid
        self._since = now
        self._ran_s, self._starved_s = _times(pid)

    def passed_s(self, now: float) -> float:
        """The time for which the process had a CPU or needed none, in seconds."""
        ran_s, starved_s = _times(self._pid)
        if ran_s and not _is_asleep(self._pid):
            return ran_s - self._ran_s
        return now - self._since - (starved_s - self._starved_s)


def _times(pid: int) -> tuple[float, float]:
    """The time for which a process had a CPU, and the time for which it has waited for one, in seconds."""
    with suppress(OSError, ValueError), open(f"/proc/{pid}/schedstat", "rb", buffering=0) as file:
        ran, starved, _ = file.read(_LINE_BYTES).split()
        return int(ran) / 1e9, int(starved) / 1e9
    return 0.0, 0.0


def _is_asleep(pid: int) -> bool:
    with suppress(OSError), open(f"/proc/{pid}/stat", "rb") as file:
        return file.read().rpartition(b") ")[2][:1] != b"R"
    return True


def _worker_bytes(pid: int) -> int:
    """The peak of a living process, without the pages that it shares with others, as a fork does with its parent."""
    status, pages = (read_numbers(f"/proc/{pid}", name) for name in ("status", "smaps_rollup"))
    shared = pages.get("Shared_Clean:", 0) + pages.get("Shared_Dirty:", 0)
    return max(0, status.get("VmHWM:", 0) - shared) * _UNIT_BYTES


def _read() -> tuple[float, int, int]:
    """The processor time of this process and its children, its peak of memory, and theirs."""
    own, children = getrusage(RUSAGE_SELF), getrusage(RUSAGE_CHILDREN)
    cpu_s = own.ru_utime + own.ru_stime + children.ru_utime + children.ru_stime
    return cpu_s, own.ru_maxrss * _UNIT_BYTES, children.ru_maxrss * _UNIT_BYTES
