"""A node's first contact with its store, before it joins the mesh. It waits for a MongoDB that is not up yet."""

import asyncio
import time
from collections.abc import Callable
from functools import cache
from typing import NamedTuple

from meshflow.errors import StoreUnavailable
from meshflow.event_log import log_problem
from meshflow.protocol.requests import ListNodes, RegisterNode
from meshflow.store.base import Store
from meshflow.store.mongo_url import options_of, redacted_url
from meshflow.store.open import is_mongo

NO_MONGODB_HINT = (
    "MeshFlow needs no MongoDB: leave out the section 'store' of the configuration, and runs are kept in the embedded "
    "store of this host"
)

_SEEN_WITHIN_S = 60.0
"""Nodes in the store's list are used as seeds if they were seen within this time, in seconds."""

_PAUSE_S = 0.5


class Contact(NamedTuple):
    """What a store tells a new node."""

    store_id: str = ""
    """As in `Member`."""
    addresses: tuple[str, ...] = ()
    """Those of the other nodes."""


async def contact_store(open_store: Callable[[], Store | None], url: str) -> Contact:
    """Open the store of `url`, if the node has one, and ask it. A MongoDB is waited for, unless the settings limit that
    time. Signals have their default effect meanwhile.

    Raises:
        UsageError, StoreError: the store cannot be used.
    """
    url, open_store, has_warned = url.strip(), cache(open_store), False
    while True:
        try:
            return _ask(open_store())
        except StoreUnavailable as problem:
            if not is_mongo(url) or "serverselectiontimeoutms" in options_of(url):
                raise
            if not has_warned:
                hint = f"; {NO_MONGODB_HINT}" if redacted_url(url).endswith("/lightflow") else ""
                log_problem(f"waiting for the store, and starting as soon as it answers: {problem}{hint}")
                has_warned = True
        await asyncio.sleep(_PAUSE_S)


def _ask(store: Store | None) -> Contact:
    if store is None:
        return Contact()
    store_id = getattr(store, "identify", str)()
    (nodes,) = store.perform([ListNodes(time.time() - _SEEN_WITHIN_S)])
    listed = nodes if isinstance(nodes, tuple) else ()
    return Contact(store_id, tuple(node.address for node in listed if isinstance(node, RegisterNode) and node.address))
