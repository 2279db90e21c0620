"""Locks on files, which the kernel releases however their process ends."""

import socket
from pathlib import Path
from typing import IO

from meshflow.system.file_systems import network_file_system

LOCKS = "foreground"
"""In the state folder of the mesh."""


def lock_folder(state: Path) -> Path:
    """The folder with the locks of this host. Locks on a network disk may be invisible to other hosts."""
    return state / LOCKS / (socket.gethostname() if network_file_system(state) else "local")


def try_lock(path: Path) -> IO[bytes] | None:
    """The file, which is locked until it is closed; None: another has the lock. Raises OSError."""
    import fcntl  # Clients on Windows import this module.

    file = path.open("ab", buffering=0)
    try:
        fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except OSError as problem:
        file.close()
        if isinstance(problem, BlockingIOError):
            return None
        raise
    return file


def is_locked(path: Path) -> bool:
    """Whether a process has the lock. In doubt, it has."""
    import fcntl

    try:
        with path.open("rb") as file:
            fcntl.flock(file, fcntl.LOCK_SH | fcntl.LOCK_NB)
    except OSError as problem:
        return not isinstance(problem, FileNotFoundError)
    return False
