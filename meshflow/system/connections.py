"""Breaks TCP connections whose sockets belong to a library."""

import os
import socket
import struct
from collections.abc import Collection
from contextlib import suppress

from meshflow.system.platforms import IS_LINUX

_NO_LINGER = struct.pack("ii", 1, 0)
"""With this, closing a socket discards the bytes that it has not sent."""


def reset_connections(host: str, port: int) -> None:
    """Break all connections of this process to that port. Threads that wait for one get an error, and its owner closes
    it. Nothing happens on other systems than Linux, or if the host is unknown."""
    if not IS_LINUX:
        return
    with suppress(OSError):
        peers = {address[:2] for *_, address in socket.getaddrinfo(host, port, type=socket.SOCK_STREAM)}
        for name in os.listdir("/proc/self/fd"):
            with suppress(OSError):  # It is no connected socket, or was just closed.
                _reset_if_connected(int(name), peers)


def _reset_if_connected(descriptor: int, peers: Collection[object]) -> None:
    # Without this type, a default timeout of the program would make the socket non-blocking.
    connection = socket.socket(type=socket.SOCK_STREAM | socket.SOCK_NONBLOCK, fileno=descriptor)
    try:
        if connection.family in (socket.AF_INET, socket.AF_INET6) and connection.getpeername()[:2] in peers:
            connection.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, _NO_LINGER)
            connection.shutdown(socket.SHUT_RDWR)
    finally:
        connection.detach()
