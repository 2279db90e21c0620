"""The state of files, by which a node notices that the packages of a fork server have changed."""

import os
import time
from collections.abc import Iterable, Sequence

from meshflow.system.file_times import is_whole, latest_ns

Stamp = tuple[str, int]
"""A path, and the time of its last change in nanoseconds; 0: there is no such file."""

CHANGING = -1
"""In place of the time: the file has changed while it was read."""

FOLDER = -2
"""In place of the time: it only matters that the path is a folder."""


def stamp(path: str, read_ns: int | None = None) -> Stamp:
    """The state of a file. If it has changed after the time `read_ns`, the stamp is outdated from the beginning. So
    it is if its disk keeps whole seconds, and that of its change has not ended."""
    changed_ns = _changed_ns(path)
    if read_ns is not None and latest_ns(changed_ns) > read_ns:
        return path, CHANGING
    is_open = is_whole(changed_ns) and changed_ns <= (now_ns := time.time_ns()) < latest_ns(changed_ns)
    return path, now_ns if is_open else changed_ns


def are_current(stamps: Iterable[Sequence[object]]) -> bool:
    """Whether all these files are still in this state."""
    return all(
        os.path.isdir(str(path)) if changed_ns == FOLDER else _changed_ns(str(path)) == changed_ns
        for path, changed_ns in stamps
    )


def _changed_ns(path: str) -> int:
    try:
        return os.stat(path).st_ctime_ns  # Installers may set the other times to any value.
    except (OSError, ValueError):
        return 0
