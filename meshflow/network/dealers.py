"""Opens a connection if the other side may use one of several keys.

While a mesh changes its key, a node cannot know which of two keys the other side uses. So it tries all of them at the
same time, each with its own socket. The first one that completes the handshake becomes the connection, and the others
are closed. With only one key, there is one socket.
"""

from collections.abc import Iterable, Sequence
from contextlib import ExitStack

from meshflow.network.address import Address
from meshflow.network.diagnosis import Diagnosis
from meshflow.network.limits import TransportSettings
from meshflow.network.mesh_key import MeshKey
from meshflow.network.sockets import Context, Monitor, Socket, dial
from meshflow.protocol.structs import Struct


class Dealer(Struct, frozen=False, eq=False):
    """A DEALER socket and its state."""

    key: MeshKey
    socket: Socket
    monitor: Monitor
    diagnosis: Diagnosis
    is_refused: bool = False
    """Whether the other side has another key."""

    def close(self, linger_s: float = 0.0) -> None:
        """Close the socket, and drop the messages that are not sent within `linger_s`."""
        self.monitor.close()
        self.socket.close(round(linger_s * 1000))


def open_dealers(
    context: Context,
    keys: Sequence[MeshKey],
    settings: TransportSettings,
    routing_ids: Iterable[bytes],
    address: Address,
) -> list[Dealer]:
    """A dealer for each key, each with the next of the `routing_ids`.

    Raises:
        zmq.ZMQError: there are too many sockets or descriptors; no sockets remain open.
    """
    dealers = []
    with ExitStack() as undo:
        for key, routing_id in zip(keys, routing_ids, strict=False):
            socket, monitor = dial(context, key, settings, routing_id, address)
            dealers.append(Dealer(key, socket, monitor, Diagnosis(str(address), settings.connect_timeout_s)))
            undo.callback(dealers[-1].close)
        undo.pop_all()
    return dealers
