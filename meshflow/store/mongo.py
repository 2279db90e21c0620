"""The store in MongoDB, for meshes of several hosts, or where MongoDB already exists.

Every request consists of conditional writes of single documents, which MongoDB performs atomically. There are no
transactions over several documents. A request with several writes has an order in which visible data is always complete
(the record of a new run is written last). If it is repeated, it completes the first try.

Invariants:
1. A write is answered after a majority has acknowledged it, with journal. Reads return only such writes.
2. If an answer depends on an earlier write (an entry already exists), the document is written once more (TOUCH),
   because the earlier write may not have reached a majority yet. So no failover invalidates an answer.
3. Inserting a document with an existing `_id` fails. This is the compare-and-set operation of the log, and needs no
   additional index.
4. No secret of the URL is in a name, a log line or an error.

The database must not be sharded, because rule 2 needs a single sequence of writes.
"""

import logging
import secrets
import threading
from collections.abc import Generator, Iterator, Sequence
from contextlib import contextmanager, nullcontext, suppress
from typing import Any

import bson
import gridfs
import pymongo
from bson import ObjectId
from bson.errors import BSONError
from gridfs.errors import CorruptGridFile, NoFile
from pymongo.client_session import ClientSession
from pymongo.collection import Collection
from pymongo.database import Database
from pymongo.errors import (
    BulkWriteError,
    ConfigurationError,
    ConnectionFailure,
    DocumentTooLarge,
    DuplicateKeyError,
    InvalidURI,
    OperationFailure,
    PyMongoError,
    WriteConcernError,
)
from pymongo.read_concern import ReadConcern
from pymongo.write_concern import WriteConcern

from meshflow.errors import PeerError, StoreError, StoreRefusal, StoreUnavailable, UsageError
from meshflow.ids import RunId
from meshflow.protocol.requests import Answer, CreateDocument, Request
from meshflow.protocol.structs import Struct
from meshflow.store.base import NO_PRIMARY
from meshflow.store.document import new_section
from meshflow.store.export import Item
from meshflow.store.mongo_encoding import encode_tree
from meshflow.store.mongo_export import MongoExport
from meshflow.store.mongo_requests import MongoRequests
from meshflow.store.mongo_table import TOUCH, Bson
from meshflow.store.mongo_url import DEFAULT_DATABASE, options_of, redacted_url
from meshflow.store.values import Refusal

_LOG = logging.getLogger("meshflow.node")

_OPTIONS: dict[str, Any] = {
    "serverSelectionTimeoutMS": 5_000,  # Callers repeat their batch through a longer election.
    "heartbeatFrequencyMS": 500,  # With the next one: a request to a silent primary is given up after 2.5 s.
    "connectTimeoutMS": 2_000,
    "socketTimeoutMS": 30_000,  # A server that hangs must not block its caller forever.
    "appName": "meshflow",
}
"""The options that apply unless the URL contains other values."""

_MAJORITY = WriteConcern(w="majority", j=True, wtimeout=20_000)

_INDEXES: dict[str, Sequence[Sequence[tuple[str, int]]]] = {
    "runs": [
        [("created_at", -1), ("_id", -1)],
        [("state", 1), ("created_at", -1)],
        [("parent", 1), ("created_at", -1), ("_id", -1)],
        [("workflow", 1), ("created_at", -1), ("_id", -1)],
    ],
    "fs.files": [[("workflow_id", 1)]],
}
_TABLES = ("runs", "log", "blobs", "output", "workflow-data", "nodes", "removals")

_FENCES = "fences"

_MAX_DOCUMENT_BYTES = 16 * 1024 * 1024 - 1024
"""MongoDB's limit, less the room for the id and the time of a document."""
_LONGEST_FILE_ID = "x" * 50

_FILE_BATCH = 100

_INDEXES_S = 1.0
"""The time, in seconds, that the first batch waits for the indexes. Usually they exist, or are created quickly. In a
large database without indexes, this takes longer."""

