"""The large values of an embedded store: files in a folder beside it. The row of such a blob has only the file's name.

    store.sqlite.values/<size>-<random>

Invariants:
1. A file and its name are on the disk before a row names it, and its content never changes. Copies of a blob share it.
2. A file that is missing, or has another size than its name says, is a lost value.
3. A file is removed only after the commit that removes its last row. It stays while its writer has it locked, and while
   an export has locked the folder. The kernel ends these locks, so the next collection removes what a crash has left.
"""

import errno
import fcntl
import os
import re
import time
from collections.abc import Container, Iterator
from contextlib import closing, contextmanager, suppress
from pathlib import Path

from meshflow.event_log import log_problem
from meshflow.ids import RunId
from meshflow.protocol.parts import Steps
from meshflow.protocol.requests import FindFile, PutFile
from meshflow.system import linux
from meshflow.system.durable_files import sync_folder
from meshflow.system.memory_file import MemoryFile

MIN_FILE_BYTES = 8 * 1024 * 1024
"""Smaller values stay in the database, where many share one sync of the disk."""

RESERVED_BYTES = 256 * 1024 * 1024
"""The room on the disk that large values must leave, so that the logs of runs can still be written."""

_NAME = re.compile(r"([0-9]+)-[0-9a-f]{32}")
_PIECE_BYTES = 32 * 1024 * 1024


def size_of(name: str) -> int:
    """The size of the value in the file with this name; -1: it is no such name."""
    return int(found[1]) if (found := _NAME.fullmatch(name)) else -1


def new_draft(folder: Path, size_bytes: int) -> MemoryFile:
    """A file without a name in the folder of a store's files, with room for a value. If its writer opens it again only
    for reading, `ValueFiles.write` takes it without a copy.

    Raises:
        OSError: the disk has no room for it, or has no such files.
    """
    folder.mkdir(mode=0o700, exist_ok=True)
    file = MemoryFile(os.open(folder, os.O_RDWR | linux.O_TMPFILE, 0o400), size_bytes)
    _check_room(file)
    os.posix_fallocate(file.fileno, 0, size_bytes)
    return file


class ValueFiles:
    """The files of the store at `path`. Any process and thread of its host may use them."""

    def __init__(self, path: Path) -> None:
        self.folder = Path(f"{os.path.realpath(path)}.values")

    def put(self, run: RunId, key: str, value: MemoryFile) -> Steps[bool]:
        """Save a value, unless it is in a file already. Returns whether the store has taken it. Raises as `write`."""
        if (yield from self.get(run, key)) is not None:
            return True
        name, file = self.write(value)
        with closing(file):
            (answer,) = yield (PutFile(run, key, name),)
        return answer is True

    def get(self, run: RunId, key: str) -> Steps[MemoryFile | None]:
        """The file of a value; None: it is in none. Raises as `open`."""
        (name,) = yield (FindFile(run, key),)
        return self.open(name) if isinstance(name, str) else None

    def write(self, value: MemoryFile) -> tuple[str, MemoryFile]:
        """The name of a new file with this content, and the file, which must stay open until a row names it.

        Raises:
            OSError: the disk has no room for it, or fails.
        """
        self.folder.mkdir(mode=0o700, exist_ok=True)
        path = self.folder / f"{len(value)}-{os.urandom(16).hex()}"
        draft = _name_draft(value, path)
        file = draft or MemoryFile(os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o400), len(value))
        try:
            if file is not draft:
                fcntl.flock(file.fileno, fcntl.LOCK_EX)
                _check_room(file)
                _copy(value, file.fileno)
            os.fsync(file.fileno)
        except BaseException:
            path.unlink(missing_ok=True)
            file.close()
            raise
        sync_folder(self.folder)
        sync_folder(self.folder.parent)
        return path.name, file

    def open(self, name: str) -> MemoryFile | None:
        """The file with this name, for reading; None: the value is lost.

        Raises:
            OSError: it exists, but cannot be opened.
        """
        if (size_bytes := size_of(name)) < 0:
            return None
        try:
            file = MemoryFile(os.open(self.folder / name, os.O_RDONLY), size_bytes)
        except FileNotFoundError:
            return None
        return file if os.fstat(file.fileno).st_size == size_bytes else None

    @contextmanager
    def kept(self) -> Iterator[None]:
        """Within the block, no file is removed. Raises OSError if the folder cannot be locked."""
        self.folder.mkdir(mode=0o700, exist_ok=True)
        with _locked(self.folder, fcntl.LOCK_SH):
            yield

    def set_aside(self) -> None:
        """A new store begins here. The files of the former one must not count as its garbage, because somebody may have
        moved that store away to repair it."""
        with suppress(OSError):
            if any(self.folder.iterdir()):
                aside = self.folder.rename(f"{self.folder}-{time.time():.0f}")
                log_problem(f"the large values of an earlier store are now in {aside}; remove them if it is gone")

    def collect(self, needed: Container[str]) -> None:
        """Remove the files whose names are not `needed`, as far as this is possible now. Meanwhile nobody may write to
        the store."""
        with suppress(OSError), _locked(self.folder, fcntl.LOCK_EX | fcntl.LOCK_NB):
            for name in os.listdir(self.folder):
                if name not in needed and size_of(name) >= 0:
                    with suppress(OSError), _locked(self.folder / name, fcntl.LOCK_SH | fcntl.LOCK_NB):
                        os.unlink(self.folder / name)


@contextmanager
def _locked(path: Path, operation: int) -> Iterator[None]:
    fileno = os.open(path, os.O_RDONLY)
    try:
        fcntl.flock(fileno, operation)
        yield
    finally:
        os.close(fileno)


def _check_room(file: MemoryFile) -> None:
    disk = os.fstatvfs(file.fileno)
    if disk.f_bavail * disk.f_frsize < len(file) + RESERVED_BYTES:
        raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))


def _name_draft(value: MemoryFile, path: Path) -> MemoryFile | None:
    """Give the file of a value this name, and return it locked; None: it is no complete draft on this disk."""
    status, mode = os.fstat(value.fileno), fcntl.fcntl(value.fileno, fcntl.F_GETFL) & os.O_ACCMODE
    if (status.st_nlink, status.st_size, mode) == (0, len(value), os.O_RDONLY):
        with suppress(OSError):
            file = MemoryFile(os.open(source := f"/proc/self/fd/{value.fileno}", os.O_RDONLY), len(value))
            fcntl.flock(file.fileno, fcntl.LOCK_EX | fcntl.LOCK_NB)
            os.link(source, path, src_dir_fd=file.fileno)  # Only with a descriptor does Python follow the link.
            return file
    return None


def _copy(value: MemoryFile, fileno: int) -> None:
    at = 0
    while at < len(value):
        count = os.sendfile(fileno, value.fileno, value.offset + at, min(_PIECE_BYTES, len(value) - at))
        if not count:
            raise OSError(errno.EIO, f"{at} of {len(value)} bytes are there")
        # The disk begins with this piece while the next one is copied. Pages that are being written stay in the cache.
        os.posix_fadvise(fileno, at, count, os.POSIX_FADV_DONTNEED)
        at += count
