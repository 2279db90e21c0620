"""Transfers a large value from one host to another, over a separate TCP connection, in encrypted pieces.

Both sides have a key for this transfer only. The holder creates it and sends it over the encrypted connection between
the two nodes. So nobody else can read, change, exchange or replay a piece. Sending and receiving block, and run in
threads; `Connection.abort` ends them from outside.

Source: AES-256-GCM (NIST SP 800-38D), with the number of the piece as nonce.
"""

import socket
import struct
from collections.abc import Iterator
from contextlib import suppress
from typing import Any

from meshflow.system.memory_file import MemoryBuffer, MemoryFile
from meshflow.system.platforms import IS_LINUX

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

_TIMEVAL = struct.Struct("ll")


class CorruptData(OSError):
    """The received data differs from the sent data."""


class Connection:
    """The connection of one transfer. With `peer`, it already exists. Otherwise, `_connect` creates it."""

    def __init__(self, peer: socket.socket | None = None) -> None:
        self.received_bytes = 0
        self._peer = peer
        self._is_aborted = False

    def abort(self) -> None:
        """End the transfer with an error, if it is still running. May be called in any thread, at any time."""
        self._is_aborted = True
        if self._peer is not None:
            with suppress(OSError):  # The socket is closed, or is not connected yet.
                self._peer.shutdown(socket.SHUT_RDWR)

    def send(self, memory_file: MemoryFile, key: bytes) -> None:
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
        self, host: str, port: int, ticket: bytes, key: bytes, size_bytes: int, into: MemoryFile | MemoryBuffer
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
        """Begin to connect, without waiting. The first write waits until the connection exists, and can be
        interrupted."""
        self._peer = peer
        peer.setblocking(not IS_LINUX)  # Other systems do not let a write wait.
        with suppress(BlockingIOError):
            peer.connect(place)
        if self._is_aborted:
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
    if not IS_LINUX:  # The other end is a tunnel, which has its own.
        return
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
