"""Transfers values that are too large for a message between a node and the store of another node.

The node with the store fetches them from this node, or sends them, in the same way as nodes exchange their values
(`exchange.py`).
"""

import asyncio
from collections.abc import Callable
from functools import partial
from typing import TypeVar

from meshflow.core.node import Node
from meshflow.ids import NodeId, RunId
from meshflow.protocol.records import Value
from meshflow.protocol.requests import Refused
from meshflow.system.memory_file import MemoryFile
from meshflow.values.exchange import Exchange

_RETRY_S = 1.0
"""The pause, in seconds, before the next search for a node with the store."""

T = TypeVar("T", MemoryFile | None, bool)


class StoreProxy:
    """The store, as `node` reaches it through an exchange. `max_bytes` is the largest value for a message."""

    def __init__(self, node: Node, exchange: Exchange, max_bytes: int, loop: asyncio.AbstractEventLoop) -> None:
        self._node = node
        self._exchange = exchange
        self._max_bytes = max_bytes
        self._loop = loop

    def is_needed_for(self, size_bytes: int) -> bool:
        """Whether a value of this size must be transferred in this way."""
        return size_bytes > self._max_bytes and not self._node.membership.me.has_store

    def put(self, run: RunId, key: str, memory_file: MemoryFile, then: Callable[[Value | Refused], object]) -> None:
        """Save a value from the shelf of this node in the store. The shelf keeps it in the meantime."""

        def stored(is_stored: bool) -> None:
            problem = Refused(
                "it is too large for a message, and the node with the store cannot fetch it from this one"
            )
            then(Value(b"", key, len(memory_file)) if is_stored else problem)

        self._ask(partial(self._exchange.offer_to_store, run, key), stored)

    def get(self, run: RunId, key: str, then: Callable[[MemoryFile | None], None]) -> None:
        """Get a value from the store. None: it is not there."""
        self._ask(partial(self._exchange.fetch, run, key), then)

    def _ask(self, ask: Callable[[NodeId, Callable[[T], None]], None], then: Callable[[T], None]) -> None:
        """Send a request to a node with the store. If this node leaves before it has answered, the next one gets the
        request."""
        store_nodes = [each.id for each in self._node.membership.alive() if each.has_store and not each.is_draining]
        if not store_nodes:
            self._loop.call_later(_RETRY_S, self._ask, ask, then)
            return

        def answered(outcome: T) -> None:
            if outcome or any(each.id == store_nodes[0] for each in self._node.membership.alive()):
                then(outcome)
            else:
                self._ask(ask, then)

        ask(store_nodes[0], answered)
