"""The TCP port from which other hosts fetch large values. It is open only while there is a valid ticket.

Invariants:
1. A ticket is valid for one transfer and for `_TICKET_S`. If there is no ticket, nobody can connect.
2. A connection without a ticket gets no data and is closed after `_TICKET_READ_S`. Such connections block nobody: if
   there are more than `_MAX_PENDING`, the oldest are closed. They do not keep the node busy either: after this number
   of connections, the others wait for `_PAUSE_S`.
3. When the node ends, running transfers are ended.
"""

import asyncio
import os
import socket
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from functools import partial

from meshflow.protocol.structs import Struct
from meshflow.system.memory_file import MemoryFile
from meshflow.system.platforms import IS_LINUX
from meshflow.values.transfer import KEY_BYTES, TICKET_BYTES, Arrival, Connection

AT_ONCE = 8
"""The maximum number of simultaneous transfers in each direction."""

_PAUSE_S = 0.1
_TICKET_S = 30.0
_TICKET_READ_S = 5.0
_MAX_PENDING = 64
_BACKLOG = 4096
"""The maximum number of waiting connections. They need no descriptors."""


class _PendingConnection(Struct, frozen=False):
    """A connection that has not sent its ticket."""

    peer: socket.socket
    timeout: asyncio.TimerHandle | None = None
    ticket: bytes = b""


class _Offer(Struct):
    key: bytes
    on_connect: Callable[[socket.socket, bytes], None]


class TicketPort:
    """The port, at the address `host`."""

    def __init__(self, host: str, loop: asyncio.AbstractEventLoop) -> None:
        self._host = host
        self._loop = loop
        self._server: socket.socket | None = None
        self._tickets: dict[bytes, _Offer] = {}
        self._pending: dict[int, _PendingConnection] = {}
        self._accepted_count = 0
        self._senders = ThreadPoolExecutor(AT_ONCE, "meshflow-send")
        self._sending: dict[Connection, None] = {}

    @property
    def is_open(self) -> bool:
        """Whether a ticket is valid."""
        return self._server is not None

    def offer(
        self, memory_file: MemoryFile | Arrival, then: Callable[[bool], object] = bool
    ) -> tuple[int, bytes, bytes]:
        """Offer a value to the connection that sends a ticket. Returns the port, the ticket, and the key of the
        encryption. If a transfer begins, `then` gets whether it has sent everything.

        Raises:
            OSError: no port can be opened.
        """
        return self.admit(partial(self._send, memory_file, then))

    def admit(self, on_connect: Callable[[socket.socket, bytes], None]) -> tuple[int, bytes, bytes]:
        """As `offer`, but `on_connect` gets the connection and the key."""
        if self._server is None:
            self._server = self._open()
        ticket, key = os.urandom(TICKET_BYTES), os.urandom(KEY_BYTES)
        self._tickets[ticket] = _Offer(key, on_connect)
        self._loop.call_later(_TICKET_S, self._take, ticket)
        return self._server.getsockname()[1], ticket, key

    def close(self) -> None:
        """End all transfers, and close the port."""
        self._tickets.clear()
        self._close_port()
        for connection in self._sending:
            connection.abort()
        self._senders.shutdown(wait=False, cancel_futures=True)

    def _open(self) -> socket.socket:
        family = socket.AF_INET6 if ":" in self._host else socket.AF_INET
        server = socket.create_server((self._host, 0), family=family, backlog=_BACKLOG)
        server.setblocking(False)
        # Nodes send their ticket at once. With this option, such a connection is only accepted together with its
        # ticket.
        if IS_LINUX:
            server.setsockopt(socket.IPPROTO_TCP, socket.TCP_DEFER_ACCEPT, int(_TICKET_READ_S))
        self._loop.add_reader(server, self._accept)
        return server

    def _close_port(self) -> None:
        if self._server is not None:
            self._loop.remove_reader(self._server)
            self._server.close()
            self._server = None
        for pending in list(self._pending.values()):
            self._reject(pending)

    def _take(self, ticket: bytes) -> _Offer | None:
        """The value for the ticket, which is invalid afterwards."""
        found = self._tickets.pop(ticket, None)
        if not self._tickets:
            self._close_port()
        return found

    def _accept(self) -> None:
        assert self._server is not None
        try:
            peer, _ = self._server.accept()
        except BlockingIOError:
            return
        except OSError:  # No descriptors are left. Waiting connections are accepted later, or give up.
            self._pause()
            return
        self._accepted_count += 1
        if not self._accepted_count % _MAX_PENDING:
            self._pause()
        peer.setblocking(False)
        if len(self._pending) >= _MAX_PENDING:
            self._reject(next(iter(self._pending.values())))
        pending = self._pending[peer.fileno()] = _PendingConnection(peer)
        pending.timeout = self._loop.call_later(_TICKET_READ_S, self._reject, pending)
        self._loop.add_reader(peer, self._read_ticket, pending)
        self._read_ticket(pending)

    def _pause(self) -> None:
        assert self._server is not None
        self._loop.remove_reader(self._server)
        self._loop.call_later(_PAUSE_S, self._resume)

    def _resume(self) -> None:
        if self._server is not None:
            self._loop.add_reader(self._server, self._accept)

    def _read_ticket(self, pending: _PendingConnection) -> None:
        try:
            data = pending.peer.recv(TICKET_BYTES - len(pending.ticket))
        except BlockingIOError:
            return
        except OSError:
            data = b""
        pending.ticket += data
        if data and len(pending.ticket) < TICKET_BYTES:
            return
        if pending.ticket not in self._tickets:
            self._reject(pending)
            return
        self._forget(pending)
        found = self._take(pending.ticket)
        assert found is not None
        found.on_connect(pending.peer, found.key)

    def _send(
        self, memory_file: MemoryFile | Arrival, then: Callable[[bool], object], peer: socket.socket, key: bytes
    ) -> None:
        connection = Connection(peer)
        self._sending[connection] = None
        sending = self._loop.run_in_executor(self._senders, connection.send, memory_file, key)
        sending.add_done_callback(partial(self._sent, peer, connection, then))

    def _sent(
        self,
        peer: socket.socket,
        connection: Connection,
        then: Callable[[bool], object],
        done: "asyncio.Future[None]",
    ) -> None:
        del self._sending[connection]
        peer.close()
        if not done.cancelled():
            then(done.exception() is None)  # After an error, the receiver asks again.

    def _reject(self, pending: _PendingConnection) -> None:
        self._forget(pending)
        pending.peer.close()

    def _forget(self, pending: _PendingConnection) -> None:
        if pending.timeout is not None:
            pending.timeout.cancel()
        if self._pending.pop(pending.peer.fileno(), None) is not None:
            self._loop.remove_reader(pending.peer)
