"""Nodes need Linux. On macOS and Windows, a program can only be a client over ssh.

Modules that such a client imports take the modules of Unix from here, so that they load on Windows too.
"""

import os
import sys
from typing import NoReturn

from meshflow.errors import UsageError

__all__ = [
    "IS_LINUX",
    "IS_WINDOWS",
    "O_NOFOLLOW",
    "O_PLAIN",
    "NeedsLinux",
    "fcntl",
    "grp",
    "posix",
    "posixsubprocess",
    "pwd",
    "require_linux",
]

IS_LINUX, IS_WINDOWS = sys.platform == "linux", sys.platform == "win32"

O_NOFOLLOW: int = getattr(os, "O_NOFOLLOW", 0)
O_PLAIN: int = getattr(os, "O_NONBLOCK", 0) | getattr(os, "O_BINARY", 0)
"""With these flags, opening a pipe does not block, and Windows changes no line ends."""


class NeedsLinux(UsageError):
    """This cannot be done on macOS or Windows."""

    def __init__(self, what: str) -> None:
        super().__init__(
            f"{what} needs Linux; from here, submit to a Linux host with --connect ssh://HOST (in Python, "
            "Client(connect='ssh://HOST')), or work in WSL2 or a container"
        )


def require_linux(what: str) -> None:
    """Raises:
    NeedsLinux: this is another system.
    """
    if not IS_LINUX:
        raise NeedsLinux(what)


class _MissingModule:
    def __getattr__(self, name: str) -> NoReturn:
        if name.startswith("_"):  # Tools look for such names in all values of a module.
            raise AttributeError(name)
        raise NeedsLinux("running a task")


try:
    import _posixsubprocess as posixsubprocess
    import fcntl
    import grp
    import posix
    import pwd
except ImportError:
    fcntl = grp = posix = posixsubprocess = pwd = _MissingModule()  # type: ignore[assignment]
