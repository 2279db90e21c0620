"""The current states of files, folders and modules, in the forms of `protocol/dependencies.py`."""

import os
import posix
import stat
import sys
import time
from collections.abc import Container, Iterator
from contextlib import suppress
from fnmatch import fnmatchcase
from functools import lru_cache
from hashlib import blake2b

from meshflow.interpreter import byte_code
from meshflow.protocol.dependencies import ABSENT, DIGITS, FILE, FOLDER
from meshflow.sources import shared_libraries

SMALL_BYTES = 1024 * 1024
"""Larger files are known by their size and time."""

_SETTLED_NS = 100_000_000
"""A file that has just changed may change again within one tick of the clock that sets its times."""

_CACHES = ("__pycache__", ".ipynb_checkpoints", ".meshflow")
"""Entries that come and go without the user."""

status = os.stat
"""The function without the observer."""


def status_of(path: str) -> os.stat_result | None:
    """None: there is nothing at this path."""
    try:
        return status(path)
    except (OSError, ValueError):
        return None


def kind_of(found: os.stat_result | None) -> str:
    """`ABSENT`, `FILE` or `FOLDER`."""
    return ABSENT if found is None else FOLDER if stat.S_ISDIR(found.st_mode) else FILE


def is_settled(found: os.stat_result) -> bool:
    """Whether the next change of this file will give it another time."""
    return time.time_ns() - found.st_ctime_ns > _SETTLED_NS


def file_state(path: str, max_bytes: int = SMALL_BYTES) -> str:
    """A digest of the file if it has at most `max_bytes`, and otherwise its size and time. For all that is no regular
    file, its kind."""
    found = status_of(path)
    if found is None or not stat.S_ISREG(found.st_mode):
        return kind_of(found)
    if found.st_size <= max_bytes:
        with suppress(OSError):
            identity = found.st_ino, found.st_size, found.st_mtime_ns, found.st_ctime_ns
            return (_digest if is_settled(found) else _digest.__wrapped__)(path, identity)
    return f"{found.st_size} {found.st_mtime_ns}"


def written_bytes() -> int:
    """How much this process and its ended children have written so far; 0 if the system does not tell."""
    with suppress(OSError, IndexError), open("/proc/self/io", "rb", buffering=0) as counters:
        return int(counters.read().split()[3])
    return 0


def link_state(path: str) -> str:
    """The target of a symbolic link; `ABSENT` if there is none."""
    try:
        return posix.readlink(path)
    except OSError:
        return ABSENT


def program_state(path: str) -> str:
    """The size of an installed program, which is the same on all hosts that have its version."""
    found = status_of(path)
    return ABSENT if found is None else f"{found.st_size} bytes"


def file_state_like(path: str, before: str) -> str:
    """The state of a file, in the form that its state `before` has."""
    return program_state(path) if before.endswith(" bytes") else file_state(path, -1 if " " in before else SMALL_BYTES)


@lru_cache(maxsize=4096)
def _digest(path: str, _identity: object) -> str:
    with open(path, "rb", buffering=0) as file:
        return blake2b(file.read(), digest_size=DIGITS // 2).hexdigest()


def folder_state(path: str, patterns: str = "", among: Container[str] | None = None) -> str:
    """The names in a folder that match one of the patterns, which are separated by slashes; without any, all names. An
    empty pattern matches folders. `among` limits the names."""
    wanted = patterns.split("/")

    def is_wanted(entry: os.DirEntry[str]) -> bool:
        return not patterns or any(fnmatchcase(entry.name, each) if each else entry.is_dir() for each in wanted)

    return "\n".join(
        entry.name for entry in entries_of(path) if is_wanted(entry) and (among is None or entry.name in among)
    )


def entries_of(path: str) -> list[os.DirEntry[str]]:
    """The entries of a folder in the order of their names; none if it cannot be read."""
    try:
        with os.scandir(path) as entries:
            return sorted((each for each in entries if each.name not in _CACHES), key=lambda each: each.name)
    except (OSError, ValueError):
        return []


def walk(path: str) -> Iterator[os.DirEntry[str]]:
    """All entries below a folder, except those in hidden folders."""
    for entry in entries_of(path):
        yield entry
        if entry.is_dir(follow_symlinks=False) and not entry.name.startswith("."):
            yield from walk(entry.path)


def tree_state(path: str) -> str:
    """A digest of the names, sizes and times of all files below a folder."""
    digest = blake2b(digest_size=DIGITS // 2)
    for entry in walk(path):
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
