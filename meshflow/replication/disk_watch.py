"""Notices that the disk of a replica hangs or is full. MongoDB's server does not: it answers its heartbeats from
memory, and stays primary while no write ends."""

import errno
import os
import shutil
import threading
from collections.abc import Callable
from pathlib import Path

_PAUSE_S = 1.0

_HANG_COUNT = 5
"""A write hangs after this many pauses. They are counted, so that the time of a suspended process does not count."""

_SPARE_BYTES = 8 * 1024 * 1024


def full_disk(folder: Path) -> str:
    """The problem of a host whose disk is full."""
    return f"its disk is full; make room for {folder}"


class DiskWatch:
    """Writes to an existing file once a second, in a thread, while `is_needed`. `on_hang` is called in each second for
    which a write hangs; it must not use the disk."""

    def __init__(self, file: Path, is_needed: Callable[[], bool], on_hang: Callable[[], None]) -> None:
        self.problem = ""
        """What is wrong with the disk; empty: nothing."""
        self._file, self._is_needed, self._on_hang = file, is_needed, on_hang
        self._is_closed = threading.Event()
        threading.Thread(target=self._run, name="meshflow-disk", daemon=True).start()

    def close(self) -> None:
        """Let the thread end."""
        self._is_closed.set()

    def _run(self) -> None:
        while not self._is_closed.wait(_PAUSE_S):
            if not self._is_needed():
                self.problem = ""
                continue
            (writer := threading.Thread(target=self._write, daemon=True)).start()
            pause_count = 0
            while writer.is_alive():
                if pause_count >= _HANG_COUNT:
                    self.problem = f"its disk hangs; find out why writes to {self._file.parent} do not end"
                    self._on_hang()
                writer.join(_PAUSE_S)
                pause_count += 1

    def _write(self) -> None:
        folder = self._file.parent
        try:
            with self._file.open("r+b", buffering=0) as file:
                file.write(b"\n")
                os.fdatasync(file.fileno())
            self.problem = full_disk(folder) if shutil.disk_usage(folder).free < _SPARE_BYTES else ""
        except FileNotFoundError:  # The host was wiped.
            self.problem = ""
        except OSError as problem:
            is_full = problem.errno in (errno.ENOSPC, errno.EDQUOT)
            self.problem = (
                full_disk(folder) if is_full else f"its disk fails ({problem.strerror}); check that of {folder}"
            )
