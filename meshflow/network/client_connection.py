"""The client's side: one connection to one node, for a caller that may wait.

It reports at once if there is no node, or if the node uses another key. After a failure, a ClientConnection cannot be
used again. To try again, or to use another node, open a new ClientConnection. With several keys or addresses, all are
tried at the same time (`dealers.py`).
"""

import math
import os
import threading
import time
from collections.abc import Sequence
from contextlib import suppress
from itertools import count

import zmq

from meshflow.ids import NodeId
from meshflow.network.address import addresses_to_try, valid_addresses
from meshflow.network.dealers import Dealer, open_dealers
from meshflow.network.limits import TransportSettings
from meshflow.network.mesh_key import MeshKey
from meshflow.network.problems import MessageTooLarge, OutOfSockets, Unreachable
from meshflow.network.routes import routing_id
from meshflow.network.sockets import Context, has_message, open_context
from meshflow.protocol.member import Destination, Endpoints
from meshflow.protocol.messages import Message
from meshflow.protocol.wire import decode_message, encode_message

_ANSWER_FRAMES = 2


class _SharedContext:
    """The common ZeroMQ context of all ClientConnections of a process. A client may send requests to hundreds of nodes
    at once, and each context needs two threads and ten descriptors. The context is closed with the last
    ClientConnection."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._context: Context | None = None
        self._pid = 0
        self._user_count = 0

    def acquire(self, settings: TransportSettings) -> Context:
        """The context. Each call needs one call of `release`."""
        with self._lock:
            if self._context is None or self._pid != os.getpid():  # a context does not survive a fork
                self._context, self._pid, self._user_count = open_context(settings), os.getpid(), 0
            self._user_count += 1
            return self._context

    def release(self) -> None:
        """Release the context. The last release waits until closed sockets have sent their messages."""
        with self._lock:
            self._user_count -= 1
            context = self._context
            if self._user_count or context is None:
                return
            self._context = None
        context.term()


_CONTEXT = _SharedContext()


class ClientConnection:
    """A connection of the client `me` to the node at `address`. The id must be new: two ClientConnections with the same
    id would receive each other's answers. The constructor does not connect; the first `receive` shows whether a node
    answers."""

    def __init__(
        self,
        me: NodeId,
        key: MeshKey,
        address: Destination,
        settings: TransportSettings | None = None,
        *,
        others: Sequence[MeshKey] = (),
    ) -> None:
        """
        Raises:
            BadAddress: `address` is not an address.
            OutOfSockets: the process has too many open sockets.
        """
        self.me = me
        self.destination = address
        self._settings = settings or TransportSettings()
        ends = address if isinstance(address, Endpoints) else Endpoints(None, (address,))
        addresses = addresses_to_try(ends.addresses)
        self._problem: Unreachable | None = None
        self._waiting: list[bytes] = []
        """The messages that wait until the key and the address of the node are known."""
        self._is_closed = False
        names = (routing_id(me, number, ends.node) for number in count(1))
        context = _CONTEXT.acquire(self._settings)
        try:
            self._dealers = open_dealers(
                context,
                (key, *others),
                self._settings,
                names,
                addresses,
                is_for_any_node=ends.node is None,
                gateways=valid_addresses(ends.gateways),
            )
        except zmq.ZMQError as problem:
            _CONTEXT.release()
            raise OutOfSockets(str(address), str(problem)) from None
        self._poller = zmq.Poller()
        for dealer in self._dealers:
            self._poller.register(dealer.socket, zmq.POLLIN)
            self._poller.register(dealer.monitor.socket, zmq.POLLIN)

    @property
    def address(self) -> str:
        """The address in use, as soon as the node has answered."""
        return str(self._dealers[0].address)

    @property
    def is_stalled(self) -> bool:
        """Whether the node's host has acknowledged nothing for so long that a new connection would be faster."""
        return self._dealers[0].stalled_s >= self._settings.stall_s

    def send(self, message: Message) -> None:
        """Send a message. Before the connection is open, the message waits. Only an answer shows that it has arrived.

        Raises:
            MessageTooLarge: the message is larger than `max_message_bytes`.
            UsageError: the message contains a value that cannot be sent.
        """
        data = encode_message(message)
        if len(data) > self._settings.max_message_bytes:
            raise MessageTooLarge(type(message).__name__, len(data), self._settings.max_message_bytes)
        if len(self._dealers) == 1:
            self._send(data)
        elif len(self._waiting) < self._settings.max_queued_messages:
            self._waiting.append(data)

    def _send(self, data: bytes) -> None:
        with suppress(zmq.Again):  # The queue is full, or the connection has failed, which `receive` reports.
            self._dealers[0].socket.send(data, zmq.NOBLOCK)

    def receive(self, timeout_s: float) -> Message | None:
        """The next message of the node; None if none arrives within `timeout_s`.

        Raises:
            NobodyThere, NotANode, WrongKey: there is no connection to a node at the address, for that reason.
            ConnectionLost: there was a connection, and it broke.
            ProtocolMismatch: the node uses another protocol version.
            PeerError: a message of the node is damaged.
        """
        deadline = time.monotonic() + timeout_s
        while True:
            # Check for problems first, but report them last, because earlier messages are still valid.
            self._problem = self._problem or self._diagnose()
            data = self._read()
            if data is not None:
                return decode_message(data, self._settings.max_message_bytes)
            if self._problem is not None:
                raise self._problem
            left_s = deadline - time.monotonic()
            if left_s <= 0:
                return None
            self._poller.poll(math.ceil(left_s * 1000))

    def _diagnose(self) -> Unreachable | None:
        for dealer in list(self._dealers):
            while dealer in self._dealers and (event := dealer.monitor.read()):
                problem = dealer.feed(*event)
                if problem is not None and len(self._dealers) == 1:
                    return problem
                if problem is not None:
                    self._keep_only([other for other in self._dealers if other is not dealer])
                elif dealer.is_usable:
                    self._keep_only([dealer])
        return None

    def _keep_only(self, chosen: list[Dealer]) -> None:
        for dealer in self._dealers:
            if dealer not in chosen:
                self._poller.unregister(dealer.socket)
                self._poller.unregister(dealer.monitor.socket)
                dealer.close()
        self._dealers = chosen
        if len(chosen) == 1:
            waiting, self._waiting = self._waiting, []
            for data in waiting:
                self._send(data)

    def _read(self) -> bytes | None:
        for dealer in self._dealers:
            if not has_message(dealer.socket):
                continue
            with suppress(zmq.Again):  # The connection has just broken.
                frames = dealer.socket.recv_multipart(zmq.NOBLOCK)
                if not dealer.take_greeting(frames):
                    return frames[-1] if len(frames) == _ANSWER_FRAMES else b""
                self._keep_only([dealer])
                return self._read()
        return None

    def close(self) -> None:
        """Close the connection. The last ClientConnection of a process waits for at most `linger_s` until all messages
        are sent. May be called again."""
        if self._is_closed:
            return
        self._is_closed = True
        for dealer in self._dealers:
            dealer.close(0.0 if self._problem else self._settings.linger_s)
        _CONTEXT.release()
