"""Gives a file that is moved into a folder the group and permissions of a file that is created there."""

import os
import stat
from contextlib import suppress

from meshflow.system.platforms import IS_LINUX

_ACCESS_ACL, _DEFAULT_ACL = "system.posix_acl_access", "system.posix_acl_default"


def current_umask() -> int:
    """The umask of this process. `os.umask` would change it for a moment, for all threads."""
    with suppress(OSError, IndexError), open("/proc/self/status", "rb", buffering=0) as status:
        return int(status.read(256).partition(b"Umask:")[2].split()[0], 8)
    return 0o022


def with_own_umask(mode: int, other_umask: int) -> int:
    """The mode that a file of a process with another umask would have got here, unless its program has set the mode."""
    return _requested(mode) & ~current_umask() if mode == _requested(mode) & ~other_umask else mode


def acl_of(path: str) -> bytes:
    """The ACL of a file; empty: it has none."""
    with suppress(OSError):
        return os.getxattr(path, _ACCESS_ACL) if IS_LINUX else b""
    return b""


def inherit(path: str, folder: str, replaced_acl: bytes = b"") -> None:
    """Prepare a new file for its move into `folder`. A group or a mode that its program has set stays. File systems
    without groups or ACLs, and groups of which this user is no member, are no error. `replaced_acl` is that of the file
    which the new one replaces."""
    if not IS_LINUX:
        return
    with suppress(OSError):
        group = _group_in(folder)
        if group != os.stat(path).st_gid == _group_in(os.path.dirname(path)):
            os.chown(path, -1, group)
    if replaced_acl:
        with suppress(OSError):
            _keep_acl(path, replaced_acl)
            return
    with suppress(OSError):
        acl = os.getxattr(folder, _DEFAULT_ACL)
        mode = stat.S_IMODE(os.stat(path).st_mode)
        os.setxattr(path, _ACCESS_ACL, acl)
        if mode == _requested(mode) & ~current_umask():  # A default ACL takes the place of the umask.
            mode = _requested(mode) & os.stat(path).st_mode
        os.chmod(path, mode)
        return
    with suppress(OSError):
        os.getxattr(os.path.dirname(path), _DEFAULT_ACL)  # The file has inherited an ACL that `folder` does not give.
        os.removexattr(path, _ACCESS_ACL)
        os.chmod(path, stat.S_IMODE(os.stat(path).st_mode) & ~current_umask())


def _keep_acl(path: str, acl: bytes) -> None:
    """As if the program had written into the old file. Whether the file is executable depends on the new file."""
    mode = stat.S_IMODE(os.stat(path).st_mode)
    is_usual = mode == _requested(mode) & ~current_umask() or (acl_of(path) and mode & stat.S_IRGRP)
    os.setxattr(path, _ACCESS_ACL, acl)
    os.chmod(path, (os.stat(path).st_mode & 0o666) | (mode & 0o111) if is_usual else mode)


def _requested(mode: int) -> int:
    """The mode that programs ask for when they create such a file."""
    return 0o777 if mode & stat.S_IXUSR else 0o666


def _group_in(folder: str) -> int:
    found = os.stat(folder)
    return found.st_gid if found.st_mode & stat.S_ISGID else os.getegid()
