"""Requests, answers and files over the connection of a transfer (`transfer.py`), in both directions.

A *frame* is a length and an encrypted piece, whose nonce is the direction and the number of the frame. A value is JSON,
which keeps file names that are not UTF-8. A file is a series of frames that ends with an empty one.
"""

import socket
from collections.abc import Iterator
from contextlib import suppress
from itertools import count
from json import dumps, loads  # By name, because a task may have replaced them in their module.
from typing import Any, BinaryIO, Self

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESGCM

from meshflow.protocol.folders import Ticket
from meshflow.system.platforms import IS_LINUX
from meshflow.values.transfer import NONCE_BYTES, keep_alive

_PIECE_BYTES = 120 * 1024
"""The C library takes larger blocks from the kernel each time."""
_LENGTH_BYTES = 4
_MAX_FRAME_BYTES = 1 << 30
_CONNECT_S = 5.0
_UNACKNOWLEDGED_MS = 60_000


class ChannelBroken(Exception):
    """The connection is of no further use. This is no OSError, so that it differs from the errors of files."""


class Channel:
    """One end of a connection. All methods block, and may raise ChannelBroken."""

    def __init__(self, peer: socket.socket, key: bytes, *, is_server: bool) -> None:
        peer.setblocking(True)
        peer.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        if IS_LINUX:
            keep_alive(peer)
            peer.setsockopt(socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT, _UNACKNOWLEDGED_MS)
        self._peer, self._reader, self._cipher = peer, peer.makefile("rb"), AESGCM(key)
        self._sent, self._received = count(int(is_server), 2), count(int(not is_server), 2)

    @classmethod
    def connect(cls, ticket: Ticket) -> Self:
        """Connect to a `TicketPort`."""
        try:
            peer = socket.create_connection((ticket.host, ticket.port), _CONNECT_S)
            peer.sendall(ticket.secret)
            return cls(peer, ticket.key, is_server=False)
        except OSError as problem:
            raise ChannelBroken(f"port {ticket.port} of {ticket.host}: {problem}") from None

    def send(self, value: object) -> None:
        """Send a value."""
        self._send_frame(dumps(value).encode())

    def receive(self) -> Any:
        """The next value."""
        return loads(self._receive_frame())

    def send_pieces(self, file: BinaryIO) -> None:
        """Send the rest of a file. `end_pieces` must follow. Raises the errors of the file."""
        while piece := file.read(_PIECE_BYTES):
            self._send_frame(piece)

    def send_piece(self, piece: bytes) -> None:
        """Send a part of a file."""
        if piece:
            self._send_frame(piece)

    def end_pieces(self) -> None:
        """End a file."""
        self._send_frame(b"")

    def pieces(self) -> Iterator[bytes]:
        """The content of the next file."""
        return iter(self._receive_frame, b"")

    def interrupt(self) -> None:
        """Break the connection, which wakes the threads that use it."""
        with suppress(OSError):
            self._peer.shutdown(socket.SHUT_RDWR)

    def close(self) -> None:
        """Close the connection."""
        with suppress(OSError):
            self._reader.close()
            self._peer.close()

    def _send_frame(self, data: bytes) -> None:
        sealed = self._cipher.encrypt(next(self._sent).to_bytes(NONCE_BYTES), data, None)
        try:
            self._peer.sendall(len(sealed).to_bytes(_LENGTH_BYTES) + sealed)
        except OSError as problem:
            raise ChannelBroken(str(problem)) from None

    def _receive_frame(self) -> bytes:
        try:
            length = int.from_bytes(self._reader.read(_LENGTH_BYTES))
            sealed = self._reader.read(min(length, _MAX_FRAME_BYTES))
            return self._cipher.decrypt(next(self._received).to_bytes(NONCE_BYTES), sealed, None)
        except (OSError, InvalidTag) as problem:
            raise ChannelBroken(str(problem) or "the connection has ended, or its data is damaged") from None
