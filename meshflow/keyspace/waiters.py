"""The clients that wait for keys, and their time limits."""

import heapq
from collections.abc import Iterator
from itertools import count

from meshflow.keyspace.client import Client
from meshflow.keyspace.database import Database
from meshflow.keyspace.replies import Wait


class WaitingClients:
    """The clients with waiting commands, by key, in order of arrival."""

    def __init__(self) -> None:
        self.ready: dict[tuple[Database, bytes], None] = {}
        """The changed keys for which clients wait. The code that serves the clients empties this."""
        self._by_key: dict[tuple[Database, bytes], dict[Client, None]] = {}
        self._deadlines: list[tuple[float, int, Client, Wait]] = []
        self._number = count()

    def key_written(self, database: Database, key: bytes) -> None:
        """A key for which clients wait was changed."""
        self.ready[database, key] = None

    def add(self, client: Client, wait: Wait, now_ms: int) -> None:
        """Let `client` wait, beginning at `now_ms`."""
        client.waiting = wait
        for key in wait.keys:
            self._by_key.setdefault((client.database, key), {})[client] = None
            client.database.listen(key, self)
        if wait.timeout_s:
            heapq.heappush(self._deadlines, (now_ms + wait.timeout_s * 1000, next(self._number), client, wait))

    def drop(self, client: Client) -> None:
        """End the waiting of `client`, if it is waiting."""
        for key in dict.fromkeys(client.waiting.keys if client.waiting else ()):
            clients = self._by_key[client.database, key]
            del clients[client]
            if not clients:
                del self._by_key[client.database, key]
                client.database.unlisten(key, self)
        client.waiting = None

    def of(self, database: Database, key: bytes) -> list[Client]:
        """The clients that wait for `key`, the first one first."""
        return list(self._by_key.get((database, key), ()))

    def overdue(self, now_ms: int) -> Iterator[Client]:
        """The clients whose waiting time is over. Each must be removed before the next one is read."""
        while self.next_at_ms() <= now_ms:
            yield heapq.heappop(self._deadlines)[2]

    def next_at_ms(self) -> float:
        """The next time at which a waiting time ends; infinite if there is none."""
        while self._deadlines and self._deadlines[0][2].waiting is not self._deadlines[0][3]:
            heapq.heappop(self._deadlines)
        return self._deadlines[0][0] if self._deadlines else float("inf")
