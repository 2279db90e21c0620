"""Transfers a large value from one host to another, over a separate TCP connection, in encrypted pieces.

Both sides have a key for this transfer only. The holder creates it and sends it over the encrypted connection between
the two nodes. So nobody else can read, change, exchange or replay a piece. Sending and receiving block, and run in
threads; `Connection.abort` ends them from outside.

Source: AES-256-GCM (NIST SP 800-38D), with the number of the piece as nonce.
"""

import os
import socket
import struct
import threading
from collections.abc import Iterator
from contextlib import suppress
from typing import Any

from meshflow.system.memory_file import MemoryFile

TICKET_BYTES = 16
"""The size of the ticket. The receiver sends it first, to identify the transfer."""

KEY_BYTES = 32

_PIECE_BYTES = 64 * 1024
"""The size of one piece. It stays in the cache of a processor core while it is read, encrypted and sent."""
_TAG_BYTES = 16
NONCE_BYTES = 12

_STALL_S = 10
"""If the other end accepts no data for this time, in seconds, or its host does not answer, it is regarded as dead. A
sender may be silent for longer, because it may have many other transfers before this one."""

CONNECT_S = 1.5
"""A port that has not accepted a connection within this time counts as closed. TCP tries twice meanwhile."""

CLOSED_S = 600.0
"""For this time, the ports of such a node are not tried again."""

_STEP_BYTES = 1024 * 1024
"""An arriving value is passed on to its readers and to the disk in steps of this size."""

_TIMEVAL = struct.Struct("ll")


class CorruptData(OSError):
    """The received data differs from the sent data."""


class Arrival:
    """A value that one thread receives, and that other threads may forward meanwhile.

    Readers get the last byte only after `finish`. So if the transfer or the disk fails, no reader has a whole value.
    """

    def __init__(self, size_bytes: int) -> None:
        self._size_bytes = size_bytes
        self._file: MemoryFile | None = None
        self._is_draft = self._is_aborted = False
        self._readable_bytes = 0
        self._changed = threading.Condition()

    def __len__(self) -> int:
        return self._size_bytes

    def begin(self, file: MemoryFile, *, is_draft: bool) -> None:
        """Receive into an empty file, or into a draft of the store (`store/value_files.py`)."""
        self._file, self._is_draft = file.part(0, 0) if is_draft else file, is_draft

    def append(self, piece: memoryview) -> None:
        """Add data at the end. Raises OSError if there is no room."""
        assert self._file is not None
        self._file.append(piece)
        start, end = self._readable_bytes, len(self._file)
        if start + _STEP_BYTES <= end < self._size_bytes:
            self._publish(end)
            if self._is_draft:  # The disk begins to write. Pages that are being written stay in the cache.
                os.posix_fadvise(self._file.fileno, start, end - start, os.POSIX_FADV_DONTNEED)

    def finish(self) -> MemoryFile:
        """The complete value. A draft is on the disk now, and open only for reading.

        Raises:
            OSError: the disk has failed, or no descriptor is left.
        """
        assert self._file is not None
        file = self._file
        if self._is_draft:
            os.fsync(file.fileno)
            file = MemoryFile(os.open(f"/proc/self/fd/{file.fileno}", os.O_RDONLY), len(file))
        self._publish(len(file))
        return file

    @property
    def received(self) -> MemoryFile | None:
        """What has arrived, to continue after a break; None: it is in a draft."""
        return None if self._is_draft else self._file

    def abort(self) -> None:
        """Let the readers fail, unless the value is complete."""
        with self._changed:
            self._is_aborted = self._readable_bytes < self._size_bytes
            self._changed.notify_all()

    def read_into(self, buffer: memoryview, start: int) -> None:
        """Fill `buffer` with the content from `start`, as soon as that content has arrived.

        Raises:
            OSError: the value will not be complete, or cannot be read.
        """
        with self._changed:
            while not self._is_aborted and self._readable_bytes < start + len(buffer):
                self._changed.wait()
        if self._is_aborted or self._file is None:
            raise ConnectionAbortedError("the value has not arrived")
        self._file.read_into(buffer, start)

    def _publish(self, size_bytes: int) -> None:
        with self._changed:
            self._readable_bytes = size_bytes
            self._changed.notify_all()


