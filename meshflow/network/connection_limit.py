"""Counts the incoming connections of a port, and limits their number.

ZeroMQ accepts every connection, and each needs a file descriptor and memory before its key is checked. So a stranger
could use up all file descriptors of a node, and no task could start. When the limit is reached, the kernel drops the
packets that would open another connection, with a filter on the listening socket. Existing connections continue. TCP
and ZeroMQ repeat the attempt automatically, and succeed when other connections have been closed.
"""

import array
import socket
import struct

_ATTACH_FILTER, _DETACH_FILTER = 26, 27
"""SO_ATTACH_FILTER and SO_DETACH_FILTER, see socket(7)."""
_DROP_ALL = array.array("B", struct.pack("HBBI", 0x06, 0, 0, 0))
"""A filter of one instruction: keep 0 bytes."""


def _host_of(descriptor: int) -> str:
    """The host at the other end of a connection; empty if the connection has already ended."""
    try:
        connection = socket.socket(fileno=descriptor)
    except OSError:
        return ""
    try:
        return str(connection.getpeername()[0]).removeprefix("::ffff:")
    except (OSError, IndexError):
        return ""
    finally:
        connection.detach()  # The descriptor belongs to ZeroMQ.


class ConnectionLimiter:
    """The accepted connections at `port`, a listening socket. Their maximum is `max_count`, plus the connections that
    the kernel had accepted before it was told to stop (its backlog)."""

    def __init__(self, port: socket.socket, max_count: int) -> None:
        self._port = port
        self._max_count = max_count
        self._hosts: dict[int, str] = {}
        """The hosts of the open connections, by descriptor. If an end was missed, the entry is replaced when the
        descriptor number is used again."""
        self._is_full = False

    def __len__(self) -> int:
        return len(self._hosts)

    def add(self, descriptor: int) -> bool:
        """A connection was accepted. Returns whether the limit is reached now, and was not before."""
        self._hosts[descriptor] = _host_of(descriptor)
        return self._update_filter()

    def remove(self, descriptor: int) -> str:
        """A connection has ended. Returns its host; empty: unknown."""
        host = self._hosts.pop(descriptor, "")
        self._update_filter()
        return host

    def clear(self) -> None:
        """All connections were closed."""
        self._hosts.clear()
        self._update_filter()

    def _update_filter(self) -> bool:
        """Stop or continue accepting connections. Returns whether it was just stopped."""
        is_full = len(self._hosts) >= self._max_count
        if is_full == self._is_full:
            return False
        self._is_full = is_full
        if is_full:
            program = struct.pack("HP", 1, _DROP_ALL.buffer_info()[0])
            self._port.setsockopt(socket.SOL_SOCKET, _ATTACH_FILTER, program)
        else:
            self._port.setsockopt(socket.SOL_SOCKET, _DETACH_FILTER, 0)
        return is_full
