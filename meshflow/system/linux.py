"""System calls and constants that Python has only if it was built with recent headers.

The builds of conda-forge, and older ones of uv, are made for old versions of the C library, so they lack these names on
every kernel. No other module takes them from `os` or `fcntl`.

Source: memfd_create(2), pidfd_open(2), openat2(2), fcntl(2), syncfs(2), syscall(2).
"""

import errno
import os
import struct
import sys
from collections.abc import Callable
from functools import cache

from meshflow.system.platforms import IS_LINUX

MFD_CLOEXEC = 1
MFD_ALLOW_SEALING = 2

O_TMPFILE = 0o20000000 | os.O_DIRECTORY if IS_LINUX else 0

F_ADD_SEALS = 1033
F_GET_SEALS = 1034
F_SEAL_SEAL = 1
F_SEAL_SHRINK = 2
F_SEAL_GROW = 4
F_SEAL_WRITE = 8

_MEMFD_CREATE = {"x86_64": 319, "aarch64": 279, "riscv64": 279, "ppc64le": 360, "s390x": 350}
"""The number of the system call in a 64-bit program. The C library has a function for it only since glibc 2.27."""

_PIDFD_OPEN = 434
_OPENAT2 = 437
"""New system calls have the same number on all of these processors."""

_AT_FDCWD = -100
_RESOLVE_CACHED = 0x20
_OPEN_IF_CACHED = struct.pack("QQQ", os.O_PATH | os.O_NOFOLLOW | os.O_CLOEXEC if IS_LINUX else 0, 0, _RESOLVE_CACHED)


def memfd_create(name: str, flags: int = MFD_CLOEXEC) -> int:
    """The descriptor of a new file in memory.

    Raises:
        OSError: there is no descriptor or memory for it, or the system has no such files.
    """
    if hasattr(os, "memfd_create"):
        return os.memfd_create(name, flags)
    if not IS_LINUX:
        raise OSError(errno.ENOSYS, "this system has no files in memory")
    return _memfd_create()(name.encode(), flags)


def pidfd_open(pid: int) -> int:
    """A descriptor that becomes readable when this process has exited.

    Raises:
        OSError: there is no such process, or the kernel is older than Linux 5.3.
    """
    if hasattr(os, "pidfd_open"):
        return os.pidfd_open(pid)
    return _pidfd_open()(pid, 0)


def cached_lookup(path: str) -> int:
    """What the kernel's cache of directory entries says of an absolute path: 0 if it exists, `ENOENT` if it does not,
    and `EAGAIN` if that is not known. Any other error number means that the cache cannot be asked."""
    try:
        os.close(_openat2()(_AT_FDCWD, os.fsencode(path), _OPEN_IF_CACHED, len(_OPEN_IF_CACHED)))
    except OSError as problem:
        return problem.errno or errno.ENOSYS
    return 0


def syncfs(file: int) -> bool:
    """Write all changes of the filesystem with this file to its disk. Returns whether this was possible."""
    try:
        return _system_call("syncfs", None)(file) == 0
    except OSError:
        return False


@cache
def _memfd_create() -> Callable[..., int]:
    return _system_call("memfd_create", _MEMFD_CREATE.get(os.uname().machine))


@cache
def _pidfd_open() -> Callable[..., int]:
    return _system_call("pidfd_open", _PIDFD_OPEN)


@cache
def _openat2() -> Callable[..., int]:
    return _system_call("openat2", _OPENAT2 if IS_LINUX else None)


def _system_call(name: str, number: int | None) -> Callable[..., int]:
    """The function of the C library, or else the system call with this number."""
    import ctypes  # Other builds of Python need not spend the time.

    libc = ctypes.CDLL(None, use_errno=True)
    function, first = getattr(libc, name, None), []
    if function is None:
        if number is None or sys.maxsize < 2**32:
            raise OSError(errno.ENOSYS, f"this system has no {name}")
        function, first = libc.syscall, [ctypes.c_long(number)]

    def call(*arguments: int | bytes) -> int:
        result: int = function(*first, *arguments)
        if result < 0:
            raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))
        return result

    return call


if not hasattr(os, "memfd_create") and IS_LINUX:
    _memfd_create()  # Now, in a fork server, and not in each process that is forked from it.