class Connection:
    """The connection of one transfer. With `peer`, it already exists. Otherwise, `_connect` creates it."""

    def __init__(self, peer: socket.socket | None = None) -> None:
        self.received_bytes = 0
        self._peer = peer
        self.is_aborted = False

    def abort(self) -> None:
        """End the transfer with an error, if it is still running. May be called in any thread, at any time."""
        self.is_aborted = True
        if self._peer is not None:
            with suppress(OSError):  # The socket is closed, or is not connected yet.
                self._peer.shutdown(socket.SHUT_RDWR)

    def send(self, memory_file: MemoryFile | Arrival, key: bytes) -> None:
        """Send a value to a connection that has sent its ticket, and close the connection.

        Raises:
            OSError: the connection broke, or the value cannot be read.
        """
        from cryptography.hazmat.primitives.ciphers.aead import AESGCM  # Most nodes never need it.

        assert self._peer is not None
        cipher = AESGCM(key)
        with self._peer as peer:
            _set_timeouts(peer)
            piece, sealed = _buffers()
            for start, size, nonce in _pieces(len(memory_file)):
                memory_file.read_into(piece[:size], start)
                count = cipher.encrypt_into(nonce, piece[:size], None, sealed[: size + _TAG_BYTES])
                peer.sendall(sealed[:count])

    def receive(
        self,
        host: str,
        port: int,
        ticket: bytes,
        key: bytes,
        size_bytes: int,
        into: MemoryFile | Arrival,
    ) -> None:
        """Fetch a value of that size into an empty memory file.

        Raises:
            OSError: no connection is possible, the connection broke, there is no space, or the data is damaged.
            ValueError, OverflowError: the port or the key is invalid.
        """
        from cryptography.exceptions import InvalidTag
        from cryptography.hazmat.primitives.ciphers.aead import AESGCM

        cipher = AESGCM(key)
        family, kind, _, _, place = socket.getaddrinfo(host, port, type=socket.SOCK_STREAM)[0]
        with socket.socket(family, kind) as peer:
            self._connect(peer, place)
            _set_timeouts(peer)
            peer.sendall(ticket)
            piece, sealed = _buffers()
            for _, size, nonce in _pieces(size_bytes):
                end = size + _TAG_BYTES
                _fill(sealed[:end], peer)
                try:
                    into.append(piece[: cipher.decrypt_into(nonce, sealed[:end], None, piece[:size])])
                except InvalidTag as problem:
                    raise CorruptData("a piece is damaged") from problem
                self.received_bytes += size

    def _connect(self, peer: socket.socket, place: tuple[Any, ...]) -> None:
        self._peer = peer
        peer.settimeout(CONNECT_S)
        if not self.is_aborted:
            peer.connect(place)
        if self.is_aborted:
            raise ConnectionAbortedError("the transfer was cut before it began")


def _fill(buffer: memoryview, peer: socket.socket) -> None:
    while buffer:  # Not every system waits for all.
        count = peer.recv_into(buffer, len(buffer), socket.MSG_WAITALL)
        if not count:
            raise ConnectionResetError("the other end has closed the connection")
        buffer = buffer[count:]


def _set_timeouts(peer: socket.socket) -> None:
    """Let the kernel measure the timeouts. Otherwise, Python would ask it before each piece whether the socket is
    ready."""
    peer.setblocking(True)
    peer.setsockopt(socket.SOL_SOCKET, socket.SO_SNDTIMEO, _TIMEVAL.pack(_STALL_S, 0))
    keep_alive(peer)


def keep_alive(peer: socket.socket) -> None:
    """Let the kernel end a connection whose other host no longer answers."""
    peer.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
    for option, value in (
        (socket.TCP_KEEPIDLE, _STALL_S // 2),
        (socket.TCP_KEEPINTVL, 1),
        (socket.TCP_KEEPCNT, _STALL_S // 2),
    ):
        peer.setsockopt(socket.IPPROTO_TCP, option, value)


def _buffers() -> tuple[memoryview, memoryview]:
    """Buffers for a piece and for its encrypted form. They are reused, because allocating new memory takes as long as
    everything else."""
    return memoryview(bytearray(_PIECE_BYTES)), memoryview(bytearray(_PIECE_BYTES + _TAG_BYTES))


def _pieces(size_bytes: int) -> Iterator[tuple[int, int, bytes]]:
    """The start, size and nonce of each piece."""
    for number, start in enumerate(range(0, size_bytes, _PIECE_BYTES)):
        yield start, min(_PIECE_BYTES, size_bytes - start), number.to_bytes(NONCE_BYTES, "big")
