"""Closes an embedded store for good, when its content has moved to another store.

The mover holds the write lock while it copies. One commit then renames all tables and notes the new location. So if
the mover dies, either nothing has happened, or every read and write fails, also those of version 0.1.0.
"""

import sqlite3
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from pathlib import Path

from meshflow.protocol.structs import msgspec
from meshflow.store.base import BUSY_S
from meshflow.store.location import Location
from meshflow.store.sqlite_file import MOVED_VERSION, connect, store_error
from meshflow.store.sqlite_lock import WriteLock
from meshflow.store.value_files import ValueFiles


@contextmanager
def moving(path: Path) -> Iterator[Callable[[Location], None]]:
    """Within the block, all writers of the store wait. Yields the function that closes it.

    Raises:
        StoreUnavailable, StoreError: it cannot be opened or locked, or has moved.
    """

    def close(location: Location) -> None:
        for (table,) in connection.execute("SELECT name FROM sqlite_master WHERE type = 'table'").fetchall():
            if not table.startswith("sqlite_"):
                connection.execute(f'ALTER TABLE "{table}" RENAME TO "moved_{table}"')
        connection.execute("CREATE TABLE location (json BLOB NOT NULL)")
        connection.execute("INSERT INTO location VALUES (?)", (msgspec.json.encode(location),))
        connection.execute(f"PRAGMA user_version = {MOVED_VERSION}")
        connection.execute("COMMIT")
        ValueFiles(path).collect(())

    try:
        with WriteLock(path, BUSY_S).hold(), closing(connect(path, BUSY_S)) as connection:
            connection.execute("BEGIN IMMEDIATE")
            yield close
    except sqlite3.Error as problem:
        raise store_error(path, problem) from problem


def moved_to(path: Path) -> Location | None:
    """Where the content of a store has gone; None: nowhere, or the file cannot be read. If the mover could not remove
    the files of its values, this does."""
    try:
        with closing(sqlite3.connect(f"{path.absolute().as_uri()}?mode=rw", uri=True, timeout=0)) as connection:
            location = msgspec.json.decode(connection.execute("SELECT json FROM location").fetchone()[0], type=Location)
    except sqlite3.Error:
        return None
    ValueFiles(path).collect(())
    return location
