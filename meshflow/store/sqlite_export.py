"""Reads all of an embedded store (`export.py`)."""

import sqlite3
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from typing import Any

from meshflow.errors import PeerError, StoreError
from meshflow.ids import NodeId, RunId, workflow_of
from meshflow.protocol import wire
from meshflow.protocol.records import Batch
from meshflow.protocol.requests import Append, RegisterNode, WriteOutput
from meshflow.store.base import BUSY_S
from meshflow.store.export import Item, creations
from meshflow.store.rules import PROGRESS
from meshflow.store.sqlite import record_of
from meshflow.store.sqlite_blobs import SqliteBlobs
from meshflow.store.sqlite_document import SqliteDocuments
from meshflow.store.sqlite_file import connect, store_error
from meshflow.store.value_files import ValueFiles


def export_file(path: Path) -> Iterator[Item]:
    """The store at `path` as it is now. Writers do not wait for this.

    Raises:
        StoreUnavailable, StoreError: it cannot be read.
    """
    files = ValueFiles(path)
    try:
        with closing(connect(path, BUSY_S)) as connection, files.kept():
            connection.execute("BEGIN")
            yield from _items(connection, files)
    except sqlite3.Error as problem:
        raise store_error(path, problem) from problem
    except (PeerError, OSError) as problem:
        raise StoreError(f"the store {path} contains data that cannot be read: {problem}") from problem


def _items(connection: sqlite3.Connection, files: ValueFiles) -> Iterator[Item]:
    statement = "SELECT run FROM removals WHERE kind = 'all' AND run NOT IN (SELECT run FROM runs)"
    removed = {run for (run,) in connection.execute(statement)}

    def rows(columns: str, table: str) -> Iterator[tuple[Any, ...]]:
        found = connection.execute(f"SELECT run, {columns} FROM {table}")
        return (row for row in found if workflow_of(row[0]) not in removed)

    yield from (Append(wire.decode(Batch, batch)) for _, batch in rows("batch", "log"))
    yield from (each for each in SqliteBlobs(connection, files).export() if each.run not in removed)
    documents = SqliteDocuments(connection)
    yield from (documents.export(RunId(run)) for run, _ in rows("1", "documents"))
    yield from (WriteOutput(*row) for row in rows("task, attempt, stream, offset, data, at", "output"))
    for node, *more in connection.execute("SELECT node, address, seen_at, name FROM nodes"):
        yield RegisterNode(NodeId(node), *more)
    yield from creations(record_of(*row[1:]) for row in rows(f"created, {', '.join(PROGRESS)}", "runs"))
