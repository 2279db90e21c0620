"""The exchange of a client: it sends and fetches large values as a node does (`values/exchange.py`), but has no port.

The exchange needs an event loop. The thread of the client advances one by `step`, so that no further thread is needed.
A client creates this object only when it has a large value to send or to fetch.
"""

import asyncio
import selectors
import tempfile
from collections import deque
from collections.abc import Callable
from functools import partial
from pathlib import Path

from meshflow.ids import NO_NODE, NodeId, RunId, calls_of
from meshflow.protocol.blob_messages import AskBlob, BlobAt
from meshflow.protocol.messages import Message
from meshflow.protocol.records import Value
from meshflow.session.connection.folder_offers import FolderOffers
from meshflow.system.memory_file import MemoryFile, write_memory_file
from meshflow.system.platforms import IS_LINUX
from meshflow.values.exchange import Exchange, Then
from meshflow.values.port_streams import LOOPBACK, PortStreams
from meshflow.values.shelf import Shelf, default_limit_bytes
from meshflow.values.ticket_port import AT_ONCE

_MAX_FILES = 128


class Transfers:
    """The transfers of the client `me`. `find_upload` returns its own blobs. `host_of`, `send` and `has_detour` are
    those of an `ExchangeHost`."""

    def __init__(
        self,
        me: NodeId,
        find_upload: Callable[[str], MemoryFile | None],
        host_of: Callable[[NodeId], str],
        send: Callable[[NodeId, Message], None],
        has_detour: Callable[[NodeId], bool],
    ) -> None:
        self._me = me
        self._run = calls_of(me)
        self._find_upload = find_upload
        self._host_of = host_of
        self._send = send
        self._has_detour = has_detour
        self.selector = selectors.DefaultSelector()
        """Something in it is ready when `step` has work. Unless the transfers are idle, that must also be called
        regularly."""
        self._loop = asyncio.SelectorEventLoop(self.selector)
        self.streams = PortStreams(LOOPBACK, self._loop, send, lambda node: not host_of(node))
        self.offers = FolderOffers(self._loop, self.streams, send)
        self.exchange = Exchange(me, None, self._loop, self)
        memory_bytes = default_limit_bytes() if IS_LINUX else 0  # Other systems have no files in memory.
        self.shelf = Shelf(memory_bytes, lambda: Path(tempfile.gettempdir()), self._loop, _MAX_FILES)
        """The results that were saved from nodes that leave."""
        self._waiting: deque[tuple[Value, Then]] = deque()
        self._running_count = 0

    @property
    def is_idle(self) -> bool:
        """Whether nothing is on its way."""
        return self.exchange.is_idle and self.streams.is_idle and not self.offers.expects_connection

    def step(self) -> None:
        """Do what is due."""
        self._loop.run_until_complete(asyncio.sleep(0))

    def fetch(self, value: Value, then: Then) -> None:
        """Get a result. None: its holder does not have it, or is gone."""
        if value.holder == self._me:
            then(self.shelf.find(value.blob))
        else:
            self._waiting.append((value, then))
            self._start()

    def close(self) -> None:
        """End all transfers, without an answer."""
        self.exchange.close()
        self.streams.close()
        self.offers.close()
        self.shelf.close()
        self._loop.close()

    def _start(self) -> None:
        while self._waiting and self._running_count < AT_ONCE:
            value, then = self._waiting.popleft()
            self._running_count += 1
            self.exchange.fetch(self._run, value.blob, value.holder, partial(self._fetched, then))

    def _fetched(self, then: Then, found: MemoryFile | None) -> None:
        self._running_count -= 1
        self._loop.call_soon(self._start)  # If the holder of thousands is gone, each ends at once.
        then(found)

    # --- what the exchange needs (ExchangeHost) ---

    def find(self, key: str) -> MemoryFile | None:
        """A blob that nodes may fetch."""
        return self._find_upload(key) or self.shelf.find(key)

    def new_file(self, size_bytes: int) -> MemoryFile:
        """A file in memory."""
        return write_memory_file([])

    def new_draft(self, size_bytes: int) -> None:
        """A client has no store."""

    def announce(self, run: RunId, key: str, size_bytes: int, producer: NodeId) -> None:
        """A client receives nothing for the store."""

    def fetch_for_peer(self, run: RunId, key: str, holder: NodeId, then: Then) -> None:
        """A client fetches nothing for others."""
        then(None)

    def put_into_store(self, run: RunId, key: str, then: Callable[[bool], None]) -> None:
        """A client saves nothing for others."""
        then(False)

    def note_download(self, holder: NodeId, size_bytes: int, took_s: float) -> None:
        """See `ExchangeHost`. Only members say how fast their links are."""

    def host_of(self, node: NodeId) -> str:
        """The host of this node; empty: it is gone."""
        return self._host_of(node)

    def has_detour(self, node: NodeId) -> bool:
        """Whether ssh or a gateway passes on the messages."""
        return self._has_detour(node)

    def gateway_to(self, node: NodeId) -> NodeId:
        """None is needed: a client reaches the nodes that make its calls."""
        return NO_NODE

    def send(self, node: NodeId, message: AskBlob | BlobAt) -> None:
        """Send a message, which may get lost."""
        self._send(node, message)
