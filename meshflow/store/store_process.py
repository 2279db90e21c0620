"""The embedded store as nodes and commands use it: through a *store process*, a child in a session of its own.

Nobody can take a lock of SQLite from the process that holds it. A writer that is suspended in a transaction (Ctrl-Z,
SIGSTOP, a debugger) would block all others, and a suspended reader would let the write-ahead log grow without limit.
So a program never opens the file. Its store process begins a transaction when it has all requests, and ends it whatever
happens to the program.

Invariant: if the process dies, the outcome of its batch is unknown (`StoreUnavailable`), and the next batch starts
another process.

Source: https://www.sqlite.org/wal.html, "Concurrency" and "Avoiding Excessively Large WAL Files".
"""

import os
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path
from socket import socket

from meshflow.errors import StoreUnavailable, UsageError
from meshflow.protocol import wire
from meshflow.protocol.client_messages import StoreAnswers, StoreAsk
from meshflow.protocol.requests import Answer, Request
from meshflow.store import frames
from meshflow.store.base import BUSY_S, Asks
from meshflow.store.process_start import Child, take_child
from meshflow.store.remote import perform_valid


class StoreProcess:
    """Performs requests on the SQLite file at `path`, as `SqliteStore` does, and with its errors."""

    def __init__(self, path: Path, *, busy_s: float = BUSY_S) -> None:
        self._path = path.expanduser().absolute()
        self._busy_s = busy_s
        self._child: Child | None = None
        self._start()

    @property
    def pid(self) -> int | None:
        """The id of the process; None: there is none at present."""
        return None if self._child is None else self._child.process.pid

    def perform(self, requests: Sequence[Request]) -> list[Answer]:
        """See `SqliteStore.perform`."""
        return perform_valid(lambda rest: self.perform_asks([(rest, ())])[0], requests)

    def perform_asks(self, asks: Asks) -> list[list[Answer]]:
        """See `SqliteStore.perform_asks`."""
        return self._exchange(_frame(asks))

    def begin(self, asks: Asks) -> tuple[socket | None, Callable[[], list[list[Answer]]]]:
        """The same in two steps, for an event loop: this neither waits nor raises. Returns the socket on which the
        answers arrive, and the function that waits for them. No socket: that function has to send the requests too."""
        try:
            frame = _frame(asks)
            if self._child is None or len(frame[1]) > frames.SMALL_BYTES:
                return None, partial(self._exchange, frame)
            frames.send(self._child.socket, *frame)
        except (UsageError, OSError):
            return None, partial(self.perform_asks, asks)
        return self._child.socket, self._exchange

    def close(self) -> None:
        """Close the file, and end the process."""
        if self._child is not None:
            with suppress(OSError):
                frames.send(self._child.socket, (), b"")
                self._child.socket.settimeout(self._busy_s)
                self._child.socket.recv(1)  # Returns when it has ended.
            self._kill()

    def _start(self) -> None:
        try:
            self._child = take_child()
        except OSError as problem:
            raise StoreUnavailable(f"no process can be started for the store {self._path}: {problem}") from problem
        self._reader = self._child.socket.makefile("rb")
        try:
            self._exchange(([round(self._busy_s * 1000)], os.fsencode(self._path)))
        except BaseException:
            self._kill()
            raise

    def _exchange(self, frame: frames.Frame | None = None) -> list[list[Answer]]:
        """Send a frame, and receive its answers. None: it was sent before."""
        if self._child is None:
            if not self._path.exists():  # A new process would begin an empty store.
                raise StoreUnavailable(f"the store {self._path} has gone; put the file back")
            self._start()
        assert self._child is not None
        try:
            if frame is not None:
                frames.send(self._child.socket, *frame)
            counts, body = frames.receive(self._reader.read)
        except (EOFError, OSError) as problem:
            self._kill()
            raise StoreUnavailable(f"the process for the store {self._path} has died") from problem
        except BaseException:  # After Ctrl-C, the next batch would get the answers of this one.
            self._kill()
            raise
        reply = wire.decode(StoreAnswers, body)
        if reply.error:
            raise frames.ERRORS[reply.number](reply.error)
        return frames.split_by_counts(reply.answers, counts)

    def _kill(self) -> None:
        if self._child is not None:
            self._reader.close()
            self._child.kill()
            self._child = None


def _frame(asks: Asks) -> frames.Frame:
    lists = [requests for ask in asks for requests in ask]
    combined = StoreAsk(0, tuple([each for requests in lists for each in requests]))
    return [len(requests) for requests in lists], wire.encode(combined, is_sound=True)
