"""The file of the embedded store: opening it, its schema, and the meaning of its errors.

Invariants:
1. A commit is on the disk when it returns, because SQLite syncs the write-ahead log at every commit
   (`synchronous=FULL`).
2. A file of another program, a damaged file, or a file of a later MeshFlow is refused and not changed.
3. The version of the schema is `PRAGMA user_version`. It only increases, by one migration at a time, in one
   transaction.
4. The columns `start_at` and `reach` do not count as a version, so that older nodes can share the file. These leave
   them as they are, which only makes a run count as due, and a node as well connected.
"""

import os
import sqlite3
import time
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any

from meshflow.errors import PeerError, StoreError, StoreFull, StoreUnavailable
from meshflow.protocol import wire
from meshflow.protocol.records import RunRecord
from meshflow.protocol.requests import Reach
from meshflow.store.host_file import check_host
from meshflow.store.lock_holder import describe_lock_holders
from meshflow.store.rules import OPEN_STATES
from meshflow.store.sqlite_lock import check_locks
from meshflow.store.value_files import ValueFiles

_APPLICATION_ID = 0x4D455346  # "MESF"; distinguishes a store from the files of other programs

IS_OPEN = "state IN ({})".format(", ".join(f"'{state}'" for state in OPEN_STATES))
"""The condition for rows of `runs` that have not ended."""

DUE_AT = "CASE WHEN owner IS NULL AND stop = 'none' THEN coalesce(start_at, 0) ELSE 0 END"
"""The time from which nodes must look at an open run (see `rules.is_waiting`)."""

MIGRATIONS: tuple[tuple[str, ...], ...] = (
    (
        "CREATE TABLE runs (run TEXT PRIMARY KEY, parent TEXT, workflow TEXT NOT NULL, created_at REAL NOT NULL,"
        " created BLOB NOT NULL, state TEXT NOT NULL, reason TEXT NOT NULL, stop TEXT NOT NULL,"
        " stop_reason TEXT NOT NULL, owner TEXT, epoch INTEGER NOT NULL, started_at REAL, ended_at REAL,"
        " total INTEGER NOT NULL, done INTEGER NOT NULL) WITHOUT ROWID",
        "CREATE INDEX runs_by_age ON runs (created_at, run)",
        "CREATE INDEX runs_by_parent ON runs (parent, created_at, run)",
        "CREATE INDEX runs_by_workflow ON runs (workflow, created_at, run)",
        f"CREATE INDEX runs_open ON runs (created_at, run) WHERE {IS_OPEN}",
        "CREATE TABLE log (run TEXT NOT NULL, seq INTEGER NOT NULL, batch BLOB NOT NULL, PRIMARY KEY (run, seq))",
        "CREATE TABLE blobs (run TEXT NOT NULL, key TEXT NOT NULL, data BLOB NOT NULL, PRIMARY KEY (run, key))",
        "CREATE TABLE documents (run TEXT PRIMARY KEY) WITHOUT ROWID",
        "CREATE TABLE fields (run TEXT NOT NULL, section TEXT NOT NULL, key TEXT NOT NULL, value BLOB NOT NULL,"
        " PRIMARY KEY (run, section, key))",
        "CREATE TABLE large_values (id INTEGER PRIMARY KEY, run TEXT NOT NULL, data BLOB NOT NULL)",
        "CREATE INDEX large_values_by_run ON large_values (run)",
        "CREATE TABLE tokens (run TEXT NOT NULL, number INTEGER NOT NULL, token TEXT NOT NULL,"
        " PRIMARY KEY (run, number)) WITHOUT ROWID",
        "CREATE UNIQUE INDEX tokens_by_token ON tokens (run, token)",
        "CREATE TABLE output (run TEXT NOT NULL, task TEXT NOT NULL, attempt INTEGER NOT NULL, stream TEXT NOT NULL,"
        " offset INTEGER NOT NULL, at REAL NOT NULL, data BLOB NOT NULL,"
        " PRIMARY KEY (run, task, attempt, stream, offset))",
        "CREATE TABLE nodes (node TEXT PRIMARY KEY, address TEXT NOT NULL, seen_at REAL NOT NULL) WITHOUT ROWID",
    ),
    ("ALTER TABLE nodes ADD COLUMN name TEXT NOT NULL DEFAULT ''",),
    ("CREATE TABLE removals (run TEXT PRIMARY KEY, kind TEXT NOT NULL, noted_at REAL NOT NULL) WITHOUT ROWID",),
)
"""The statements that convert each version of the schema to the next one. A released migration is never changed."""

MOVED_VERSION = 1_000_000
"""The version of a file that was closed for good (`sqlite_move.py`)."""

