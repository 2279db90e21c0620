"""The operations that MeshFlow uses on the collections and files of a database, and their indexes.

Every write changes a single document and is atomic.
"""

import logging
import secrets
from collections.abc import Callable, Generator, Iterator, Sequence
from contextlib import contextmanager
from typing import Any, Literal, NamedTuple, TypeVar

import gridfs
import pymongo
from bson import ObjectId
from gridfs.errors import CorruptGridFile, NoFile
from pymongo.client_session import ClientSession
from pymongo.collection import Collection
from pymongo.database import Database
from pymongo.errors import (
    ConnectionFailure,
    DocumentTooLarge,
    DuplicateKeyError,
    OperationFailure,
    PyMongoError,
)

from meshflow.ids import RunId
from meshflow.store.mongo_errors import error_text
from meshflow.store.rules import LARGE_BYTES, first_bytes
from meshflow.store.values import Refusal

_LOG = logging.getLogger("meshflow.node")

T = TypeVar("T")

MAX_DOCUMENT_BYTES = 16 * 1024 * 1024

TABLES = ("runs", "log", "blobs", "output", "workflow-data", "nodes", "removals")

_INDEXES: dict[str, Sequence[Sequence[tuple[str, int]]]] = {
    "runs": [
        [("created_at", -1), ("_id", -1)],
        [("state", 1), ("created_at", -1)],
        [("parent", 1), ("created_at", -1), ("_id", -1)],
        [("workflow", 1), ("created_at", -1), ("_id", -1)],
        [("folders", 1), ("created_at", -1), ("_id", -1)],
    ],
    "fs.files": [[("workflow_id", 1)]],
}

_FILE_BATCH = 100

_MAX_IDS = 1000
"""In one query, which is a document too."""

TOO_LARGE = (10334, 17419, 17420)

Bson = dict[str, Any]
"""A document of MongoDB, or a part of one, a query or an update."""

TOUCH: Bson = {"$inc": {"writes": 1}}
"""An update that changes only a counter. When a majority has acknowledged it, the existing data is safe, too."""


class Write(NamedTuple):
    """A write that can be sent with others. It fails if it would insert an `_id` that exists, or update nothing."""

    table: str
    kind: Literal["insert", "put", "update"]
    """`put` replaces the document that matches the query, or else inserts."""
    query: Bson
    doc: Bson


def make_indexes(database: Database[Bson], store_name: str) -> bool:
    """Create the indexes, which takes minutes in a large database of Lightflow. Everything works without them. False:
    the connection has failed, so try again."""
    try:
        for name, indexes in _INDEXES.items():
            models = [pymongo.IndexModel(index) for index in indexes]
            try:
                # Otherwise a missing member would block the creation of the indexes.
                database[name].create_indexes(models, commitQuorum="majority")
            except OperationFailure:
                database[name].create_indexes(models)  # a server without a replica set has no quorum
    except ConnectionFailure:
        return False
    except PyMongoError as problem:
        _LOG.warning("indexes of %s cannot be made, so it will be slow: %s", store_name, error_text(problem))
    return True


def document_id(run: RunId) -> ObjectId | None:
    """The `_id` of the document of a run; None if the id of the run does not have the form of a workflow run id."""
    return ObjectId(run) if ObjectId.is_valid(run) else None


def _projection(names: Sequence[str]) -> dict[str, int]:
    return dict.fromkeys(names, 1) or {"_id": 1}


class Table:
    """A collection, which is read as of `snapshot`. `guard` is called before each write, and may raise. `fields` are
    the fields of returned documents; none: only `_id`."""

    def __init__(self, collection: Collection[Bson], guard: Callable[[], None], snapshot: ClientSession | None) -> None:
        self._collection, self._guard, self._snapshot = collection, guard, snapshot

    @property
    def _writer(self) -> Collection[Bson]:
        self._guard()
        return self._collection

    def insert(self, doc: Bson) -> bool:
        """Insert a document. Returns False if there is already one with this `_id`.

        Raises:
            Refusal: it is too large.
        """
        try:
            with _size_limit():
                self._writer.insert_one(doc)
        except DuplicateKeyError:
            return False
        return True

    def add(self, doc: Bson) -> None:
        """Insert a document if its `_id` does not exist yet, and otherwise touch the existing one."""
        fields = {name: value for name, value in doc.items() if name != "_id"}
        _upsert(lambda: self._writer.update_one({"_id": doc["_id"]}, {"$setOnInsert": fields, **TOUCH}, upsert=True))

    def put(self, doc: Bson, fields: Sequence[str] = ()) -> Bson | None:
        """Insert a document, or replace the one with the same `_id`. Returns the replaced one."""
        query, projection = {"_id": doc["_id"]}, _projection(fields)
        return _upsert(lambda: self._writer.find_one_and_replace(query, doc, projection, upsert=True))

    def update(self, query: Bson, update: Bson) -> bool:
        """Update one document that matches the query. Returns whether there is one.

        Raises:
            Refusal: the document would become too large.
        """
        with _size_limit():
            return self._writer.update_one(query, update).matched_count > 0

    def change(self, query: Bson, update: Bson, fields: Sequence[str] = ()) -> Bson | None:
        """As `update`, but returns the previous form of the document; None if there is none."""
        with _size_limit():
            return self._writer.find_one_and_update(query, update, _projection(fields))

    def read(self, query: Bson, fields: Sequence[str] = ()) -> Bson | None:
        """One document that matches the query."""
        return self._collection.find_one(query, _projection(fields), session=self._snapshot)

    def read_all(self, ids: Sequence[object], fields: Sequence[str] = ()) -> list[Bson]:
        """The documents with these ids, in any order. One command reads up to `_MAX_IDS` of them, or 16 MB."""
        docs: list[Bson] = []
        batch_size = _MAX_IDS + 1  # After a full batch, the driver would have to ask whether there is more.
        for start in range(0, len(ids), _MAX_IDS):
            query: Bson = {"_id": {"$in": list(ids[start : start + _MAX_IDS])}}
            cursor = self._collection.find(query, _projection(fields), batch_size=batch_size, session=self._snapshot)
            with cursor:
                docs += cursor
        return docs

    def find(
        self, query: Bson, sort: Sequence[tuple[str, int]] = (), limit: int = 0, fields: Sequence[str] | None = None
    ) -> Generator[Bson, None, None]:
        """All documents that match the query, in order. With `limit` 0, there is no limit. Without `fields`, the
        documents are complete."""
        projection = None if fields is None else _projection(fields)
        with self._collection.find(query, projection, 0, limit, sort=[*sort] or None, session=self._snapshot) as cursor:
            yield from cursor

    def remove(self, query: Bson) -> int:
        """Remove all documents that match the query. Returns their number."""
        return self._writer.delete_many(query).deleted_count


