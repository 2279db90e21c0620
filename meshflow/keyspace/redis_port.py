"""The socket for programs that use the Redis protocol: a TCP port, or a socket in the file system.

Invariants:
1. The data of a client is read only as fast as the client reads the answers.
2. A client that sends an invalid request gets an error and is disconnected. A subscriber that reads too slowly is
   disconnected too.
3. Elements are not given to a client that is gone, and those that it did not receive are put back: see
   `Connection.is_connected` and `_finish_closing`.
4. A web page can make a browser send any data after `POST` or `Host:`. None of it is executed.
"""

import asyncio
import logging
import select
import socket
import struct
import time
from collections.abc import Callable
from contextlib import suppress
from fcntl import ioctl
from functools import partial
from termios import TIOCOUTQ
from typing import cast

import hiredis

from meshflow.keyspace.access import TRUSTED
from meshflow.keyspace.client import Client
from meshflow.keyspace.cluster.member import ClusterMember
from meshflow.keyspace.engine import Engine
from meshflow.keyspace.replies import CommandError
from meshflow.keyspace.resp import inline_request, write
from meshflow.protocol.structs import Struct, field

_LOG = logging.getLogger("meshflow.redis")

_MAX_UNREAD_BYTES = 1024 * 1024 * 1024
"""The maximum size of a request, as in Redis."""
_MAX_ANONYMOUS_BYTES = 64 * 1024
"""The same limit for clients that have not logged in."""

_PASSWORD_S = 10.0
"""The time in which a client must log in, in seconds."""

_NO_BYTES = struct.pack("i", 0)

_NO_REQUEST = "expected an array of bulk strings"

_HTTP_PREFIXES = {b"post ", b"host:"}
"""The beginnings of lines from web browsers. Redis clients never send them."""

_PIPE_END, _PIPE_END_BYTES = b"\r\n*2\r\n$4\r\nECHO\r\n$20\r\n", 43
"""The request after an empty line with which `redis-cli --pipe` asks whether all data has arrived."""

_DELIVERY_POLL_S = 0.001, 0.01, 0.1, 1.0
"""The pauses between checks whether a client has received the values that were removed for it. If it has not received
them after all pauses, the client is gone or stuck, and another client gets the values."""


class RedisPort(Struct, eq=False):
    """All connections of one keeper."""

    engine: Engine
    """It runs their requests."""
    member: ClusterMember
    """The cluster member behind the engine."""
    loop: asyncio.AbstractEventLoop
    wake: Callable[[], None]
    """Called soon after there is something to `deliver`."""
    connections: "dict[Client, Connection]" = field(default_factory=dict)
    _servers: list[asyncio.Server] = field(default_factory=list)

    async def listen(self, host: str, port: int) -> int:
        """Open a TCP port, and return its number. With `port` 0, this is any free port.

        Raises:
            OSError: it cannot be opened.
        """
        server = await self.loop.create_server(lambda: Connection(self), host, port, backlog=1024)
        self._servers.append(server)
        number: int = server.sockets[0].getsockname()[1]
        return number

    async def listen_at(self, listener: socket.socket) -> None:
        """Accept connections at a socket in the file system. Clients that can open it need no password."""
        make = partial(Connection, self, is_trusted=True)
        self._servers.append(await self.loop.create_unix_server(make, sock=listener, backlog=1024))

    def close(self) -> None:
        """Close all connections."""
        for server in self._servers:
            server.close()
        for connection in list(self.connections.values()):
            connection.transport.abort()

    def close_idle(self) -> None:
        """Close the connections of clients that have been idle for too long, if there is a limit, and of clients that
        have not logged in in time."""
        idle_ms, now = self.engine.settings.idle_s * 1000, now_ms()
        for client, connection in list(self.connections.items()):
            is_idle = (
                idle_ms and now - client.active_at_ms > idle_ms and client.waiting is None and not client.is_subscriber
            )
            if is_idle or (client.user is None and now - client.since_ms > _PASSWORD_S * 1000):
                connection.transport.abort()

    def deliver(self) -> bool:
        """Send the answers to the clients, as soon as they are safe. Returns whether there were any."""
        clients = list(self.engine.with_output)
        self.engine.with_output.clear()
        for client in clients:
            if client in self.connections:
                self.connections[client].flush()
        return bool(clients)


