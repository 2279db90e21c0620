"""Transfers large values between nodes: a node asks the holder of a value, and gets it in the fastest possible way.

On the same host, the holder sends the file itself (`handover.py`). From another host, the value is fetched over a
separate TCP connection (`ticket_port.py`). If that port cannot be reached, the holder saves the value in the store. If
the holder itself cannot be reached, a node with the store and with several networks fetches the value and passes it on.

Invariants:
1. Every request gets an answer: it is repeated as long as the holder exists, and then the value is searched elsewhere.
2. A transfer is ended if the other side is gone, or if this node ends. So nothing waits for it.
"""

import asyncio
import socket
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from functools import partial
from typing import Protocol

from meshflow.errors import MeshflowError
from meshflow.event_log import log_problem
from meshflow.ids import NO_NODE, NodeId, RunId
from meshflow.protocol.blob_messages import AskBlob, BlobAt
from meshflow.protocol.inspection_messages import TEST_VALUE, TEST_VALUE_BYTES
from meshflow.protocol.structs import Struct
from meshflow.system.memory_file import MemoryFile, write_memory_file
from meshflow.values import handover, transfer
from meshflow.values.ticket_port import AT_ONCE, TicketPort

_RETRY_S = 1.0
"""The pause, in seconds, before a holder that has not answered is asked again."""

_DIRECT_ASKS = 2
"""After this number of requests without a connection to the holder, a gateway is asked."""

Then = Callable[[MemoryFile | None], None]


class ExchangeHost(Protocol):
    """The functions of the node that an exchange uses."""

    def find(self, key: str) -> MemoryFile | None:
        """The blob with this key; None: it is not here."""

    def new_file(self, size_bytes: int) -> MemoryFile:
        """An empty file for a blob of this size. Called in a thread. Raises OSError or MeshflowError."""

    def fetch_for_peer(self, run: RunId, key: str, holder: NodeId, then: Then) -> None:
        """Fetch a blob for another node: from its holder, or from the store if it is here. None: this is not
        possible."""

    def put_into_store(self, run: RunId, key: str, then: Callable[[bool], None]) -> None:
        """Save a local blob in the store; `then` gets whether this succeeded."""

    def host_of(self, node: NodeId) -> str:
        """The host of this node; empty: the node is gone."""

    def gateway_to(self, node: NodeId) -> NodeId:
        """A node that may reach this one by another network; empty: there is none, or none is needed."""

    def send(self, node: NodeId, message: AskBlob | BlobAt) -> None:
        """Send a message, which may get lost."""


class _BlobRequest(Struct, frozen=False):
    holder: NodeId
    run: RunId
    key: str
    then: Then
    is_for_store: bool = False
    is_offered: bool = False
    is_stored: bool = False
    origin: NodeId = NO_NODE
    """The node that has the blob, if `holder` is only a gateway to it."""
    ask_count: int = 0
    retry_timer: asyncio.TimerHandle | None = None
    connection: transfer.Connection | None = None
    """The connection over which the blob arrives; None: the holder has not answered."""

    def end(self) -> None:
        """Stop waiting for the blob."""
        if self.retry_timer is not None:
            self.retry_timer.cancel()
        if self.connection is not None:
            self.connection.abort()


