"""Finds the process that blocks the embedded store.

Source: proc_locks(5), proc_pid_stat(5); https://www.sqlite.org/walformat.html#locks.
"""

import os
import signal
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

from meshflow.store.process_start import PROGRAM

_MAX_COMMAND_WORDS = 3
"""Errors reach other hosts, and further words of a command may be secret."""

_ADVICE = {
    "T": "is suspended; continue it (fg, or kill -CONT {pid}), or end it",
    "t": "is stopped by a debugger; continue it, or end it",
    "D": "waits for a disk",
}
"""What is wrong with a process, by its state."""


def describe_lock_holders(path: Path) -> str:
    """A text for errors, which begins with a semicolon and names the processes that lock the store; empty: none is
    known."""
    descriptions = []
    for pid in dict.fromkeys(_holders(path)):
        with suppress(OSError):  # It has ended.
            state, parent = _state_and_parent(pid)
            command = _command(pid)
            program = (
                f"which writes for process {parent}"
                if PROGRAM in command
                else " ".join(command.split()[:_MAX_COMMAND_WORDS])
            )
            advice = _ADVICE.get(state, "").format(pid=pid)
            descriptions.append(f"; process {pid} ({program}) holds the lock" + (advice and f" and {advice}"))
    return "".join(descriptions)


def resume_lock_holder(path: Path) -> None:
    """Let a store process that holds the lock end its transaction, if it was suspended together with its program, as
    batch systems do it. The program stays suspended, and other processes are left alone."""
    for pid in _holders(path):
        with suppress(OSError):
            if _state_and_parent(pid)[0] == "T" and PROGRAM in _command(pid):
                os.kill(pid, signal.SIGCONT)


def _holders(path: Path) -> Iterator[int]:
    """Other processes with the write lock, or with an exclusive lock of SQLite."""
    files = {}
    for name in (f"{path}.lock", f"{path}-shm", str(path)):
        with suppress(OSError):
            files[str(os.stat(name).st_ino)] = os.path.realpath(name)
    with suppress(OSError):  # This is not Linux.
        for line in Path("/proc/locks").read_text("ascii").splitlines():
            match line.split():
                case [_, _, _, "WRITE", pid, place, _, _] if int(pid) != os.getpid():
                    file = files.get(place.rpartition(":")[2])
                    if file is not None and _has_open(int(pid), file):  # Other disks have the same inodes.
                        yield int(pid)


def _has_open(pid: int, file: str) -> bool:
    with suppress(OSError):
        return any(os.path.realpath(link) == file for link in Path(f"/proc/{pid}/fd").iterdir())
    return False


def _state_and_parent(pid: int) -> list[str]:
    return Path(f"/proc/{pid}/stat").read_text("ascii", "replace").rpartition(")")[2].split()[:2]


def _command(pid: int) -> str:
    """The command line, without the folders of its first words."""
    words = Path(f"/proc/{pid}/cmdline").read_text("utf-8", "replace").split("\0")
    return " ".join([*map(os.path.basename, words[:2]), *words[2:]])
