"""Sends writes to MongoDB in few commands, in their order: from version 8 on in one, before that in one for each change
of the collection. Each command makes all members of a replica set work, so their number matters more than their size.
"""

from collections.abc import Callable, Sequence
from itertools import groupby, takewhile
from typing import Any

import bson
from pymongo import InsertOne, ReplaceOne, UpdateOne
from pymongo.database import Database
from pymongo.errors import BulkWriteError, ClientBulkWriteException, InvalidOperation, OperationFailure

from meshflow.store.mongo_collections import MAX_DOCUMENT_BYTES, TOO_LARGE, Bson, Write
from meshflow.store.mongo_errors import write_concern_errors, write_errors

_NO_INSERT: Bson = {"$setOnInsert": {"_id": []}}
"""MongoDB goes on after an update that matches nothing. As an upsert with this impossible id, it fails instead."""

_FAILED = (11000, 53, 66, *TOO_LARGE)
"""The errors of a `Write` that fails: its id exists, is impossible or would change, or its document is too large."""

_NOT_SUPPORTED = (59, 115)


class MongoPipeline:
    """Sends many writes in few commands. `guard` is as for a `Table`."""

    def __init__(self, database: Database[Bson], guard: Callable[[], None]) -> None:
        self._database, self._guard = database, guard
        self.spans_collections = True
        """Whether a command may write to several collections. False once the server has refused such a command."""

    def write(self, writes: Sequence[Write]) -> int:
        """Perform writes in order, until one fails or is too large. Returns the number of those before it."""
        fitting = list(takewhile(_fits, writes))
        groups = [list(group) for _, group in groupby(fitting, key=lambda each: each.table)]
        if len(groups) > 1 and (count := self._send_across_collections(fitting)) is not None:
            return count
        count = 0
        for group in groups:
            count += (written := self._send(self._to_collection, group))
            if written < len(group):
                break
        return count

    def write_at_once(self, writes: Sequence[Write]) -> int:
        """As `write`, with one command. Nothing is sent if a write is too large, or if the server lacks the command."""
        if not all(map(_fits, writes)):
            return 0
        return self._send_across_collections(writes) or 0

    def _send_across_collections(self, writes: Sequence[Write]) -> int | None:
        """None: the server cannot do that."""
        if not self.spans_collections:
            return None
        try:
            return self._send(self._to_database, writes)
        except (InvalidOperation, OperationFailure) as problem:
            if isinstance(problem, OperationFailure) and problem.code not in _NOT_SUPPORTED:
                raise
            self.spans_collections = False
            return None

    def _send(self, send: Callable[[Sequence[Write]], None], writes: Sequence[Write]) -> int:
        self._guard()
        try:
            send(writes)
        except (BulkWriteError, ClientBulkWriteException) as problem:
            if isinstance(cause := getattr(problem, "error", None), Exception):  # The whole command has failed.
                raise cause from None
            errors = write_errors(problem)
            if not errors or errors[0]["code"] not in _FAILED or write_concern_errors(problem):
                raise
            return int(errors[0]["index" if isinstance(problem, BulkWriteError) else "idx"])
        return len(writes)

    def _to_collection(self, writes: Sequence[Write]) -> None:
        self._database[writes[0].table].bulk_write([_statement(each) for each in writes])

    def _to_database(self, writes: Sequence[Write]) -> None:
        statements = [_statement(each, f"{self._database.name}.{each.table}") for each in writes]
        self._database.client.bulk_write(statements, write_concern=self._database.write_concern)


def _fits(write: Write) -> bool:
    return len(bson.encode(write._asdict())) <= MAX_DOCUMENT_BYTES


def _statement(write: Write, namespace: str | None = None) -> Any:
    match write.kind:
        case "insert":
            return InsertOne(write.doc, namespace=namespace)
        case "put":
            return ReplaceOne(write.query, write.doc, upsert=True, namespace=namespace)
        case "update":
            return UpdateOne(write.query, write.doc | _NO_INSERT, upsert=True, namespace=namespace)
