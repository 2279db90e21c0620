"""The paths that a task builds in loops. They are kept as strings, and resolved when a record is made.

Recording a path at once takes far longer than building it. So this is done only for the first paths of each call site.

Invariants:
1. A relative path is resolved against the folder in which it was built. If compiled code has left that folder, the
   record never holds.
2. No path is dropped before the end of the task, because its file may still appear. Repetitions take no memory.
3. Nothing is deferred during an import, whose events later tasks inherit, or in a forked process, which reports each
   event at once.
4. Deferral does not begin after a cached function has run, because a refill of its cache could not be seen.
"""

import os
from collections import defaultdict
from collections.abc import Iterator
from itertools import islice
from types import CodeType

from meshflow.dependencies.paths import possible_paths
from meshflow.prefixes import common_prefix
from meshflow.system import file_systems

DIRECT_COUNT = 8
"""The number of paths of a call site that are recorded at once."""

_MIN_LISTED = 32
"""Fewer paths are not worth a listing of their folder."""
_ENTRIES_PER_PATH = 4
"""A longer listing would take more time than looking up each path."""
_UNLISTED = ("", ".", ".zfs")

_getcwd = os.getcwd
"""The function without the observer."""

CallSite = tuple[object, object, int]
"""The called function, the name of the calling module, and the position in the caller's byte code."""

PathsByFolder = dict[str, dict[str, None]]
"""Paths, by the current folder at the time when they were built."""


class DeferredPaths:
    """The deferred paths of one attempt."""

    def __init__(self) -> None:
        self.sites: set[CallSite] = set()
        """The call sites that may add to `batch`."""
        self.batch: dict[str, None] = {}
        """The paths since the last change of the current folder."""
        self.stacks: dict[CallSite, tuple[CodeType, ...]] = {}
        """For each site that has ever deferred paths, the functions that were running when this began."""
        self.suspension_count = 0
        """Above 0, nothing may be deferred (invariant 3)."""
        self.is_folder_unknown = False
        self._counts: dict[CallSite, int] = {}
        self._folder = ""
        self._new: PathsByFolder = {}
        self._taken: PathsByFolder = {}

    def count_call(self, site: CallSite) -> None:
        """A path of this site was recorded at once. After enough of these, the site joins `sites`."""
        self._counts[site] = self._counts.get(site, 0) + 1
        if self._counts[site] < DIRECT_COUNT:
            return
        folder = _current_folder()
        if folder != self._folder:
            self.close_batch()
            self._folder = folder
        if folder:
            self.sites.add(site)

    def check_folder(self) -> None:
        """A relative path is built while compiled code may have changed the folder, and may change it back."""
        try:
            self.is_folder_unknown |= _getcwd() != self._folder
        except OSError:  # The folder was removed, so the path leads to no file.
            return

    def close_batch(self) -> None:
        """The current folder is about to change, or the paths are needed."""
        self.sites.clear()
        batch = self.batch
        self.batch = {}
        if not batch:
            return
        if _current_folder() not in (self._folder, ""):
            self.is_folder_unknown |= not all(path.startswith("/") for path in batch)
        _add(self._new, self._folder, batch)

    def take_new(self) -> PathsByFolder:
        """The paths since the previous call."""
        self.close_batch()
        new = self._new
        self._new = {}
        for folder, paths in new.items():
            _add(self._taken, folder, paths)
        return new

    def take_all(self) -> PathsByFolder:
        """The paths since the start of the attempt."""
        self.take_new()
        return self._taken


def _add(table: PathsByFolder, folder: str, paths: dict[str, None]) -> None:
    if folder in table:
        table[folder] |= paths
    else:
        table[folder] = paths


def _current_folder() -> str:
    """Empty: the folder was removed."""
    try:
        return _getcwd()
    except OSError:
        return ""


def possibly_existing(folder: str, paths: list[str]) -> Iterator[str]:
    """These paths from a folder (empty: they are absolute), without most of those that do not exist. One listing of a
    folder replaces a system call for each path."""
    groups = [paths]
    while groups:
        group = groups.pop()
        if len(group) < _MIN_LISTED:
            yield from group
            continue
        start = common_prefix(group).rfind("/") + 1
        parents = possible_paths(f"{folder}/{group[0][:start]}")
        names = _folded_names(parents[0], _ENTRIES_PER_PATH * len(group)) if len(parents) == 1 else None
        below: dict[str, list[str]] = defaultdict(list)
        for path in group if names is None else _listed(group, start, names):
            name, slash, _ = path[start:].partition("/")
            if slash:
                below[name].append(path)
            else:
                yield path
        groups += below.values()


def _listed(paths: list[str], start: int, names: set[str]) -> Iterator[str]:
    """The paths whose name at `start` may be one of these, also where the disk ignores case or normalizes accents."""
    has_accents = not all(map(str.isascii, names))
    for path in paths:
        rest = path[start:]
        if rest.partition("/")[0].casefold() in names or ".." in rest or (has_accents and not rest.isascii()):
            yield path


def _folded_names(folder: str, max_count: int) -> set[str] | None:
    """The case-folded names in a folder, which need not exist. None: they are too many, or the listing may
    lack some, as that of an automounter does."""
    try:
        with os.scandir(folder) as entries:
            if not file_systems.is_native(folder):
                return None
            names = [entry.name.casefold() for entry in islice(entries, max_count)]
    except (FileNotFoundError, NotADirectoryError):
        names = []
    except (OSError, ValueError):
        return None
    return {*names, *_UNLISTED} if len(names) < max_count else None
