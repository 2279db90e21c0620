"""Moves large data of this process into a file, without holding the data and its copy at the same time.

The caller drops its references to the data. The data is then written piece by piece, and the pages of each piece are
released, but only where this cannot affect anybody:

- An array of NumPy or an object of type `bytes` owns its memory, so its reference count shows that nobody else has it.
- Other libraries share memory in ways that Python does not see. For their data a process is forked first, which writes
  it and gives up its own share of each page. The kernel frees a page only if this process has freed it too.

Such a *writer* is a copy-on-write snapshot that waits for a request. So it also serves as the backup of data that this
process goes on using (`back_up`).

Invariants:
1. Memory that the program can still reach is never changed.
2. The file gets the data as it was before the references were dropped. So memory that is shared with other processes is
   written at once, and a value with finalizers always goes through a fork.
3. A writer outlives this process, and holds none of its other descriptors. It exits when its channel is closed.

Source: fork(2); madvise(2), MADV_DONTNEED.
"""

import gc
import math
import mmap
import os
import select
import signal
import socket
import sys
import warnings
import weakref
from bisect import bisect_right
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, suppress
from functools import cache
from itertools import groupby
from types import FunctionType, ModuleType
from typing import Any, NamedTuple, NoReturn

from meshflow.system.buffers import start_of
from meshflow.system.memory_file import WRITE, WRITTEN

_WINDOW_BYTES = 8 * 1024 * 1024
"""The amount of memory that is written and then released. It is a multiple of the size of huge pages."""

_READY_S = 10.0
"""A forked process that is not ready after this time waits for a lock of a thread that it does not have."""

_MAX_OBJECTS = 100_000
"""A value of more objects is not searched for finalizers."""

_ATOMS, _CONTAINERS = (str, int, float, bool, type(None)), (list, tuple, dict)
_DEFINITIONS = (type, ModuleType, FunctionType)

_READY = b"\xfe"
"""It is the number of no error."""


class _Chunk(NamedTuple):
    """Data that lies within one window of the address space."""

    address: int
    offset: int
    """Its place in the file."""
    data: memoryview


class Move:
    """Writes `pieces` into an empty file, one after the other. The caller drops its references to them and to the
    `value` to which they belong, and then calls `finish`.

    Raises:
        OSError: there is no memory for the file.
    """

    def __init__(self, fileno: int, pieces: Sequence[bytes | memoryview], value: object) -> None:
        self._fileno = fileno
        self._owned: dict[int, tuple[list[object], list[_Chunk]]] = {}
        """The objects that own their memory, each alone in a list, and their chunks."""
        os.ftruncate(fileno, sum(map(len, pieces)))
        private, may_own, offset = _PrivateMemory(), is_inert(value), 0
        others: list[_Chunk] = []
        for piece in pieces:
            owner = owner_of(piece) if may_own else None
            later = others if owner is None else self._owned.setdefault(id(owner), ([owner], []))[1]
            for chunk in _chunks(piece, offset):
                if chunk in private:
                    later.append(chunk)
                else:
                    _write(fileno, [chunk])
            offset += len(piece)
        self._writer = _fork_writer(fileno, others)
        if self._writer is None:
            _write(fileno, others)

    def finish(self) -> None:
        """Wait until the file is complete.

        Raises:
            MemoryError, OSError: it cannot be completed.
        """
        release_unused()
        if self._writer is not None:
            self._writer.finish()
        alone = [object()]
        while self._owned:
            held, chunks = self._owned.popitem()[1]
            if sys.getrefcount(held[0]) == sys.getrefcount(alone[0]) and not weakref.getweakrefcount(held[0]):
                for window in _windows(chunks):
                    _write_and_release(self._fileno, window)
            else:
                _write(self._fileno, chunks)


def owner_of(piece: bytes | memoryview) -> object:
    """The array or bytes that the memory of a piece belongs to; None: it belongs to something else."""
    owner: Any = piece.obj if isinstance(piece, memoryview) else piece
    array: Any = getattr(sys.modules.get("numpy"), "ndarray", ())
    while isinstance(owner, array) and owner.base is not None:
        owner = owner.base.obj if isinstance(owner.base, memoryview) else owner.base
    return owner if type(owner) is bytes or (type(owner) is array and owner.flags.owndata) else None


def is_inert(value: object, max_objects: int = _MAX_OBJECTS) -> bool:
    """Whether it is certain that no code runs when this value is dropped."""
    ahead: list[Any] = [value]
    seen: set[int] = set()
    while ahead:
        each = ahead.pop()
        if type(each) in _ATOMS or id(each) in seen or isinstance(each, _DEFINITIONS):
            continue
        seen.add(id(each))
        if type(each) not in _CONTAINERS and _has_finalizer(each):
            return False
        max_objects -= len(each) if type(each) in (*_CONTAINERS, set) else 1
        if max_objects < 0:
            return False
        ahead += gc.get_referents(each)
    return True


def _has_finalizer(value: object) -> bool:
    for reference in weakref.getweakrefs(value):
        if type(reference) is not weakref.ref or reference.__callback__ is not None:
            return True
    return hasattr(type(value), "__del__")


class Writer(NamedTuple):
    """A forked process that waits for `WRITE`."""

    channel: socket.socket
    waiting: socket.socket
    """Becomes readable when the writer begins to write, or ends."""

    def finish(self) -> None:
        """Let it write, and wait until the file is complete.

        Raises:
            MemoryError: the file cannot be completed.
        """
        answer = b""
        with self.channel, self.waiting, suppress(OSError):
            self.channel.sendall(WRITE, socket.MSG_NOSIGNAL)
            answer = self.channel.recv(1)
        if answer != WRITTEN:
            why = os.strerror(answer[0]) if answer else "the process that wrote it was killed"
            raise MemoryError(f"the result cannot be written to its file: {why}")


