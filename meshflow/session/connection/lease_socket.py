"""The client's side of its leases: the socket to which task processes connect, with a queue and a connection for each.

Nothing here blocks. The name of the socket is in the abstract namespace of Unix sockets, so no file remains. Only
processes of the same user can connect.
"""

import select
import socket
import sys
from collections.abc import Container, Sequence
from contextlib import suppress
from typing import Any

from meshflow.ids import NodeId
from meshflow.packing.calls import MAX_RESULT_BYTES, shown_results
from meshflow.pickling.buffers import pack, unpack
from meshflow.protocol.structs import Struct, field
from meshflow.system import packet_queue
from meshflow.system.packet_queue import MAX_FILES, JobQueue, is_own
from meshflow.system.shared_progress import Progress

_BACKLOG = 64


class _Line(Struct, frozen=False):
    talk: socket.socket
    queue: JobQueue = field(default_factory=JobQueue)
    progress: Progress = field(default_factory=lambda: Progress(notes_bytes=MAX_RESULT_BYTES))
    codes: dict[str, None] = field(default_factory=dict)
    """The digests of the functions that the process has."""
    fed_count: int = 0
    """The number of packets that the process has neither answered nor returned."""


class Answer(Struct):
    """The results of a packet."""

    lease: int
    packet: int
    seconds: float
    results: list[Any]


class LeaseSocket:
    """The socket to which the leased processes of the client `me` connect. All sockets are registered in `poll`."""

    def __init__(self, me: NodeId, poll: "select.poll") -> None:
        self.name = f"\0meshflow-{me}"
        self._poll = poll
        self._listener = socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET | socket.SOCK_NONBLOCK)
        self._listener.bind(self.name)
        self._listener.listen(_BACKLOG)
        poll.register(self._listener, select.POLLIN)
        self._callers: dict[int, socket.socket] = {}
        """The accepted connections that have not named their lease yet, by descriptor."""
        self._lines: dict[int, _Line] = {}
        """The connections, by lease."""

    def welcome(self, ready: Container[int]) -> list[int]:
        """Accept new connections. Returns the leases whose processes have identified themselves since the last call.
        For each of them, `admit` or `close_line` must be called. `ready` are the descriptors that the poll has
        returned."""
        while self._listener.fileno() in ready:
            try:
                caller, _ = self._listener.accept()
            except OSError:
                break
            caller.setblocking(False)
            if is_own(caller):
                self._callers[caller.fileno()] = caller
                self._poll.register(caller, select.POLLIN)
            else:
                caller.close()
        leases = []
        for fileno, caller in list(self._callers.items()):
            try:
                packet = packet_queue.take_packet(caller, socket.MSG_DONTWAIT)
            except BlockingIOError:
                continue
            except Exception:  # As in `answers`.
                packet = None
            del self._callers[fileno]
            line = self._line(caller) if packet is not None and packet[0] not in self._lines else None
            if packet is None or line is None:
                self._poll.unregister(fileno)
                caller.close()
                continue
            lease = packet[0]
            self._lines[lease] = line
            leases.append(lease)
        return leases

    def _line(self, talk: socket.socket) -> _Line | None:
        try:
            return _Line(talk)
        except OSError:  # No descriptors are left. The refused process reports this to its node.
            return None

    def admit(self, lease: int) -> None:
        """Give the process of a lease its end of the queue."""
        line = self._lines[lease]
        with suppress(OSError):  # It is gone. The next check will notice this.
            line.queue.send_endpoint(line.talk, line.progress.fileno)
        line.progress.sent()

    def feed(self, lease: int, packet: int, digest: str, code: bytes, calls: Sequence[object]) -> None:
        """Send these calls of a function to a lease.

        Raises:
            OSError: no descriptor or memory for large arguments; the calls were not sent.
        """
        line = self._lines[lease]
        is_new = digest not in line.codes
        frame, filenos = pack(digest, code if is_new else None, values=calls, max_files=MAX_FILES - 1)
        line.queue.put(packet, frame, filenos)
        line.codes[digest] = None
        line.fed_count += 1

    def take_back(self, lease: int) -> Sequence[int]:
        """Take back the packets that a lease has not started, and return their numbers."""
        line = self._lines.get(lease)
        if line is None:
            return []
        line.codes.clear()  # The code may have been in the packets that were taken back.
        taken = line.queue.recall()
        line.fed_count -= len(taken)
        return taken

    def halt(self, lease: int, packet: int) -> None:
        """Tell a lease to start no more calls of a packet."""
        line = self._lines.get(lease)
        if line is not None:
            line.progress.halt(packet)

    def begun(self, lease: int, packet: int) -> int:
        """The number of started calls of a packet. If the lease is gone, all calls count as started."""
        line = self._lines.get(lease)
        return sys.maxsize if line is None else line.progress.begun(packet)

    def results(self, lease: int, packet: int, count: int) -> list[Any]:
        """The results of the first calls of a running packet, of which this number has ended; none if the packet has
        ended now."""
        line = self._lines.get(lease)
        if line is None:
            return []
        results = shown_results(line.progress, count)
        # A later packet uses the same cells, and first reports that it has started.
        return results if line.progress.begun(packet) < sys.maxsize else []

    def answers(self, ready: Container[int]) -> tuple[list[Answer], list[int]]:
        """The new answers of leases, and the leases whose connections have closed or failed. `close_line` must be
        called for these. `ready` as for `welcome`."""
        answers: list[Answer] = []
        gone: list[int] = []
        for lease, line in self._lines.items():
            if line.talk.fileno() not in ready:
                continue
            try:
                if line.queue.is_full:
                    line.queue.flush()
                is_awaited = True
                while is_awaited and (packet := packet_queue.take_packet(line.talk, socket.MSG_DONTWAIT)) is not None:
                    (seconds,), results = unpack(packet[1], packet[2])
                    answers.append(Answer(lease, packet[0], float(seconds), results))
                    line.fed_count -= 1
                    is_awaited = line.fed_count > 0
                if is_awaited:
                    gone.append(lease)
            except BlockingIOError:
                pass
            except Exception:  # Task processes may send anything; or no descriptor is left.
                gone.append(lease)
        return answers, gone

    def hang_up(self, lease: int) -> None:
        """Let a lease end after its current calls. Its answers are still received."""
        line = self._lines.get(lease)
        if line is not None:
            line.queue.close()

    def close_line(self, lease: int) -> None:
        """Close the connection to a lease."""
        line = self._lines.pop(lease, None)
        if line is not None:
            self._poll.unregister(line.talk)
            line.talk.close()
            line.queue.close()
            line.progress.sent()

    def close(self) -> None:
        """Close all connections."""
        for lease in list(self._lines):
            self.close_line(lease)
        for caller in self._callers.values():
            caller.close()
        self._listener.close()