_DUPLICATE, _LOGIN_FAILED, _UNAUTHORIZED = 11000, 18, 13
_TOO_LARGE = (10334, 17419, 17420)
_TRANSIENT = (6, 7, 50, 64, 89, 91, 100, 112, 134, 189, 262, 9001, 10058, 10107, 11600, 11602, 13435, 13436, 14031)
"""The errors of a server that steps down, shuts down, is too slow, or has too few members or a full disk. They are
temporary."""


class Fence(Struct):
    """The note that the content of a store is being moved to another one, or has been."""

    mover: str
    reason: str


def check_fits(item: Item) -> None:
    """Raises:
    StoreRefusal: MongoDB cannot keep this item of an export.
    """
    if not isinstance(item, CreateDocument):
        return
    size_bytes = len(bson.encode(encode_tree({**item.document, "tokens": [*item.tokens]}, lambda _: _LONGEST_FILE_ID)))
    if size_bytes > _MAX_DOCUMENT_BYTES:
        raise StoreRefusal(
            f"the data of run {item.run} have {size_bytes / 1e6:.0f} MB in small values, and MongoDB keeps 16 MB for "
            "a run; nothing was changed; remove that run with `meshflow gc`, or stay with the embedded store"
        )


class MongoStore:
    """Performs requests on a MongoDB database. It connects with the first batch, and again when necessary. `database`
    takes precedence over the database in the URL. `options` are options of pymongo, and take precedence, too.
    `is_movable`: the store may get a `Fence`.

    Raises:
        UsageError: the URL or an option is invalid.
        StoreUnavailable: the hosts of a mongodb+srv URL cannot be looked up.
    """

    def __init__(self, url: str, *, database: str | None = None, is_movable: bool = False, **options: Any) -> None:
        self._name = redacted_url(url, database)
        self._is_movable = is_movable
        given = options_of(url)
        defaults = {name: value for name, value in _OPTIONS.items() if name.lower() not in given}
        try:
            self._client: pymongo.MongoClient[Bson] = pymongo.MongoClient(url, **(defaults | options))
            self._database = self._client.get_database(
                database or self._client.get_default_database(DEFAULT_DATABASE).name,
                read_preference=pymongo.ReadPreference.PRIMARY,
                write_concern=_MAJORITY,
                read_concern=ReadConcern("majority"),
            )
        except (PyMongoError, ValueError, TypeError) as problem:
            # The error is neither chained nor quoted, because its text may contain parts of a password that was not
            # escaped.
            if isinstance(problem, ConfigurationError) and not isinstance(problem, InvalidURI) and "+srv://" in url:
                raise StoreUnavailable(f"the hosts of {self._name} cannot be looked up in DNS") from None
            raise UsageError(
                f"the MongoDB URL for {self._name} is not valid: expected mongodb://user:password@host:port/database, "
                "with special characters in user and password as %XX, and options that pymongo knows"
            ) from None
        self._is_prepared = False
        tables = {name: _Collection(self._database[name]) for name in _TABLES}
        self._documents = tables["workflow-data"]
        self._requests = MongoRequests(tables, _GridFiles(self._database), _document_id)

    def perform(self, requests: Sequence[Request]) -> list[Answer]:
        """Perform `requests` in order, and return the answers. Each request is atomic, but the batch is not.

        Raises:
            StoreUnavailable: MongoDB cannot be reached, or has no majority.
            StoreError: the login failed, or MongoDB refuses a request.
        """
        with self._translated_errors():
            self._prepare()
            answers = self._requests.perform(requests)
            if self._is_movable and (fence := self.fence()):
                raise StoreUnavailable(fence.reason)
            return answers

    def export(self) -> Iterator[Item]:
        """The whole store (`mongo_export.py`). Raises as `perform`."""
        with self._translated_errors():
            has_snapshots = "setName" in self._client.admin.command("hello")
            with self._client.start_session(snapshot=True) if has_snapshots else nullcontext() as session:
                tables = {name: _Collection(self._database[name], session) for name in _TABLES}
                requests = MongoRequests(tables, _GridFiles(self._database, session), _document_id)
                yield from MongoExport(tables, requests).items(is_snapshot=has_snapshots)

    def fence(self) -> Fence | None:
        """What keeps a movable store from answering; None: nothing. Raises as `perform`."""
        with self._translated_errors():
            doc = self._database[_FENCES].find_one()
        return None if doc is None else Fence(doc["mover"], doc["reason"])

    def set_fence(self, fence: Fence) -> bool:
        """From now on, answer no batch. A batch is answered only if there is no fence after its last write, so an
        export has all that was answered. False: another mover has set one. Raises as `perform`."""
        with self._translated_errors(), suppress(DuplicateKeyError):
            own = {"_id": "fence", "mover": fence.mover}
            self._database[_FENCES].update_one(own, {"$set": {"reason": fence.reason}, **TOUCH}, upsert=True)
            return True
        return False

    def remove_fence(self, mover: str) -> None:
        """Remove the fence of this mover. Raises as `perform`."""
        with self._translated_errors():
            self._database[_FENCES].delete_one({"mover": mover})

    def close(self) -> None:
        """Close the connections."""
        self._client.close()

    # --- for DataStore ---

    def server_info(self) -> dict[str, Any]:
        """Information from the server about itself (`buildInfo`).

        Raises:
            StoreUnavailable, StoreError: as `perform`.
        """
        try:
            return self._client.server_info()
        except PyMongoError as problem:
            raise self._error(problem) from problem

    def has_document(self, workflow_id: str) -> bool:
        """Whether there is a document with this id.

        Raises:
            bson.errors.InvalidId: it is not the id of any document (Lightflow let this error through).
            StoreUnavailable, StoreError: as `perform`.
        """
        try:
            return self._documents.read({"_id": ObjectId(workflow_id)}) is not None
        except PyMongoError as problem:
            raise self._error(problem) from problem

    def add_document(self, workflow_id: str, meta: dict[str, Any]) -> None:
        """Create a document without a run, unless one with this id exists. The id must have 24 hex digits.

        Raises:
            UsageError: `meta` contains a value that is not native.
            StoreUnavailable, StoreError: as `perform`.
        """
        try:
            sections = {"meta": new_section(meta, "meta"), "data": {}}
            self._requests.documents.create(RunId(workflow_id), sections)
        except Refusal as problem:
            raise UsageError(str(problem)) from problem
        except PyMongoError as problem:
            raise self._error(problem) from problem

    # --- parts ---

    @contextmanager
    def _translated_errors(self) -> Iterator[None]:
        try:
            yield
        except PyMongoError as problem:
            raise self._error(problem) from problem
        except (BSONError, UnicodeError, OverflowError) as problem:
            raise StoreRefusal(f"{self._name} cannot save these data: {problem}") from problem
        except PeerError as problem:
            raise StoreRefusal(
                f"{self._name} contains data that cannot be read ({problem}); it was written by a later "
                "MeshFlow, or is damaged; upgrade, or restore it from a backup"
            ) from problem

    def _prepare(self) -> None:
        if not self._is_prepared:
            self._is_prepared = True
            builder = threading.Thread(target=self._make_indexes, name="meshflow-indexes", daemon=True)
            builder.start()
            builder.join(_INDEXES_S)

    def _make_indexes(self) -> None:
        """Create the indexes. This runs in a separate thread, because it takes minutes in a large database of
        Lightflow, and everything works without indexes."""
        try:
            for name, indexes in _INDEXES.items():
                models = [pymongo.IndexModel(index) for index in indexes]
                try:
                    # Otherwise a missing member would block the creation of the indexes.
                    self._database[name].create_indexes(models, commitQuorum="majority")
                except OperationFailure:
                    self._database[name].create_indexes(models)  # a server without a replica set has no quorum
        except ConnectionFailure:
            self._is_prepared = False  # The next batch tries again.
        except PyMongoError as problem:
            _LOG.warning("indexes of %s cannot be made, so it will be slow: %s", self._name, _text(problem))

    def _error(self, problem: PyMongoError) -> StoreError:
        """The error of the store that corresponds to an error of pymongo."""
        text = _text(problem)
        if self._client.topology_description.replica_set_name:
            text += f"; {NO_PRIMARY}"
        if isinstance(problem, ConnectionFailure):
            return StoreUnavailable(f"{self._name} cannot be reached: {text}")
        code = problem.code if isinstance(problem, OperationFailure) else None
        codes = {code, *(error.get("code") for error in _write_errors(problem))}
        if code == _LOGIN_FAILED:
            return StoreError(f"{self._name} refuses the user name or the password; check `store.url`")
        if code == _UNAUTHORIZED:
            return StoreError(
                f"{self._name} does not allow this user what a store needs (role readWrite): {_text(problem)}"
            )
        if (
            not codes.isdisjoint(_TRANSIENT)
            or problem.has_error_label("RetryableWriteError")
            or _write_concern_errors(problem)
        ):
            return StoreUnavailable(f"{self._name} cannot do its work now: {text}")
        return StoreError(f"{self._name} refused a request: {_text(problem)}")


