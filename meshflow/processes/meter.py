"""In a task process: the processor time and the memory that a task has used, with the programs that it has waited for.

Short tasks are not measured, because that would take longer than they do. What they use counts for the next long task
of their job.
"""

import sys
from contextlib import suppress
from resource import RUSAGE_CHILDREN, RUSAGE_SELF, getrusage

from meshflow.protocol.records import Usage

BUSY_S = 0.05
"""A task is measured if it has used this processor time, or has taken `_LONG_S`."""

_LONG_S = 1.0

_UNIT_BYTES = 1 if sys.platform == "darwin" else 1024


class Meter:
    """Measures from its creation, or from the last measured task."""

    def __init__(self) -> None:
        self._cpu_s, _, self._children_bytes = _read()

    def take(self, took_s: float) -> Usage | None:
        """The usage of the task that has just ended after this time; None: it was too short."""
        cpu_s, own_bytes, children_bytes = _read()
        if cpu_s - self._cpu_s < BUSY_S and took_s < _LONG_S:
            return None
        # The kernel only keeps the largest peak of all children so far.
        peak_bytes = max(own_bytes, children_bytes if children_bytes > self._children_bytes else 0)
        usage = Usage(round(cpu_s - self._cpu_s, 3), peak_bytes)
        self._cpu_s, self._children_bytes = cpu_s, children_bytes
        with suppress(OSError), open("/proc/self/clear_refs", "wb", buffering=0) as file:
            file.write(b"5")  # The peak begins anew: proc(5).
        return usage


def _read() -> tuple[float, int, int]:
    """The processor time of this process and its children, its peak of memory, and theirs."""
    own, children = getrusage(RUSAGE_SELF), getrusage(RUSAGE_CHILDREN)
    cpu_s = own.ru_utime + own.ru_stime + children.ru_utime + children.ru_stime
    return cpu_s, own.ru_maxrss * _UNIT_BYTES, children.ru_maxrss * _UNIT_BYTES
