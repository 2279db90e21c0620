"""The TCP port from which other hosts fetch large values. It is open only while there is a valid ticket.

Invariants:
1. A ticket is valid for one transfer and for `_TICKET_S`. If there is no ticket, nobody can connect.
2. A connection without a ticket gets no data and is closed after `_GREETING_S`. Such connections block nobody: if there
   are more than `_MAX_GUESTS`, the oldest are closed. They do not keep the node busy either: after this number of
   connections, the others wait for `_PAUSE_S`.
3. When the node ends, running transfers are ended.
"""

import asyncio
import os
import socket
from concurrent.futures import ThreadPoolExecutor
from functools import partial

from meshflow.protocol.structs import Struct
from meshflow.system.memory_file import MemoryFile
from meshflow.values.transfer import KEY_BYTES, TICKET_BYTES, Way

AT_ONCE = 8
"""The maximum number of simultaneous transfers in each direction."""

_PAUSE_S = 0.1
_TICKET_S = 30.0
_GREETING_S = 5.0
_MAX_GUESTS = 64
_BACKLOG = 4096
"""The maximum number of waiting connections. They need no descriptors."""


class _Guest(Struct, frozen=False):
    """A connection that has not sent its ticket."""

    peer: socket.socket
    gone: asyncio.TimerHandle | None = None
    ticket: bytes = b""


class TicketPort:
    """The port, at the address `host`."""

    def __init__(self, host: str, loop: asyncio.AbstractEventLoop) -> None:
        self._host = host
        self._loop = loop
        self._server: socket.socket | None = None
        self._tickets: dict[bytes, tuple[MemoryFile, bytes]] = {}
        self._guests: dict[int, _Guest] = {}
        self._admitted_count = 0
        self._senders = ThreadPoolExecutor(AT_ONCE, "meshflow-send")
        self._sending: dict[Way, None] = {}

    def offer(self, parcel: MemoryFile) -> tuple[int, bytes, bytes]:
        """Offer a value to the connection that sends a ticket. Returns the port, the ticket, and the key of the
        encryption.

        Raises:
            OSError: no port can be opened.
        """
        if self._server is None:
            self._server = self._open()
        ticket, key = os.urandom(TICKET_BYTES), os.urandom(KEY_BYTES)
        self._tickets[ticket] = parcel, key
        self._loop.call_later(_TICKET_S, self._take, ticket)
        return self._server.getsockname()[1], ticket, key

    def close(self) -> None:
        """End all transfers, and close the port."""
        self._tickets.clear()
        self._shut()
        for way in self._sending:
            way.cut()
        self._senders.shutdown(wait=False, cancel_futures=True)

    def _open(self) -> socket.socket:
        family = socket.AF_INET6 if ":" in self._host else socket.AF_INET
        server = socket.create_server((self._host, 0), family=family, backlog=_BACKLOG)
        server.setblocking(False)
        # Nodes send their ticket at once. With this option, such a connection is only accepted together with its
        # ticket.
        server.setsockopt(socket.IPPROTO_TCP, socket.TCP_DEFER_ACCEPT, int(_GREETING_S))
        self._loop.add_reader(server, self._admit)
        return server

    def _shut(self) -> None:
        if self._server is not None:
            self._loop.remove_reader(self._server)
            self._server.close()
            self._server = None
        for guest in list(self._guests.values()):
            self._let_go(guest)

    def _take(self, ticket: bytes) -> tuple[MemoryFile, bytes] | None:
        """The value for the ticket, which is invalid afterwards."""
        found = self._tickets.pop(ticket, None)
        if not self._tickets:
            self._shut()
        return found

    def _admit(self) -> None:
        assert self._server is not None
        try:
            peer, _ = self._server.accept()
        except BlockingIOError:
            return
        except OSError:  # No descriptors are left. Waiting connections are accepted later, or give up.
            self._pause()
            return
        self._admitted_count += 1
        if not self._admitted_count % _MAX_GUESTS:
            self._pause()
        peer.setblocking(False)
        if len(self._guests) >= _MAX_GUESTS:
            self._let_go(next(iter(self._guests.values())))
        guest = self._guests[peer.fileno()] = _Guest(peer)
        guest.gone = self._loop.call_later(_GREETING_S, self._let_go, guest)
        self._loop.add_reader(peer, self._greet, guest)
        self._greet(guest)

    def _pause(self) -> None:
        assert self._server is not None
        self._loop.remove_reader(self._server)
        self._loop.call_later(_PAUSE_S, self._admit_again)

    def _admit_again(self) -> None:
        if self._server is not None:
            self._loop.add_reader(self._server, self._admit)

    def _greet(self, guest: _Guest) -> None:
        try:
            said = guest.peer.recv(TICKET_BYTES - len(guest.ticket))
        except BlockingIOError:
            return
        except OSError:
            said = b""
        guest.ticket += said
        if said and len(guest.ticket) < TICKET_BYTES:
            return
        if guest.ticket not in self._tickets:
            self._let_go(guest)
            return
        self._forget(guest)
        found = self._take(guest.ticket)
        assert found is not None
        way = Way(guest.peer)
        self._sending[way] = None
        sending = self._loop.run_in_executor(self._senders, way.send, *found)
        sending.add_done_callback(partial(self._sent, guest, way))

    def _sent(self, guest: _Guest, way: Way, done: "asyncio.Future[None]") -> None:
        del self._sending[way]
        guest.peer.close()
        if not done.cancelled():
            done.exception()  # The receiver will ask again.

    def _let_go(self, guest: _Guest) -> None:
        self._forget(guest)
        guest.peer.close()

    def _forget(self, guest: _Guest) -> None:
        if guest.gone is not None:
            guest.gone.cancel()
        if self._guests.pop(guest.peer.fileno(), None) is not None:
            self._loop.remove_reader(guest.peer)
