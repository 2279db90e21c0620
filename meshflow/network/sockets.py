"""The options of all sockets, and the events of their monitors.

IMMEDIATE off     Messages to a peer wait while its connection is being opened. (With it on, they would be refused.)
                  They may wait until another node listens there; the routing id prevents errors.
ROUTER_HANDOVER   If a connection is opened again before the ROUTER has noticed the end of the old one, it replaces it.
ROUTER_MANDATORY  An answer to a peer that is gone is refused, not dropped silently.
MAXMSGSIZE        is checked before memory is allocated. If a message exceeds it, the sender is disconnected.
HEARTBEAT_*       Otherwise a connection that was cut silently would stay for ever. Only DEALERs send them: libzmq
                  4.3.5 aborts the process at a heartbeat on a replaced connection that has got late messages and ended.
TCP_KEEPALIVE     with TCP_MAXRT: the same for a ROUTER.
"""

import enum
import math
import operator
import struct
from collections.abc import Iterable
from functools import reduce
from itertools import count

import zmq

from meshflow.network.address import Address, needs_ipv6
from meshflow.network.limits import TransportSettings
from meshflow.network.mesh_key import MeshKey

Socket = zmq.Socket[bytes]
Context = zmq.Context[Socket]

_ZAP_DOMAIN = b"meshflow"

_READABLE = int(zmq.POLLIN)  # Combining members of an enumeration takes longer.

_FRAMING_BYTES = 1024
"""An upper limit for the bytes that CURVE adds to a message. ZeroMQ checks the size of the encrypted message."""

_EVENT = struct.Struct("=Hi")
"""The format of the first frame from a monitor (zmq_socket_monitor(3)). pyzmq's own function would import asyncio and
ssl, which clients do not need."""


def open_context(settings: TransportSettings) -> Context:
    """A separate context. ZAP allows one handler per context, and a process may run several nodes."""
    context: Context = zmq.Context()
    context.set(zmq.MAX_SOCKETS, settings.max_sockets)
    return context


def open_router(context: Context, settings: TransportSettings, *, is_ipv6: bool) -> Socket:
    """A ROUTER that does not listen on any address yet."""
    router = context.socket(zmq.ROUTER)
    _set_up(router, settings, is_ipv6=is_ipv6)
    router.setsockopt(zmq.ROUTER_HANDOVER, 1)
    router.setsockopt(zmq.ROUTER_MANDATORY, 1)
    router.setsockopt(zmq.TCP_KEEPALIVE, 1)
    router.setsockopt(zmq.TCP_KEEPALIVE_IDLE, math.ceil(settings.heartbeat_s))
    router.setsockopt(zmq.TCP_KEEPALIVE_INTVL, math.ceil(settings.heartbeat_s))
    router.setsockopt(zmq.TCP_MAXRT, _ms(settings.heartbeat_timeout_s))
    router.setsockopt(zmq.CURVE_SERVER, 1)
    router.setsockopt(zmq.ZAP_DOMAIN, _ZAP_DOMAIN)
    router.setsockopt(zmq.ZAP_ENFORCE_DOMAIN, 1)  # Without a ZAP handler, this refuses all connections.
    return router


def dial(
    context: Context, key: MeshKey, settings: TransportSettings, routing_id: bytes, to: Address
) -> tuple[Socket, "Monitor"]:
    """A DEALER that connects to `to`, and its monitor.

    Raises:
        zmq.ZMQError: there are too many sockets or descriptors; no sockets remain open.
    """
    dealer = context.socket(zmq.DEALER)
    monitor = None
    try:
        _set_up(dealer, settings, is_ipv6=needs_ipv6(to))
        dealer.setsockopt(zmq.ROUTING_ID, routing_id)
        dealer.setsockopt(zmq.IMMEDIATE, 0)
        dealer.setsockopt(zmq.RECONNECT_IVL, _ms(settings.reconnect_s))
        dealer.setsockopt(zmq.RECONNECT_IVL_MAX, _ms(settings.max_reconnect_s))
        dealer.setsockopt(zmq.CONNECT_TIMEOUT, _ms(settings.connect_timeout_s))
        dealer.setsockopt(zmq.HEARTBEAT_IVL, _ms(settings.heartbeat_s))
        dealer.setsockopt(zmq.HEARTBEAT_TIMEOUT, _ms(settings.heartbeat_timeout_s))
        dealer.setsockopt(zmq.HEARTBEAT_TTL, _ms(settings.heartbeat_timeout_s))
        dealer.setsockopt(zmq.CURVE_SERVERKEY, key.public.encode("ascii"))
        dealer.setsockopt(zmq.CURVE_PUBLICKEY, key.public.encode("ascii"))
        dealer.setsockopt(zmq.CURVE_SECRETKEY, key.secret.encode("ascii"))
        monitor = Monitor(context, dealer, SocketEvent)
        dealer.connect(str(to))
    except zmq.ZMQError:
        if monitor is not None:
            monitor.close()
        dealer.close(0)
        raise
    return dealer, monitor


