"""Starts a store process (`store_process.py`). This module imports little, so that a node can start the process before
it imports the rest of itself."""

import os
import socket
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager, suppress

from meshflow.system import pinned_code

PROGRAM = "meshflow.store.process_main"
"""The module that the process runs. Its name is in the command line, by which others recognize the process."""

_START = f"import sys; sys.path += sys.argv[1:]; from {PROGRAM} import main; main()"

_SETTINGS = "MESHFLOW_"
"""Variables with this prefix may contain passwords, and the process needs none of them."""

_MEMORY = {"MALLOC_MMAP_THRESHOLD_": str(4 * 1024 * 1024), "MALLOC_TRIM_THRESHOLD_": str(8 * 1024 * 1024)}
"""With these variables, the C library returns the memory of large values to the system (mallopt(3))."""


class Child:
    """A store process, and the socket to it. The process ends when the socket is closed."""

    def __init__(self) -> None:
        """Raises:
        OSError: no further process can be started.
        """
        self.socket, theirs = socket.socketpair()
        package_folder = os.path.dirname(os.path.dirname(os.path.dirname(os.path.abspath(__file__))))
        path = [package_folder, *map(os.path.abspath, sys.path)]
        with theirs:
            try:
                self.process = subprocess.Popen(
                    [sys.executable, "-P", "-S", "-c", pinned_code.prelude + _START, *path],
                    stdin=theirs.fileno(),
                    stdout=subprocess.DEVNULL,
                    env=_MEMORY | {name: text for name, text in os.environ.items() if not name.startswith(_SETTINGS)},
                    umask=0o077,
                    start_new_session=True,  # Signals for the terminal or the process group must not reach it.
                )
            except OSError:
                self.socket.close()
                raise

    def kill(self) -> None:
        """End the process at once. SQLite drops a transaction that was not committed."""
        self.socket.close()
        self.process.kill()
        self.process.wait()


_early: list[Child] = []


def take_child() -> Child:
    """The process that was started early, or else a new one. Raises: as `Child`."""
    return _early.pop() if _early else Child()


def drop_early_child() -> None:
    """End the process that was started early, unless a store has taken it."""
    while _early:
        _early.pop().kill()


@contextmanager
def early_child() -> Iterator[None]:
    """During this block, a process is ready for the first store that is opened."""
    with suppress(OSError):  # Opening the store will report it.
        _early.append(Child())
    try:
        yield
    finally:
        drop_early_child()
