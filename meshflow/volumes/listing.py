"""The names in a folder of this host. Each instance of a map may search the same large folder, so they are kept."""

import os
from collections.abc import Sequence
from contextlib import suppress
from functools import lru_cache

from meshflow.system import file_times


def names_in(path: str) -> Sequence[str]:
    """The sorted names of the files and folders in it, the latter with a slash. Links count as their targets.

    Raises:
        OSError: the folder cannot be listed.
    """
    return _list(path, file_times.identity(path, os.stat(path)))


def broken_links_in(path: str) -> list[str]:
    """The names of the links in it that lead nowhere; none if it cannot be listed."""
    with suppress(OSError), os.scandir(path) as entries:
        return [each.name for each in entries if each.is_symlink() and not os.path.exists(each.path)]
    return []


@lru_cache(maxsize=8)
def _list(path: str, _identity: object) -> Sequence[str]:
    with os.scandir(path) as entries:
        return sorted(each.name + "/" * each.is_dir() for each in entries if each.is_file() or each.is_dir())
