"""A large value in a file, usually a file in memory. A node passes on these bytes and never unpickles them
(`pickling/buffers.py` does)."""

import errno
import os
from collections.abc import Iterable
from contextlib import suppress

from meshflow.system import linux
from meshflow.system.platforms import IS_LINUX, fcntl

if IS_LINUX:
    _io = os
else:
    from meshflow.system import positioned_io as _io  # type: ignore[no-redef]

WRITE = b"w"
WRITTEN = b"\x00"
"""The request to a forked writer (`move.py`), and its answer. Any other answer is the number of an error."""

_MAX_PIECES = 1024
"""The maximum number of pieces for one write call (IOV_MAX of Linux)."""

_FLAGS = linux.MFD_CLOEXEC | linux.MFD_ALLOW_SEALING
_SEALS = linux.F_SEAL_SEAL | linux.F_SEAL_SHRINK | linux.F_SEAL_GROW | linux.F_SEAL_WRITE


class _Descriptor:
    """Closes a descriptor at its own end. A memory file cannot do that: while its `__del__` runs, other threads still
    find it by weak references."""

    __slots__ = ("fileno",)

    def __init__(self, fileno: int) -> None:
        self.fileno = fileno
        MemoryFile.open_count += 1

    def close(self) -> None:
        fileno, self.fileno = self.fileno, -1
        if fileno >= 0:
            MemoryFile.open_count -= 1
            os.close(fileno)

    def __del__(self) -> None:
        with suppress(OSError, TypeError, AttributeError):  # At the end of the program, globals may be None.
            self.close()


class MemoryFile:
    """A large value in a file, beginning at `offset`. The descriptor belongs to this memory file. If it is a part of
    another memory file, that one owns the descriptor, and keeps it open as long as any part exists."""

    open_count = 0

    def __init__(self, fileno: int, size_bytes: int, offset: int = 0, whole: "MemoryFile | None" = None) -> None:
        self.fileno = fileno
        self.offset = offset
        self._size_bytes = size_bytes
        self._owner = _Descriptor(fileno) if whole is None else whole

    def __len__(self) -> int:
        return self._size_bytes

    @property
    def is_in_memory(self) -> bool:
        """Whether the file is in memory."""
        if not IS_LINUX:
            return False
        with suppress(OSError):  # Only files in memory have seals.
            fcntl.fcntl(self.fileno, linux.F_GET_SEALS)
            return True
        return False

    def seal(self) -> None:
        """Let nobody change the file any more. Raises OSError unless it is a file in memory that allows this."""
        try:
            fcntl.fcntl(self.fileno, linux.F_ADD_SEALS, _SEALS)
        except PermissionError:  # A task may return a file that its node has sealed before.
            if fcntl.fcntl(self.fileno, linux.F_GET_SEALS) & _SEALS != _SEALS:
                raise

    def flatten(self) -> bytes:
        """The value as bytes, for another host.

        Raises:
            OSError: the file cannot be read, or has become shorter.
        """
        pieces: list[bytes] = []
        read_bytes = 0
        while read_bytes < len(self):
            pieces.append(_io.pread(self.fileno, len(self) - read_bytes, self.offset + read_bytes))
            if not pieces[-1]:
                raise _truncated_error(read_bytes, self)
            read_bytes += len(pieces[-1])
        return b"".join(pieces)

    def read(self, start: int, size_bytes: int) -> bytes:
        """Some of the content. Raises OSError as `flatten` does."""
        return self.part(self.offset + start, size_bytes).flatten()

    def part(self, offset: int, size_bytes: int) -> "MemoryFile":
        """The part of the file at this position."""
        return MemoryFile(self.fileno, size_bytes, offset, self)

    def read_into(self, buffer: memoryview, start: int = 0) -> None:
        """Fill `buffer` with the content of the memory file from `start`. Raises OSError as `flatten` does."""
        at = 0
        while at < len(buffer):
            count = _io.preadv(self.fileno, [buffer[at:]], self.offset + start + at)
            if not count:
                raise _truncated_error(start + at, self)
            at += count

    def resize(self, size_bytes: int) -> None:
        """Shorten the memory file, or extend it with a gap. It must be at the end of its file."""
        os.ftruncate(self.fileno, self.offset + size_bytes)
        self._size_bytes = size_bytes

    def append(self, *pieces: bytes | memoryview) -> None:
        """Add data at the end of the memory file, which must be at the end of its file. Raises OSError if there is no
        room."""
        for start in range(0, len(pieces), _MAX_PIECES):
            some = pieces[start : start + _MAX_PIECES]
            count = _io.pwritev(self.fileno, some, self.offset + len(self))
            self._size_bytes += count
            if count < sum(map(len, some)):  # This happens just before the disk is full, or at the limit of one call.
                for piece in some:
                    if count < len(piece):
                        self.append(memoryview(piece)[count:])
                    count = max(0, count - len(piece))

    def close(self) -> None:
        """Close the file. A process that has received its descriptor can still use it."""
        self.fileno = -1
        if isinstance(self._owner, _Descriptor):
            self._owner.close()


def _truncated_error(read_bytes: int, memory_file: MemoryFile) -> OSError:
    return OSError(errno.EIO, f"{read_bytes} of {len(memory_file)} bytes are there")


def write_memory_file(pieces: Iterable[bytes | memoryview]) -> MemoryFile:
    """The pieces in a new file in memory, one after the other. On other systems than Linux, it is a temporary file.

    Raises:
        OSError: there is no descriptor or memory for it.
    """
    memory_file = MemoryFile(linux.memfd_create("meshflow-value", _FLAGS) if IS_LINUX else _open_temporary(), 0)
    memory_file.append(*pieces)
    return memory_file


def _open_temporary() -> int:
    import tempfile  # Task processes do not need it.

    with tempfile.TemporaryFile() as file:
        return os.dup(file.fileno())