def _text(problem: PyMongoError) -> str:
    """The message of an error, without the description of the cluster and the raw reply that pymongo adds."""
    if isinstance(problem, BulkWriteError):
        errors = _write_concern_errors(problem) or _write_errors(problem)
        return "; ".join(str(error.get("errmsg")) for error in errors[:3])
    return str(problem).partition(", Topology Description")[0].partition(", full error")[0]


def _write_errors(problem: PyMongoError) -> list[Bson]:
    """The errors of the single writes of a batch."""
    return list(problem.details.get("writeErrors", [])) if isinstance(problem, BulkWriteError) else []


def _write_concern_errors(problem: PyMongoError) -> list[Any]:
    """The reason why writes were applied but not acknowledged in the required way; empty if there is another
    problem."""
    if isinstance(problem, BulkWriteError):
        return list(problem.details.get("writeConcernErrors", []))
    return [problem] if isinstance(problem, WriteConcernError) else []


def _document_id(run: RunId) -> ObjectId | None:
    return ObjectId(run) if ObjectId.is_valid(run) else None


def _projection(names: Sequence[str]) -> dict[str, int]:
    return dict.fromkeys(names, 1) or {"_id": 1}


class _Collection:
    """A collection of MongoDB as a `Table`."""

    def __init__(self, collection: Collection[Bson], snapshot: ClientSession | None = None) -> None:
        self._collection = collection
        self._snapshot = snapshot

    def insert(self, doc: Bson) -> bool:
        try:
            self._collection.insert_one(doc)
        except DuplicateKeyError:
            return False
        except (DocumentTooLarge, OperationFailure) as problem:
            _refuse_if_too_large(problem)
            raise
        return True

    def insert_all(self, docs: Sequence[Bson]) -> int:
        if not docs:
            return 0
        try:
            self._collection.insert_many(docs, ordered=True)
        except BulkWriteError as problem:
            if _first_error(problem)["code"] != _DUPLICATE:
                raise
            return int(_first_error(problem)["index"])
        return len(docs)

    def add_all(self, docs: Sequence[Bson]) -> None:
        statements = [
            pymongo.UpdateOne(
                {"_id": doc["_id"]},
                {"$setOnInsert": {name: value for name, value in doc.items() if name != "_id"}, **TOUCH},
                upsert=True,
            )
            for doc in docs
        ]
        self._write(statements)

    def put_all(self, docs: Sequence[Bson]) -> None:
        self._write([pymongo.ReplaceOne({"_id": doc["_id"]}, doc, upsert=True) for doc in docs])

    def _write(self, statements: Sequence[pymongo.UpdateOne | pymongo.ReplaceOne[Bson]]) -> None:
        if not statements:
            return
        try:
            self._collection.bulk_write(statements, ordered=False)
        except BulkWriteError as problem:
            # If two upserts of one `_id` run at the same time, one of them inserts. The other one finds the document
            # when it is repeated.
            if _first_error(problem)["code"] != _DUPLICATE:
                raise
            self._collection.bulk_write(statements, ordered=False)

    def put(self, doc: Bson, fields: Sequence[str] = ()) -> Bson | None:
        query, projection = {"_id": doc["_id"]}, _projection(fields)
        try:
            return self._collection.find_one_and_replace(query, doc, projection, upsert=True)
        except DuplicateKeyError:  # as in _write
            return self._collection.find_one_and_replace(query, doc, projection, upsert=True)

    def change(self, query: Bson, update: Bson, fields: Sequence[str] = ()) -> Bson | None:
        try:
            return self._collection.find_one_and_update(query, update, _projection(fields))
        except (DocumentTooLarge, OperationFailure) as problem:
            _refuse_if_too_large(problem)
            raise

    def read(self, query: Bson, fields: Sequence[str] = ()) -> Bson | None:
        return self._collection.find_one(query, _projection(fields), session=self._snapshot)

    def find(
        self, query: Bson, sort: Sequence[tuple[str, int]] = (), limit: int = 0, fields: Sequence[str] | None = None
    ) -> Generator[Bson, None, None]:
        projection = None if fields is None else _projection(fields)
        with self._collection.find(query, projection, 0, limit, sort=[*sort] or None, session=self._snapshot) as cursor:
            yield from cursor

    def remove(self, query: Bson) -> int:
        return self._collection.delete_many(query).deleted_count


