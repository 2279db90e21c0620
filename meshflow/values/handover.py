"""Passes the file of a large value to a node or a client on the same host, over a Unix socket. Nothing is copied.

Both sides verify that the other one belongs to the same user.
"""

import socket
import struct
from contextlib import ExitStack, suppress

from meshflow.ids import NodeId
from meshflow.system import packet_queue
from meshflow.system.memory_file import MemoryFile
from meshflow.system.packet_queue import is_own

_BACKLOG = 256
_PLACE = struct.Struct("=QQ")
"""The position of a value in a file: offset and size."""


def listen(me: NodeId) -> socket.socket:
    """The socket on which `me` accepts files. It does not block.

    Raises:
        OSError: it cannot be opened.
    """
    with ExitStack() as opened:
        listener = opened.enter_context(socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET | socket.SOCK_NONBLOCK))
        listener.bind(_address_of(me))
        listener.listen(_BACKLOG)
        opened.pop_all()
    return listener


def accept(listener: socket.socket) -> socket.socket | None:
    """The connection of a holder, for `receive`; None: there is none. It does not block."""
    with suppress(OSError):
        peer, _ = listener.accept()
        peer.setblocking(False)
        if is_own(peer):
            return peer
        peer.close()
    return None


def receive(peer: socket.socket) -> tuple[int, MemoryFile] | None:
    """The number of the request and the value that has arrived. The connection is closed."""
    with peer:
        try:
            number, place, filenos = packet_queue.take_packet(peer) or (0, b"", [])
            files = [MemoryFile(fileno, 0) for fileno in filenos]
            return number, files[0].part(*_PLACE.unpack(place))
        except (OSError, struct.error, IndexError):  # The sender was not a holder, or no descriptor is left.
            return None


def send(to: NodeId, number: int, memory_file: MemoryFile) -> bool:
    """Send a value in answer to the request with this number. False: the receiver is not on this host."""
    with socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET | socket.SOCK_NONBLOCK) as peer:
        try:
            peer.connect(_address_of(to))
            if not is_own(peer):
                return False
            packet_queue.send(peer, number, _PLACE.pack(memory_file.offset, len(memory_file)), (memory_file.fileno,))
        except (OSError, struct.error):  # The number comes from the other side, and may be invalid.
            return False
    return True


def _address_of(node: NodeId) -> str:
    """The name is in the abstract namespace, so no file remains."""
    return f"\0meshflow-blobs-{node}"