def _set_up(socket: Socket, settings: TransportSettings, *, is_ipv6: bool) -> None:
    socket.setsockopt(zmq.LINGER, _ms(settings.linger_s))
    socket.setsockopt(zmq.SNDHWM, settings.max_queued_messages)
    socket.setsockopt(zmq.RCVHWM, settings.max_queued_messages)
    socket.setsockopt(zmq.MAXMSGSIZE, settings.max_message_bytes + _FRAMING_BYTES)
    socket.setsockopt(zmq.HANDSHAKE_IVL, _ms(settings.handshake_s))
    socket.setsockopt(zmq.IPV6, int(is_ipv6))


def _ms(seconds: float) -> int:
    return max(1, round(seconds * 1000))


def has_message(socket: Socket) -> bool:
    """Whether a message can be received at once.

    Ask this before receiving in a user's thread. While it raises `zmq.Again`, pyzmq's build for the stable ABI (Python
    3.12 and later) discards the exception of a signal handler, and so loses Ctrl-C.
    """
    return bool(int(socket.getsockopt(zmq.EVENTS)) & _READABLE)


class SocketEvent(enum.IntEnum):
    """An event from the monitor of a socket."""

    CONNECTING = zmq.EVENT_CONNECT_DELAYED
    """TCP is connecting."""
    CONNECTED = zmq.EVENT_CONNECTED
    """TCP has connected. The value is the descriptor."""
    ACCEPTED = zmq.EVENT_ACCEPTED
    """A ROUTER has accepted a connection. The value is its descriptor."""
    CONNECT_FAILED = zmq.EVENT_CLOSED
    """TCP did not connect."""
    BROKEN_OFF = zmq.EVENT_HANDSHAKE_FAILED_NO_DETAIL
    """TCP has connected, but the other side has closed the connection, or the handshake has timed out. The value is the
    errno."""
    NOT_UNDERSTOOD = zmq.EVENT_HANDSHAKE_FAILED_PROTOCOL
    """The other side does not use the protocol of nodes."""
    REFUSED = zmq.EVENT_HANDSHAKE_FAILED_AUTH
    """The other side's ZAP handler does not know the key."""
    READY = zmq.EVENT_HANDSHAKE_SUCCEEDED
    """Messages can be sent."""
    DISCONNECTED = zmq.EVENT_DISCONNECTED
    """TCP is closed. This also follows a failed handshake. The value is the descriptor."""
    RETRYING = zmq.EVENT_CONNECT_RETRIED
    """Follows each failure after which the socket tries again. If it is missing, the socket has given up
    permanently."""


FAILED_HANDSHAKE = (SocketEvent.BROKEN_OFF, SocketEvent.NOT_UNDERSTOOD, SocketEvent.REFUSED)


def event_of(frames: list[bytes]) -> tuple[SocketEvent, int] | None:
    """The event in a message of a monitor, and its value; None: the monitor has stopped."""
    event, value = _EVENT.unpack(frames[0])
    return None if event == zmq.EVENT_MONITOR_STOPPED else (SocketEvent(event), value)


class Monitor:
    """Watches one socket for certain events."""

    _serials = count()

    def __init__(self, context: Context, watched: Socket, events: Iterable[SocketEvent]) -> None:
        name = f"inproc://meshflow-monitor-{next(self._serials)}"
        self._watched = watched
        self.socket: Socket = context.socket(zmq.PAIR)
        # With a limit, ZeroMQ's I/O thread would block, and keep a lock that is needed to close the watched socket.
        self.socket.setsockopt(zmq.RCVHWM, 0)
        self.socket.setsockopt(zmq.LINGER, 0)
        try:
            watched.monitor(name, reduce(operator.or_, events))
            self.socket.connect(name)
        except zmq.ZMQError:
            self.socket.close(0)
            raise

    def read(self) -> tuple[SocketEvent, int] | None:
        """The next event and its value; None if there is none at the moment."""
        if not has_message(self.socket):
            return None
        return event_of(self.socket.recv_multipart(zmq.NOBLOCK)) or self.read()

    def close(self) -> None:
        """Stop watching. Must be called before the watched socket is closed."""
        self._watched.monitor(None, 0)
        self.socket.close(0)
