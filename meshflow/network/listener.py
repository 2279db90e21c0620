"""The listening side of a node: one port with one key at a time, and the check of the keys of new connections.

ZeroMQ reads the key from the ROUTER when it binds, and closes the connections when it unbinds. So to change the key,
the ROUTER is unbound and bound again. The port itself belongs to this module, and ZeroMQ gets only a duplicate of its
descriptor. So no other program can take the port in between, and a peer that connects at this moment waits.

Both sides of a connection authenticate with the same key. When a client has proved that it owns its key pair, the
ROUTER asks the handler of the ZeroMQ Authentication Protocol (ZAP, RFC 27) before it accepts any messages. A handler
serves one context. It is read in the node's event loop like any other socket, because a thread would save nothing.

ZeroMQ accepts every connection, and each needs a file descriptor and memory before its key is checked. So a stranger
could use up all file descriptors of a node, and no task could start. At `max_connections`, the kernel drops the
packets that would open another connection, with a filter on the listening socket. Existing connections continue. TCP
and ZeroMQ repeat the attempt automatically, and succeed when other connections have been closed.
"""

import array
import errno
import os
import socket
import struct

import zmq

from meshflow.network.address import Address
from meshflow.network.curve import key_bytes, key_text
from meshflow.network.limits import TransportSettings
from meshflow.network.mesh_key import MeshKey
from meshflow.network.problems import CannotBind, PortInUse
from meshflow.network.sockets import Context, Socket

_ENDPOINT = "inproc://zeromq.zap.01"
_VERSION = b"1.0"
_CURVE = b"CURVE"

_ATTACH_FILTER, _DETACH_FILTER = 26, 27
"""SO_ATTACH_FILTER and SO_DETACH_FILTER, see socket(7)."""
_DROP_ALL = array.array("B", struct.pack("HBBI", 0x06, 0, 0, 0))
"""A filter of one instruction: keep 0 bytes."""


class Listener:
    """The port at `address` (port 0: any free one) through which connections reach `router`. It is closed at first."""

    def __init__(self, context: Context, router: Socket, address: Address, settings: TransportSettings) -> None:
        """
        Raises:
            PortInUse: another program listens there already.
            CannotBind: the system refuses for another reason.
        """
        self.zap = ZapHandler(context)
        """Checks the keys of new connections. It must be drained."""
        self._router = router
        self._endpoint = ""
        try:
            self._port = _listen(address, min(settings.backlog, settings.max_connections))
        except OSError as problem:
            if problem.errno == errno.EADDRINUSE:
                raise PortInUse(str(address)) from None
            raise CannotBind(str(address), problem.strerror or str(problem)) from None
        self.address = Address(address.host, self._port.getsockname()[1])
        """The address, with the actual port."""
        self.limiter = ConnectionLimiter(self._port, settings.max_connections)

    def open(self, key: MeshKey) -> None:
        """Accept only connections with this key. Connections with another key are closed.

        Raises:
            OSError: no descriptors are left; nothing has changed.
        """
        descriptor = os.dup(self._port.fileno())
        self.unbind()
        self.zap.accept(key.public)
        self._router.setsockopt(zmq.CURVE_SECRETKEY, key.secret.encode("ascii"))
        self._router.setsockopt(zmq.USE_FD, descriptor)
        self._router.bind(str(self.address))
        self._endpoint = self._router.getsockopt_string(zmq.LAST_ENDPOINT)

    def unbind(self) -> None:
        """Close all incoming connections. New ones must wait."""
        if self._endpoint:
            self._router.unbind(self._endpoint)
            self._endpoint = ""
            self.limiter.clear()

    def close(self) -> None:
        """Release the port. Must be called when the ROUTER is closed."""
        self._port.close()
        self.zap.socket.close()


class ZapHandler:
    """Accepts connections with the current key. Before a key is set, it refuses all."""

    def __init__(self, context: Context) -> None:
        self._accepted = b""
        self.socket: Socket = context.socket(zmq.REP)
        self.socket.setsockopt(zmq.LINGER, 0)
        self.socket.bind(_ENDPOINT)

    def accept(self, public: str) -> None:
        """Accept connections with this key, and no longer with the previous one. Open connections are not affected."""
        self._accepted = key_bytes(public)

    def answer(self, request: list[bytes]) -> None:
        """Answer a request that `socket` has received."""
        self.socket.send_multipart(self._verdict(request))

    def _verdict(self, request: list[bytes]) -> list[bytes]:
        # Only ZeroMQ itself connects here, so the form of the request is always correct.
        version, number, _domain, _address, _routing_id, mechanism, *credentials = request
        assert version == _VERSION, version
        if mechanism == _CURVE and credentials and credentials[0] == self._accepted:
            user = key_text(credentials[0]).encode("ascii")
            return [_VERSION, number, b"200", b"OK", user, b""]
        return [_VERSION, number, b"400", b"this key is not accepted", b"", b""]


def _listen(address: Address, backlog: int) -> socket.socket:
    port = socket.socket(socket.AF_INET6 if address.is_ipv6 else socket.AF_INET, socket.SOCK_STREAM)
    try:
        port.setblocking(False)  # Otherwise a connection that ends before it is accepted would block ZeroMQ.
        port.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)  # ignores connections of an earlier node
        if address.is_ipv6:
            port.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 0)
        port.bind((address.host, address.port))
        port.listen(backlog)
    except OSError:
        port.close()
        raise
    return port


def _host_of(descriptor: int) -> str:
    """The host at the other end of a connection; empty if the connection has already ended."""
    try:
        connection = socket.socket(fileno=descriptor)
    except OSError:
        return ""
    try:
        return str(connection.getpeername()[0]).removeprefix("::ffff:")
    except (OSError, IndexError):
        return ""
    finally:
        connection.detach()  # The descriptor belongs to ZeroMQ.


class ConnectionLimiter:
    """The accepted connections at `port`, a listening socket. Their maximum is `max_count`, plus the connections that
    the kernel had accepted before it was told to stop (its backlog)."""

    def __init__(self, port: socket.socket, max_count: int) -> None:
        self._port = port
        self._max_count = max_count
        self._hosts: dict[int, str] = {}
        """The hosts of the open connections, by descriptor. If an end was missed, the entry is replaced when the
        descriptor number is used again."""
        self._is_full = False

    def __len__(self) -> int:
        return len(self._hosts)

    def add(self, descriptor: int) -> bool:
        """A connection was accepted. Returns whether the limit is reached now, and was not before."""
        self._hosts[descriptor] = _host_of(descriptor)
        return self._update_filter()

    def remove(self, descriptor: int) -> str:
        """A connection has ended. Returns its host; empty: unknown."""
        host = self._hosts.pop(descriptor, "")
        self._update_filter()
        return host

    def clear(self) -> None:
        """All connections were closed."""
        self._hosts.clear()
        self._update_filter()

    def _update_filter(self) -> bool:
        """Stop or continue accepting connections. Returns whether it was just stopped."""
        is_full = len(self._hosts) >= self._max_count
        if is_full == self._is_full:
            return False
        self._is_full = is_full
        if is_full:
            program = struct.pack("HP", 1, _DROP_ALL.buffer_info()[0])
            self._port.setsockopt(socket.SOL_SOCKET, _ATTACH_FILTER, program)
        else:
            self._port.setsockopt(socket.SOL_SOCKET, _DETACH_FILTER, 0)
        return is_full
