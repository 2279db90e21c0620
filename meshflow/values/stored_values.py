"""Chooses the way of a large value into the store, and out of it.

From `MIN_FILE_BYTES`, a node with the embedded store uses a file (`store/value_files.py`), and a node without the store
lets such a node do this, which fetches or sends the value as nodes exchange theirs (`StoreProxy`). If that is not
possible, and for smaller values, they use requests.
"""

import asyncio
from collections.abc import Callable
from functools import partial
from typing import TypeVar

from meshflow.core.node import Node
from meshflow.errors import MeshflowError
from meshflow.ids import NodeId, RunId, workflow_of
from meshflow.protocol import parts
from meshflow.protocol.records import Value
from meshflow.protocol.requests import Answer, GetBlob, Refused
from meshflow.store.store_thread import StoreThread
from meshflow.store.value_files import MIN_FILE_BYTES
from meshflow.system.memory_file import MemoryFile
from meshflow.values.exchange import Exchange
from meshflow.values.large_values import Callback, LargeValues
from meshflow.values.shelf import Shelf

Found = MemoryFile | Refused | None
"""A blob, or the reason why it cannot be read; None: it no longer exists."""

_RETRY_S = 1.0
"""The pause, in seconds, before the next search for a node with the store."""

T = TypeVar("T", MemoryFile | None, bool)


class StoredValues:
    """The large values in the store, as `node` reaches them. `max_sent_bytes` is the largest value for a message."""

    def __init__(
        self,
        node: Node,
        storage: StoreThread,
        large: LargeValues,
        proxy: "StoreProxy",
        shelf: Shelf,
        max_sent_bytes: int,
    ) -> None:
        self._node = node
        self._storage = storage
        self._large = large
        self._proxy = proxy
        self._shelf = shelf
        self._max_sent_bytes = max_sent_bytes
        self._storing: dict[str, list[Callback]] = {}
        """The values that this node is writing, and who waits for each. Owners repeat their requests meanwhile."""

    def put(self, run: RunId, key: str, memory_file: MemoryFile, then: Callback) -> None:
        """Save a value of the shelf. `then` gets its reference, or the reason why it could not be saved."""

        def offered(is_stored: bool) -> None:
            if is_stored:
                then(Value(b"", key, len(memory_file)))
            elif self._fits_requests(run, key, len(memory_file)):
                self._write(run, key, memory_file, then)
            else:
                then(Refused("it is too large for a message, and the node with the store cannot fetch it from here"))

        if self._uses_proxy(len(memory_file)):
            self._proxy.put(run, key, offered, must_wait=not self._fits_requests(run, key, len(memory_file)))
        else:
            self._write(run, key, memory_file, then)

    def get(self, run: RunId, value: Value, then: Callable[[Found], None]) -> None:
        """Get a value."""

        def tried(found: Found) -> None:
            if found is None and self._fits_requests(run, value.blob, value.size_bytes):
                self._storage.ask([GetBlob(workflow_of(run), value.blob)], partial(self._read, run, then))
            else:
                then(found)

        if self._uses_proxy(value.size_bytes):
            self._proxy.get(
                run, value.blob, tried, must_wait=not self._fits_requests(run, value.blob, value.size_bytes)
            )
        elif value.size_bytes >= MIN_FILE_BYTES:
            self._large.get_file(run, value.blob, tried)
        else:
            tried(None)

    def is_writing(self, key: str) -> bool:
        """Whether this node is writing the value to the store."""
        return key in self._storing

    def _uses_proxy(self, size_bytes: int) -> bool:
        return size_bytes >= min(MIN_FILE_BYTES, self._max_sent_bytes + 1) and not self._node.membership.me.has_store

    def _fits_requests(self, run: RunId, key: str, size_bytes: int) -> bool:
        is_sent = not self._node.membership.me.has_store
        return not is_sent or size_bytes <= self._max_sent_bytes or parts.is_in_parts(run, key, size_bytes)

    def _write(self, run: RunId, key: str, memory_file: MemoryFile, then: Callback) -> None:
        def filed(is_stored: bool) -> None:
            if is_stored:
                stored(Value(b"", key, len(memory_file)))
            elif parts.is_in_parts(run, key, len(memory_file)):
                self._large.put_parts(run, key, memory_file, stored)
            else:
                try:
                    self._large.put(run, key, memory_file.flatten(), stored)
                except OSError as problem:
                    stored(Refused(f"its file on the node cannot be read: {problem}"))

        stored = partial(self._stored, key)
        self._storing.setdefault(key, []).append(then)
        if len(self._storing[key]) > 1:
            return
        if len(memory_file) >= MIN_FILE_BYTES:
            self._large.put_file(run, key, memory_file, filed)
        else:
            filed(False)

    def _stored(self, key: str, saved: Value | Refused) -> None:
        for then in self._storing.pop(key):
            then(saved)

    def _read(self, run: RunId, then: Callable[[Found], None], answers: list[Answer]) -> None:
        (answer,) = answers
        if not isinstance(answer, bytes):
            then(answer if isinstance(answer, Refused) else None)
            return
        try:
            if head := parts.parse_head(answer):
                self._shelf.make_room(head.size_bytes)
                self._large.get_parts(run, head, self._shelf.new_file(head.size_bytes), then)
                return
            memory_file = self._shelf.new_file(len(answer))
            memory_file.append(answer)
        except (OSError, MeshflowError) as problem:
            then(Refused(f"there is no room for it: {problem}"))
        else:
            then(memory_file)


class StoreProxy:
    """The store, as `node` reaches it through an exchange."""

    def __init__(self, node: Node, exchange: Exchange, loop: asyncio.AbstractEventLoop) -> None:
        self._node = node
        self._exchange = exchange
        self._loop = loop

    def put(self, run: RunId, key: str, then: Callable[[bool], None], *, must_wait: bool) -> None:
        """Save a value from the shelf of this node in the store. `then` gets whether this succeeded. `must_wait`: for a
        node with the store, if there is none that stays."""
        self._ask(partial(self._exchange.offer_to_store, run, key), then, None if must_wait else partial(then, False))

    def get(self, run: RunId, key: str, then: Callable[[MemoryFile | None], None], *, must_wait: bool) -> None:
        """Get a value from the store. None: it is not there, or cannot be fetched. `must_wait`: as for `put`."""
        self._ask(partial(self._exchange.fetch, run, key), then, None if must_wait else partial(then, None))

    def _ask(
        self,
        ask: Callable[[NodeId, Callable[[T], None]], None],
        then: Callable[[T], None],
        give_up: Callable[[], None] | None,
    ) -> None:
        """Send a request to a node with the store. If this node leaves before it has answered, the next one gets the
        request."""
        store_nodes = [each.id for each in self._node.membership.alive() if each.has_store and not each.is_draining]
        if not store_nodes:
            self._loop.call_later(0 if give_up else _RETRY_S, give_up or partial(self._ask, ask, then, None))
            return

        def answered(outcome: T) -> None:
            if outcome or any(each.id == store_nodes[0] for each in self._node.membership.alive()):
                then(outcome)
            else:
                self._ask(ask, then, give_up)

        ask(store_nodes[0], answered)
