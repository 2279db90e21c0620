"""The current states of files, folders and modules, in the forms of `protocol/dependencies.py`."""

import os
import stat
import sys
from collections.abc import Callable, Container, Iterator
from contextlib import suppress
from fnmatch import fnmatchcase
from functools import lru_cache

from meshflow.hashes import blake2b
from meshflow.interpreter import byte_code
from meshflow.protocol.dependencies import ABSENT, DIGITS, FILE, FOLDER
from meshflow.sources import shared_libraries
from meshflow.system import file_times, lookup_watch

SMALL_BYTES = 1024 * 1024
"""Larger files are known by their size and time."""

_FRESH_BYTES = 64 * 1024 * 1024
"""Up to this size, reading a file is quicker than waiting for the next second."""

_BLOCK_BYTES = 64 * 1024

_CACHES = ("__pycache__", ".ipynb_checkpoints", ".meshflow")
"""Entries that come and go without the user."""

status, access, _read_link = os.stat, os.access, os.readlink
"""The functions without the observer."""

is_hidden: Callable[[str], bool] | None = None
"""Tells the paths that count as absent, because a look at them would fail the task (`ProjectGuard`)."""
has_client_project = False
"""Whether the project of the running task is on a client, so that this host may lack any of its paths."""
hidden_links: frozenset[str] = frozenset()
"""Further such paths, which listings leave out too (`ClientLinks`)."""


def status_of(path: str) -> os.stat_result | None:
    """None: there is nothing at this path."""
    try:
        if lookup_watch.active is not None and lookup_watch.active.is_untouched(path):
            return None
        if is_hidden is not None and (is_hidden(path) or path in hidden_links):
            return None
        return status(path)
    except (OSError, ValueError):
        return None


def kind_of(found: os.stat_result | None) -> str:
    """`ABSENT`, `FILE` or `FOLDER`."""
    return ABSENT if found is None else FOLDER if stat.S_ISDIR(found.st_mode) else FILE


def file_state(path: str, max_bytes: int = SMALL_BYTES) -> str:
    """A digest of the file if it has at most `max_bytes`, and otherwise its size and time. For all that is no regular
    file, its kind."""
    found = status_of(path)
    if found is None or not stat.S_ISREG(found.st_mode):
        return kind_of(found)
    if found.st_size <= max_bytes:
        with suppress(OSError):
            return _digest(path, file_times.identity(path, found))
    return f"{found.st_size} {found.st_mtime_ns}"


def lasting_state(path: str, max_bytes: int = SMALL_BYTES) -> str:
    """As `file_state`, to be recorded. While a coarse disk could hide a change of a large file, its size and time are
    followed by its digest."""
    found = status_of(path)
    if found is not None and found.st_size > _FRESH_BYTES:
        _settle(path, found)
    elif found is not None and found.st_size > max_bytes and file_times.unsettled_s(path, found.st_ctime_ns, 0.0):
        return _with_digest(path, file_state(path, -1))
    return file_state(path, max_bytes)


def _with_digest(path: str, state: str) -> str:
    return f"{state} {file_state(path, _FRESH_BYTES)}" if " " in state else state


def _settle(path: str, found: os.stat_result | None) -> None:
    if found is not None and file_times.is_whole(found.st_ctime_ns):
        file_times.wait(file_times.unsettled_s(path, found.st_ctime_ns))


def written_bytes() -> int:
    """How much this process and its ended children have written so far; 0 if the system does not tell."""
    with suppress(OSError, IndexError), open("/proc/self/io", "rb", buffering=0) as counters:
        return int(counters.read().split()[3])
    return 0


def link_state(path: str) -> str:
    """The target of a symbolic link; `ABSENT` if there is none."""
    try:
        return _read_link(path)
    except (OSError, ValueError):
        return ABSENT


def program_state(path: str) -> str:
    """The size of an installed program, which is the same on all hosts that have its version."""
    found = status_of(path)
    return ABSENT if found is None else f"{found.st_size} bytes"


