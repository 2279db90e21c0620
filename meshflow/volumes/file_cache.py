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

import hashlib
import os
import tempfile
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path

_FREE_SPACE_DIVISOR = 10
_MAX_COUNT = 10_000
"""The maximum number of files and links. All of them are checked when one is added."""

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
        folder = _folder()
        sha256 = os.readlink(folder / f"@{state}")
        cached = folder / sha256
        digest, size = hashlib.sha256(), 0
        with cached.open("rb") as source, target.open("wb") as copy:
            while block := source.read(_BLOCK_BYTES):
                digest.update(block)
                size += copy.write(block)
        if digest.hexdigest() == sha256:
            os.utime(cached)
            return size, sha256
        cached.unlink()
    return None


def add(files: Iterable[tuple[Path, str]]) -> None:
    """Keep files that their step no longer needs, with their checksums."""
    with suppress(OSError):
        folder = None
        for path, sha256 in files:
            if path.is_file() and not path.is_symlink():
                folder = folder or _folder()
                path.replace(folder / sha256)
                os.utime(folder / sha256)
        if folder:
            _evict(folder)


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


def _evict(folder: Path) -> None:
    disk = os.statvfs(folder)
    budget_bytes = disk.f_bavail * disk.f_frsize // _FREE_SPACE_DIVISOR
    found = sorted(((each.stat(follow_symlinks=False), each.path) for each in os.scandir(folder)), key=_newest_first)
    for count, (status, path) in enumerate(found):
        if status.st_size <= budget_bytes and count < _MAX_COUNT:
            budget_bytes -= status.st_size
        else:
            with suppress(FileNotFoundError):  # Other processes also make room.
                os.unlink(path)


def _newest_first(entry: tuple[os.stat_result, str]) -> float:
    return -entry[0].st_mtime
