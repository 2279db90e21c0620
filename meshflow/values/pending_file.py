"""On a node: the file of a result whose data is still in a forked writer (`system/move.py`).

The task process that has made the result keeps the original for the next task. If that task completes, the file is
never written.

Invariants:
1. Nobody reads the file before its writer has confirmed that the file is complete.
2. A writer does not wait for long without a running reader, because a file can be spilled and cannot be killed.
"""

import asyncio
import os
import socket
from collections.abc import Callable
from contextlib import suppress

from meshflow.system.memory_file import WRITE, WRITTEN, MemoryFile

_CHECK_S = 2.0
"""The pause between two checks for a reader. An owner usually sends the reader within milliseconds."""


class PendingFile(MemoryFile):
    """A `file` that the process at the other end of `writer` fills on request."""

    def __init__(self, file: MemoryFile, writer: socket.socket, loop: asyncio.AbstractEventLoop) -> None:
        super().__init__(file.fileno, len(file), whole=file)
        self.is_complete = False
        self.is_requested = False
        """Whether the writer no longer waits. An idle task process then drops the original."""
        self.has_had_reader = False
        self._writer = writer
        self._loop = loop
        self._has_ended = False
        self._is_being_read: Callable[[], bool] | None = None
        self._callbacks: list[Callable[[], object]] = []
        self._timer = loop.call_later(_CHECK_S, self._check_reader)
        writer.setblocking(False)
        loop.add_reader(writer, self._read_answer)

    def note_reader(self, is_running: Callable[[], bool]) -> None:
        """A task has got the original."""
        self.has_had_reader = True
        self._is_being_read = is_running

    def when_ended(self, then: Callable[[], object]) -> None:
        """Call `then` when the file is complete or lost, but not before this method returns."""
        if self._has_ended:
            self._loop.call_soon(then)
        else:
            self._callbacks.append(then)

    def write(self, then: Callable[[], object] | None = None) -> None:
        """Let the writer fill the file. `then` is as in `when_ended`."""
        if then is not None:
            self.when_ended(then)
        if not self.is_requested:
            self.is_requested = True
            with suppress(OSError):  # The writer is dead, which `_read_answer` will see.
                self._writer.send(WRITE, socket.MSG_NOSIGNAL)

    def end_writer(self) -> None:
        """Let the writer exit. The value is lost, unless the file is complete."""
        if self._has_ended:
            return
        self._has_ended = True
        self.is_requested = True
        self._is_being_read = None
        self._timer.cancel()
        self._loop.remove_reader(self._writer)
        self._writer.close()
        for then in self._callbacks:
            self._loop.call_soon(then)
        self._callbacks.clear()

    def _check_reader(self) -> None:
        if self._is_being_read is not None and self._is_being_read():
            self._timer = self._loop.call_later(_CHECK_S, self._check_reader)
        else:
            self.write()

    def _read_answer(self) -> None:
        with suppress(OSError):  # The writer was killed.
            if self._writer.recv(1) == WRITTEN:
                self.seal()
                self.is_complete = os.fstat(self.fileno).st_size >= len(self)
        self.end_writer()