def file_state_like(path: str, before: str) -> str:
    """The state of a file, in the form that its state `before` has."""
    if before.endswith(" bytes"):
        return program_state(path)
    state = file_state(path, -1 if " " in before else SMALL_BYTES)
    return _with_digest(path, state) if before.startswith(f"{state} ") else state


@lru_cache(maxsize=4096)
def _digest(path: str, _identity: object) -> str:
    digest = blake2b(digest_size=DIGITS // 2)
    with open(path, "rb", buffering=0) as file:
        while block := file.read(_BLOCK_BYTES):
            digest.update(block)
    return digest.hexdigest()


def folder_state(path: str, patterns: str = "", among: Container[str] | None = None) -> str:
    """The names in a folder that match one of the patterns, which are separated by slashes; without any, all names. An
    empty pattern matches folders. `among` limits the names."""
    wanted = patterns.split("/")

    def is_wanted(entry: os.DirEntry[str]) -> bool:
        return not patterns or any(fnmatchcase(entry.name, each) if each else entry.is_dir() for each in wanted)

    return "\n".join(
        entry.name for entry in entries_of(path) if is_wanted(entry) and (among is None or entry.name in among)
    )


stand_ins: dict[str, str] = {}
"""The project for which each stand-in of this process stands (`processes/runner/stand_in.py`)."""
is_in_project = False
"""Whether the running task has started in its project, or in a stand-in for it."""
is_on_other_host = False
"""Whether its project is of another host."""
seen_project = ""
"""The folder of its project; empty: this host does not see it."""
unseen_names: frozenset[str] = frozenset()
"""The names at the top of the project, if the task has started in its node's folder because it cannot move."""


def entries_of(path: str) -> list[os.DirEntry[str]]:
    """The entries of a folder in the order of their names; none if it cannot be read."""
    if path.rstrip("/") in stand_ins:  # It would count as a use of the project.
        return []
    try:
        with os.scandir(path) as entries:
            shown = (each for each in entries if each.name not in _CACHES and each.path not in hidden_links)
            return sorted(shown, key=lambda each: each.name)
    except (OSError, ValueError):
        return []


def is_folder(entry: os.DirEntry[str]) -> bool:
    """Whether it is a folder, or a link to one."""
    try:
        return entry.is_dir()
    except OSError:  # A link to itself, or into a folder of someone else.
        return False


def is_environment(folder: str) -> bool:
    """Whether it holds installed packages, which have versions of their own."""
    return any(status_of(f"{folder}/{mark}") for mark in ("pyvenv.cfg", "conda-meta"))


def walk(path: str) -> Iterator[os.DirEntry[str]]:
    """All entries below a folder, except those in hidden folders."""
    for entry in entries_of(path):
        yield entry
        if entry.is_dir(follow_symlinks=False) and not entry.name.startswith("."):
            yield from walk(entry.path)


def tree_state(path: str, *, is_lasting: bool = False) -> str:
    """A digest of the names, sizes and times of all files below a folder. `is_lasting`: it is to be recorded, so files
    of this second are waited for."""
    digest = blake2b(digest_size=DIGITS // 2)
    for entry in walk(path):
        if is_lasting:
            _settle(entry.path, status_of(entry.path))
        digest.update(os.fsencode(f"{entry.path[len(path) :]}\0{file_state(entry.path, -1)}\0"))
    return digest.hexdigest()


def module_state(path: str, values: str = "") -> str:
    """A digest of the code in the file of a module. `values` is a digest of what the script has set in it."""
    try:
        with open(path, "rb") as file:
            data = file.read()
    except OSError:
        return ABSENT
    digest = blake2b(byte_code.digest_of_source(data) if path.endswith(".py") else data, digest_size=DIGITS // 2)
    digest.update(values.encode())
    for library in shared_libraries.needed_libraries(path) if data.startswith(shared_libraries.MAGIC) else ():
        digest.update(file_state(library, sys.maxsize).encode())
    return digest.hexdigest()
