"""A single file descriptor for all sockets of a node, and the list of sockets that must be read.

The file descriptor of a ZeroMQ socket is edge-triggered: it signals a change only once. After that, the socket must be
read until it is empty, or the program must remember that there may be more. Every call on a socket, including sending,
may clear the signal (zmq_getsockopt(3), ZMQ_FD). So:

1. A socket is *awake* after its file descriptor has signalled a change, or after a call on it (sending). It stays awake
   until it was read completely.
2. The loop may wait for the file descriptor only if no awake socket has anything to read.
3. Awake sockets take turns, so a busy one delays the others by at most one call.
"""

import selectors
from collections.abc import Callable

import zmq

from meshflow.network.sockets import Socket, has_message

Handler = Callable[[list[bytes]], None]
"""Gets the frames of one message. It closes no sockets."""


class Wakeups:
    """The sockets of one node, each with the handler of its messages."""

    def __init__(self) -> None:
        self.selector = selectors.DefaultSelector()
        """It has the descriptors of the sockets."""
        self._handlers: dict[Socket, Handler] = {}
        self._awake: dict[Socket, None] = {}

    def fileno(self) -> int:
        """A descriptor that becomes readable when a sleeping socket has news. It does not change when sockets are added
        or removed."""
        # epoll and kqueue have their own descriptor, which can be waited for.
        return self.selector.fileno()

    def add(self, socket: Socket, handle: Handler) -> None:
        """Add a new socket."""
        self._handlers[socket] = handle
        self.selector.register(_descriptor(socket), selectors.EVENT_READ, socket)
        self.touch(socket)

    def remove(self, socket: Socket) -> None:
        """Remove a socket. Must be called before it is closed."""
        del self._handlers[socket]
        self._awake.pop(socket, None)
        self.selector.unregister(_descriptor(socket))

    def touch(self, socket: Socket) -> None:
        """Must be called after each send."""
        self._awake[socket] = None

    def run(self, limit: int) -> None:
        """Drain the awake sockets, for up to `limit` messages in total."""
        for key, _ in self.selector.select(0):
            self._awake[key.data] = None
        for socket in list(self._awake):
            if limit == 0:
                return
            del self._awake[socket]
            count = _drain(socket, self._handlers[socket], limit)
            if count == limit:
                self._awake[socket] = None
            limit -= count

    def has_more(self) -> bool:
        """Whether there are messages that the descriptor may not signal."""
        for socket in list(self._awake):
            if has_message(socket):
                return True
            del self._awake[socket]
        return False

    def close(self) -> None:
        """Close the descriptor."""
        self.selector.close()


def _drain(socket: Socket, handle: Handler, limit: int) -> int:
    """Read up to `limit` messages, and return their number. A smaller one means that no more are there."""
    for done in range(limit):
        try:
            frames = socket.recv_multipart(zmq.NOBLOCK)
        except zmq.Again:
            return done
        handle(frames)
    return limit


def _descriptor(socket: Socket) -> int:
    return int(socket.getsockopt(zmq.FD))
