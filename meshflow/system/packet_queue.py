"""The jobs that a task process has received but not started: a socket that keeps the borders of its packets.

The node puts jobs in, and the process takes one whenever it is free, without further communication. The node also has
the reading end, so it can take back jobs that have not started. The kernel delivers each packet to only one reader, so
each job is either started or taken back, never both.
"""

import os
import socket
import struct
from array import array
from collections import deque
from collections.abc import Iterable, Sequence
from contextlib import ExitStack, suppress

from meshflow.system import linux
from meshflow.system.platforms import IS_LINUX

_MAX_PACKET_BYTES = 16 * 1024
"""A larger frame is sent as a file in memory. Its descriptor is in the packet."""

MAX_FILES = 64
"""The maximum number of descriptors in one packet (Linux allows up to 253). If there are more, the remaining ones wait
in a socket, whose descriptor comes last."""

_HEAD = struct.Struct("=Q?")
"""The number, and whether the first file contains the frame."""

_CREDENTIALS = struct.Struct("=iII")
"""The process, the user and the group (unix(7), SO_PEERCRED)."""

_FILENO_BYTES = 4
_RIGHTS_BYTES = socket.CMSG_SPACE((MAX_FILES + 1) * _FILENO_BYTES) if IS_LINUX else 0
_CLOSE_ON_EXEC = int(socket.MSG_CMSG_CLOEXEC) if IS_LINUX else 0  # Combining members of an enumeration takes longer.


class JobQueue:
    """The node's end. Nothing here blocks: if the socket has no room, the data waits here."""

    def __init__(self) -> None:
        """Raises OSError if no descriptors are left."""
        self._writer, self._reader = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
        self._writer.setblocking(False)
        self._waiting: deque[tuple[int, bytes, Sequence[int]]] = deque()

    @property
    def is_full(self) -> bool:
        """Whether data waits for room. In this case, `flush` must be called when `fileno` is writable."""
        return bool(self._waiting)

    def fileno(self) -> int:
        """The descriptor of the writing end."""
        return self._writer.fileno()

    def endpoint(self) -> int:
        """A new descriptor of the reading end, for the process."""
        return os.dup(self._reader.fileno())

    def send_endpoint(self, peer: socket.socket, *more: int) -> None:
        """Send a descriptor of the reading end, and further descriptors, for `receive_files`.

        Raises:
            OSError: the other end is closed, or no descriptor is left.
        """
        peer.sendmsg([b"!"], [_rights((self._reader.fileno(), *more))])

    def put(self, number: int, frame: bytes, filenos: Sequence[int] = ()) -> None:
        """Add a job. Its number must be larger than those of earlier jobs. The descriptors must stay open until the job
        is taken or recalled.

        Raises:
            OSError: there is no descriptor or memory for a large frame; the job was not added.
        """
        self._waiting.append((number, frame, filenos))
        if len(self._waiting) == 1:
            try:
                self.flush()
            except OSError:
                self._waiting.clear()
                raise

    def flush(self) -> None:
        """Write the waiting data to the socket, as far as there is room.

        Raises:
            OSError: there is no descriptor or memory for a large frame; the data still waits.
        """
        while self._waiting:
            try:
                send(self._writer, *self._waiting[0])
            except BlockingIOError:
                return
            self._waiting.popleft()

    def recall(self) -> list[int]:
        """Take back all jobs that the process has not started, and return their numbers in order."""
        numbers: list[int] = []
        if self._reader.fileno() < 0:
            return numbers
        with suppress(BlockingIOError):
            while (packet := _receive(self._reader, socket.MSG_DONTWAIT)) is not None:
                numbers.append(packet[0])
                for fileno in packet[3]:
                    os.close(fileno)
        numbers += [number for number, _, _ in self._waiting]
        self._waiting.clear()
        return numbers

    def returned_files(self, number: int) -> list[int]:
        """The descriptors that the process has sent under this number, over its end of the queue. The caller must close
        them. None if there are none."""
        with suppress(OSError, struct.error):  # There is no valid packet, because a task may write anything.
            while (packet := _receive(self._writer, socket.MSG_DONTWAIT)) is not None:
                if packet[0] == number:
                    return packet[3]
                for fileno in packet[3]:
                    os.close(fileno)
        return []

    def close(self) -> None:
        """Let the process end after its current jobs."""
        with suppress(OSError):  # It was closed before.
            # Child processes of this program, such as a manager or a pool, may also have this end, and would keep it
            # open.
            self._writer.shutdown(socket.SHUT_WR)
        self._writer.close()
        self._reader.close()


