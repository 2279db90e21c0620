"""The order of writers to the embedded store: first come, first served among the processes of a host.

With SQLite alone, waiting writers try again and again, and the one that tries at the right moment wins. So one of
several busy processes may wait for seconds while another commits thousands of batches. The kernel's queue for a
`flock` is fair, and wakes the next process at once. This module only provides fairness; SQLite's own lock protects the
file.
"""

import fcntl
import os
import tempfile
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from meshflow.errors import StoreError, StoreUnavailable
from meshflow.store.lock_holder import describe_lock_holders, resume_lock_holder

_POLL_S = 0.25
"""The pause between two checks of the holder of the lock."""


def check_locks(path: Path) -> None:
    """Refuse a store in a folder whose file system has no locks, as on the compute nodes of some clusters.

    Raises:
        StoreError: it has none.
    """
    with suppress(OSError), tempfile.TemporaryFile(dir=path.parent) as file:  # A store may be only for reading.
        try:
            fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except OSError as problem:
            raise StoreError(
                f"the store {path} is on a file system without locks ({problem}); "
                "name a file on a local disk with --store, or put MESHFLOW_STATE_DIR there"
            ) from None


class WriteLock:
    """The lock for processes that write to the store at `path`. A process waits for at most `wait_s` seconds."""

    def __init__(self, path: Path, wait_s: float) -> None:
        self._path = path
        self._lock_path = path.with_name(path.name + ".lock")
        self._wait_s = wait_s

    @contextmanager
    def hold(self) -> Iterator[None]:
        """Hold the lock during a `with` block.

        Raises:
            StoreUnavailable: the lock was not acquired in time, or the lock file cannot be opened.
        """
        try:
            descriptor = os.open(self._lock_path, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
        except OSError as problem:
            raise StoreUnavailable(f"the store {self._path} cannot be locked: {problem}") from problem
        if not self._acquire(descriptor):
            raise StoreUnavailable(
                f"the store {self._path} cannot be used now: "
                f"another process has been writing to it for {self._wait_s:g} seconds"
                f"{describe_lock_holders(self._path)}"
            )
        try:
            yield
        finally:
            os.close(descriptor)

    def _acquire(self, descriptor: int) -> bool:
        with suppress(BlockingIOError):
            fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
            return True
        waiter, deadline = _Waiter(descriptor), time.monotonic() + self._wait_s
        threading.Thread(target=waiter.wait, name="meshflow-store-turn", daemon=True).start()
        while (rest_s := deadline - time.monotonic()) > 0 and not waiter.acquired.wait(min(rest_s, _POLL_S)):
            resume_lock_holder(self._path)
        return waiter.settle()


class _Waiter:
    """Waits in the kernel, which supports no timeout, for a thread that has one. If the thread gives up, the waiter
    keeps the descriptor and closes it."""

    def __init__(self, descriptor: int) -> None:
        self._descriptor = descriptor
        self._mutex = threading.Lock()
        self.acquired = threading.Event()
        self._is_abandoned = False

    def wait(self) -> None:
        fcntl.flock(self._descriptor, fcntl.LOCK_EX)
        with self._mutex:
            if self._is_abandoned:
                os.close(self._descriptor)
            self.acquired.set()

    def settle(self) -> bool:
        """Whether the lock was acquired. If not, the wait is abandoned."""
        with self._mutex:
            self._is_abandoned = not self.acquired.is_set()
            return not self._is_abandoned
