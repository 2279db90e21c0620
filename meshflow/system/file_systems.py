"""What can be trusted of the file system of a path, which need not exist yet.

Only the local ones are listed, by the number that statfs(2) returns as `f_type`. Any other may be shared with other
hosts, which do not see the locks of this one, and may keep coarse times (`file_times.py`).
"""

import ctypes
import os
import sys
from contextlib import suppress

from meshflow.system.platforms import IS_LINUX

_MEMORY = {0x01021994: "tmpfs", 0x858458F6: "ramfs"}
_NATIVE = _MEMORY | {
    0xEF53: "ext2, ext3, ext4",
    0x58465342: "xfs",
    0x9123683E: "btrfs",
    0x2FC12FC1: "zfs",
    0xF2F52010: "f2fs",
    0xCA451A4E: "bcachefs",
    0x3153464A: "jfs",
    0x52654973: "reiserfs",
    0x794C7630: "overlay",
}
"""They have links, permissions and all else that Linux offers."""
_LOCAL = _NATIVE | {0x4D44: "vfat", 0x2011BAB0: "exfat", 0x7366746E: "ntfs3", 0xF15F: "ecryptfs"}

_FUSE = 0x65735546
_LOCAL_FUSE = ("fuseblk", "fuse.fuse-overlayfs")
"""All of FUSE have one number, so these are known by name."""

_NFS = 0x6969

# Both are taken now, so that their use does not count among the dependencies of a task.
_statfs, _status = ctypes.CDLL(None).statfs if IS_LINUX else None, os.stat

StrPath = str | os.PathLike[str]


def is_local(path: StrPath) -> bool:
    """Whether it is known to be on a disk of this host."""
    existing, number = _look(path)
    return number in _LOCAL or (number == _FUSE and _name(existing) in _LOCAL_FUSE)


def is_native(path: StrPath) -> bool:
    """Whether it is local, and has links and permissions."""
    return _look(path)[1] in _NATIVE


def is_in_memory(path: StrPath) -> bool:
    """Whether its files take memory."""
    return _look(path)[1] in _MEMORY


def network_file_system(path: StrPath) -> str:
    """The name of its file system; empty: it is local."""
    if is_local(path):
        return ""
    existing, number = _look(path)
    return "NFS" if number == _NFS else _name(existing) or f"a file system of type {number:#x}"


def _look(path: StrPath) -> tuple[bytes, int]:
    """The path, or the nearest folder above it that exists, and the number of its file system; 0: unknown."""
    answer = (ctypes.c_long * 64)()  # This is larger than any `struct statfs`, which begins with `f_type`.
    name = os.fspath(path).encode(sys.getfilesystemencoding(), "surrogateescape")
    while _statfs and _statfs(name, answer) and name not in (b"/", b"."):
        name = os.path.dirname(name) or b"."
    return name, answer[0] & 0xFFFFFFFF


def _name(path: bytes) -> str:
    with suppress(OSError), open("/proc/self/mountinfo", encoding="utf-8", errors="replace") as mounts:
        device = _status(path).st_dev
        for line in mounts:
            if line.split()[2] == f"{os.major(device)}:{os.minor(device)}":
                return line.partition(" - ")[2].split()[0]
    return ""