class Files:
    """Large values in GridFS; see `Table` for the arguments. Each belongs to a workflow run, which is its tag
    `workflow_id`, as in Lightflow. Its kind says which data refers to it."""

    def __init__(self, database: Database[Bson], guard: Callable[[], None], snapshot: ClientSession | None) -> None:
        self._guard, self._snapshot = guard, snapshot
        self._files, self._chunks = database["fs.files"], database["fs.chunks"]
        self._grid = gridfs.GridFS(database)

    def put(self, run: RunId, kind: str, data: bytes) -> str:
        """Store a file. Returns its id."""
        # With this id, the chunks of an incomplete file can be assigned to its run.
        reference = f"{run}:{kind}:{secrets.token_hex(8)}"
        self._guard()
        self._grid.put(data, _id=reference, workflow_id=run, kind=kind)
        return reference

    def get(self, reference: object) -> bytes | None:
        """The content of a file; None if it no longer exists."""
        try:
            return self._grid.get(reference, self._snapshot).read()
        except (NoFile, CorruptGridFile):  # The second error means that the file is being removed.
            return None

    def delete(self, references: Sequence[object]) -> None:
        """Remove files."""
        if references:
            self._guard()
            self._files.delete_many({"_id": {"$in": list(references)}})
            self._chunks.delete_many({"files_id": {"$in": list(references)}})

    def delete_all(self, run: RunId, kind: str) -> None:
        """Remove the files of one kind of a workflow run, including incomplete ones."""
        # Lightflow's files have no kind. They are values of documents.
        query: Bson = {"workflow_id": run, "kind": {"$in": [kind, None]}}
        self.delete([doc["_id"] for doc in self._files.find(query, _projection(()))])
        self._delete_chunks(f"{run}:{kind}:")

    def delete_some(self, run: RunId, max_bytes: int) -> list[int]:
        """Remove files of a workflow run with a total size of about `max_bytes`. Returns their sizes. If no files are
        left, this also removes the remains of incomplete files, and returns an empty list."""
        with self._files.find({"workflow_id": run}, _projection(["length"]), limit=_FILE_BATCH) as found:
            references, sizes = first_bytes(((doc["_id"], int(doc["length"])) for doc in found), max_bytes)
        self.delete(references)
        if not references:
            self._delete_chunks(f"{run}:")
        return sizes

    def delete_unfinished(self, before: float, after: str) -> str:
        """Remove incomplete files whose writing began before this time. A limited number of files is checked, beginning
        after the id `after`. Returns the last id, or an empty one if there was none."""
        query: Bson = {"files_id": {"$gt": after}, "n": 0}
        found = list(self._chunks.find(query, _projection(["files_id"]), sort=[("files_id", 1)], limit=_FILE_BATCH))
        ids = [chunk["files_id"] for chunk in found]
        finished = {doc["_id"]: None for doc in self._files.find({"_id": {"$in": ids}}, _projection(()))}
        orphans = [
            chunk["files_id"]
            for chunk in found
            if chunk["files_id"] not in finished and chunk["_id"].generation_time.timestamp() < before
        ]
        if orphans:
            self._guard()
            self._chunks.delete_many({"files_id": {"$in": orphans}})
        return ids[-1] if ids else ""

    def _delete_chunks(self, prefix: str) -> None:
        self._guard()
        self._chunks.delete_many({"files_id": {"$gte": prefix, "$lt": prefix[:-1] + ";"}})  # ";" follows ":"


def _upsert(write: Callable[[], T]) -> T:
    """If two upserts of one `_id` run at the same time, one inserts. The other finds the document when repeated."""
    try:
        return write()
    except DuplicateKeyError:
        return write()


@contextmanager
def _size_limit() -> Iterator[None]:
    try:
        yield
    except (DocumentTooLarge, OperationFailure) as problem:
        if isinstance(problem, OperationFailure) and problem.code not in TOO_LARGE:
            raise
        raise Refusal(
            "it would make a document larger than the 16 MB that MongoDB allows; only single arrays, objects and byte "
            f"strings above {LARGE_BYTES // 1024} kB are kept apart, so join small values into one, or use a file"
        ) from problem
