"""The checksums of files on volumes, which are read again only if their *stamp* differs: size, times and inode.

A process remembers what it has read or written. For a large file, a note below `.meshflow/checksums/` tells all others.

Invariant: a stamp is kept only if every later change gives another one. A file that has just been written may change
again within the same tick of the disk's clock, so it has no stamp yet.
"""

import hashlib
import os
import re
import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager, suppress
from datetime import datetime
from typing import Any, NamedTuple

from meshflow.system import file_times
from meshflow.system.platforms import IS_WINDOWS, fcntl

LARGE_BYTES = 1 << 20
"""Reading a smaller file costs little more than reading a note."""

_BLOCK_BYTES = 1 << 18
_MAX_REMEMBERED = 50_000

_SLOW_BYTES_PER_S = 20e6
"""Another process is waited for as long as a slow disk would take. It may have been suspended."""
_POLL_S = 0.02

SHA256 = re.compile(r"[0-9a-f]{64}")


class FileState(NamedTuple):
    """The content that a file had when it had this stamp."""

    size: int
    sha256: str
    stamp: str = ""
    """Empty: it must be read again."""


_remembered: dict[str, FileState] = {}


def remember(url: str, state: FileState) -> None:
    """Keep the state of a file for this process."""
    if len(_remembered) >= _MAX_REMEMBERED:
        _remembered.clear()
    _remembered[url] = state


def recall(url: str) -> FileState | None:
    """The last state that this process knows of a file."""
    return _remembered.get(url)


def stamp_of(found: Mapping[str, Any]) -> str:
    """The stamp of a file with these properties of fsspec; empty if they do not show changes."""
    if "ctime_ns" in found:  # Programs can set the other time. Files that were made together have the same times.
        return f"{found['size']}:{found['mtime_ns']}:{found['ctime_ns']}:{found['ino']}"
    if tag := found.get("ETag"):
        return f"{found['size']}:{tag}"
    changed_at = found.get("mtime")
    return f"{found['size']}:{changed_at.timestamp()}" if isinstance(changed_at, datetime) else ""


def unsettled_s(found: Mapping[str, Any]) -> float:
    """For how long a change of this file may still leave its stamp as it is."""
    if "ctime_ns" in found:
        return file_times.unsettled_s(found["name"], found["ctime_ns"], file_times.STEP_TICK_S)
    if isinstance(found.get("mtime"), datetime) and not found.get("ETag"):
        return file_times.coarse_unsettled_s(found["mtime"].timestamp())
    return 0.0


def digest(file: Any, look: Callable[[bytes], object] = len) -> tuple[int, str]:
    """The size and the checksum of the remaining content. `look` gets each part of it."""
    checksum, size = hashlib.sha256(), 0
    while block := file.read(_BLOCK_BYTES):
        checksum.update(block)
        look(block)
        size += len(block)
    return size, checksum.hexdigest()


def format_note(state: FileState) -> bytes:
    """The note for other processes."""
    return f"{state.sha256} {state.stamp}\n".encode()


def parse_note(note: bytes, size: int, stamp: str) -> FileState | None:
    """The state in a note, if it is about a file with this stamp."""
    state = FileState(size, note[:64].decode(errors="replace"), stamp)
    return state if stamp and SHA256.fullmatch(state.sha256) and format_note(state) == note else None


@contextmanager
def reading_alone(path: str, size: int) -> Iterator[None]:
    """Wait while another process reads this file for its checksum. `path` is that of a lock on a folder volume."""
    if IS_WINDOWS:  # It has no such locks.
        yield
        return
    try:
        lock = os.open(path, os.O_RDWR | os.O_CREAT | os.O_NOFOLLOW | os.O_NONBLOCK, 0o666)
    except OSError:  # The volume may be for reading only.
        yield
        return
    try:
        until = time.monotonic() + 1 + size / _SLOW_BYTES_PER_S
        with suppress(OSError):  # Not every filesystem has locks.
            while not _try_lock(lock) and time.monotonic() < until:
                time.sleep(_POLL_S)
        yield
    finally:
        os.close(lock)


def _try_lock(file: int) -> bool:
    try:
        fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        return False
    return True
