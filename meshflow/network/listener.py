"""The listening side of a node: one port with one key at a time, and the check of the keys of new connections.

ZeroMQ reads the key from the ROUTER when it binds, and closes the connections when it unbinds. So to change the key,
the ROUTER is unbound and bound again. The port itself belongs to this module, and ZeroMQ gets only a duplicate of its
descriptor. So no other program can take the port in between, and a peer that connects at this moment waits.

Both sides of a connection authenticate with the same key. When a client has proved that it owns its key pair, the
ROUTER asks the handler of the ZeroMQ Authentication Protocol (ZAP, RFC 27) before it accepts any messages. A handler
serves one context. It is read in the node's event loop like any other socket, because a thread would save nothing.
"""

import errno
import os
import socket

import zmq

from meshflow.network.address import Address
from meshflow.network.connection_limit import ConnectionLimiter
from meshflow.network.curve import key_bytes, key_text
from meshflow.network.limits import TransportSettings
from meshflow.network.mesh_key import MeshKey
from meshflow.network.problems import CannotBind, PortInUse
from meshflow.network.sockets import Context, Socket

_ENDPOINT = "inproc://zeromq.zap.01"
_VERSION = b"1.0"
_CURVE = b"CURVE"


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
