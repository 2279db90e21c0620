"""Opens a connection if the other side may use one of several keys, or be at one of several addresses.

While a mesh changes its key, a node cannot know which of two keys the other side uses. Nor does it know which address
of a host with several networks it can reach. So it tries all of them at the same time, each with its own socket. The
first one that is *usable* becomes the connection, and the others are closed. With one key and one address, there is
one socket.

A socket is usable after its handshake. But one of several addresses may lead to another node with the same key. So
there the socket sends `GREETING` first, which only the node that its routing id names sends back.
"""

import time
from collections.abc import Iterable, Sequence
from contextlib import ExitStack, suppress
from itertools import product

import zmq

from meshflow.network.address import Address
from meshflow.network.diagnosis import Diagnosis
from meshflow.network.limits import TransportSettings
from meshflow.network.mesh_key import MeshKey
from meshflow.network.problems import Unreachable
from meshflow.network.sockets import Context, Monitor, Socket, SocketEvent, dial
from meshflow.protocol.structs import Struct

GREETING = b"\0hello"
"""No message begins like this, because there is no protocol version 0."""


class Dealer(Struct, frozen=False, eq=False):
    """A DEALER socket and its state."""

    key: MeshKey
    address: Address
    socket: Socket
    monitor: Monitor
    diagnosis: Diagnosis
    is_refused: bool = False
    """Whether the other side has another key."""
    must_greet: bool = False
    """Whether it is still unknown if the right node is at the address."""
    problem: Unreachable | None = None
    """The last failure since a handshake."""

    @property
    def is_usable(self) -> bool:
        """Whether messages reach the intended node."""
        return self.diagnosis.is_ready and not self.must_greet

    def feed(self, event: SocketEvent, value: int) -> Unreachable | None:
        """Process an event of the monitor, and return its meaning. This may send on the socket."""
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
) -> list[Dealer]:
    """A dealer for each address and key, each with the next of the `routing_ids`.

    Raises:
        zmq.ZMQError: there are too many sockets or descriptors; no sockets remain open.
    """
    dealers, must_greet = [], len(addresses) > 1 and not is_for_any_node
    with ExitStack() as undo:
        for (address, key), routing_id in zip(product(addresses, keys), routing_ids, strict=False):
            socket, monitor = dial(context, key, settings, routing_id, address)
            diagnosis = Diagnosis(str(address), settings.connect_timeout_s)
            dealers.append(Dealer(key, address, socket, monitor, diagnosis, must_greet=must_greet))
            undo.callback(dealers[-1].close)
        undo.pop_all()
    return dealers
