"""Connections to a file server whose port cannot be reached. Each travels as a stream (`network/streams.py`) in each
direction, between a port on loopback here and the server's port there.

Invariants:
1. A stream leads only to a port for which this node has just passed on a ticket.
2. Neither end buffers more than a window, so a slow disk slows the other end down.
3. A connection survives an absence of the other end for `SILENCE_S`, unless that is a node that has died.
"""

import asyncio
import os
import socket
from collections.abc import Callable
from contextlib import suppress
from functools import partial

from meshflow.ids import NodeId
from meshflow.network.large_messages import STREAM_ID_BYTES
from meshflow.network.streams import POLL_S, SILENCE_S, Receiver, Sender, answer_unknown
from meshflow.protocol.folders import Ticket
from meshflow.protocol.stream_messages import Segment, StreamMessage
from meshflow.protocol.structs import Struct, field
from meshflow.values.ticket_port import TicketPort
from meshflow.values.transfer import CLOSED_S, CONNECT_S

LOOPBACK = "127.0.0.1"
_READ_BYTES = 256 * 1024

_HEARTBEAT_S = 5.0
"""The pause between two signs of life on an idle connection."""


class _Connection(Struct, frozen=False, eq=False):
    stream: bytes
    port: int
    peer: NodeId
    local: socket.socket
    sender: Sender
    receiver: Receiver
    heard_at: float
    unwritten: bytearray = field(default_factory=bytearray)
    has_ended: bool = False
    """Whether the local socket has been read to its end."""


