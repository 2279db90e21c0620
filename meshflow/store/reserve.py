"""Disk space that the embedded store keeps in a file, because SQLite needs free space even to delete rows.

Invariant: only removals use the reserve, and the opening of the store. The reserve is taken back before the write lock
is released, so that the waiting writes of runs cannot use it up.
"""

import math
import os
from contextlib import suppress
from pathlib import Path

MAX_BYTES = 16 << 20
_STEP_BYTES = 512 << 10
_BASE_BYTES = 3 << 20
_STORE_DIVISOR, _DISK_DIVISOR = 16, 8

OPENING_BYTES = 128 << 10
"""Enough for the index of the write-ahead log, which even a reader must create."""


def free_bytes(store: Path) -> int:
    """The space that this user has left on the disk of a store. Raises OSError."""
    disk = os.statvfs(store)
    if not disk.f_blocks:  # Some file systems report no sizes.
        return 1 << 62
    return (disk.f_bavail if os.geteuid() else disk.f_bfree) * disk.f_frsize


def is_exhausted(store: Path) -> bool:
    """Whether SQLite must not even try to write. Its index is a mapped file with holes, so on a full disk with small
    blocks, the process would get SIGBUS instead of an error."""
    try:
        return free_bytes(store) < OPENING_BYTES // 2
    except OSError:
        return False


class Reserve:
    """The reserve of the store at `store`. A store works without a reserve, so no method raises OSError."""

    def __init__(self, store: Path) -> None:
        self.path = Path(f"{os.path.realpath(store)}.reserve")
        self._covered_bytes = self._before_bytes = 0

    def grow(self, store_bytes: int) -> None:
        """Let the reserve grow with the store, up to `MAX_BYTES`. The reserve leaves as much space as it takes."""
        needed = max(min(store_bytes + OPENING_BYTES, _BASE_BYTES), store_bytes // _STORE_DIVISOR)
        wanted = min(MAX_BYTES, math.ceil(needed / _STEP_BYTES) * _STEP_BYTES)
        if wanted <= self._covered_bytes:
            return
        with suppress(OSError):
            disk = os.statvfs(self.path.parent)
            size = min(wanted, disk.f_blocks * disk.f_frsize // _DISK_DIVISOR)
            self._allocate(min(size, self._room_bytes() // 2))
            self._covered_bytes = wanted if self._size_bytes() >= size else 0

    def covers(self, growth_bytes: int) -> bool:
        """Whether the reserve suffices for a checkpoint that adds so much to the main file."""
        with suppress(OSError):
            return growth_bytes + OPENING_BYTES <= self._size_bytes()
        return False

    def release(self, size_bytes: int = MAX_BYTES) -> int:
        """Give this much space to the file system, until `restore`. Returns how much there was to give."""
        with suppress(OSError):
            size = self._size_bytes()
            self._covered_bytes, self._before_bytes = 0, max(self._before_bytes, size)
            os.truncate(self.path, max(0, size - size_bytes))
            return min(size, size_bytes)
        return 0

    def restore(self) -> None:
        """Take the released space back, as far as that space is free."""
        with suppress(OSError):
            wanted = min(self._before_bytes, self._room_bytes())
            for size in range(self._size_bytes(), wanted, OPENING_BYTES):  # A quota may allow only a part.
                self._allocate(min(size + OPENING_BYTES, wanted))

    def _size_bytes(self) -> int:
        return self.path.stat().st_size if self.path.exists() else 0

    def _room_bytes(self) -> int:
        return self._size_bytes() + free_bytes(self.path.parent)

    def _allocate(self, size_bytes: int) -> None:
        if size_bytes > (present := self._size_bytes()):
            with open(os.open(self.path, os.O_RDWR | os.O_CREAT, 0o600), "r+b") as file:
                os.posix_fallocate(file.fileno(), present, size_bytes - present)
