"""Transfers large values between nodes: a node asks the holder of a value, and gets it in the fastest possible way.

On the same host, the holder sends the file itself (`handover.py`). From another host, the value is fetched over a
separate TCP connection (`ticket_port.py`). If that port cannot be reached, the holder saves the value in the store.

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
from meshflow.protocol.structs import Struct
from meshflow.system.memory_file import MemoryFile
from meshflow.values import handover, transfer
from meshflow.values.ticket_port import AT_ONCE, TicketPort

_AGAIN_S = 1.0
"""The pause, in seconds, before a holder that has not answered is asked again."""

Then = Callable[[MemoryFile | None], None]


class Surroundings(Protocol):
    """The functions of the node that an exchange uses."""

    def find(self, key: str) -> MemoryFile | None:
        """The blob with this key; None: it is not here."""

    def new_file(self, size_bytes: int) -> MemoryFile:
        """An empty file for a blob of this size. Called in a thread. Raises OSError or MeshflowError."""

    def bring(self, run: RunId, key: str, holder: NodeId, then: Then) -> None:
        """Fetch a blob for another node: from its holder, or from the store if it is here. None: this is not
        possible."""

    def put_into_store(self, run: RunId, key: str, then: Callable[[bool], None]) -> None:
        """Save a local blob in the store; `then` gets whether this succeeded."""

    def host_of(self, node: NodeId) -> str:
        """The host of this node; empty: the node is gone."""

    def tell(self, node: NodeId, message: AskBlob | BlobAt) -> None:
        """Send a message, which may get lost."""


class _Asked(Struct, frozen=False):
    holder: NodeId
    run: RunId
    key: str
    then: Then
    is_for_store: bool = False
    is_offered: bool = False
    is_stored: bool = False
    again: asyncio.TimerHandle | None = None
    way: transfer.Way | None = None
    """The connection over which the blob arrives; None: the holder has not answered."""

    def end(self) -> None:
        """Stop waiting for the blob."""
        if self.again is not None:
            self.again.cancel()
        if self.way is not None:
            self.way.cut()


class Exchange:
    """The exchange of one node. `host` is the address of its port."""

    def __init__(self, me: NodeId, host: str, loop: asyncio.AbstractEventLoop, surroundings: Surroundings) -> None:
        self._me = me
        self._loop = loop
        self._around = surroundings
        self._asked: dict[int, _Asked] = {}
        self._last_number = 0
        self._busy: dict[tuple[NodeId, int], None] = {}
        """The nodes and request numbers for which a blob is being fetched, or saved in the store."""
        self._fetchers = ThreadPoolExecutor(AT_ONCE, "meshflow-fetch")
        self._port = TicketPort(host, loop)
        self._door: socket.socket | None = None
        """The socket for blobs from this host. It is opened when this node first needs a blob."""

    def close(self) -> None:
        """End all transfers, and start no more."""
        if self._door is not None:
            self._loop.remove_reader(self._door)
            self._door.close()
            self._door = None
        for asked in self._asked.values():
            asked.end()
        self._asked.clear()
        self._fetchers.shutdown(wait=False, cancel_futures=True)
        self._port.close()

    def handle(self, sender: NodeId, message: AskBlob | BlobAt) -> None:
        """Handle a message from another node."""
        if isinstance(message, AskBlob):
            self._asked_by(sender, message)
        else:
            self._answered(sender, message)

    # --- asking ---

    def fetch(self, run: RunId, key: str, holder: NodeId, then: Then) -> None:
        """Get a blob from its holder. None: the holder does not have it, but it may be in the store."""
        if self._door is None:
            self._open_door()
        self._begin(_Asked(holder, run, key, then))

    def _open_door(self) -> None:
        with suppress(OSError):  # Without the socket, blobs arrive as from other hosts.
            self._door = handover.open_door(self._me)
            self._loop.add_reader(self._door, self._welcome, self._door)

    def give(self, run: RunId, key: str, keeper: NodeId, then: Callable[[bool], None]) -> None:
        """Ask a node with the store to fetch a blob from here and save it there; `then` gets whether this succeeded."""
        asked = _Asked(keeper, run, key, lambda _: then(asked.is_stored), is_for_store=True, is_offered=True)
        self._begin(asked)

    def _begin(self, asked: _Asked) -> None:
        self._last_number += 1
        self._asked[self._last_number] = asked
        self._ask(self._last_number)

    def _ask(self, number: int) -> None:
        asked = self._asked[number]
        if not self._around.host_of(asked.holder):
            self._came(number, None)
            return
        if asked.way is None:
            ask = AskBlob(number, asked.run, asked.key, asked.is_for_store, asked.is_offered)
            self._around.tell(asked.holder, ask)
        asked.again = self._loop.call_later(_AGAIN_S, self._ask, number)

    def _came(self, number: int, found: MemoryFile | None) -> None:
        asked = self._asked.pop(number, None)
        if asked is not None:
            asked.end()
            asked.then(found)

    def _welcome(self, door: socket.socket) -> None:
        """A holder on this host has connected."""
        if (peer := handover.accept(door)) is not None:
            self._loop.add_reader(peer, self._take, peer)

    def _take(self, peer: socket.socket) -> None:
        self._loop.remove_reader(peer)
        if (taken := handover.take(peer)) is not None:
            self._came(*taken)

    def _answered(self, sender: NodeId, answer: BlobAt) -> None:
        """The holder on another host has sent the place of the blob."""
        asked = self._asked.get(answer.number)
        if asked is None or asked.holder != sender or asked.way is not None:
            return
        if not answer.size_bytes:
            asked.is_stored = answer.is_stored
            self._came(answer.number, None)
            return
        asked.way = transfer.Way()
        host = self._around.host_of(sender)
        fetching = self._loop.run_in_executor(self._fetchers, self._receive, asked.way, host, answer)
        fetching.add_done_callback(partial(self._received, answer.number))

    def _receive(self, way: transfer.Way, host: str, answer: BlobAt) -> MemoryFile | None:
        try:
            parcel = self._around.new_file(answer.size_bytes)
            way.receive(host, answer.port, answer.ticket, answer.key, answer.size_bytes, parcel)
        except (OSError, MeshflowError, ValueError, OverflowError):
            return None
        return parcel

    def _received(self, number: int, done: "asyncio.Future[MemoryFile | None]") -> None:
        parcel = None if done.cancelled() else done.result()
        asked = self._asked.get(number)
        if parcel is None and asked is not None:
            asked.end()
            asked.way, asked.is_for_store = None, True
            self._ask(number)
        else:
            self._came(number, parcel)

    # --- giving ---

    def _asked_by(self, sender: NodeId, ask: AskBlob) -> None:
        """Another node needs a blob from here, or needs it in the store."""
        if (sender, ask.number) in self._busy:
            return
        parcel = self._around.find(ask.key)
        if parcel is not None:
            self._give(sender, ask, parcel)
        elif ask.is_for_store and (not ask.is_offered or self._is_waiting_for_store(ask.key)):
            self._around.tell(sender, BlobAt(ask.number))
        else:
            self._busy[sender, ask.number] = None
            holder = sender if ask.is_offered else NO_NODE
            self._around.bring(ask.run, ask.key, holder, partial(self._brought, sender, ask))

    def _is_waiting_for_store(self, key: str) -> bool:
        """Whether this node could not fetch a blob, and has asked its holder to save it in the store. If that holder
        then offers the blob to this node, the two would wait for each other."""
        return any(asked.is_for_store and asked.key == key for asked in self._asked.values())

    def _brought(self, sender: NodeId, ask: AskBlob, parcel: MemoryFile | None) -> None:
        del self._busy[sender, ask.number]
        if parcel is None:
            self._around.tell(sender, BlobAt(ask.number))
        else:
            self._give(sender, ask, parcel)

    def _give(self, sender: NodeId, ask: AskBlob, parcel: MemoryFile) -> None:
        if ask.is_for_store:
            self._put_into_store(sender, ask)
        elif not handover.give(sender, ask.number, parcel):
            self._offer(sender, ask, parcel)

    def _put_into_store(self, sender: NodeId, ask: AskBlob) -> None:
        def stored(is_stored: bool) -> None:
            del self._busy[sender, ask.number]
            self._around.tell(sender, BlobAt(ask.number, is_stored=is_stored))

        self._busy[sender, ask.number] = None
        self._around.put_into_store(ask.run, ask.key, stored)

    def _offer(self, sender: NodeId, ask: AskBlob, parcel: MemoryFile) -> None:
        """Let a node on another host fetch the blob."""
        try:
            port, ticket, key = self._port.offer(parcel)
        except OSError as problem:
            log_problem(f"large values go to other hosts through the store, because no port can be opened: {problem}")
            self._put_into_store(sender, ask)
            return
        self._around.tell(sender, BlobAt(ask.number, len(parcel), port, ticket, key))