class Exchange:
    """The exchange of one node. `host` is the address of its port."""

    def __init__(self, me: NodeId, host: str, loop: asyncio.AbstractEventLoop, node: ExchangeHost) -> None:
        self._me = me
        self._loop = loop
        self._node = node
        self._requests: dict[int, _BlobRequest] = {}
        self._last_number = 0
        self._busy: dict[tuple[NodeId, int], None] = {}
        """The nodes and request numbers for which a blob is being fetched, or saved in the store."""
        self._fetchers = ThreadPoolExecutor(AT_ONCE, "meshflow-fetch")
        self._port = TicketPort(host, loop)
        self._listener: socket.socket | None = None
        """The socket for blobs from this host. It is opened when this node first needs a blob."""

    def close(self) -> None:
        """End all transfers, and start no more."""
        if self._listener is not None:
            self._loop.remove_reader(self._listener)
            self._listener.close()
            self._listener = None
        for request in self._requests.values():
            request.end()
        self._requests.clear()
        self._fetchers.shutdown(wait=False, cancel_futures=True)
        self._port.close()

    def handle(self, sender: NodeId, message: AskBlob | BlobAt) -> None:
        """Handle a message from another node."""
        if isinstance(message, AskBlob):
            self._on_request(sender, message)
        else:
            self._on_answer(sender, message)

    # --- asking ---

    def fetch(self, run: RunId, key: str, holder: NodeId, then: Then) -> None:
        """Get a blob from its holder. None: the holder does not have it, but it may be in the store."""
        if self._listener is None:
            self._listen()
        self._begin(_BlobRequest(holder, run, key, then))

    def _listen(self) -> None:
        with suppress(OSError):  # Without the socket, blobs arrive as from other hosts.
            self._listener = handover.listen(self._me)
            self._loop.add_reader(self._listener, self._accept, self._listener)

    def offer_to_store(self, run: RunId, key: str, store_node: NodeId, then: Callable[[bool], None]) -> None:
        """Ask a node with the store to fetch a blob from here and save it there; `then` gets whether this succeeded."""
        request = _BlobRequest(
            store_node, run, key, lambda _: then(request.is_stored), is_for_store=True, is_offered=True
        )
        self._begin(request)

    def _begin(self, request: _BlobRequest) -> None:
        self._last_number += 1
        self._requests[self._last_number] = request
        self._ask(self._last_number)

    def _ask(self, number: int) -> None:
        request = self._requests[number]
        if request.origin and not self._node.host_of(request.holder):
            request.holder, request.origin = request.origin, NO_NODE
        if not self._node.host_of(request.holder):
            self._complete(number, None)
            return
        if request.connection is None:
            request.ask_count += 1
            is_overdue = request.ask_count > _DIRECT_ASKS and not (request.origin or request.is_for_store)
            if is_overdue and (gateway := self._node.gateway_to(request.holder)):
                request.holder, request.origin = gateway, request.holder
            ask = AskBlob(number, request.run, request.key, request.is_for_store, request.is_offered, request.origin)
            self._node.send(request.holder, ask)
        request.retry_timer = self._loop.call_later(_RETRY_S, self._ask, number)

    def _complete(self, number: int, found: MemoryFile | None) -> None:
        request = self._requests.pop(number, None)
        if request is not None:
            request.end()
            request.then(found)

    def _accept(self, listener: socket.socket) -> None:
        """A holder on this host has connected."""
        if (peer := handover.accept(listener)) is not None:
            self._loop.add_reader(peer, self._read_handover, peer)

    def _read_handover(self, peer: socket.socket) -> None:
        self._loop.remove_reader(peer)
        if (received := handover.receive(peer)) is not None:
            self._complete(*received)

    def _on_answer(self, sender: NodeId, answer: BlobAt) -> None:
        """The holder on another host has sent the place of the blob."""
        request = self._requests.get(answer.number)
        if request is None or request.holder != sender or request.connection is not None:
            return
        if not answer.size_bytes:
            request.is_stored = answer.is_stored
            self._complete(answer.number, None)
            return
        request.connection = transfer.Connection()
        host = self._node.host_of(sender)
        fetching = self._loop.run_in_executor(self._fetchers, self._receive, request.connection, host, answer)
        fetching.add_done_callback(partial(self._received, answer.number))

    def _receive(self, connection: transfer.Connection, host: str, answer: BlobAt) -> MemoryFile | None:
        try:
            memory_file = self._node.new_file(answer.size_bytes)
            connection.receive(host, answer.port, answer.ticket, answer.key, answer.size_bytes, memory_file)
        except (OSError, MeshflowError, ValueError, OverflowError):
            return None
        return memory_file

    def _received(self, number: int, done: "asyncio.Future[MemoryFile | None]") -> None:
        memory_file = None if done.cancelled() else done.result()
        request = self._requests.get(number)
        if memory_file is None and request is not None:
            request.end()
            request.connection, request.is_for_store = None, True
            self._ask(number)
        else:
            self._complete(number, memory_file)

    # --- giving ---

    def _on_request(self, sender: NodeId, ask: AskBlob) -> None:
        """Another node needs a blob from here, or needs it in the store."""
        if (sender, ask.number) in self._busy:
            return
        memory_file = self._node.find(ask.key)
        if memory_file is not None:
            self._serve(sender, ask, memory_file)
        elif ask.key == TEST_VALUE:
            with suppress(OSError):  # No descriptor is left.
                self._offer(sender, ask, write_memory_file([bytes(TEST_VALUE_BYTES)]))
        elif ask.is_for_store and (not ask.is_offered or self._is_waiting_for_store(ask.key)):
            self._node.send(sender, BlobAt(ask.number))
        else:
            self._busy[sender, ask.number] = None
            holder = sender if ask.is_offered else ask.holder
            self._node.fetch_for_peer(ask.run, ask.key, holder, partial(self._on_fetched, sender, ask))

    def _is_waiting_for_store(self, key: str) -> bool:
        """Whether this node could not fetch a blob, and has asked its holder to save it in the store. If that holder
        then offers the blob to this node, the two would wait for each other."""
        return any(request.is_for_store and request.key == key for request in self._requests.values())

    def _on_fetched(self, sender: NodeId, ask: AskBlob, memory_file: MemoryFile | None) -> None:
        del self._busy[sender, ask.number]
        if memory_file is None:
            self._node.send(sender, BlobAt(ask.number))
        else:
            self._serve(sender, ask, memory_file)

    def _serve(self, sender: NodeId, ask: AskBlob, memory_file: MemoryFile) -> None:
        if ask.is_for_store:
            self._put_into_store(sender, ask)
        elif not handover.send(sender, ask.number, memory_file):
            self._offer(sender, ask, memory_file)

    def _put_into_store(self, sender: NodeId, ask: AskBlob) -> None:
        def stored(is_stored: bool) -> None:
            del self._busy[sender, ask.number]
            self._node.send(sender, BlobAt(ask.number, is_stored=is_stored))

        self._busy[sender, ask.number] = None
        self._node.put_into_store(ask.run, ask.key, stored)

    def _offer(self, sender: NodeId, ask: AskBlob, memory_file: MemoryFile) -> None:
        """Let a node on another host fetch the blob."""
        try:
            port, ticket, key = self._port.offer(memory_file)
        except OSError as problem:
            log_problem(f"large values go to other hosts through the store, because no port can be opened: {problem}")
            self._put_into_store(sender, ask)
            return
        self._node.send(sender, BlobAt(ask.number, len(memory_file), port, ticket, key))
