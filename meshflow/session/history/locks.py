"""Tells which foreground commands of this host are alive.

A command holds a lock on the file `<id>`, and its node holds one on `<id>.node`. The kernel releases a lock however its
process ends. The files are removed after the runs of the command have ended, so a file without a lock means that runs
may have been left open. The empty file `<id>.moved` means that they have gone on outside of the history.
"""

import os
import time
from contextlib import suppress
from pathlib import Path
from typing import IO

from meshflow.system.file_locks import LOCKS, is_locked, lock_folder

_NODE_SUFFIX = ".node"
_POLL_S = 0.02


def has_commands(state: Path) -> bool:
    """Whether a command of this host is running, or was killed."""
    return os.path.exists(state / LOCKS) and bool(CommandLocks.all_in(lock_folder(state)))


class CommandLocks:
    """The locks of the command with this id."""

    def __init__(self, folder: Path, id: str) -> None:
        self.id = id
        self._command, self._node = folder / id, folder / f"{id}{_NODE_SUFFIX}"
        self._moved = folder / f"{id}.moved"

    @classmethod
    def all_in(cls, folder: Path) -> "list[CommandLocks]":
        """The commands that are running, or that were killed."""
        try:
            return [cls(folder, name) for name in os.listdir(folder) if "." not in name]
        except OSError:
            return []

    @property
    def node_file(self) -> Path:
        """The file that the node keeps locked."""
        return self._node

    def hold_as_command(self) -> IO[bytes]:
        """Take the lock, which lasts until the file is closed. Raises OSError."""
        self._command.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
        draft = self._command.with_suffix(".new")  # The file must never be seen without its lock.
        file = _locked(draft)
        draft.rename(self._command)
        return file

    def hold_as_node(self) -> IO[bytes]:
        """As `hold_as_command`, for the node."""
        return _locked(self._node)

    def has_ended(self, wait_s: float) -> bool:
        """Whether both processes have ended. A node ends soon after its command, and is waited for."""
        if is_locked(self._command):
            return False
        give_up_at = time.monotonic() + wait_s
        while is_locked(self._node):
            if time.monotonic() >= give_up_at:
                return False
            time.sleep(_POLL_S)
        return True

    def note_moved(self) -> None:
        """The runs go on in a temporary store, so what the history has of them is outdated."""
        with suppress(OSError):
            self._moved.touch()

    def has_moved(self) -> bool:
        """Whether `note_moved` was called."""
        return self._moved.exists()

    def age_s(self) -> float | None:
        """The time since the start of the command; None: the files were removed."""
        try:
            return time.time() - self._command.stat().st_mtime
        except OSError:
            return None

    def remove(self) -> None:
        """Note that the command has left no open run."""
        for path in (self._node, self._command, self._moved):
            with suppress(OSError):
                path.unlink()


def _locked(path: Path) -> IO[bytes]:
    import fcntl  # Clients on Windows import this module.

    file = path.open("ab")
    try:
        fcntl.flock(file, fcntl.LOCK_EX)
    except OSError:
        file.close()
        raise
    return file
