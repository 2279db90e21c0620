"""The filesystem of a volume that is a folder of this host, with the methods of fsspec that `Storage` uses.

Importing fsspec costs a task process more than a hundred short steps do.
"""

import errno
import os
import posixpath
import shutil
import stat
from contextlib import suppress
from functools import cache
from typing import Any, BinaryIO

from meshflow.dependencies.states import status
from meshflow.system.file_systems import is_native
from meshflow.system.platforms import IS_LINUX, IS_WINDOWS, O_PLAIN, fcntl

_CLONE = 0x40049409
"""FICLONE of Linux: the copy shares the blocks of its original until one of them is written."""

_BLOCK_BYTES = 1 << 30


class LocalFolder:
    """Paths are absolute. Links are followed."""

    protocol = ("file",)

    def info(self, path: str) -> dict[str, Any]:
        """The properties of a file or directory."""
        try:
            return _properties(path, status(path))
        except NotADirectoryError:
            raise FileNotFoundError(errno.ENOENT, os.strerror(errno.ENOENT), path) from None

    def find(self, path: str, *, detail: bool = True) -> dict[str, dict[str, Any]]:
        """The types of all files and links below a directory, by their paths."""
        found: dict[str, dict[str, Any]] = {}
        folders = [path.rstrip("/") or "/"]
        for folder in folders:
            for each in self.ls(folder):
                if each["type"] == "directory":
                    folders.append(each["name"])
                else:
                    found[each["name"]] = each
        return dict(sorted(found.items()))

    def ls(self, path: str, *, detail: bool = True) -> list[dict[str, Any]]:
        """The paths and types of the entries of a directory; none if it does not exist."""
        with suppress(FileNotFoundError, NotADirectoryError), os.scandir(path) as entries:
            return [{"name": posixpath.join(path, each.name), "type": _type_of(each)} for each in entries]
        return []

    def exists(self, path: str) -> bool:
        """Whether there is something at this path."""
        return os.access(path, os.F_OK)

    def isfile(self, path: str) -> bool:
        """Whether it is a regular file."""
        return stat.S_ISREG(_mode_of(path))

    def isdir(self, path: str) -> bool:
        """Whether it is a directory."""
        return stat.S_ISDIR(_mode_of(path))

    def makedirs(self, path: str, *, exist_ok: bool) -> None:
        """Create a directory with those above it."""
        if not self.isdir(path):
            os.makedirs(path, exist_ok=exist_ok)

    def open(self, path: str, _mode: str) -> BinaryIO:
        """Open a regular file for reading."""
        return open(_open_regular(path), "rb", buffering=0)

    def read(self, path: str, max_bytes: int) -> bytes:
        """The beginning of a file."""
        file = os.open(path, os.O_RDONLY | O_PLAIN)
        try:
            return os.read(file, min(max_bytes, os.fstat(file).st_size))
        finally:
            os.close(file)

    def pipe_file(self, path: str, data: bytes) -> None:
        """Create a file with this content."""
        file = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL | O_PLAIN, 0o666)
        try:
            while data:
                data = data[os.write(file, data) :]
        finally:
            os.close(file)

    def cp_file(self, source: str, target: str) -> bool:
        """Copy the content of a file. Returns whether the disk could share the blocks instead."""
        with self.open(source, "rb") as original, open(target, "wb", buffering=0) as copy:
            if not IS_LINUX:
                _copy_content(original, copy)
                return False
            with suppress(OSError):
                fcntl.ioctl(copy, _CLONE, original.fileno())
                return True
            try:
                while os.sendfile(copy.fileno(), original.fileno(), None, _BLOCK_BYTES):
                    pass
            except OSError as exc:
                if exc.errno not in (errno.EINVAL, errno.ENOSYS, errno.ENOTSOCK):
                    raise
                _copy_content(original, copy)
        return False

    get_file = put_file = cp_file

    def rm_file(self, path: str) -> None:
        """Remove a file."""
        os.unlink(path)

    def mv(self, path: str, target: str) -> None:
        """Replace the target in one step. This fails between two disks."""
        os.replace(path, target)

    def invalidate_cache(self) -> None:
        """Do nothing: there is no cache."""


def _copy_content(original: BinaryIO, copy: BinaryIO) -> None:
    with open(copy.fileno(), "wb", closefd=False) as buffered:
        shutil.copyfileobj(original, buffered)


def _properties(path: str, found: os.stat_result) -> dict[str, Any]:
    """The status of a file in the form of fsspec, with exact times. The ctime of Windows is that of the creation."""
    return {
        "name": path,
        "size": found.st_size,
        "type": "directory" if stat.S_ISDIR(found.st_mode) else "file",
        "mode": found.st_mode,
        "ino": found.st_ino,
        "mtime": found.st_mtime,
        "mtime_ns": found.st_mtime_ns,
        "ctime_ns": max(found.st_ctime_ns, found.st_mtime_ns) if IS_WINDOWS else found.st_ctime_ns,
    }


def _open_regular(path: str) -> int:
    """A descriptor of a file. Anything else is refused: a pipe would block, and a device may never end."""
    file = os.open(path, os.O_RDONLY | O_PLAIN)
    mode = os.fstat(file).st_mode
    if not stat.S_ISREG(mode):
        os.close(file)
        raise OSError(errno.EISDIR if stat.S_ISDIR(mode) else errno.EINVAL, "it is no regular file", path)
    return file


@cache
def is_own_disk(path: str) -> bool:
    """Whether this folder is on a disk of this host, not of a server, and programs on it can be run."""
    with suppress(OSError):
        return is_native(path) and not os.statvfs(path).f_flag & os.ST_NOEXEC
    return False


def _type_of(entry: os.DirEntry[str]) -> str:
    return "link" if entry.is_symlink() else "directory" if entry.is_dir() else "file"


def _mode_of(path: str) -> int:
    try:
        return status(path).st_mode
    except OSError:
        return 0