_MIN_SQLITE_VERSION = 3, 24
"""The first version of SQLite with `ON CONFLICT (...) DO UPDATE`. Versions before 3.35 need the columns."""

_MAX_WAL_BYTES = 64 * 1024 * 1024
"""The maximum size of the write-ahead log after a checkpoint. The log may become larger during a long read."""

_CORRUPT = 11, 26  # SQLITE_CORRUPT, SQLITE_NOTADB
_FULL = 13, 4874  # SQLITE_FULL, SQLITE_IOERR_SHMSIZE
_WRITE_FAILED = 778, 1034  # SQLITE_IOERR_WRITE, SQLITE_IOERR_FSYNC
"""SQLite reports an exceeded quota like a broken disk. On NFS, the error may come only with the sync."""
_BLOCKED = 5, 6, 15  # SQLITE_BUSY, SQLITE_LOCKED, SQLITE_PROTOCOL
_ADVICE = {
    5: "another process has been writing to it for too long",  # SQLITE_BUSY
    6: "another process has been writing to it for too long",  # SQLITE_LOCKED
    8: "it cannot be written to; check the permissions of the file and of its folder",  # SQLITE_READONLY
    10: "the disk reports an error",  # SQLITE_IOERR
    14: "it cannot be opened; check that its folder exists and may be written to",  # SQLITE_CANTOPEN
}


def store_error(path: Path, problem: sqlite3.Error) -> StoreError:
    """The error of the store that corresponds to an error of SQLite: StoreUnavailable, unless a retry is pointless."""
    code = getattr(problem, "sqlite_errorcode", 0) & 0xFF  # The upper bits contain details.
    if code in _CORRUPT:
        return StoreError(
            f"{path} is not a usable store ({problem}); restore it from a backup, "
            f"or save what can be saved with `sqlite3 {path} .recover`, and move it away to start with an empty one"
        )
    if getattr(problem, "sqlite_errorcode", 0) in _FULL:
        return disk_full(path)
    if getattr(problem, "sqlite_errorcode", 0) in _WRITE_FAILED:
        return disk_full(path, "your quota is used up, or the disk reports an error")
    if str(problem).startswith("no such table"):
        return _moved(path)
    if isinstance(problem, sqlite3.OperationalError):
        reason = f"{_ADVICE.get(code, problem)} ({problem}){describe_lock_holders(path) if code in _BLOCKED else ''}"
        return StoreUnavailable(f"the store {path} cannot be used now: {reason}")
    return StoreError(f"the store {path} refused a request: {problem}")


def disk_full(path: Path, reason: str = "the disk is full") -> StoreFull:
    """The error of a store whose disk is full."""
    return StoreFull(
        f"the store {path} cannot be used now: {reason}; make room, or remove old runs: meshflow gc --keep 10"
    )


def _moved(path: Path) -> StoreUnavailable:
    return StoreUnavailable(f"the store {path} has moved; nodes without a `store.url` follow it")


def connect(path: Path, busy_s: float, migrations: Sequence[Sequence[str]] = MIGRATIONS) -> sqlite3.Connection:
    """A connection to the store at `path`. If necessary, the file is created with mode 0600, and its folders with mode
    0700. Transactions begin and end explicitly. If another process holds a lock, this one waits for it for at most
    `busy_s` seconds.

    Raises:
        StoreUnavailable: the file cannot be created or opened.
        StoreError: it is not a store, damaged, from a later version of MeshFlow, or from another host; or SQLite is too
            old.
    """
    if sqlite3.sqlite_version_info < _MIN_SQLITE_VERSION:
        raise StoreError(
            f"this Python has SQLite {sqlite3.sqlite_version}, and the embedded store needs 3.24 or later; "
            "use a newer Python, or MongoDB (store.url)"
        )
    try:
        _make_folder(path.parent)
        check_locks(path)
        check_host(path)
        is_new = not path.exists() or path.stat().st_size == 0
        connection = sqlite3.connect(path, timeout=busy_s, isolation_level=None, check_same_thread=False)
    except (OSError, sqlite3.Error) as problem:
        raise StoreUnavailable(f"the store {path} cannot be opened: {problem}") from problem
    try:
        _prepare(connection, path, busy_s, is_new, migrations)
    except sqlite3.Error as problem:
        connection.close()
        raise store_error(path, problem) from problem
    except StoreError:
        connection.close()
        raise
    return connection


class Statements:
    """The base of those who perform requests on a connection."""

    _connection: sqlite3.Connection

    def _select(self, statement: str, *parameters: object) -> list[tuple[Any, ...]]:
        return self._connection.execute(statement, parameters).fetchall()

    def _change(self, statement: str, *parameters: object) -> bool:
        """Execute a statement. Returns whether it has changed a row."""
        return self._connection.execute(statement, parameters).rowcount > 0