class _GridFiles:
    """GridFS as `Files`. Files have the tag `workflow_id`, as in Lightflow."""

    def __init__(self, database: Database[Bson], snapshot: ClientSession | None = None) -> None:
        self._snapshot = snapshot
        self._files, self._chunks = database["fs.files"], database["fs.chunks"]
        self._grid = gridfs.GridFS(database)

    def put(self, run: RunId, kind: str, data: bytes) -> str:
        # With this id, the chunks of an incomplete file can be assigned to its run.
        reference = f"{run}:{kind}:{secrets.token_hex(8)}"
        self._grid.put(data, _id=reference, workflow_id=run, kind=kind)
        return reference

    def get(self, reference: object) -> bytes | None:
        try:
            return self._grid.get(reference, self._snapshot).read()
        except (NoFile, CorruptGridFile):  # The second error means that the file is being removed.
            return None

    def delete(self, references: Sequence[object]) -> None:
        if references:
            self._files.delete_many({"_id": {"$in": list(references)}})
            self._chunks.delete_many({"files_id": {"$in": list(references)}})

    def delete_all(self, run: RunId, kind: str) -> None:
        # Lightflow's files have no kind. They are values of documents.
        query: Bson = {"workflow_id": run, "kind": {"$in": [kind, None]}}
        self.delete([doc["_id"] for doc in self._files.find(query, _projection(()))])
        self._delete_chunks(f"{run}:{kind}:")

    def delete_some(self, run: RunId, max_bytes: int) -> list[int]:
        sizes: list[int] = []
        references: list[object] = []
        with self._files.find({"workflow_id": run}, _projection(["length"]), limit=_FILE_BATCH) as found:
            for doc in found:
                references.append(doc["_id"])
                sizes.append(int(doc["length"]))
                if sum(sizes) >= max_bytes:
                    break
        self.delete(references)
        if not references:
            self._delete_chunks(f"{run}:")
        return sizes

    def delete_unfinished(self, before: float, after: str) -> str:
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
            self._chunks.delete_many({"files_id": {"$in": orphans}})
        return ids[-1] if ids else ""

    def _delete_chunks(self, prefix: str) -> None:
        self._chunks.delete_many({"files_id": {"$gte": prefix, "$lt": prefix[:-1] + ";"}})  # ";" follows ":"

    def is_reference(self, value: object) -> bool:
        return isinstance(value, ObjectId)


def _first_error(problem: BulkWriteError) -> Bson:
    """The first write that failed. If writes were not acknowledged in the required way, this raises the error again."""
    errors = _write_errors(problem)
    if not errors or _write_concern_errors(problem):
        raise problem
    return errors[0]


def _refuse_if_too_large(problem: Exception) -> None:
    if isinstance(problem, DocumentTooLarge) or (isinstance(problem, OperationFailure) and problem.code in _TOO_LARGE):
        raise Refusal(
            "it would make a document larger than the 16 MB that MongoDB allows; store large values as bytes, pickled, "
            "or in a file of their own"
        ) from problem
