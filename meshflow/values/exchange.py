"""Transfers large values: a node or a client asks the holder of a value, and gets it in the fastest possible way.

On the same host, the holder sends the file itself (`handover.py`). From another host, the value is fetched over a
separate TCP connection (`ticket_port.py`), or from a node that has copied it (`fanout.py`). If that port cannot be
reached, the value comes as *pieces* in messages. So does the rest of a value whose connection has broken, and so do the
values of a client, which has no port, and those behind a cut link or ssh. If the holder itself cannot be
reached, a node with the store and with several networks fetches the value and passes it on.

A value that is offered to the store is received straight into a file of the store, and is forwarded to waiting clients
while it arrives.

Invariants:
1. Every request gets an answer: it is repeated as long as the holder exists, and then the value is searched elsewhere.
2. A transfer is ended if the other side is gone, or if this node ends. So nothing waits for it.
"""

import asyncio
import socket
import sys
from collections import Counter, deque
from collections.abc import Callable, Container
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from functools import partial
from typing import Protocol

from meshflow.errors import MeshflowError
from meshflow.event_log import log_problem
from meshflow.ids import NO_NODE, NodeId, RunId
from meshflow.network.streams import Window
from meshflow.protocol.blob_messages import AskBlob, BlobAt
from meshflow.protocol.inspection_messages import TEST_VALUE, TEST_VALUE_BYTES
from meshflow.protocol.structs import Struct, field
from meshflow.system.memory_file import MemoryFile, write_memory_file
from meshflow.system.platforms import IS_LINUX
from meshflow.values import handover, transfer
from meshflow.values.fanout import Fanout
from meshflow.values.ticket_port import AT_ONCE, TicketPort

_RETRY_S = 1.0
"""The pause, in seconds, before a holder that has not answered is asked again."""

_DIRECT_ASKS = 2
"""After this number of requests without a connection to the holder, a gateway is asked. After as many without an
answer of a node with a copy, the holder is asked again."""

_PIECE_BYTES = 256 * 1024
_MIN_WINDOW_BYTES = 2 * _PIECE_BYTES
"""At least so much is requested ahead, so that the link is busy while a piece is encrypted and written."""

_SILENT_ASKS = 5
"""Pieces are requested again after this number of pauses without one, for each value that shares the link."""

_CRAWL_ASKS, _CRAWL_BYTES = 6, 1_000_000
"""Blobs *crawl* if all from one node have brought less than this within this number of pauses."""

_SLOW_S = 30.0

_MAX_FORWARDS = AT_ONCE // 2
"""An arriving value is forwarded to this number of clients, each of which occupies a thread. Further clients wait."""

Then = Callable[[MemoryFile | None], None]


class ExchangeHost(Protocol):
    """The functions of the node that an exchange uses."""

    def find(self, key: str) -> MemoryFile | None:
        """The blob with this key; None: it is not here."""

    def new_file(self, size_bytes: int) -> MemoryFile:
        """An empty file for a blob of this size. Called in a thread. Raises OSError or MeshflowError."""

    def new_draft(self, size_bytes: int) -> MemoryFile | None:
        """A file of this size that the store takes without a copy; None: there is none. Called in a thread."""

    def announce(self, run: RunId, key: str, size_bytes: int, producer: NodeId) -> None:
        """Tell waiting clients of a blob that is arriving here for the store."""

    def fetch_for_peer(self, run: RunId, key: str, holder: NodeId, then: Then) -> None:
        """Fetch a blob for another node: from its holder, or from the store if it is here. None: this is not
        possible."""

    def put_into_store(self, run: RunId, key: str, then: Callable[[bool], None]) -> None:
        """Save a local blob in the store; `then` gets whether this succeeded."""

    def host_of(self, node: NodeId) -> str:
        """The host of this node; empty: the node is gone."""

    def note_download(self, holder: NodeId, size_bytes: int, took_s: float) -> None:
        """A blob has arrived."""

    def gateway_to(self, node: NodeId) -> NodeId:
        """A node that may reach this one by another network; empty: there is none, or none is needed."""

    def has_detour(self, node: NodeId) -> bool:
        """Whether messages reach this node only through another one."""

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
    referrer: NodeId = NO_NODE
    """The node that has the blob for certain, if `holder` only has a copy."""
    is_flexible: bool = True
    is_prefetch: bool = False
    began_at: float = 0.0
    ask_count: int = 0
    break_count: int = 0
    retry_timer: asyncio.TimerHandle | None = None
    connection: transfer.Connection | None = None
    """The connection over which the blob arrives; None: the holder has not answered."""
    arrival: transfer.Arrival | None = None
    """The data that arrives over that connection."""
    forward_count: int = 0
    file: MemoryFile | None = None
    """The pieces that have arrived."""
    asked_bytes: int = 0
    """The end of the pieces that were requested."""
    window: Window = field(default_factory=Window)
    followers: dict[tuple[NodeId, int], AskBlob] = field(default_factory=dict)
    """The requests of others for this blob, which are answered when it is here."""

    taken_bytes: int = 0
    """How much of an offered blob the node with the store has said to have."""
    sizes: deque[int] = field(default_factory=lambda: deque(maxlen=_CRAWL_ASKS + 1))
    """The `moved_bytes` at each of the last pauses."""

    @property
    def is_arriving(self) -> bool:
        return self.connection is not None or self.file is not None

    @property
    def waits_for_disk(self) -> bool:
        return self.arrival is not None and self.moved_bytes == len(self.arrival)

    @property
    def moved_bytes(self) -> int:
        return self.connection.received_bytes if self.connection else len(self.file or b"") or self.taken_bytes

    def end(self) -> None:
        """Stop waiting for the blob."""
        if self.retry_timer is not None:
            self.retry_timer.cancel()
        if self.connection is not None:
            self.connection.abort()
        if self.arrival is not None:
            self.arrival.abort()
            self.arrival = None


