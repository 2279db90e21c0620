"""Carries many TCP connections over one pair of streams, those of an ssh session. Unlike ssh's own forwarding, this
works where a site has turned that off, and reaches ports that are learned later.

One end opens a channel by the text of its target, and the other end connects it. A reader that is slow holds up all
channels, for at most `_STALL_S`, so nothing is buffered. This module runs at both ends, under the rules of
`remote_host.py`.
"""

from __future__ import annotations

import json
import os
import socket
import struct
import sys
import threading
import time
from collections.abc import Callable
from contextlib import suppress
from itertools import count
from typing import IO

from meshflow.network.remote_host import find_mesh

_HEAD = struct.Struct("!BII")
"""The kind of a frame, its channel, and the size of its data."""
_OPEN, _OPENED, _DATA, _CLOSE = range(4)

_PIECE_BYTES = 64 * 1024
_CONNECT_S = 3.0
_STALL_S = 10
_SEND_TIMEOUT = struct.pack("I", _STALL_S * 1000) if os.name == "nt" else struct.pack("ll", _STALL_S, 0)


class Relay:
    """One end. `run` must be called in a thread of its own."""

    def __init__(
        self,
        reader: IO[bytes],
        writer: IO[bytes],
        *,
        connects: bool = False,
        only: Callable[[], tuple[str, int]] | None = None,
    ) -> None:
        """`connects`: whether the other end may open channels to any target. With `only`, it may open channels, but all
        lead to the host and port that this function returns."""
        self._only = only
        self.has_ended = False
        self.received_at = time.monotonic()
        """The time of the last frame from the other end."""
        self.bulk_at = float("-inf")
        """The last time at which a large piece has passed, in either direction."""
        self._reader, self._writer, self._connects = reader, writer, connects
        self._channels: dict[int, socket.socket] = {}
        self._numbers = count(1)
        self._lock = threading.Lock()

    @property
    def is_idle(self) -> bool:
        """Whether all channels have ended, and their data is sent."""
        return not self._channels

    def open(self, peer: socket.socket, target: list[object]) -> None:
        """Join a socket to `[host, port]` as seen from the other end. The target `[mesh]` sends the result of
        `find_mesh` as JSON. The relay closes the socket, also if the target cannot be reached."""
        number = next(self._numbers)
        self._channels[number] = peer
        if not self._send(_OPEN, number, json.dumps(target).encode()) or self.has_ended:
            self._close(number)

    def run(self) -> None:
        """Pass on the frames of the other end, until its stream ends."""
        with suppress(OSError, ValueError, struct.error):
            while True:
                kind, number, size = _HEAD.unpack(self._reader.read(_HEAD.size))
                data = self._reader.read(size)
                self.received_at = time.monotonic()
                self._handle(kind, number, data)
        self.has_ended = True
        for number in list(self._channels):
            self._close(number)

    def _handle(self, kind: int, number: int, data: bytes) -> None:
        peer = self._channels.get(number)
        if kind == _OPEN and (self._connects or self._only):
            threading.Thread(target=self._connect, args=(number, json.loads(data)), daemon=True).start()
        elif kind == _OPENED and peer is not None:
            threading.Thread(target=self._read, args=(number, peer), daemon=True).start()
        elif kind == _DATA and peer is not None:
            self._note(data)
            try:
                peer.sendall(data)
            except OSError:
                with suppress(OSError):
                    peer.shutdown(socket.SHUT_RDWR)  # Its reader then ends the channel.
        else:
            self._close(number)

    def _connect(self, number: int, target: list[str]) -> None:
        with suppress(OSError):
            if self._only is not None:
                target = [*map(str, self._only())]
            if len(target) == 1:
                self._send(_DATA, number, json.dumps(find_mesh(*target)).encode())
            else:
                peer = self._channels[number] = socket.create_connection((target[0], int(target[1])), _CONNECT_S)
                self._send(_OPENED, number)
                self._read(number, peer)
                return
        self._send(_CLOSE, number)

    def _read(self, number: int, peer: socket.socket) -> None:
        with suppress(OSError):
            peer.settimeout(None)
            peer.setsockopt(socket.SOL_SOCKET, socket.SO_SNDTIMEO, _SEND_TIMEOUT)
            peer.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            for data in iter(lambda: peer.recv(_PIECE_BYTES), b""):
                self._send(_DATA, number, data)
                self._note(data)
        self._send(_CLOSE, number)
        self._close(number)

    def _note(self, data: bytes) -> None:
        if len(data) >= _PIECE_BYTES // 4:
            self.bulk_at = time.monotonic()

    def _send(self, kind: int, number: int, data: bytes = b"") -> bool:
        with self._lock, suppress(OSError, ValueError):
            self._writer.write(_HEAD.pack(kind, number, len(data)) + data)
            self._writer.flush()
            return True
        return False

    def _close(self, number: int) -> None:
        peer = self._channels.pop(number, None)
        if peer is not None:
            with peer, suppress(OSError):
                peer.shutdown(socket.SHUT_RDWR)  # This wakes its reader.


def serve() -> None:
    """Be the far end, from the answer to this call until the end of the session."""
    print(json.dumps([None, ""]), flush=True)
    Relay(sys.stdin.buffer, sys.stdout.buffer, connects=True).run()
    os._exit(0)  # Other threads may be writing.
