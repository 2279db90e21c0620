"""Reads and writes at a position of a file, for Windows, which has no such calls. Any thread may use them."""

import io
import os
import threading
from collections.abc import Sequence

_lock = threading.RLock()  # The garbage collector may need a file at any moment.


def pread(fileno: int, size_bytes: int, offset: int) -> bytes:
    """As `os.pread`."""
    buffer = memoryview(bytearray(size_bytes))
    return bytes(buffer[: preadv(fileno, [buffer], offset)])


def preadv(fileno: int, buffers: Sequence[memoryview], offset: int) -> int:
    """As `os.preadv`, but it fills only the first buffer."""
    with _lock, io.FileIO(fileno, "r", closefd=False) as file:
        file.seek(offset)
        return file.readinto(buffers[0]) or 0


def pwritev(fileno: int, pieces: Sequence[bytes | memoryview], offset: int) -> int:
    """As `os.pwritev`."""
    written_bytes = 0
    with _lock:
        os.lseek(fileno, offset, os.SEEK_SET)
        for piece in pieces:
            count = os.write(fileno, piece)
            written_bytes += count
            if count < len(piece):
                break
    return written_bytes