class PortStreams:
    """Those of a node or a client. `host` is the address of its own file server. `is_dead` says
    whether a peer is known to be gone."""

    def __init__(
        self,
        host: str,
        loop: asyncio.AbstractEventLoop,
        send: Callable[[NodeId, StreamMessage], object],
        is_dead: Callable[[NodeId], bool],
    ) -> None:
        self._host = host
        self._loop = loop
        self._send = send
        self._is_dead = is_dead
        self._entry = TicketPort(LOOPBACK, loop)
        self._connections: dict[bytes, _Connection] = {}
        self._allowed_until: dict[int, float] = {}
        self._closed_until: dict[NodeId, float] = {}
        """The peers whose ports cannot be reached."""
        self._probes: set[asyncio.Task[None]] = set()
        self._timer: asyncio.TimerHandle | None = None

    @property
    def is_idle(self) -> bool:
        """Whether there is no connection, and none is expected."""
        return not self._connections and not self._entry.is_open

    def allow(self, port: int) -> None:
        """The own file server has given out a ticket for this port."""
        now = self._loop.time()
        self._allowed_until = {each: until for each, until in self._allowed_until.items() if until > now}
        self._allowed_until[port] = now + SILENCE_S

    def reach(self, peer: NodeId, ticket: Ticket, then: Callable[[Ticket], object], *, is_closed: bool = False) -> None:
        """`then` gets this ticket if its port accepts connections from here, and otherwise that of `forward`.
        `is_closed`: it is known that the port does not."""
        if is_closed:
            self._closed_until[peer] = self._loop.time() + CLOSED_S
        probe = self._loop.create_task(self._reach(peer, ticket, then))
        self._probes.add(probe)
        probe.add_done_callback(self._probes.discard)

    async def _reach(self, peer: NodeId, ticket: Ticket, then: Callable[[Ticket], object]) -> None:
        now = self._loop.time()
        self._closed_until = {each: until for each, until in self._closed_until.items() if until > now}
        if peer not in self._closed_until:
            try:
                connecting = self._loop.create_connection(asyncio.Protocol, ticket.host, ticket.port)
                transport, _ = await asyncio.wait_for(connecting, CONNECT_S)
                transport.close()
            except OSError:
                self._closed_until[peer] = now + CLOSED_S
        if peer in self._closed_until:
            with suppress(OSError):  # The task then reports that the server's port cannot be reached.
                ticket = self.forward(peer, ticket)
        then(ticket)

    def forward(self, peer: NodeId, ticket: Ticket) -> Ticket:
        """A ticket for a port on loopback, whose connection goes on to the file server of `peer` with `ticket`.

        Raises:
            OSError: no port can be opened.
        """
        port, secret, _ = self._entry.admit(partial(self._on_connect, peer, ticket))
        return Ticket(LOOPBACK, port, secret, ticket.key)

    def _on_connect(self, peer: NodeId, ticket: Ticket, local: socket.socket, _: bytes) -> None:
        connection = self._add(os.urandom(STREAM_ID_BYTES), ticket.port, peer, local)
        connection.sender.write(ticket.secret)
        self._send_segments(connection)

    def _add(self, stream: bytes, port: int, peer: NodeId, local: socket.socket) -> _Connection:
        with suppress(OSError):  # It has been closed already, which the first read notices.
            local.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        ends = Sender(stream, port), Receiver(stream, port)
        connection = _Connection(stream, port, peer, local, *ends, self._loop.time())
        self._connections[stream] = connection
        self._loop.add_reader(local, self._read, connection)
        if self._timer is None:
            self._timer = self._loop.call_later(POLL_S, self._poll)
        return connection

    def handle(self, peer: NodeId, message: StreamMessage) -> None:
        """A message of a stream has arrived."""
        connection = self._connections.get(message.stream) or self._accept(peer, message)
        if connection is None:
            for answer in answer_unknown(message):
                self._send(peer, answer)
            return
        connection.heard_at = self._loop.time()
        if not isinstance(message, Segment):
            connection.sender.receive(message, self._loop.time())
            self._send_segments(connection)
        elif message.is_reset:
            self._remove(connection)
        else:
            connection.unwritten += connection.receiver.receive(message)
            self._write(connection)

    def _accept(self, peer: NodeId, message: StreamMessage) -> _Connection | None:
        """The connection to the own file server, if this message opens one."""
        if not isinstance(message, Segment) or message.start or message.is_reset:
            return None
        try:
            if self._loop.time() >= self._allowed_until.get(message.port, 0.0):
                raise ConnectionRefusedError
            local = socket.create_connection((self._host, message.port), CONNECT_S)
        except OSError:
            self._send(peer, Segment(message.stream, message.port, is_reset=True))
            return None
        local.setblocking(False)
        return self._add(message.stream, message.port, peer, local)

    def _read(self, connection: _Connection) -> None:
        try:
            data = connection.local.recv(_READ_BYTES)
        except BlockingIOError:
            return
        except OSError:
            data = b""
        connection.sender.write(data)
        if not data:
            connection.has_ended = True
            connection.sender.end()
        self._send_segments(connection)

    def _send_segments(self, connection: _Connection) -> None:
        sender = connection.sender
        if sender.is_lost or (sender.is_complete and not sender.buffered_bytes):
            self._remove(connection)
            return
        for segment in sender.segments(self._loop.time()):
            self._send(connection.peer, segment)
        if connection.has_ended or sender.unsent_bytes:
            self._loop.remove_reader(connection.local)
        else:
            self._loop.add_reader(connection.local, self._read, connection)

    def _write(self, connection: _Connection) -> None:
        try:
            del connection.unwritten[: connection.local.send(connection.unwritten)]
        except BlockingIOError:
            pass
        except OSError:  # The local end has gone. What it has written is still sent.
            connection.unwritten.clear()
        self._send(connection.peer, connection.receiver.ack(has_room=not connection.unwritten))
        if connection.unwritten:
            self._loop.add_writer(connection.local, self._write, connection)
        elif connection.receiver.is_complete:
            self._remove(connection)
        else:
            self._loop.remove_writer(connection.local)

    def _poll(self) -> None:
        now = self._loop.time()
        for connection in [*self._connections.values()]:
            silent_s = now - connection.heard_at
            is_waiting = connection.sender.buffered_bytes or connection.has_ended
            if silent_s >= SILENCE_S or self._is_dead(connection.peer):
                self._remove(connection)
            elif is_waiting or silent_s >= _HEARTBEAT_S:
                self._send(connection.peer, connection.sender.probe())
        self._timer = self._loop.call_later(POLL_S, self._poll) if self._connections else None

    def _remove(self, connection: _Connection) -> None:
        del self._connections[connection.stream]
        self._loop.remove_reader(connection.local)
        self._loop.remove_writer(connection.local)
        connection.local.close()

    def close(self) -> None:
        """End all connections, and tell their other ends."""
        for connection in [*self._connections.values()]:
            self._send(connection.peer, Segment(connection.stream, connection.port, is_reset=True))
            self._remove(connection)
        for probe in self._probes:
            probe.cancel()
        if self._timer is not None:
            self._timer.cancel()
        self._entry.close()