def _make_folder(folder: Path) -> None:
    if not folder.is_dir():
        _make_folder(folder.parent)
        folder.mkdir(mode=0o700, exist_ok=True)


def _prepare(
    connection: sqlite3.Connection, path: Path, busy_s: float, is_new: bool, migrations: Sequence[Sequence[str]]
) -> None:
    connection.execute("BEGIN")
    version = _version_of(connection, path, len(migrations))
    connection.execute("COMMIT")
    if is_new:
        # At this point the file is empty. The write-ahead log, which is created later, gets the same mode.
        os.chmod(path, 0o600)
        # With this setting, space can be released in small parts. It must be set while the file is empty. A file
        # without it keeps its size, and uses its free space again.
        connection.execute("PRAGMA auto_vacuum = INCREMENTAL")
    _use_write_ahead_log(connection, path, time.monotonic() + busy_s)
    connection.execute("PRAGMA synchronous = FULL")
    # Some builds overwrite all freed pages. Other writers would wait for this as long as it took to write them.
    connection.execute("PRAGMA secure_delete = FAST")
    connection.execute(f"PRAGMA journal_size_limit = {_MAX_WAL_BYTES}")
    if version < len(migrations):
        _migrate(connection, path, migrations)
    if not _has_start_times(connection):
        _add_start_times(connection)
    if not _has_reach(connection):
        connection.execute("BEGIN IMMEDIATE")
        if not _has_reach(connection):  # Another process may have added it first.
            connection.execute(f"ALTER TABLE nodes ADD COLUMN reach INTEGER NOT NULL DEFAULT {Reach.MESH.value}")
        connection.execute("COMMIT")


def _version_of(connection: sqlite3.Connection, path: Path, known: int) -> int:
    """The schema version of the file. This runs in a transaction, because another process may be creating the file at
    the same time."""
    version: int = connection.execute("PRAGMA user_version").fetchone()[0]
    (application,) = connection.execute("PRAGMA application_id").fetchone()
    (table_count,) = connection.execute("SELECT count(*) FROM sqlite_master").fetchone()
    if table_count and application != _APPLICATION_ID:
        raise StoreError(
            f"{path} is a database of another program; give the path of a MeshFlow store, or of a new file"
        )
    if version == MOVED_VERSION:
        raise _moved(path)
    if version > known:
        raise StoreError(
            f"the store {path} has schema {version}, made by a later MeshFlow; this one knows schemas up to {known}; "
            "upgrade this MeshFlow, or use another store"
        )
    return version


def _use_write_ahead_log(connection: sqlite3.Connection, path: Path, deadline: float) -> None:
    while True:
        try:
            (mode,) = connection.execute("PRAGMA journal_mode = WAL").fetchone()
            break
        except sqlite3.OperationalError:
            # If two processes convert a new file at the same time, SQLite reports an error to one of them at once, and
            # does not wait.
            if time.monotonic() >= deadline:
                raise
            time.sleep(0.01)
    if mode != "wal":
        raise StoreError(f"the store {path} is on a file system without shared memory; put it on a local disk")


def _migrate(connection: sqlite3.Connection, path: Path, migrations: Sequence[Sequence[str]]) -> None:
    connection.execute("BEGIN IMMEDIATE")
    version = _version_of(connection, path, len(migrations))  # Another process may have migrated it first.
    for statements in migrations[version:]:
        for statement in statements:
            connection.execute(statement)
    if version == 0:
        connection.execute(f"PRAGMA application_id = {_APPLICATION_ID}")
        ValueFiles(path).set_aside()
    connection.execute(f"PRAGMA user_version = {len(migrations)}")
    connection.execute("COMMIT")


def _has_reach(connection: sqlite3.Connection) -> bool:
    return any(column[1] == "reach" for column in connection.execute("PRAGMA table_info(nodes)").fetchall())


def _has_start_times(connection: sqlite3.Connection) -> bool:
    return bool(connection.execute("SELECT 1 FROM sqlite_master WHERE name = 'runs_due'").fetchall())


def _add_start_times(connection: sqlite3.Connection) -> None:
    connection.execute("BEGIN IMMEDIATE")
    if not _has_start_times(connection):  # Another process may have added them first.
        connection.execute("ALTER TABLE runs ADD COLUMN start_at REAL")
        for run, created in connection.execute(f"SELECT run, created FROM runs WHERE {IS_OPEN}").fetchall():
            with suppress(PeerError):  # Whoever reads a damaged record will report it.
                start_at = wire.decode(RunRecord, created).start_at
                connection.execute("UPDATE runs SET start_at = ? WHERE run = ?", (start_at, run))
        connection.execute(f"CREATE INDEX runs_due ON runs ({DUE_AT}) WHERE {IS_OPEN}")
    connection.execute("COMMIT")
