"""Copies large data of this process into a file in memory, without holding the data and the copy at the same time.

A forked process shares all pages with this one. This process then drops its references to the data, as it would anyway.
The forked process writes the data piece by piece, and gives up its share of each piece. So the kernel frees a page when
its copy exists, unless this process still uses it. Nothing has to know who else refers to the data, or which library
has allocated it.

Invariants:
1. Memory of this process is only freed by its owner, and never changed.
2. The file gets the data as it was when the copy began. Memory that others can change in the forked process, such as a
   shared mapping, is written before the fork.

Source: fork(2); madvise(2), MADV_DONTNEED.
"""

import gc
import math
import mmap
import os
import signal
import socket
import sys
import warnings
from bisect import bisect_right
from collections.abc import Iterator, Sequence
from contextlib import suppress
from itertools import groupby
from typing import NamedTuple, NoReturn

from meshflow.system.buffers import start_of

_WINDOW_BYTES = 8 * 1024 * 1024
"""The amount of memory that is written and then released. It is a multiple of the size of huge pages."""

_READY_S = 10.0
"""A forked process that is not ready after this time waits for a lock of a thread that it does not have."""

_READY, _GO, _DONE = b"r", b"g", b"\x00"


class _Chunk(NamedTuple):
    """Data that lies within one window of the address space."""

    address: int
    offset: int
    """Its place in the file."""
    data: memoryview


class ForkedCopy:
    """Writes `pieces` into an empty file, one after the other. The caller drops its references to them, and then calls
    `finish`. If no process can be forked, the data is written at once.

    Raises:
        OSError: there is no memory for the file.
    """

    def __init__(self, fileno: int, pieces: Sequence[bytes | memoryview]) -> None:
        self._pid = 0
        os.ftruncate(fileno, sum(map(len, pieces)))
        private, chunks = _PrivateMemory(), list(_chunks(pieces))
        _write(fileno, [chunk for chunk in chunks if chunk not in private])
        chunks = [chunk for chunk in chunks if chunk in private]
        with suppress(OSError):  # There is no memory or descriptor for it, or it is not ready in time.
            self._fork(fileno, chunks)
        if not self._pid:
            _write(fileno, chunks)

    def _fork(self, fileno: int, chunks: list[_Chunk]) -> None:
        self._talk, theirs = socket.socketpair()
        is_ready = False
        try:
            with theirs, warnings.catch_warnings(action="ignore"):  # They are about threads, which it does not need.
                self._pid = os.fork()
                if not self._pid:
                    self._talk.close()
                    _copy(theirs, fileno, chunks)
            self._talk.settimeout(_READY_S)
            is_ready = self._talk.recv(1) == _READY
            self._talk.settimeout(None)
        finally:
            if not is_ready:
                self._end(must_kill=True)

    def finish(self) -> None:
        """Wait until the file is complete.

        Raises:
            MemoryError: it cannot be completed.
        """
        if not self._pid:
            return
        answer = b""
        try:
            _release_unused()
            with suppress(OSError):
                self._talk.sendall(_GO, socket.MSG_NOSIGNAL)
                answer = self._talk.recv(1)
        finally:
            self._end(must_kill=not answer)
        if answer != _DONE:
            why = os.strerror(answer[0]) if answer else "the process that wrote it was killed"
            raise MemoryError(f"the result cannot be written to a file in memory: {why}")

    def _end(self, *, must_kill: bool) -> None:
        pid, self._pid = self._pid, 0
        self._talk.close()
        with suppress(OSError):  # The user's code may wait for all processes, or let the kernel do it.
            if pid and must_kill and not os.waitpid(pid, os.WNOHANG)[0]:
                os.kill(pid, signal.SIGKILL)
            if pid:
                os.waitpid(pid, 0)


def _copy(talk: socket.socket, fileno: int, chunks: list[_Chunk]) -> NoReturn:
    """The forked process."""
    try:
        import ctypes

        gc.disable()  # Finalizers belong to the other process.
        advise = ctypes.CDLL(None).madvise
        advise.argtypes = ctypes.c_void_p, ctypes.c_size_t, ctypes.c_int
        private = _PrivateMemory()
        if all(chunk in private for chunk in chunks):  # Drivers keep some memory out of forks.
            talk.sendall(_READY)
        else:
            os._exit(0)
        if talk.recv(1) == _GO:
            # Pieces may overlap, so all chunks of a window are written before any is released.
            chunks.sort(key=lambda chunk: chunk.address)
            for _, found in groupby(chunks, lambda chunk: chunk.address // _WINDOW_BYTES):
                _write(fileno, window := list(found))
                for address, _, data in window:
                    skipped = -address % mmap.PAGESIZE
                    page_count = max(0, len(data) - skipped) // mmap.PAGESIZE
                    advise(address + skipped, page_count * mmap.PAGESIZE, mmap.MADV_DONTNEED)
            talk.sendall(_DONE)
    except OSError as problem:
        talk.sendall(bytes([problem.errno or 255]))
    finally:
        os._exit(0)


def _chunks(pieces: Sequence[bytes | memoryview]) -> Iterator[_Chunk]:
    offset = 0
    for piece in pieces:
        address, rest = start_of(piece), memoryview(piece)
        while rest:
            data = rest[: _WINDOW_BYTES - address % _WINDOW_BYTES]
            yield _Chunk(address, offset, data)
            address, offset, rest = address + len(data), offset + len(data), rest[len(data) :]


def _write(fileno: int, chunks: Sequence[_Chunk]) -> None:
    for _, offset, data in chunks:
        count = 0
        while count < len(data):
            count += os.pwrite(fileno, data[count:], offset + count)


class _PrivateMemory:
    """The memory of this process that no other process can change: its own pages, and private mappings of values."""

    def __init__(self) -> None:
        self._ranges: list[tuple[int, int]] = []
        with suppress(OSError), open("/proc/self/maps", "rb") as lines:
            for line in lines:
                addresses, rights, _, _, inode, *_ = line.split()
                if rights.endswith(b"p") and (inode == b"0" or b"/memfd:meshflow-value" in line):
                    start, end = (int(each, 16) for each in addresses.split(b"-"))
                    if self._ranges and self._ranges[-1][1] == start:
                        start = self._ranges.pop()[0]
                    self._ranges.append((start, end))

    def __contains__(self, chunk: _Chunk) -> bool:
        place = bisect_right(self._ranges, (chunk.address, math.inf))
        return place > 0 and chunk.address + len(chunk.data) <= self._ranges[place - 1][1]


def _release_unused() -> None:
    """Return unused memory to the kernel. Allocators keep some for later, and cycles of references keep their data."""
    import ctypes

    gc.collect()
    with suppress(AttributeError):  # It is not imported.
        sys.modules.get("pyarrow").default_memory_pool().release_unused()  # type: ignore[union-attr]
    with suppress(AttributeError):  # Only glibc has it.
        ctypes.CDLL(None).malloc_trim(0)