class Exchange:
    """The exchange of one node or client. `host` is the address of its port; None: it has none."""

    def __init__(self, me: NodeId, host: str | None, loop: asyncio.AbstractEventLoop, node: ExchangeHost) -> None:
        self.is_closed = False
        self._me = me
        self._loop = loop
        self._node = node
        self._requests: dict[int, _BlobRequest] = {}
        self._last_number = 0
        self._busy: dict[tuple[NodeId, int], AskBlob] = {}
        """The requests for which a blob is being fetched, or saved in the store, by node and number."""
        self._fetchers = ThreadPoolExecutor(AT_ONCE, "meshflow-fetch")
        self._port = None if host is None else TicketPort(host, loop)
        self._fanout = Fanout(loop, self._on_request, self._refer, sends_once=host is None)
        self._closed_until: dict[NodeId, float] = {}
        """The holders whose ports cannot be reached."""
        self._slow_until: dict[NodeId, float] = {}
        self._listener: socket.socket | None = None
        """The socket for blobs from this host. It is opened when this node first needs a blob."""

    @property
    def is_idle(self) -> bool:
        """Whether nothing is being fetched, and nobody waits for a turn."""
        return not self._requests and self._fanout.is_idle

    @property
    def crawling(self) -> dict[str, NodeId]:
        """The keys of the blobs that come or go so slowly that a link must be at fault, each with the other node."""
        moved: Counter[NodeId] = Counter()
        for each in [each for each in self._requests.values() if each.sizes]:
            moved[each.holder] += each.sizes[-1] - each.sizes[0]
        watched = [each for each in self._requests.values() if len(each.sizes) > _CRAWL_ASKS]
        return {each.key: each.holder for each in watched if moved[each.holder] < _CRAWL_BYTES}

    def slow_partners(self) -> list[NodeId]:
        """The nodes with which blobs have lately crawled, in either direction."""
        self._slow_until = {node: until for node, until in self._slow_until.items() if until > self._loop.time()}
        return [*self._slow_until]

    def abandon(self, run: RunId, keys: Container[str]) -> None:
        """These blobs are no longer needed. Those that crawl must not hold up others."""
        slow = self.crawling.values() if self._slow_until else ()
        for number, each in [*self._requests.items()]:
            if each.run == run and each.key in keys and each.holder in slow and not each.is_offered:
                self._complete(number, None)

    def close(self) -> None:
        """End all transfers, and start no more."""
        self.is_closed = True
        if self._listener is not None:
            self._loop.remove_reader(self._listener)
            self._listener.close()
            self._listener = None
        for request in self._requests.values():
            request.end()
        self._requests.clear()
        self._fetchers.shutdown(wait=False, cancel_futures=True)
        self._fanout.close()
        if self._port is not None:
            self._port.close()

    def handle(self, sender: NodeId, message: AskBlob | BlobAt) -> None:
        """Handle a message from another node."""
        if isinstance(message, AskBlob):
            self._on_request(sender, message)
        else:
            self._on_answer(sender, message)

    # --- asking ---

    def fetch(self, run: RunId, key: str, holder: NodeId, then: Then, *, is_prefetch: bool = False) -> None:
        """Get a blob from its holder. None: the holder does not have it, but it may be in the store. `is_prefetch` is
        that of `AskBlob`."""
        if self._listener is None and IS_LINUX:
            self._listen()
        self._begin(_BlobRequest(holder, run, key, then, is_flexible=not is_prefetch, is_prefetch=is_prefetch))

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
        request.began_at = self._loop.time()
        self._ask(self._last_number)

    def _ask(self, number: int) -> None:
        request = self._requests[number]
        is_gone = not self._node.host_of(request.holder)
        is_overdue = request.ask_count >= _DIRECT_ASKS and not request.is_arriving
        if request.referrer and (is_gone or is_overdue):
            self._ask_referrer(number)
            return
        if is_gone and request.origin:
            self._turn_to(number, request.origin)
            return
        if is_gone:
            self._complete(number, None)
            return
        if request.connection is not None and self._node.has_detour(request.holder):
            self._turn_to(number, request.holder)
            return
        if (request.is_arriving and not request.waits_for_disk) or request.taken_bytes:
            request.sizes.append(request.moved_bytes)
        if len(request.sizes) > _CRAWL_ASKS and request.key in self.crawling:
            self._slow_until[request.holder] = self._loop.time() + _SLOW_S
            self._node.send(request.holder, AskBlob(0, request.run, "", True, is_crawling=True))
        request.ask_count += 1
        may_detour = is_overdue and not (request.origin or request.is_for_store)
        if may_detour and (gateway := self._node.gateway_to(request.holder)):
            request.holder, request.origin = gateway, request.holder
        if not request.is_arriving:
            self._send_ask(number, request, 0 if self._wants_pieces(request) else -1)
        elif request.file is not None and request.ask_count > _SILENT_ASKS * len(self._requests):
            self._ask_for_rest(number, request.file)
        request.retry_timer = self._loop.call_later(_RETRY_S, self._ask, number)

    def _ask_for_rest(self, number: int, received: MemoryFile) -> None:
        request = self._requests[number]
        request.ask_count = 0
        request.asked_bytes = len(received) + _PIECE_BYTES
        self._send_ask(number, request, len(received))

    def _wants_pieces(self, request: _BlobRequest) -> bool:
        is_closed = request.break_count > 1 or self._loop.time() < self._closed_until.get(request.holder, 0.0)
        return is_closed or self._node.has_detour(request.holder)

    def _send_ask(self, number: int, request: _BlobRequest, start: int) -> None:
        how = (request.is_for_store, request.is_offered, request.origin, request.is_flexible, start)
        self._node.send(
            request.holder, AskBlob(number, request.run, request.key, *how, is_prefetch=request.is_prefetch)
        )

    def _turn_to(self, number: int, holder: NodeId) -> None:
        """Begin again, with this node."""
        request = self._requests[number]
        request.end()
        request.sizes.clear()
        request.origin = request.origin if holder == request.holder else NO_NODE
        request.holder, request.connection, request.file, request.ask_count = holder, None, None, 0
        self._ask(number)

    def _ask_referrer(self, number: int) -> None:
        request = self._requests[number]
        holder, request.referrer, request.is_flexible = request.referrer, NO_NODE, False
        self._turn_to(number, holder)

    def _complete(self, number: int, found: MemoryFile | None) -> None:
        request = self._requests.get(number)
        if request is not None and request.referrer and found is None:
            self._ask_referrer(number)
        elif request is not None:
            self._requests.pop(number).end()
            if found is not None:
                self._node.note_download(request.holder, len(found), self._loop.time() - request.began_at)
            request.then(found)
            for (asker, _), ask in request.followers.items():
                self._on_request(asker, ask)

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
        if answer.is_pending:
            request.ask_count, request.taken_bytes = 0, answer.start
        elif answer.data:
            self._on_piece(request, answer)
        elif request.file is not None and (answer.copy or answer.size_bytes):  # The answer to a repeated request.
            return
        elif answer.copy:
            request.referrer = request.referrer or request.origin or sender
            self._turn_to(answer.number, answer.copy)
        elif 0 < answer.size_bytes <= sys.maxsize and not (request.is_prefetch and self._wants_pieces(request)):
            self._connect(request, answer)
        else:
            request.is_stored = answer.is_stored
            self._complete(answer.number, None)

    def _on_piece(self, request: _BlobRequest, piece: BlobAt) -> None:
        if piece.start != len(request.file or b""):
            return
        try:
            request.file = request.file or self._node.new_file(piece.size_bytes)
            request.file.append(piece.data)
        except (OSError, MeshflowError) as problem:
            log_problem(f"there is no room for the large value {request.key!r}: {problem}")
            self._complete(piece.number, None)
            return
        request.ask_count, request.asked_bytes = 0, max(len(request.file), request.asked_bytes if piece.start else 0)
        if len(request.file) >= piece.size_bytes:
            self._complete(piece.number, request.file)
        request.window.note_arrival(len(piece.data), self._loop.time())
        window_bytes = max(_MIN_WINDOW_BYTES, request.window.size_bytes(self._loop.time()))
        while request.asked_bytes < min(piece.size_bytes, len(request.file) + window_bytes):
            self._send_ask(piece.number, request, request.asked_bytes)
            request.asked_bytes += _PIECE_BYTES

    def _connect(self, request: _BlobRequest, answer: BlobAt) -> None:
        request.connection, host = transfer.Connection(), self._node.host_of(request.holder)
        request.arrival = transfer.Arrival(answer.size_bytes)
        is_offered = self._is_offered(request.key)
        uses_draft = is_offered and not request.break_count  # The disk may have caused the break.
        receive = partial(self._receive, request.connection, request.arrival, host, answer, uses_draft=uses_draft)
        try:
            fetching = self._loop.run_in_executor(self._fetchers, receive)
        except RuntimeError:  # A program that ends gets no further threads.
            self._on_broken(answer.number)
        else:
            fetching.add_done_callback(partial(self._received, answer.number, request.connection))
            if is_offered:
                self._node.announce(request.run, request.key, answer.size_bytes, request.holder)

    def _is_offered(self, key: str) -> bool:
        """Whether this node fetches a blob in order to save the blob in the store."""
        return any(ask.is_offered and ask.key == key for ask in self._busy.values())

    def _receive(
        self, connection: transfer.Connection, arrival: transfer.Arrival, host: str, answer: BlobAt, *, uses_draft: bool
    ) -> MemoryFile | None:
        try:
            draft = self._node.new_draft(answer.size_bytes) if uses_draft else None
            arrival.begin(draft or self._node.new_file(answer.size_bytes), is_draft=draft is not None)
            connection.receive(host, answer.port, answer.ticket, answer.key, answer.size_bytes, arrival)
            return arrival.finish()
        except (OSError, MeshflowError, ValueError, OverflowError):
            return None

    def _received(self, number: int, over: transfer.Connection, done: "asyncio.Future[MemoryFile | None]") -> None:
        memory_file = None if done.cancelled() else done.result()
        if memory_file is not None:
            self._complete(number, memory_file)
        elif number in self._requests and self._requests[number].connection is over:
            self._on_broken(number)

    def _on_broken(self, number: int) -> None:
        """The blob has not arrived over its own connection. A draft begins again, because its disk may be at fault."""
        request = self._requests[number]
        request.break_count += 1
        if not request.moved_bytes:
            now = self._loop.time()
            self._closed_until = {holder: until for holder, until in self._closed_until.items() if until > now}
            self._closed_until[request.holder] = now + transfer.CLOSED_S
        received = None if request.arrival is None else request.arrival.received
        if not received:
            self._turn_to(number, request.holder)
            return
        request.end()
        request.connection = None
        request.file = received
        self._ask_for_rest(number, received)
        request.retry_timer = self._loop.call_later(_RETRY_S, self._ask, number)

    # --- giving ---

    def _on_request(self, sender: NodeId, ask: AskBlob) -> None:
        """Another node needs a blob from here, or needs it in the store."""
        if ask.is_crawling:
            self._slow_until[sender] = self._loop.time() + _SLOW_S
            return
        if (sender, ask.number) in self._busy:
            if ask.is_offered and (arriving := self._arriving(ask.key)) is not None:
                self._report_progress(sender, ask, arriving)
            return
        memory_file = self._node.find(ask.key)
        if memory_file is not None:
            self._serve(sender, ask, memory_file)
        elif ask.is_prefetch:
            self._forward(sender, ask)
        elif ask.key == TEST_VALUE:
            with suppress(OSError):  # No descriptor is left.
                self._offer(sender, ask, write_memory_file([bytes(TEST_VALUE_BYTES)]))
        elif ask.is_for_store and not ask.is_offered:
            self._node.send(sender, BlobAt(ask.number))
        elif ask.is_flexible and (arriving := self._arriving(ask.key)) is not None:
            arriving.followers[sender, ask.number] = ask
            self._refer(sender, ask, NO_NODE)
        else:
            self._busy[sender, ask.number] = ask
            holder = sender if ask.is_offered else ask.holder
            self._node.fetch_for_peer(ask.run, ask.key, holder, partial(self._on_fetched, sender, ask))

    def _report_progress(self, sender: NodeId, offer: AskBlob, arriving: _BlobRequest) -> None:
        """Answer a repeated offer, and inform the clients that have begun to wait since the last one."""
        taken_bytes = 0 if arriving.waits_for_disk else max(1, arriving.moved_bytes)  # A slow disk is no slow link.
        self._node.send(sender, BlobAt(offer.number, is_pending=True, start=taken_bytes))
        if arriving.arrival is not None:
            self._node.announce(offer.run, offer.key, len(arriving.arrival), sender)

    def _forward(self, sender: NodeId, ask: AskBlob) -> None:
        """Let a client fetch a blob that is still arriving."""
        arriving, answer = self._arriving(ask.key), BlobAt(ask.number)
        if arriving is not None and arriving.arrival is not None and self._port is not None:
            if arriving.forward_count >= _MAX_FORWARDS:
                arriving.followers[sender, ask.number] = ask
                return
            arriving.forward_count += 1
            with suppress(OSError):  # No port can be opened.
                answer = BlobAt(ask.number, len(arriving.arrival), *self._port.offer(arriving.arrival))
        self._node.send(sender, answer)

    def _arriving(self, key: str) -> _BlobRequest | None:
        """The request by which a blob arrives now. It waits for nobody else, so others may wait for it."""
        return next((each for each in self._requests.values() if each.key == key and each.is_arriving), None)

    def _refer(self, asker: NodeId, ask: AskBlob, copy: NodeId) -> None:
        """Tell an asker to turn to a node with a copy; empty: to wait."""
        self._node.send(asker, BlobAt(ask.number, copy=copy, is_pending=not copy))

    def _on_fetched(self, sender: NodeId, ask: AskBlob, memory_file: MemoryFile | None) -> None:
        del self._busy[sender, ask.number]
        if memory_file is None:
            self._node.send(sender, BlobAt(ask.number))
        else:
            self._serve(sender, ask, memory_file)

    def _serve(self, sender: NodeId, ask: AskBlob, memory_file: MemoryFile) -> None:
        if ask.is_for_store:
            self._put_into_store(sender, ask)
        elif ask.start >= 0:
            self._send_piece(sender, ask, memory_file, ask.start)
        elif IS_LINUX and handover.send(sender, ask.number, memory_file):
            return
        elif ask.is_flexible and len(memory_file) <= _PIECE_BYTES:
            self._send_piece(sender, ask, memory_file, 0)
        elif not ask.is_flexible or self._fanout.admit(sender, ask, len(memory_file)):
            self._offer(sender, ask, memory_file)

    def _send_piece(self, sender: NodeId, ask: AskBlob, memory_file: MemoryFile, start: int) -> None:
        size_bytes, data = len(memory_file), b""
        with suppress(OSError):  # The asker is told that the blob is not here.
            data = memory_file.read(start, max(0, min(_PIECE_BYTES, size_bytes - start)))
        self._node.send(sender, BlobAt(ask.number, size_bytes if data else 0, data=data, start=start))
        if start and start + len(data) == size_bytes:
            self._fanout.ended(ask.key, sender, True)

    def _put_into_store(self, sender: NodeId, ask: AskBlob) -> None:
        def stored(is_stored: bool) -> None:
            del self._busy[sender, ask.number]
            self._node.send(sender, BlobAt(ask.number, is_stored=is_stored))

        self._busy[sender, ask.number] = ask
        self._node.put_into_store(ask.run, ask.key, stored)

    def _offer(self, sender: NodeId, ask: AskBlob, memory_file: MemoryFile) -> None:
        """Let a node on another host fetch the blob."""
        if self._port is None:
            self._send_piece(sender, ask, memory_file, 0)
            return
        try:
            port, ticket, key = self._port.offer(memory_file, partial(self._fanout.ended, ask.key, sender))
        except OSError as problem:
            log_problem(f"large values go to other hosts in messages, because no port can be opened: {problem}")
            self._send_piece(sender, ask, memory_file, 0)
            return
        self._node.send(sender, BlobAt(ask.number, len(memory_file), port, ticket, key))
