"""Opens a connection if the other side may use one of several keys, or be at one of several addresses.

While a mesh changes its key, a node cannot know which of two keys the other side uses. Nor does it know which address
of a host with several networks it can reach. So it tries all of them at the same time, each with its own socket. The
first one that is *usable* becomes the connection, and the others are closed. With one key and one address, there is
one socket.

A socket is usable after its handshake. But one of several addresses may lead to another node with the same key. So
there the socket sends `GREETING` first, which only the node that its routing id names sends back. A gateway
(`forwarding.py`) is not greeted, because it serves any target.

The reason of a failed connection is determined from the events of its socket:

    event            while it was being opened                     after it was ready
    CONNECT_FAILED   at once: no node there; after long: silent
    REFUSED          wrong key (ZAP refuses it)
    NOT_UNDERSTOOD   not a node
    BROKEN_OFF       timed out: silent; closed: wrong key
    RETRYING         without any of the above: unknown host name
    DISCONNECTED     without any of the above: not a node         connection lost

If a client uses a wrong key, the node closes the connection without any message. A node that is just ending does the
same. So only two such events in a row mean a wrong key, because after its end a node does not accept a second
connection.
"""

import errno
import time
from collections.abc import Iterable, Sequence
from contextlib import ExitStack, suppress
from itertools import product

import zmq

from meshflow.network.address import Address
from meshflow.network.limits import TransportSettings
from meshflow.network.mesh_key import MeshKey
from meshflow.network.problems import ConnectionLost, NobodyThere, NotANode, Silent, Unreachable, WrongKey
from meshflow.network.routes import VIA
from meshflow.network.sockets import FAILED_HANDSHAKE, Context, Monitor, Socket, SocketEvent, dial
from meshflow.network.tcp_info import stalled_s
from meshflow.protocol.structs import Struct

GREETING = b"\0hello"
"""No message begins like this, because there is no protocol version 0."""

_CLOSED_FOR_WRONG_KEY = 2

_TIMEOUT_SHARE = 0.9
"""If a connection fails after at least this share of its time limit, the reason is the time limit."""


class Dealer(Struct, frozen=False, eq=False):
    """A DEALER socket and its state."""

    key: MeshKey
    address: Address
    socket: Socket
    monitor: Monitor
    diagnosis: "Diagnosis"
    is_refused: bool = False
    """Whether the other side has another key."""
    must_greet: bool = False
    """Whether it is still unknown if the right node is at the address."""
    is_to_gateway: bool = False
    """Whether the node at the address passes the messages on."""
    problem: Unreachable | None = None
    """The last failure since a handshake."""
    descriptor: int = -1
    """The descriptor of the latest TCP connection."""

    @property
    def stalled_s(self) -> float:
        """For how long TCP has retransmitted in vain on the open connection; 0 if it does not."""
        return stalled_s(self.descriptor) if self.diagnosis.is_ready else 0.0

    @property
    def is_usable(self) -> bool:
        """Whether messages reach the intended node."""
        return self.diagnosis.is_ready and not self.must_greet

    def feed(self, event: SocketEvent, value: int) -> Unreachable | None:
        """Process an event of the monitor, and return its meaning. This may send on the socket."""
        if event is SocketEvent.CONNECTED:
            self.descriptor = value
            return None
        problem = self.diagnosis.feed(event, value, time.monotonic())
        self.problem = None if self.diagnosis.is_ready else problem or self.problem
        if event is SocketEvent.READY and self.must_greet:
            with suppress(zmq.Again):  # The connection has just broken.
                self.socket.send(GREETING, zmq.NOBLOCK)
        return problem

    def take_greeting(self, frames: list[bytes]) -> bool:
        """Whether these received frames are the answer to the greeting."""
        if frames[-1] != GREETING:
            return False
        self.must_greet = False
        return True

    def close(self, linger_s: float = 0.0) -> None:
        """Close the socket, and drop the messages that are not sent within `linger_s`."""
        self.monitor.close()
        self.socket.close(round(linger_s * 1000))


def open_dealers(
    context: Context,
    keys: Sequence[MeshKey],
    settings: TransportSettings,
    routing_ids: Iterable[bytes],
    addresses: Sequence[Address],
    *,
    is_for_any_node: bool,
    gateways: Sequence[Address] = (),
) -> list[Dealer]:
    """A dealer for each address and key, each with the next of the `routing_ids`. The nodes at `gateways` pass messages
    on; such an address is not tried directly.

    Raises:
        zmq.ZMQError: there are too many sockets or descriptors; no sockets remain open.
    """
    dealers = []
    addresses = [*dict.fromkeys((*addresses, *gateways))]
    with ExitStack() as undo:
        for (address, key), routing_id in zip(product(addresses, keys), routing_ids, strict=False):
            is_to_gateway = address in gateways
            must_greet = len(addresses) > 1 and not is_for_any_node and not is_to_gateway
            socket, monitor = dial(context, key, settings, routing_id + VIA if is_to_gateway else routing_id, address)
            diagnosis = Diagnosis(str(address), settings.connect_timeout_s)
            dealer = Dealer(
                key, address, socket, monitor, diagnosis, must_greet=must_greet, is_to_gateway=is_to_gateway
            )
            dealers.append(dealer)
            undo.callback(dealer.close)
        undo.pop_all()
    return dealers


class Diagnosis:
    """The state of one connection."""

    def __init__(self, address: str, connect_timeout_s: float) -> None:
        self._address = address
        self._connect_timeout_s = connect_timeout_s
        self._connecting_at = 0.0
        self.is_ready = False
        """Whether messages can pass."""
        self._closed_count = 0
        self._last: SocketEvent | None = None

    @property
    def has_given_up(self) -> bool:
        """Whether the socket may have stopped trying to connect, so that messages cannot be sent."""
        return self._last is SocketEvent.DISCONNECTED or self._last in FAILED_HANDSHAKE

    def feed(self, event: SocketEvent, value: int, now: float) -> Unreachable | None:
        """The meaning of `event`, received at the monotonic time `now`; None if it has no meaning, or none yet."""
        before, self._last = self._last, event
        match event:
            case SocketEvent.READY:
                self.is_ready = True
                self._closed_count = 0
            case SocketEvent.CONNECTING:
                self._connecting_at = now
            case SocketEvent.CONNECT_FAILED:
                has_timed_out = now - self._connecting_at >= _TIMEOUT_SHARE * self._connect_timeout_s
                return Silent(self._address, is_whole_host=True) if has_timed_out else NobodyThere(self._address)
            case SocketEvent.REFUSED:
                return WrongKey(self._address)
            case SocketEvent.NOT_UNDERSTOOD:
                return NotANode(self._address)
            case SocketEvent.BROKEN_OFF if value == errno.EAGAIN:
                return Silent(self._address)
            case SocketEvent.BROKEN_OFF:
                self._closed_count += 1
                return WrongKey(self._address) if self._closed_count >= _CLOSED_FOR_WRONG_KEY else None
            case SocketEvent.DISCONNECTED if self.is_ready:
                self.is_ready = False
                return ConnectionLost(self._address)
            case SocketEvent.DISCONNECTED if before not in FAILED_HANDSHAKE:
                return NotANode(self._address)
            case SocketEvent.RETRYING if before in (None, SocketEvent.RETRYING):
                return NobodyThere(self._address, "its name cannot be resolved")
        return None
