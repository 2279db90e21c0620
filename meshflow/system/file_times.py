"""When the times of a file show its changes.

The clock of a disk advances in ticks, and a second change within one tick leaves the times as they are. So what was
read may be remembered by the times of its file only if this was *settled* before. A tick is short only on a local disk
whose times have fractions of a second. Lustre and old disks keep whole seconds, and FAT every second one.
"""

import os
import time

from meshflow.system.file_systems import is_local

TICK_S, COARSE_TICK_S = 0.1, 2.1

STEP_TICK_S = 0.025
"""The longest tick of a good disk with little margin, for files that a step waits for."""

_NS = 10**9
_LAG_NS = 10_000_000
"""The clock that sets the times of files may be so much behind."""


def is_whole(changed_ns: int) -> bool:
    """Whether this time seems to come from a disk that keeps no fractions of a second."""
    return not changed_ns % _NS


def latest_ns(changed_ns: int) -> int:
    """The latest moment at which a change can have got this time."""
    return changed_ns + is_whole(changed_ns) * (1 if changed_ns // _NS % 2 else 2) * _NS


def is_since(changed_ns: int, moment_ns: int) -> bool:
    """Whether this time is that of the moment or a later one. With `latest_ns`: whether the change may be."""
    return moment_ns - _LAG_NS <= changed_ns


def unsettled_s(path: str, changed_ns: int, tick_s: float = TICK_S) -> float:
    """For how long a change may still leave the file with this ctime. `tick_s` is the tick of a good disk."""
    age_s = time.time() - changed_ns / _NS
    if age_s >= COARSE_TICK_S:
        return 0.0
    if is_whole(changed_ns):
        tick_s += (latest_ns(changed_ns) - changed_ns) / _NS
    elif not is_local(path):
        tick_s = COARSE_TICK_S
    return max(0.0, tick_s - age_s)


def coarse_unsettled_s(changed_at: float) -> float:
    """The same for a file of a server that tells only this time."""
    return max(0.0, changed_at + COARSE_TICK_S - time.time())


def wait(rest_s: float) -> None:
    """Wait for the result of `unsettled_s`, unless the clock of the file's server is far ahead."""
    if 0 < rest_s <= 2 * COARSE_TICK_S:
        time.sleep(rest_s)


def identity(path: str, found: os.stat_result) -> tuple[int, int, int]:
    """A key under which the content of a file or folder may be remembered. It never recurs while this is unsettled."""
    changed_ns = time.time_ns() if unsettled_s(path, found.st_ctime_ns) else found.st_ctime_ns
    return changed_ns, found.st_ino, found.st_size
