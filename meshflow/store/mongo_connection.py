"""The connection to MongoDB, and a pin that keeps a sequence of operations on one primary.

A server that loses its lead or its power loses the end of its writes, and never some in the middle. But the driver
follows an election or a restart without an error, so later writes of a sequence would survive earlier ones. With a pin,
such an operation fails before it is sent.
"""

import threading
import time
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager
from typing import Any, NamedTuple, TypeVar

import pymongo
from pymongo.errors import (
    AutoReconnect,
    ConfigurationError,
    ConnectionFailure,
    InvalidURI,
    NetworkTimeout,
    PyMongoError,
)
from pymongo.read_concern import ReadConcern
from pymongo.server_description import ServerDescription
from pymongo.write_concern import WriteConcern

from meshflow.errors import StoreUnavailable, UsageError
from meshflow.store.base import BUSY_S
from meshflow.store.mongo_collections import Bson
from meshflow.store.mongo_errors import translated_errors
from meshflow.store.mongo_failover import FailoverListener
from meshflow.store.mongo_url import DEFAULT_DATABASE, auth_source, options_of, redacted_url

MAJORITY_MS = 20_000
"""The longest wait for a majority."""

_OPTIONS: dict[str, Any] = {
    "serverSelectionTimeoutMS": 5_000,  # Callers repeat their batch through a longer election.
    "heartbeatFrequencyMS": 500,  # With the next one: a request to a silent primary is given up after 2.5 s.
    "connectTimeoutMS": 2_000,
    "socketTimeoutMS": 30_000,  # A server that hangs must not block its caller forever.
    "appName": "meshflow",
}
"""The options that apply unless the URL contains other values."""

_CANCELLED = "operation cancelled"
"""The driver's error for the operations that were under way when the server missed a heartbeat."""

T = TypeVar("T")


class Term(NamedTuple):
    """The time for which one process of a server has led without a break."""

    process: object
    election: object
    """None for a single server."""


class Connection:
    """A client of MongoDB, which connects when it is used. Arguments and errors are those of `MongoStore`."""

    def __init__(self, url: str, database: str | None, options: dict[str, Any]) -> None:
        self.name = redacted_url(url, database)
        self._auth_source = options.get("authSource") or auth_source(url)
        self._pinned = threading.local()
        self._has_answered = False
        given = options_of(url)
        options = {name: value for name, value in _OPTIONS.items() if name.lower() not in given} | options
        self._failover = FailoverListener()
        options["event_listeners"] = [*(options.get("event_listeners") or ()), self._failover]
        try:
            self.client: pymongo.MongoClient[Bson] = pymongo.MongoClient(url, server_selector=self._select, **options)
            self.durable = self.client.get_database(
                database or self.client.get_default_database(DEFAULT_DATABASE).name,
                read_preference=pymongo.ReadPreference.PRIMARY,
                write_concern=WriteConcern(w="majority", j=True, wtimeout=MAJORITY_MS),
                read_concern=ReadConcern("majority"),
            )
            """The database, of which only what a majority has on disk is read, and whose writes wait for that."""
        except OSError as problem:
            raise UsageError(
                f"a TLS file in the URL for {self.name} cannot be used: {problem}; check `tlsCAFile` and "
                "`tlsCertificateKeyFile`"
            ) from None
        except (PyMongoError, ValueError, TypeError) as problem:
            # The error is neither chained nor quoted, because its text may contain parts of a password that was not
            # escaped.
            if isinstance(problem, ConfigurationError) and not isinstance(problem, InvalidURI) and "+srv://" in url:
                raise StoreUnavailable(f"the hosts of {self.name} cannot be looked up in DNS") from None
            raise UsageError(
                f"the MongoDB URL for {self.name} is not valid: expected mongodb://user:password@host:port/database, "
                "with special characters in user and password as %XX, and options that pymongo knows"
            ) from None
        self.tentative = self.durable.with_options(write_concern=WriteConcern(w=1), read_concern=ReadConcern("local"))
        """The database as its primary has it. A later durable write under the same pin makes all of it durable."""

    def translated_errors(self) -> AbstractContextManager[None]:
        """Raise the errors of a store instead of those of pymongo."""
        return translated_errors(self.client, self.name, self._auth_source)

    def through_stall(self, perform: Callable[[], T]) -> T:
        """The result of `perform`, which is repeated for `BUSY_S` while the only server is silent. The driver gives up
        early, so that another server can take over; but a single one is most likely just busy."""
        give_up_at = time.monotonic() + BUSY_S
        while True:
            try:
                return perform()
            except StoreUnavailable as problem:
                if not self._is_stalled(problem.__cause__) or time.monotonic() >= give_up_at:
                    raise

    def _is_stalled(self, problem: BaseException | None) -> bool:
        servers = list(self.client.topology_description.server_descriptions().values())
        if not self._has_answered or len(servers) != 1 or not isinstance(problem, ConnectionFailure):
            return False
        return _CANCELLED in str(problem) or any(
            isinstance(each, NetworkTimeout) for each in (problem, servers[0].error)
        )

    @contextmanager
    def pin(self) -> Iterator[Term | None]:
        """Keep the operations of this thread in the present term. None: that is impossible, because a router or
        `directConnection` hides the elections."""
        server, self._has_answered = self._primary(), True
        is_visible = server.server_type_name == "Standalone" or self.client.topology_description.replica_set_name
        is_direct = self.client.options.direct_connection and server.replica_set_name
        self._pinned.term = term = _term_of(server) if is_visible and not is_direct else None
        try:
            with self._failover.using(server):
                yield term
        finally:
            self._pinned.term = None

    def check_pin(self) -> None:
        """Raise an error of pymongo if the driver knows of a later term. The driver does not ask `_select` about a
        single server, so this must precede each write."""
        if (term := getattr(self._pinned, "term", None)) is not None and term.election is None:
            self._select([self._primary()])

    def confirm_pin(self) -> None:
        """The same, but ask the server, because the driver's knowledge may lag."""
        if getattr(self._pinned, "term", None) is not None:
            hello = self.client.admin.command("hello")
            self._expect(Term(hello.get("topologyVersion", {}).get("processId"), hello.get("electionId")))

    def _primary(self) -> ServerDescription:
        while True:
            topology = self.client.topology_description
            for server in topology.known_servers:
                if server.is_writable or topology.topology_type_name == "Single":
                    return server
            self.client.admin.command("ping")  # This waits for a primary.

    def _select(self, servers: list[ServerDescription]) -> list[ServerDescription]:
        """The driver calls this before each operation on a replica set, also when it repeats one."""
        for server in servers:
            self._expect(_term_of(server))
        return servers

    def _expect(self, term: Term) -> None:
        if getattr(self._pinned, "term", None) not in (None, term):
            raise AutoReconnect("its primary has changed or was restarted in the middle of a batch")


def _term_of(server: ServerDescription) -> Term:
    return Term((server.topology_version or {}).get("processId"), server.election_id)
