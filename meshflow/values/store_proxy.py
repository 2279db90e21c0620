"""Transfers large values between a node and the store of another node.

The node with the store fetches them from this node, or sends them, in the same way as nodes exchange their values
(`exchange.py`).
"""

import asyncio
from collections.abc import Callable
from functools import partial
from typing import TypeVar

from meshflow.core.node import Node
from meshflow.ids import NodeId, RunId
from meshflow.system.memory_file import MemoryFile
from meshflow.values.exchange import Exchange

_RETRY_S = 1.0
"""The pause, in seconds, before the next search for a node with the store."""

T = TypeVar("T", MemoryFile | None, bool)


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
