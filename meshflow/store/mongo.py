"""The store in MongoDB, for meshes of several hosts, or where MongoDB already exists.

Every request consists of conditional writes of single documents, which MongoDB performs atomically. There are no
transactions over several documents. A request with several writes has an order in which visible data is always complete
(the record of a new run is written last). If it is repeated, it completes the first try.

A batch writes to the primary without waiting, and ends with a *commit*: one conditional write of the marker
(`mongo_marker.py`), which waits for the disks of a majority. A simple batch needs no separate commit
(`mongo_autocommit.py`).

Invariants:
1. All operations of a batch go to one primary in one term (`mongo_connection.py`). So its commit makes durable all that
   it has written or read, and a failure leaves a beginning of its writes, as a crash would.
2. A batch that only reads sees only what a majority has, and all that was answered before the present term.
3. Where the terms cannot be seen, every write waits for the majority. If an answer depends on an earlier write (an
   entry already exists), the document is written once more (TOUCH), because that write may have no majority yet.
4. Inserting a document with an existing `_id` fails. This is the compare-and-set operation of the log, and needs no
   additional index.
5. No secret of the URL is in a name, a log line or an error.

The database must not be sharded, because these rules need a single sequence of writes.
"""

import threading
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, nullcontext
from itertools import islice
from typing import Any, TypeVar

import bson
from bson import ObjectId
from pymongo.client_session import ClientSession
from pymongo.database import Database

from meshflow.errors import StoreRefusal
from meshflow.protocol.requests import Answer, CreateDocument, Request
from meshflow.store.base import Asks
from meshflow.store.export import Item
from meshflow.store.mongo_autocommit import autocommit
from meshflow.store.mongo_collections import (
    MAX_DOCUMENT_BYTES,
    TABLES,
    Bson,
    Files,
    Table,
    make_indexes,
)
from meshflow.store.mongo_connection import Connection, Term
from meshflow.store.mongo_encoding import encode_tree
from meshflow.store.mongo_export import MongoExport
from meshflow.store.mongo_marker import Fence as Fence
from meshflow.store.mongo_marker import Marker
from meshflow.store.mongo_pipeline import MongoPipeline
from meshflow.store.mongo_requests import MongoRequests, is_read

_HEAD_BYTES = 1024
"""The room for the id and the time of a document."""
_LONGEST_FILE_ID = "x" * 50

_INDEXES_S = 1.0
"""The time, in seconds, that the first batch waits for the indexes. Usually they exist, or are created quickly. In a
large database without indexes, this takes longer."""

T = TypeVar("T")


def check_fits(item: Item) -> None:
    """Raises:
    StoreRefusal: MongoDB cannot keep this item of an export.
    """
    if not isinstance(item, CreateDocument):
        return
    size_bytes = len(bson.encode(encode_tree({**item.document, "tokens": [*item.tokens]}, lambda _: _LONGEST_FILE_ID)))
    if size_bytes > MAX_DOCUMENT_BYTES - _HEAD_BYTES:
        raise StoreRefusal(
            f"the data of run {item.run} have {size_bytes / 1e6:.0f} MB in small values, and MongoDB keeps 16 MB for "
            "a run; nothing was changed; remove that run with `meshflow gc`, or stay with the embedded store"
        )