def back_up(fileno: int, pieces: Sequence[bytes | memoryview]) -> Writer | None:
    """A process that can write the pieces into an empty file as they are now, whatever happens to them or to this
    process. None: there is no such process, so the caller must copy the pieces.

    Raises:
        OSError: the file cannot have this size.
    """
    chunks: list[_Chunk] = []
    offset = 0
    for piece in pieces:
        chunks += _chunks(piece, offset)
        offset += len(piece)
    os.ftruncate(fileno, offset)
    return _fork_writer(fileno, chunks)


def _fork_writer(fileno: int, chunks: list[_Chunk]) -> Writer | None:
    """None: the chunks are few, or not all in private memory, or no process can be forked."""
    from meshflow.system import process_tree  # Only Linux has it.

    if sum([len(chunk.data) for chunk in chunks]) <= _WINDOW_BYTES:
        return None
    _madvise()  # The forked process must not need the lock of the dynamic linker.
    with suppress(OSError), ExitStack() as opened:
        channel, their_channel = map(opened.enter_context, socket.socketpair())
        waiting, their_waiting = map(opened.enter_context, socket.socketpair())
        with process_tree.not_adopting(), warnings.catch_warnings(action="ignore"):  # The writer needs no threads.
            child = os.fork()
            if not child:
                _serve(Writer(their_channel, their_waiting), fileno, chunks, process_tree.become_writer)
            their_channel.close()
            their_waiting.close()
            is_ready = _await_ready(child, channel)
        if is_ready:
            opened.pop_all()
            return Writer(channel, waiting)
    return None


def _await_ready(child: int, channel: socket.socket) -> bool:
    """Whether the writer is ready in time; otherwise it is killed. This reaps the `child` that has forked it."""
    is_ready = False
    try:
        channel.settimeout(_READY_S)
        is_ready = channel.recv(1) == _READY
        channel.settimeout(None)
    finally:
        with suppress(OSError):  # The user's code may wait for all processes, or let the kernel do it.
            os.waitid(os.P_PID, child, os.WEXITED | os.WNOHANG | os.WNOWAIT)
            os.kill(child, signal.SIGKILL)
            if not is_ready:
                with suppress(ProcessLookupError):
                    os.killpg(child, signal.SIGKILL)
            os.waitpid(child, 0)
    return is_ready


def _serve(me: Writer, fileno: int, chunks: list[_Chunk], detach: Callable[[list[int]], None]) -> NoReturn:
    """The forked process."""
    try:
        gc.disable()  # Finalizers belong to the other process.
        detach([fileno, me.channel.fileno(), me.waiting.fileno()])
        private = _PrivateMemory()
        if not all(chunk in private for chunk in chunks):  # Drivers keep some memory out of forks.
            os._exit(0)
        me.channel.settimeout(None)  # A task may have set a default.
        me.channel.sendall(_READY)
        if me.channel.recv(1) == WRITE:
            me.waiting.close()
            closed = select.poll()
            closed.register(me.channel, select.POLLHUP)
            for window in _windows(chunks):
                if closed.poll(0):
                    os._exit(0)
                _write_and_release(fileno, window)
            me.channel.sendall(WRITTEN)
    except OSError as problem:
        me.channel.sendall(bytes([problem.errno or 255]))
    finally:
        os._exit(0)


def _chunks(piece: bytes | memoryview, offset: int) -> Iterator[_Chunk]:
    """The chunks of a piece that belongs at this offset. They do not refer to the piece, nor keep it alive."""
    import ctypes

    address = start_of(piece)
    end = address + len(piece)
    while address < end:
        start = address - address % _WINDOW_BYTES
        window = memoryview((ctypes.c_char * _WINDOW_BYTES).from_address(start)).cast("B")
        data = window[address - start : end - start]
        yield _Chunk(address, offset, data)
        address, offset = address + len(data), offset + len(data)


def _windows(chunks: list[_Chunk]) -> list[list[_Chunk]]:
    chunks.sort(key=lambda chunk: chunk.address)
    return [list(found) for _, found in groupby(chunks, lambda chunk: chunk.address // _WINDOW_BYTES)]


def _write_and_release(fileno: int, window: list[_Chunk]) -> None:
    """Chunks may overlap, so all those of a window are written before any is released."""
    _write(fileno, window)
    for address, _, data in window:
        skipped = -address % mmap.PAGESIZE
        page_count = max(0, len(data) - skipped) // mmap.PAGESIZE
        _madvise()(address + skipped, page_count * mmap.PAGESIZE, mmap.MADV_DONTNEED)


@cache
def _madvise() -> Callable[[int, int, int], int]:
    import ctypes

    return ctypes.CFUNCTYPE(ctypes.c_int, ctypes.c_void_p, ctypes.c_size_t, ctypes.c_int)(
        ("madvise", ctypes.CDLL(None))
    )


def _write(fileno: int, chunks: Sequence[_Chunk]) -> None:
    for _, offset, data in chunks:
        count = 0
        while count < len(data):
            count += os.pwrite(fileno, data[count:], offset + count)
        os.posix_fadvise(fileno, offset, count, os.POSIX_FADV_DONTNEED)  # A disk begins with it while the rest follows.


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


def release_unused() -> None:
    """Return unused memory to the kernel. Allocators keep some for later, and cycles of references keep their data."""
    import ctypes

    gc.collect()
    with suppress(AttributeError):  # It is not imported.
        sys.modules.get("pyarrow").default_memory_pool().release_unused()  # type: ignore[union-attr]
    with suppress(AttributeError):  # Only glibc has it.
        ctypes.CDLL(None).malloc_trim(0)