def send(to: socket.socket, number: int, frame: bytes, filenos: Sequence[int] = ()) -> None:
    """Send a frame under a number, in one packet, with descriptors.

    Raises:
        BlockingIOError: there is no room for the frame now.
        OSError: the other end is closed, or there is no descriptor or memory for a large frame.
    """
    is_in_file = len(frame) > _MAX_PACKET_BYTES
    if not is_in_file and not filenos:
        to.send(_HEAD.pack(number, False) + frame)
        return
    with ExitStack() as opened:
        sent = list(filenos)
        if is_in_file:
            file = opened.enter_context(open(linux.memfd_create("meshflow-job"), "wb", buffering=0))
            view = memoryview(frame)
            while view:
                view = view[file.write(view) :]
            sent.insert(0, file.fileno())
        if len(sent) > MAX_FILES:
            sent[MAX_FILES:] = [opened.enter_context(_holding(sent[MAX_FILES:])).fileno()]
        to.sendmsg([_HEAD.pack(number, is_in_file) + (b"" if is_in_file else frame)], [_rights(sent)])


def _holding(filenos: Sequence[int]) -> socket.socket:
    """A socket that contains waiting descriptors."""
    writer, reader = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
    with writer:
        for start in range(0, len(filenos), MAX_FILES):
            writer.sendmsg([b"!"], [_rights(filenos[start : start + MAX_FILES])])
    return reader


def take_packet(jobs: socket.socket, flags: int = 0) -> tuple[int, bytes, list[int]] | None:
    """Called in the process: the number, the frame and the descriptors of the next packet. The caller must close the
    descriptors. This waits for a packet, unless `flags` contains MSG_DONTWAIT. None: the other end is closed.

    Raises:
        BlockingIOError: there is no packet, and `flags` contains MSG_DONTWAIT.
    """
    packet = _receive(jobs, flags)
    if packet is None:
        return None
    number, frame, is_in_file, filenos = packet
    if len(filenos) > MAX_FILES:
        with socket.socket(fileno=filenos.pop()) as rest:
            while more := receive_files(rest):
                filenos += more
    if not is_in_file:
        return number, frame, filenos
    with open(filenos[0], "rb") as file:
        file.seek(0)
        return number, file.read(), filenos[1:]


def is_own(peer: socket.socket) -> bool:
    """Whether the other end of a socket belongs to a process of this user, or of root."""
    _, user, _ = _CREDENTIALS.unpack(peer.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, _CREDENTIALS.size))
    return user in (os.geteuid(), 0)


def receive_files(peer: socket.socket) -> list[int]:
    """The next received descriptors. If there are none, the other end is closed, or has sent none."""
    _, ancillary, _, _ = peer.recvmsg(1, _RIGHTS_BYTES, socket.MSG_CMSG_CLOEXEC)
    return _filenos(ancillary)


_Ancillary = tuple[int, int, bytes]


def _rights(filenos: Sequence[int]) -> _Ancillary:
    return socket.SOL_SOCKET, socket.SCM_RIGHTS, array("i", filenos).tobytes()


def _filenos(ancillary: Iterable[_Ancillary]) -> list[int]:
    filenos = array("i")
    for level, kind, content in ancillary:
        if (level, kind) == (socket.SOL_SOCKET, socket.SCM_RIGHTS):
            filenos.frombytes(content[: len(content) - len(content) % _FILENO_BYTES])
    return filenos.tolist()


def _receive(jobs: socket.socket, flags: int) -> tuple[int, bytes, bool, list[int]] | None:
    """The number, the frame, whether the first file contains the frame, and the descriptors. None: the other end is
    closed.

    Raises:
        BlockingIOError: there is no packet, and `flags` contains MSG_DONTWAIT.
    """
    data, ancillary, _, _ = jobs.recvmsg(_HEAD.size + _MAX_PACKET_BYTES, _RIGHTS_BYTES, int(flags) | _CLOSE_ON_EXEC)
    if not data:
        return None
    number, is_in_file = _HEAD.unpack_from(data)
    return number, data[_HEAD.size :], is_in_file, _filenos(ancillary)