class MongoStore:
    """Performs requests on a MongoDB database. It connects with the first batch, and again when necessary. `database`
    takes precedence over the database in the URL. `options` are options of pymongo, and take precedence, too. Without
    `keeps_id`, it goes on when the database is emptied or replaced.

    Raises:
        UsageError: the URL or an option is invalid.
        StoreUnavailable: the hosts of a mongodb+srv URL cannot be looked up.
    """

    def __init__(self, url: str, *, database: str | None = None, keeps_id: bool = True, **options: Any) -> None:
        self._connection = Connection(url, database, options)
        self._marker = Marker(self._connection, keeps_id=keeps_id)
        self._durable = self._requests_on(self._connection.durable)
        self._tentative = self._requests_on(self._connection.tentative)
        self._term: Term | None = None
        """The last term whose primary has caught up."""
        self._is_prepared = False

    def perform(self, requests: Sequence[Request]) -> list[Answer]:
        """Perform `requests` in order, and return the answers. Each request is atomic, but the batch is not.

        Raises:
            StoreUnavailable: MongoDB cannot be reached, has no majority, or has a fence.
            StoreError: the login or TLS failed, the database was emptied or replaced, or MongoDB refuses a request.
        """
        if all(map(is_read, requests)):
            return self._read(lambda: self._durable.perform(requests))
        return self.perform_asks([(requests, ())])[0]

    def perform_asks(self, asks: Asks) -> list[list[Answer]]:
        """The same for several lists of requests, each with the requests that may follow it (`effects.Ask`)."""
        return self._pinned(lambda term: self._write(asks, term))

    def identify(self) -> str:
        """The id of the store, which it gets now if it has none. This needs the right to write. Raises as `perform`."""
        self._pinned(lambda term: self._write_and_commit([], term))
        return self._marker.id

    def export(self) -> Iterator[Item]:
        """The whole store (`mongo_export.py`). Raises as `perform`."""
        client = self._connection.client
        with self._connection.translated_errors():
            has_snapshots = "setName" in client.admin.command("hello")
            with client.start_session(snapshot=True) if has_snapshots else nullcontext() as session:
                requests = self._requests_on(self._connection.durable, session)
                with self._pin():  # The first read chooses the moment of the snapshot.
                    requests.tables["runs"].read({})
                yield from MongoExport(requests).items(is_snapshot=has_snapshots)

    def fence(self) -> Fence | None:
        """What keeps the store from answering; None: nothing. Raises as `perform`."""
        with self._pin():
            return self._marker.fence()

    def set_fence(self, fence: Fence) -> bool:
        """From now on, answer no batch. A batch is answered only if there is no fence after its last write, so an
        export has all that was answered. False: another mover has set one. Raises as `perform`."""
        with self._connection.translated_errors():
            return self._marker.set_fence(fence)

    def remove_fence(self, mover: str) -> None:
        """Remove the fence of this mover. Raises as `perform`."""
        with self._connection.translated_errors():
            self._marker.remove_fence(mover)

    def close(self) -> None:
        """Close the connections."""
        self._connection.client.close()

    # --- for DataStore ---

    def server_info(self) -> dict[str, Any]:
        """Information from the server about itself (`buildInfo`). Raises as `perform`."""
        with self._connection.translated_errors():
            return self._connection.client.server_info()

    def has_document(self, workflow_id: str) -> bool:
        """Whether there is a document with this id.

        Raises:
            bson.errors.InvalidId: it is not the id of any document (Lightflow let this error through).
            StoreUnavailable, StoreError: as `perform`.
        """
        query = {"_id": ObjectId(workflow_id)}
        return self._read(lambda: self._durable.tables["workflow-data"].read(query) is not None)

    # --- parts ---

    def _pinned(self, perform: Callable[[Term | None], T]) -> T:
        """Perform one batch in one term."""

        def once() -> T:
            with self._pin() as term:
                return perform(term)

        return self._connection.through_stall(once)

    def _read(self, read: Callable[[], T]) -> T:
        def read_and_check(_: Term | None) -> T:
            found = read()
            self._marker.check()
            return found

        return self._pinned(read_and_check)

    def _write(self, asks: Asks, term: Term | None) -> list[list[Answer]]:
        requests = [request for first, then in asks for request in (*first, *then)]
        has_writes = not all(map(is_read, requests))
        done = autocommit(requests, self._durable, self._marker) if has_writes and self._is_prepared else []
        answers, rest = _divide(asks, done)
        if len(done) == len(requests):
            return answers
        return [early + late for early, late in zip(answers, self._write_and_commit(rest, term), strict=True)]

    def _write_and_commit(self, asks: Asks, term: Term | None) -> list[list[Answer]]:
        self._marker.check(creates=True)
        self._prepare()
        answers = (self._durable if term is None else self._tentative).perform_asks(asks)
        self._marker.commit()
        self._connection.confirm_pin()
        return answers

    @contextmanager
    def _pin(self) -> Iterator[Term | None]:
        """As `Connection.pin`, once the primary shows all that was answered before its term."""
        with self._connection.translated_errors(), self._connection.pin() as term:
            if term != self._term and term is not None and term.election is not None:
                self._marker.catch_up()
                self._term = term
            yield term

    def _requests_on(self, database: Database[Bson], snapshot: ClientSession | None = None) -> MongoRequests:
        guard = self._connection.check_pin
        tables = {name: Table(database[name], guard, snapshot) for name in TABLES}
        return MongoRequests(tables, Files(database, guard, snapshot), MongoPipeline(database, guard))

    def _prepare(self) -> None:
        def build() -> None:
            self._is_prepared = make_indexes(self._connection.durable, self._connection.name)

        if not self._is_prepared:
            self._is_prepared = True
            builder = threading.Thread(target=build, name="meshflow-indexes", daemon=True)
            builder.start()
            builder.join(_INDEXES_S)


def _divide(asks: Asks, done: Sequence[Answer]) -> tuple[list[list[Answer]], Asks]:
    """For each ask, its answers and its remaining requests. `done` answers the first requests of all asks."""
    remaining = iter(done)
    answers = []
    rest = []
    for requests, then in asks:
        own = list(islice(remaining, len(requests) + len(then)))
        answers.append(own)
        rest.append((requests[len(own) :], then[max(0, len(own) - len(requests)) :]))
    return answers, rest