def now_ms() -> int:
    """The Unix time in milliseconds."""
    return time.time_ns() // 1_000_000


def has_arrived(sock: socket.socket, poll: select.poll) -> bool | None:
    """Whether the other host has received all sent data; None: not yet. `poll` watches the socket for errors.
    `SO_ERROR` would clear an error, and then the next read would look as if the client had read everything and left."""
    for _, events in poll.poll(0):
        if events & select.POLLERR:
            return False
    count = bytearray(_NO_BYTES)  # `bytes` would take twice as long.
    ioctl(sock, TIOCOUTQ, count)
    return count == _NO_BYTES or None


class Connection(asyncio.Protocol):
    """One client that has connected to the port."""

    def __init__(self, port: RedisPort, *, is_trusted: bool = False) -> None:
        self._port = port
        self._is_trusted = is_trusted
        self._reader = hiredis.Reader(notEnoughData=...)
        self._unread_bytes = 0
        self._is_partial = False
        """Whether the last request is still incomplete."""
        self._line = b""
        """The beginning of a request that a person is typing."""
        self._is_ending = False
        self._held_back_count = 0
        """The number of answers that are not safe yet."""

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """A client has connected."""
        self.transport = cast(asyncio.Transport, transport)
        engine = self._port.engine
        self.client = engine.connect(self.is_connected, TRUSTED if self._is_trusted else engine.users.anonymous_user())
        self.client.address, self.client.local_address = (
            _format_address(transport.get_extra_info(name)) for name in ("peername", "sockname")
        )
        self._port.connections[self.client] = self
        if len(self._port.connections) > engine.settings.max_clients:
            self._refuse("ERR max number of clients reached")
            engine.with_output[self.client] = None
            self._port.wake()
        self._socket: socket.socket = transport.get_extra_info("socket")
        self._hung_up = select.poll()
        self._hung_up.register(self._socket.fileno(), select.POLLRDHUP)

    def is_connected(self) -> bool:
        """Whether the client has not closed its end of the connection. The closing may be known here before it is
        read."""
        return not self._hung_up.poll(0)

    def data_received(self, data: bytes) -> None:
        """Process received data, which may end with an incomplete request."""
        port = self._port
        if self.client.is_closing:
            return
        at_ms = now_ms()
        if self.client.has_undelivered and self._have_answers_arrived():
            # The client has sent another request, so it has read the answers. A client that does not wait for answers
            # may do this before they arrive.
            self.client.has_undelivered = False
            port.member.deliveries.confirm(self.client, at_ms)
        try:
            port.engine.run(self.client, self._requests(data), at_ms)
        except (hiredis.ProtocolError, ValueError) as error:
            self._refuse(f"ERR Protocol error: {error}")
        engine = port.engine
        if engine.is_direct and not engine.keeps_log:
            self.flush()  # All keys are here, and there are no copies, so there is nothing to wait for.
            if engine.with_output or engine.channels.published or self.client.waiting is not None:
                port.wake()
        else:
            engine.with_output[self.client] = None
            port.wake()

    def _requests(self, data: bytes) -> list[list[bytes]]:
        """The requests that have arrived completely.

        Raises:
            ProtocolError: the data is not a request.
        """
        end = len(data) - _PIPE_END_BYTES
        if end > 0 and data.startswith(_PIPE_END, end):
            return [*self._requests(data[:end]), *self._requests(data[end:])]
        if end == 0 and not (self._line or self._is_partial):
            data = data.lstrip()
        if self._line or (data[:1] != b"*" and not self._is_partial):
            *lines, self._line = (self._line + data).split(b"\n")
            if len(self._line) > _MAX_ANONYMOUS_BYTES:
                raise hiredis.ProtocolError("too big inline request")
            if any(line[:5].lower() in _HTTP_PREFIXES for line in lines):
                _LOG.warning("client %s sent a request of a web browser, and was disconnected", self.client.address)
                self.client.is_closing = True
                self.transport.abort()
                return []
            return [*filter(None, map(inline_request, lines))]
        reader, requests = self._reader, []
        reader.feed(data)
        self._is_partial = False
        self._unread_bytes += len(data)
        while reader.has_data():
            request = reader.gets()
            if request is ...:
                self._is_partial = True
                break
            if type(request) is not list:
                raise hiredis.ProtocolError(_NO_REQUEST)
            for word in request:
                if type(word) is not bytes:
                    raise hiredis.ProtocolError(_NO_REQUEST)
            self._unread_bytes = 0
            if request:
                requests.append(request)
        if self._unread_bytes > (_MAX_UNREAD_BYTES if self.client.user else _MAX_ANONYMOUS_BYTES):
            raise hiredis.ProtocolError("too big request")
        return requests

    def _refuse(self, text: str) -> None:
        self.client.output.append(write(CommandError(text), self.client.protocol))
        self.client.is_closing = True

    def flush(self) -> None:
        """Send the answers to the client, as soon as they are safe."""
        output = self.client.output
        if output or self.client.is_closing:
            data = b"".join(output)
            output.clear()
            self._held_back_count += 1
            if self._port.engine.keeps_log:
                self._port.member.when_safe(partial(self._write, data), self.transport.abort)
            else:
                self._write(data)

    def _write(self, data: bytes) -> None:
        self._held_back_count -= 1
        if self.transport.is_closing():  # The client has left while other keepers stored its changes.
            return
        if self.client.is_closing:
            # The answer must arrive together with the end of the connection, because the client may check for it before
            # its next request.
            with suppress(OSError):  # Sockets in the file system do not support this.
                self._socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_CORK, 1)
        self.transport.write(data)
        if (
            self.client.is_subscriber
            and self.transport.get_write_buffer_size() > self._port.engine.settings.max_output_bytes
        ):
            _LOG.warning("subscriber %s reads too slowly, and was disconnected", self.client.address)
            self.transport.abort()
        if self.client.is_closing:
            with suppress(OSError):  # The client has closed it first.
                self.transport.write_eof()
            self.transport.close()
        if self.client.has_undelivered and not self._is_ending and self._port.engine.keeps_log:
            self._port.loop.call_later(_DELIVERY_POLL_S[0], self._poll_delivery, 0)

    def _poll_delivery(self, number: int) -> None:
        """Check whether a client has received the values that were removed for it. Other keepers need this information
        if this keeper dies."""
        if not self.client.has_undelivered or self.transport.is_closing() or self._is_ending:
            return
        if self._have_answers_arrived():
            # The client's host has the values. If the client dies before it reads them, the connection ends with an
            # error.
            self._port.member.deliveries.note_arrival(self.client, now_ms())
            self._port.wake()
        elif number + 1 < len(_DELIVERY_POLL_S):
            self._port.loop.call_later(_DELIVERY_POLL_S[number + 1], self._poll_delivery, number + 1)

    def _have_answers_arrived(self) -> bool | None:
        """Whether the client's host has received all answers; None: not yet."""
        is_written = not (self._held_back_count or self.client.output or self.transport.get_write_buffer_size())
        return has_arrived(self._socket, self._hung_up) if is_written else None

    def pause_writing(self) -> None:
        """The client does not read its answers."""
        if not self.client.is_subscriber:
            self.transport.pause_reading()

    def resume_writing(self) -> None:
        """The client reads again."""
        self.transport.resume_reading()

    def eof_received(self) -> bool:
        """The client has closed its end. It may not have received the latest answers."""
        self._is_ending = True
        if not self.client.has_undelivered:
            return False
        self._finish_closing(0)
        return True

    def _finish_closing(self, number: int) -> None:
        arrived = self._have_answers_arrived()
        if arrived is None and number < len(_DELIVERY_POLL_S):
            self._port.loop.call_later(_DELIVERY_POLL_S[number], self._finish_closing, number + 1)
            return
        self.client.has_undelivered = not arrived
        self.transport.abort()

    def connection_lost(self, error: Exception | None) -> None:
        """The connection has ended. If the client left data unread, its host has reported an error. Answers for which
        the client was still waiting may be on their way."""
        del self._port.connections[self.client]
        has_read_all = not self.client.has_undelivered or (error is None and not self._is_ending)
        has_got_all = has_read_all and self.client.waiting is None
        self._port.member.deliveries.disconnect(self.client, now_ms(), has_got_all=has_got_all)
        self._port.engine.disconnect(self.client)
        self._port.wake()


def _format_address(address: object) -> str:
    """An address in the form of Redis."""
    return f"{address[0]}:{address[1]}" if isinstance(address, tuple) else f"{address}:0"
