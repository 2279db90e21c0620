"""Ends the commands that still wait for a primary after another one was elected.

The driver cancels a command only if its server is silent, and only after the command was sent completely. So a large
write to a dead primary, or any transfer over a very slow link to a former one, would block its thread and all later
requests until the socket's timeout. The driver offers no access to its sockets, so they are found by their peer.
"""

import threading
from collections.abc import Iterator
from contextlib import contextmanager
from typing import NamedTuple

from bson import ObjectId
from pymongo import monitoring
from pymongo.server_description import ServerDescription

from meshflow.system.connections import reset_connections


class _Primary(NamedTuple):
    address: tuple[str, int | None]
    election: ObjectId


class FailoverListener(monitoring.ServerHeartbeatListener):
    """A listener for one client. The driver calls it in the threads that monitor the servers."""

    def __init__(self) -> None:
        self._in_use: dict[int, _Primary] = {}
        """By the ids of the threads that use them."""

    @contextmanager
    def using(self, server: ServerDescription) -> Iterator[None]:
        """If another server is elected during this block, all connections of this process to `server` are reset."""
        thread = threading.get_ident()
        if server.election_id is not None:
            self._in_use[thread] = _Primary(server.address, server.election_id)
        try:
            yield
        finally:
            self._in_use.pop(thread, None)

    def succeeded(self, event: monitoring.ServerHeartbeatSucceededEvent) -> None:
        """A server has told its state."""
        election = event.reply.election_id
        if election is None or not event.reply.is_writable:
            return
        for primary in set(self._in_use.copy().values()):
            host, port = primary.address
            if port is not None and primary.election < election and primary.address != event.connection_id:
                reset_connections(host, port)

    def started(self, event: monitoring.ServerHeartbeatStartedEvent) -> None:
        """Nothing to do."""

    def failed(self, event: monitoring.ServerHeartbeatFailedEvent) -> None:
        """Nothing to do, because a silent server may still be the only primary."""
