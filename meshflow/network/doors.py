"""The listening side of a node: one port with one key at a time, which can be changed while other peers wait at the
port.

ZeroMQ reads the key of a listener from its ROUTER when the listener is created. When the listener is closed, ZeroMQ
also closes its connections. So to change the key, the listener is closed and a new one is created on the same ROUTER.
The port itself belongs to this module and is only lent to ZeroMQ. So no other program can take it in between, and a
peer that connects at this moment waits for the next listener.

Both sides of a connection authenticate with the same key. So all connections with the old key end with its listener,
and no new ones are possible.

The handler of the ZeroMQ Authentication Protocol (RFC 27), which decides who may connect.

When a client has proved that it owns its key pair, the ROUTER asks this handler before it accepts any messages. A
handler serves one context. It is read in the node's event loop like any other socket, because a thread would not save
anything.
"""

import errno
import os
import socket

import zmq

from meshflow.network.address import Address
from meshflow.network.crowd import Crowd
from meshflow.network.curve import key_bytes, key_text
from meshflow.network.limits import TransportSettings
from meshflow.network.mesh_key import MeshKey
from meshflow.network.problems import CannotBind, PortInUse
from meshflow.network.sockets import Context, Socket

_ENDPOINT = "inproc://zeromq.zap.01"
_VERSION = b"1.0"
_CURVE = b"CURVE"


class Doorkeeper:
    """Accepts connections with the current key. Before a key is set, it refuses all."""

    def __init__(self, context: Context) -> None:
        self._accepted = b""
        self.socket: Socket = context.socket(zmq.REP)
        self.socket.setsockopt(zmq.LINGER, 0)
        self.socket.bind(_ENDPOINT)

    def accept(self, public: str) -> None:
        """Accept connections with this key, and no longer with the previous one. Open connections are not affected."""
        self._accepted = key_bytes(public)

    def drain(self, limit: int) -> int:
        """Answer up to `limit` requests. Returns the number of answered ones."""
        for done in range(limit):
            try:
                request = self.socket.recv_multipart(zmq.NOBLOCK)
            except zmq.Again:
                return done
            self.socket.send_multipart(self._answer(request))
        return limit

    def _answer(self, request: list[bytes]) -> list[bytes]:
        # Only ZeroMQ itself connects here, so the form of the request is always correct.
        version, number, _domain, _address, _routing_id, mechanism, *credentials = request
        assert version == _VERSION, version
        if mechanism == _CURVE and credentials and credentials[0] == self._accepted:
            user = key_text(credentials[0]).encode("ascii")
            return [_VERSION, number, b"200", b"OK", user, b""]
        return [_VERSION, number, b"400", b"this key is not accepted", b"", b""]


class Door:
    """The port at `at` (port 0: any free one) through which connections reach `router`. It is closed at first."""

    def __init__(self, context: Context, router: Socket, at: Address, settings: TransportSettings) -> None:
        """
        Raises:
            PortInUse: another program listens there already.
            CannotBind: the system refuses for another reason.
        """
        self.keeper = Doorkeeper(context)
        """Checks the keys of new connections. It must be drained."""
        self._router = router
        self._endpoint = ""
        try:
            self._port = _listen(at, min(settings.backlog, settings.max_connections))
        except OSError as problem:
            if problem.errno == errno.EADDRINUSE:
                raise PortInUse(str(at)) from None
            raise CannotBind(str(at), problem.strerror or str(problem)) from None
        self.address = Address(at.host, self._port.getsockname()[1])
        """The address, with the actual port."""
        self.crowd = Crowd(self._port, settings.max_connections)

    def open(self, key: MeshKey) -> None:
        """Accept only connections with this key. Connections with another key are closed.

        Raises:
            OSError: no descriptors are left; nothing has changed.
        """
        lent = os.dup(self._port.fileno())
        self.shut()
        self.keeper.accept(key.public)
        self._router.setsockopt(zmq.CURVE_SECRETKEY, key.secret.encode("ascii"))
        self._router.setsockopt(zmq.USE_FD, lent)
        self._router.bind(str(self.address))
        self._endpoint = self._router.getsockopt_string(zmq.LAST_ENDPOINT)

    def shut(self) -> None:
        """Close all incoming connections. New ones must wait."""
        if self._endpoint:
            self._router.unbind(self._endpoint)
            self._endpoint = ""
            self.crowd.all_went()

    def close(self) -> None:
        """Release the port. Must be called when the ROUTER is closed."""
        self._port.close()
        self.keeper.socket.close()


def _listen(at: Address, backlog: int) -> socket.socket:
    port = socket.socket(socket.AF_INET6 if at.is_ipv6 else socket.AF_INET, socket.SOCK_STREAM)
    try:
        port.setblocking(False)  # Otherwise a connection that ends before it is accepted would block ZeroMQ.
        port.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)  # ignores connections of an earlier node
        if at.is_ipv6:
            port.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 0)
        port.bind((at.host, at.port))
        port.listen(backlog)
    except OSError:
        port.close()
        raise
    return port
