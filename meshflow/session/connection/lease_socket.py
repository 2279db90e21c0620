"""The client's side of its leases: the socket to which task processes connect, with a queue and a connection for each.

Nothing here blocks. The name of the socket is in the abstract namespace of Unix sockets, so no file remains. Only
processes of the same user can connect.
"""

import socket
import sys
from collections.abc import Container, Sequence
from contextlib import suppress
from typing import Any

from meshflow.ids import NodeId
from meshflow.packing.calls import MAX_RESULT_BYTES, buffered_results
from meshflow.pickling.buffers import pack, unpack
from meshflow.protocol.structs import Struct, field
from meshflow.system import packet_queue
from meshflow.system.packet_queue import MAX_FILES, JobQueue, is_own
from meshflow.system.shared_progress import Progress
from meshflow.system.waiting import Poll

_BACKLOG = 64


class _Connection(Struct, frozen=False):
    channel: socket.socket
    queue: JobQueue = field(default_factory=JobQueue)
    progress: Progress = field(default_factory=lambda: Progress(buffer_bytes=MAX_RESULT_BYTES))
    codes: dict[str, None] = field(default_factory=dict)
    """The digests of the functions that the process has."""
    open_count: int = 0
    """The number of packets that the process has neither answered nor returned."""


class Answer(Struct):
    """The results of a packet."""

    lease: int
    packet: int
    seconds: float
    results: list[Any]


class LeaseSocket:
    """The socket to which the leased processes of the client `me` connect. All sockets are registered in `poll`."""

    def __init__(self, me: NodeId, poll: Poll, *, is_listening: bool = True) -> None:
        """A client that shares its host with no node need not listen."""
        self.name = f"\0meshflow-{me}"
        self._poll = poll
        self._listener: socket.socket | None = None
        if is_listening:
            self._listener = socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET | socket.SOCK_NONBLOCK)
            self._listener.bind(self.name)
            self._listener.listen(_BACKLOG)
            poll.register(self._listener.fileno())
        self._unidentified: dict[int, socket.socket] = {}
        """The accepted connections that have not named their lease yet, by descriptor."""
        self._connections: dict[int, _Connection] = {}
        """The connections, by lease."""

    def accept(self, ready: Container[int]) -> list[int]:
        """Accept new connections. Returns the leases whose processes have identified themselves since the last call.
        For each of them, `admit` or `disconnect` must be called. `ready` are the descriptors that the poll has
        returned."""
        while self._listener is not None and self._listener.fileno() in ready:
            try:
                peer, _ = self._listener.accept()
            except OSError:
                break
            peer.setblocking(False)
            if is_own(peer):
                self._unidentified[peer.fileno()] = peer
                self._poll.register(peer.fileno())
            else:
                peer.close()
        leases = []
        for fileno, peer in list(self._unidentified.items()):
            try:
                packet = packet_queue.take_packet(peer, socket.MSG_DONTWAIT)
            except BlockingIOError:
                continue
            except Exception:  # As in `answers`.
                packet = None
            del self._unidentified[fileno]
            connection = self._connect(peer) if packet is not None and packet[0] not in self._connections else None
            if packet is None or connection is None:
                self._poll.unregister(fileno)
                peer.close()
                continue
            lease = packet[0]
            self._connections[lease] = connection
            leases.append(lease)
        return leases

    def _connect(self, channel: socket.socket) -> _Connection | None:
        try:
            return _Connection(channel)
        except OSError:  # No descriptors are left. The refused process reports this to its node.
            return None

    def admit(self, lease: int) -> None:
        """Give the process of a lease its end of the queue."""
        connection = self._connections[lease]
        with suppress(OSError):  # It is gone. The next check will notice this.
            connection.queue.send_endpoint(connection.channel, connection.progress.fileno)
        connection.progress.sent()

    def feed(
        self, lease: int, packet: int, digest: str, code: bytes, calls: Sequence[object], data: object = None
    ) -> None:
        """Send these calls of a function to a lease. `data` is the value of its `CodeData`.

        Raises:
            OSError: no descriptor or memory for large arguments; the calls were not sent.
        """
        connection = self._connections[lease]
        is_new = digest not in connection.codes
        has_data, values = ((), calls) if data is None else ((True,), [data, *calls])
        frame, filenos = pack(digest, code if is_new else None, *has_data, values=values, max_files=MAX_FILES - 1)
        connection.queue.put(packet, frame, filenos)
        connection.codes[digest] = None
        connection.open_count += 1

    def take_back(self, lease: int) -> Sequence[int]:
        """Take back the packets that a lease has not started, and return their numbers."""
        connection = self._connections.get(lease)
        if connection is None:
            return []
        connection.codes.clear()  # The code may have been in the packets that were taken back.
        recalled = connection.queue.recall()
        connection.open_count -= len(recalled)
        return recalled

    def halt(self, lease: int, packet: int) -> None:
        """Tell a lease to start no more calls of a packet."""
        connection = self._connections.get(lease)
        if connection is not None:
            connection.progress.halt(packet)

    def started_count(self, lease: int, packet: int) -> int:
        """The number of started calls of a packet. If the lease is gone, all calls count as started."""
        connection = self._connections.get(lease)
        return sys.maxsize if connection is None else connection.progress.started_count(packet)

    def results(self, lease: int, packet: int, count: int) -> list[Any]:
        """The results of the first calls of a running packet, of which this number has ended; none if the packet has
        ended now."""
        connection = self._connections.get(lease)
        if connection is None:
            return []
        results = buffered_results(connection.progress, count)
        # A later packet uses the same cells, and first reports that it has started.
        return results if connection.progress.started_count(packet) < sys.maxsize else []

    def answers(self, ready: Container[int]) -> tuple[list[Answer], list[int]]:
        """The new answers of leases, and the leases whose connections have closed or failed. `disconnect` must be
        called for these. `ready` as for `accept`."""
        answers: list[Answer] = []
        closed: list[int] = []
        for lease, connection in self._connections.items():
            if connection.channel.fileno() not in ready:
                continue
            try:
                if connection.queue.is_full:
                    connection.queue.flush()
                expects_more = True
                while (
                    expects_more
                    and (packet := packet_queue.take_packet(connection.channel, socket.MSG_DONTWAIT)) is not None
                ):
                    (seconds,), results = unpack(packet[1], packet[2])
                    answers.append(Answer(lease, packet[0], float(seconds), results))
                    connection.open_count -= 1
                    expects_more = connection.open_count > 0
                if expects_more:
                    closed.append(lease)
            except BlockingIOError:
                pass
            except Exception:  # Task processes may send anything; or no descriptor is left.
                closed.append(lease)
        return answers, closed

    def hang_up(self, lease: int) -> None:
        """Let a lease end after its current calls. Its answers are still received."""
        connection = self._connections.get(lease)
        if connection is not None:
            connection.queue.close()

    def disconnect(self, lease: int) -> None:
        """Close the connection to a lease."""
        connection = self._connections.pop(lease, None)
        if connection is not None:
            self._poll.unregister(connection.channel.fileno())
            connection.channel.close()
            connection.queue.close()
            connection.progress.sent()

    def close(self) -> None:
        """Close all connections."""
        for lease in list(self._connections):
            self.disconnect(lease)
        for peer in self._unidentified.values():
            peer.close()
        if self._listener is not None:
            self._listener.close()
