"""Files in memory for large values, which are reused when no other process has them.

A new memory page costs several times as much as copying data into it, because the kernel must find it, and free it
later. So a process keeps some of its files.

The kernel knows whether a file can be reused: it grants a write lease only if no other process has the file open or
mapped, and it counts files that were sent through a socket or inherited by a fork. For this, other processes must not
get the same open file description, so the file is opened again for them.

Source: fcntl(2), F_SETLEASE.
"""

import mmap
import os
from collections import deque
from collections.abc import Sequence
from contextlib import suppress

from meshflow.pickling.pickler import Large
from meshflow.system import linux
from meshflow.system.memory_file import MemoryFile, write_memory_file
from meshflow.system.platforms import IS_LINUX, fcntl

MIN_BYTES = 256 * 1024
"""Below this size, new memory costs less than the reuse of an old file."""

_MAX_BYTES = 128 * 1024 * 1024
_MAX_COUNT = 16

_SPARE_SHARE = 0.125
"""The part of the room for files that nobody has. Only these cost memory: the others would exist anyway."""


class _PooledFile(MemoryFile):
    """A file that stays mapped after it was filled again. To copy data into the mapping takes a third of the time of
    writing it."""

    _mapped: mmap.mmap | None = None

    def refill(self, pieces: Sequence[Large]) -> None:
        """Replace the previous content by these pieces, for which there is enough room."""
        if self._mapped is None:
            self._mapped = mmap.mmap(self.fileno, len(self), flags=mmap.MAP_SHARED | mmap.MAP_POPULATE)
        end = 0
        for piece in pieces:
            start, end = end, end + len(piece)
            self._mapped[start:end] = piece


class FilePool:
    """The files of this process. Any thread may use this object."""

    def __init__(self, max_bytes: int = _MAX_BYTES) -> None:
        self._max_bytes = max_bytes
        self._pid = os.getpid()
        self._files: deque[_PooledFile] = deque()
        """A thread removes a file from here before it checks it."""

    def __len__(self) -> int:
        return len(self._files)

    def may_reuse(self, size_bytes: int) -> bool:
        """Whether files of this size are kept long enough to be filled again, if a node has them in between."""
        return MIN_BYTES <= size_bytes <= self._max_bytes // 4

    def fill(self, pieces: Sequence[Large]) -> MemoryFile:
        """A file with these pieces, one after the other. The receiver cannot write to it.

        Raises:
            OSError: there is no descriptor or memory for it.
        """
        return self._fill(pieces, os.O_RDONLY)

    def fill_writable(self, pieces: Sequence[Large]) -> MemoryFile:
        """The same as `fill`, but the file belongs to the receiver, who may write to it. Raises the exceptions of
        `fill`."""
        return self._fill(pieces, os.O_RDWR)

    def fill_for_chain(self, pieces: Sequence[Large]) -> MemoryFile:
        """The same as `fill`, for a value that is soon deleted. The files of a chain come back together, and the next
        chain needs them all, so none is closed for being spare. Raises the exceptions of `fill`."""
        return self._fill(pieces, os.O_RDONLY, 1.0)

    def _fill(self, pieces: Sequence[Large], access: int, spare_share: float = _SPARE_SHARE) -> MemoryFile:
        size = sum(map(len, pieces))
        if size < MIN_BYTES or not IS_LINUX:
            return write_memory_file(pieces)
        pooled = self._acquire(size, spare_share)
        if pooled is None:
            pooled = _PooledFile(_create(), size)
            pooled.part(0, 0).append(*pieces)
        else:
            pooled.refill(pieces)
        exported = MemoryFile(reopen(pooled.fileno, access), size)
        self._files.append(pooled)
        while len(self._files) > _MAX_COUNT or sum(map(len, tuple(self._files))) > self._max_bytes:
            self._evict()
        return exported

    def clear(self) -> None:
        """Release all files. If another process uses one, its memory is freed when that process releases it."""
        while self._files:
            self._evict()

    def _evict(self) -> None:
        with suppress(IndexError):  # Another thread was faster.
            self._files.popleft().close()

    def _acquire(self, size: int, spare_share: float) -> _PooledFile | None:
        if os.getpid() != self._pid:  # The parent process, from which this one was forked, also fills them.
            self._pid = os.getpid()
            self.clear()
        found, room_bytes = None, spare_share * self._max_bytes
        with suppress(IndexError):  # As above.
            for _ in range(len(self._files)):
                pooled = self._files.popleft()
                if not _is_exclusive(pooled.fileno):
                    self._files.append(pooled)
                elif found is None and size <= len(pooled) <= 2 * size:
                    found = pooled
                elif len(pooled) <= room_bytes:
                    room_bytes -= len(pooled)
                    self._files.append(pooled)
                else:
                    pooled.close()
        return found


def reopen(fileno: int, flags: int) -> int:
    """The same file, opened once more.

    Raises:
        OSError: no descriptor is left, or there is no /proc.
    """
    return os.open(f"/proc/self/fd/{fileno}", flags | os.O_CLOEXEC)


def _create() -> int:
    created = linux.memfd_create("meshflow-value")
    try:
        return reopen(created, os.O_RDWR)  # The kernel does not count the opening that made the file.
    finally:
        os.close(created)


def _is_exclusive(fileno: int) -> bool:
    try:
        fcntl.fcntl(fileno, fcntl.F_SETLEASE, fcntl.F_WRLCK)
        fcntl.fcntl(fileno, fcntl.F_SETLEASE, fcntl.F_UNLCK)
    except OSError:
        return False
    return True
