"""Copies of the files that steps on this host have used, so that later steps need not copy them from their volume
again.

They are beside the working folders of steps, below the folder that `TMPDIR` names. Each has its checksum as its name,
and a link for the information that a volume gives about the file. So the volume is only asked which version it has, and
the file is not read from it.

Invariants:
1. A file that is used from here has the right checksum, which is verified while it is copied.
2. All copies together use at most a tenth of the free disk space. The oldest are removed first.
3. Nothing depends on these copies: in case of doubt, files are read from their volumes.
"""

import os
import tempfile
from collections.abc import Callable, Iterable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

from meshflow import hashes
from meshflow.system.platforms import fcntl

_FREE_SPACE_DIVISOR = 10
_MAX_COUNT = 10_000
"""The maximum number of files and links."""

_SLACK = 0.02
"""The part of these limits that a process may add before it checks them again."""

_LOCK = "lock"

_BLOCK_BYTES = 1 << 20


def record_checksum(state: str, sha256: str) -> None:
    """Store the checksum of the file with this `state`, a digest of its settled properties on the volume."""
    with suppress(OSError):
        link = _folder() / f"@{state}"
        link.unlink(missing_ok=True)
        link.symlink_to(sha256)


def fetch(state: str, target: Path) -> tuple[int, str] | None:
    """Copy the file with this `state` (see `record_checksum`) into a new one. Returns its size and checksum, or None if
    it is not here."""
    with suppress(OSError):
        sha256 = os.readlink(_folder() / f"@{state}")
        if copy(sha256, target):
            return target.stat().st_size, sha256
    return None


def has(sha256: str, size: int) -> bool:
    """Whether a whole file with this checksum seems to be here."""
    with suppress(OSError):
        return (_folder() / sha256).stat().st_size == size
    return False


def copy(sha256: str, target: Path) -> bool:
    """Copy the file with this checksum into a new one. False: it is not here."""
    with suppress(OSError):
        cached, digest = _folder() / sha256, hashes.sha256()
        with cached.open("rb") as source, target.open("wb") as copied:
            while block := source.read(_BLOCK_BYTES):
                digest.update(block)
                copied.write(block)
        if digest.hexdigest() == sha256:
            os.utime(cached)
            return True
        cached.unlink()
    return False


@contextmanager
def downloading_alone(sha256: str) -> Iterator[None]:
    """Wait while another process of this host downloads the file with this checksum."""
    with ExitStack() as stack:
        with suppress(OSError):  # Not every file system has locks.
            lock = stack.enter_context(open(_folder() / _LOCK, "ab", buffering=0))
            fcntl.lockf(lock, fcntl.LOCK_EX, 1, int(sha256[:12], 16))
        yield


@contextmanager
def writing(sha256: str, size: int) -> Iterator[Callable[[bytes], object]]:
    """A function that takes the pieces of a file while it arrives, so that other steps have the file at once. Errors
    are ignored, because readers verify the checksum."""

    def write(piece: bytes) -> None:
        with suppress(OSError):
            file.write(piece)

    with ExitStack() as stack:
        add_piece: Callable[[bytes], object] = len
        with suppress(OSError):
            if size <= _budget_bytes(folder := _folder()):
                _growth.note(folder, size, 1, is_coming=True)
                file, add_piece = stack.enter_context(open(folder / sha256, "wb", buffering=0)), write
        yield add_piece


def relayed_file(sha256: str, size: int) -> Path | None:
    """The place at which a relay keeps this content, or its beginning; None: there is no room. It is not the place that
    steps use, because they fill that one while the relay sends."""
    with suppress(OSError):
        folder = _folder()
        path = folder / f"relayed-{sha256}"
        if path.exists():
            os.utime(path)
            return path
        if size <= _budget_bytes(folder):
            _growth.note(folder, size, 1, is_coming=True)
            return path
    return None


def add(files: Iterable[tuple[Path, str]]) -> None:
    """Keep files that their step no longer needs, with their checksums."""
    with suppress(OSError):
        folder, sizes = None, []
        for path, sha256 in files:
            if path.is_file() and not path.is_symlink():
                folder = folder or _folder()
                sizes.append(path.stat().st_size)
                path.replace(folder / sha256)
                os.utime(folder / sha256)
        if folder:
            _growth.note(folder, sum(sizes), len(sizes))


class _Growth:
    """What this process has added since it last checked the whole cache, which takes too long for each small file."""

    def __init__(self) -> None:
        self._folder: Path | None = None
        self._bytes = self._count = 0

    def note(self, folder: Path, size: int, count: int, *, is_coming: bool = False) -> None:
        self._bytes, self._count, budget_bytes = self._bytes + size, self._count + count, _budget_bytes(folder)
        if folder != self._folder or self._bytes > budget_bytes * _SLACK or self._count > _MAX_COUNT * _SLACK:
            self._folder, self._bytes, self._count = folder, 0, 0
            _evict(folder, budget_bytes - size * is_coming)


_growth = _Growth()


def _folder() -> Path:
    return private_folder("files")


def private_folder(kind: str, area: Path | None = None, *, may_create: bool = True) -> Path:
    """A lasting folder of this user in `area`; None: below `TMPDIR`.

    Raises:
        OSError: it is missing, or others can use it.
    """
    folder = Path(area or tempfile.gettempdir(), f"meshflow-{kind}-{os.getuid()}")
    if may_create:
        folder.mkdir(mode=0o700, exist_ok=True)
    found = folder.lstat()
    if found.st_uid != os.getuid() or found.st_mode & 0o77 or folder.is_symlink():
        raise PermissionError(f"{folder} is not of this user alone")
    return folder


def _budget_bytes(folder: Path) -> int:
    disk = os.statvfs(folder)
    return disk.f_bavail * disk.f_frsize // _FREE_SPACE_DIVISOR


def _evict(folder: Path, budget_bytes: int) -> None:
    entries = [each for each in os.scandir(folder) if each.name != _LOCK]
    found = sorted(((each.stat(follow_symlinks=False), each.path) for each in entries), key=_newest_first)
    for count, (status, path) in enumerate(found):
        if status.st_size <= budget_bytes and count < _MAX_COUNT:
            budget_bytes -= status.st_size
        else:
            with suppress(FileNotFoundError):  # Other processes also make room.
                os.unlink(path)


def _newest_first(entry: tuple[os.stat_result, str]) -> float:
    return -entry[0].st_mtime
