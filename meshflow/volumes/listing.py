"""The names in a folder of this host. Each instance of a map may search the same large folder, so they are kept."""

import os
import time
from collections.abc import Sequence
from contextlib import suppress
from functools import lru_cache

_SETTLED_NS = 2_000_000_000
"""A folder that has changed more recently may change again without getting another time."""


def names_in(path: str) -> Sequence[str]:
    """The sorted names of the files and folders in it, the latter with a slash. Links count as their targets.

    Raises:
        OSError: the folder cannot be listed.
    """
    status = os.stat(path)
    if time.time_ns() - status.st_ctime_ns < _SETTLED_NS:
        return _list(path)
    return _kept(path, status.st_ino, status.st_ctime_ns)


def broken_links_in(path: str) -> list[str]:
    """The names of the links in it that lead nowhere; none if it cannot be listed."""
    with suppress(OSError), os.scandir(path) as entries:
        return [each.name for each in entries if each.is_symlink() and not os.path.exists(each.path)]
    return []


def _list(path: str) -> Sequence[str]:
    with os.scandir(path) as entries:
        return sorted(each.name + "/" * each.is_dir() for each in entries if each.is_file() or each.is_dir())


@lru_cache(maxsize=8)
def _kept(path: str, *_state: int) -> Sequence[str]:
    return _list(path)
