"""The embedded store: one SQLite file that all nodes and clients of a host share, and files for large values.

A batch is one transaction, so all its requests need only one sync of the disk. Processes that write take turns at the
beginning of a batch. Batches that only read need no lock, and see the store as it was when they started.

A single request is never rolled back, because a refused request has not written anything yet.
"""

import os
import sqlite3
import sys
from collections.abc import Iterable, Sequence
from contextlib import closing, suppress
from itertools import starmap
from pathlib import Path
from typing import Any, assert_never

from meshflow.errors import PeerError, StoreError, StoreFull, StoreRefusal, StoreUnavailable
from meshflow.ids import NodeId, RunId, workflow_of
from meshflow.protocol import wire
from meshflow.protocol.records import Batch, RunRecord, State, Stop
from meshflow.protocol.requests import (
    CLEANUP,
    READS,
    Answer,
    Append,
    AskStop,
    CopyBlob,
    CopyDocument,
    CreateDocument,
    CreateRun,
    CreateScheduled,
    ExtendField,
    FindFile,
    ForgetNode,
    GetBlob,
    GetField,
    ListNodes,
    ListRuns,
    LoadRun,
    PauseRun,
    PutBlob,
    PutFile,
    Reach,
    ReadLog,
    ReadOutput,
    Refused,
    RegisterNode,
    RemoveDocument,
    RemoveNodes,
    RemoveOrphans,
    RemoveRun,
    Request,
    SetFields,
    Sweep,
    UpdateRun,
    WriteOutput,
)
from meshflow.protocol.structs import replace
from meshflow.store.base import BUSY_S, Asks, perform_with_follow_ups
from meshflow.store.document import new_section, sections_to_create
from meshflow.store.reserve import MAX_BYTES, OPENING_BYTES, Reserve, free_bytes, is_exhausted
from meshflow.store.rules import (
    PROGRESS,
    as_read,
    as_stored,
    code_fields,
    dag_runs_of,
    escape_surrogates,
    is_waiting,
    log_answer,
    order_of_output,
    outranked_by,
    with_pause,
)
from meshflow.store.sqlite_blobs import SqliteBlobs
from meshflow.store.sqlite_document import SqliteDocuments
from meshflow.store.sqlite_file import DUE_AT, IS_OPEN, Statements, connect, disk_full, store_error
from meshflow.store.sqlite_lock import WriteLock
from meshflow.store.sqlite_removals import SqliteRemovals
from meshflow.store.value_files import RESERVED_BYTES, ValueFiles
from meshflow.store.values import Refusal, check_blob

_RELEASED_PAGES = 32 * 1024
"""The pages that the end of a run gives back to the disk: 128 MiB. Further ones are reused, or wait for a sweep."""

# The record as it was created, encoded, followed by the values that are used in searches or change later.
_COLUMNS = ("run", "parent", "workflow", "created_at", "start_at", "created", *PROGRESS)
_INSERT_RUN = (
    f"INSERT INTO runs ({', '.join(_COLUMNS)}) VALUES ({', '.join('?' * len(_COLUMNS))}) ON CONFLICT DO NOTHING"
)
# If a parameter is NULL, its column does not change.
_UPDATE_RUN = (
    "UPDATE runs SET epoch = ?, state = coalesce(?, state), reason = coalesce(?, reason), owner = coalesce(?, owner),"
    " started_at = coalesce(started_at, ?), ended_at = coalesce(?, ended_at), total = coalesce(?, total),"
    " done = coalesce(?, done) WHERE run = ? AND epoch <= ?"
)


class SqliteStore:
    """Performs requests on the SQLite file at `path`, which is created if necessary.

    Raises:
        StoreUnavailable: the file cannot be created or opened.
        StoreError: it is not a store, damaged, or from a later version of MeshFlow.
    """

    def __init__(self, path: Path, *, busy_s: float = BUSY_S) -> None:
        self._path = path.expanduser().absolute()
        self._busy_s = busy_s
        self._write_lock = WriteLock(self._path, busy_s)
        self._reserve = Reserve(self._path)
        self._session: _Session | None = self._connect()
        self._inode = self._path.stat().st_ino

    def perform(self, requests: Sequence[Request]) -> list[Answer]:
        """Perform `requests` in order, and return the answers. Either all are performed, or none.

        Raises:
            StoreUnavailable: the disk or another process prevents it, or the file was removed.
            StoreError: the file is damaged, another file has replaced it, or a name or number is not allowed in stores.
        """
        return self.perform_asks([(requests, ())])[0]

    def perform_asks(self, asks: Asks) -> list[list[Answer]]:
        """The same for several lists of requests, each with the requests that may follow it (`effects.Ask`)."""
        is_read = all(isinstance(request, READS) for ask in asks for requests in ask for request in requests)
        try:
            if is_read:
                return self._open_session().read(asks)
            with self._write_lock.hold():
                try:
                    return self._write(asks)
                except StoreFull:
                    self.close()
                    if not _is_cleanup(asks):
                        self._reserve.restore()
                        raise
                    return self._write_on_full_disk(asks)
        except BaseException as problem:
            # After any error, closing ends the transaction. The next batch begins with the current state of the file.
            self.close()
            self._raise_as_store_error(problem)
            raise

    def _write(self, asks: Asks) -> list[list[Answer]]:
        try:
            session = self._open_session()
            if is_exhausted(self._path) or (_is_cleanup(asks) and free_bytes(self._path) < MAX_BYTES):
                raise disk_full(self._path)
            answers = session.write(asks)
        except sqlite3.Error as problem:
            raise store_error(self._path, problem) from problem
        self._reserve.grow(session.size_bytes)
        if session.growth_bytes > OPENING_BYTES and not self._reserve.covers(session.growth_bytes):
            session.checkpoint("PASSIVE")  # Another program may take the space before SQLite's own checkpoint.
        return answers

    def _write_on_full_disk(self, asks: Asks) -> list[list[Answer]]:
        """Perform removals with the space of the reserve."""
        try:
            has_quota = free_bytes(self._path) >= MAX_BYTES  # The free space then says nothing.
            released_bytes = self._reserve.release()
            session = self._open_session()
            session.checkpoint()
            session.removals.room_bytes = released_bytes if has_quota else free_bytes(self._path)
            answers = session.write(asks)
            session.checkpoint()
            return answers
        finally:
            self.close()
            self._reserve.restore()

    def run_bytes(self, run: RunId) -> int:
        """The size of all that the removal of a workflow run would delete. Raises sqlite3.Error."""
        return self._open_session().removals.size_bytes(run)

    def blob_bytes(self, blobs: Iterable[tuple[RunId, str]]) -> int:
        """The size of the blobs with these runs and keys. Raises sqlite3.Error."""
        return sum(starmap(self._open_session().blobs.size_bytes, blobs))

    def _raise_as_store_error(self, problem: BaseException) -> None:
        match problem:
            case sqlite3.Error():
                raise store_error(self._path, problem) from problem
            case OSError():
                raise StoreUnavailable(f"a file of the store {self._path} cannot be read: {problem}") from problem
            case PeerError():
                raise StoreRefusal(
                    f"the store {self._path} contains data that cannot be read ({problem}); "
                    "it was written by a later MeshFlow, or is damaged; upgrade, or restore it from a backup"
                ) from problem
            case UnicodeError() | OverflowError():
                raise StoreRefusal(f"the store {self._path} cannot save these data: {problem}") from problem

    def close(self) -> None:
        """Close the file."""
        if self._session is not None:
            self._session.close()
            self._session = None

    def _open_session(self) -> "_Session":
        """The session, or a new one after a failure.

        If the file was removed, SQLite continues to write to it, and the data is lost when the last descriptor is
        closed. If another file has replaced it, SQLite would apply the log of the old file to the new one. So the file
        is checked before each batch.
        """
        try:
            found = self._path.stat()
        except OSError as problem:
            raise StoreUnavailable(f"the store {self._path} has gone ({problem}); put the file back") from problem
        if found.st_ino != self._inode:
            raise StoreError(
                f"the file {self._path} was replaced after it was opened; restart the programs that use it"
            )
        if found.st_size == 0:
            raise StoreError(f"the store {self._path} was emptied by another program; restore it from a backup")
        if self._session is not None and self._log_inode() != self._session.log_inode:
            self._session.checkpoint()  # The log file was removed, and other processes create a new one.
            self.close()
        if self._session is None:
            self._session = self._connect()
        return self._session

    def _connect(self) -> "_Session":
        if not is_exhausted(self._path):
            with suppress(StoreFull):  # A quota does not show in the free space.
                return _Session(connect(self._path, self._busy_s), self._log_inode(), self._path)
        self._reserve.release(OPENING_BYTES)
        try:
            return _Session(connect(self._path, self._busy_s), self._log_inode(), self._path)
        finally:
            self._reserve.restore()

    def _log_inode(self) -> int:
        """The inode of the write-ahead log; 0: there is none."""
        try:
            return os.stat(f"{self._path}-wal").st_ino
        except OSError:
            return 0


class _Session(Statements):
    """Performs requests on an open connection."""

    def __init__(self, connection: sqlite3.Connection, log_inode: int, path: Path) -> None:
        self._path = path
        self.log_inode = log_inode
        self._connection = connection
        self.blobs = SqliteBlobs(connection, ValueFiles(path))
        self._page_bytes: int = self._select("PRAGMA page_size")[0][0]
        self.size_bytes: int = self._select("PRAGMA page_count")[0][0] * self._page_bytes
        """The size of the database after the last write."""
        self.growth_bytes = 0
        """If that write has enlarged the database: what the next checkpoint adds to the main file."""
        self._has_swept = False
        self._documents = SqliteDocuments(connection)
        self.removals = SqliteRemovals(connection, self._documents)

    def close(self) -> None:
        self._connection.close()

    def checkpoint(self, mode: str = "TRUNCATE") -> None:
        """Write the committed data into the main file. TRUNCATE also empties the write-ahead log."""
        with suppress(sqlite3.Error):
            self._connection.execute(f"PRAGMA wal_checkpoint({mode})")

    def read(self, asks: Asks) -> list[list[Answer]]:
        return self._transact(asks, is_write=False)

    def write(self, asks: Asks) -> list[list[Answer]]:
        self._has_swept = False
        answers = self._transact(asks, is_write=True)
        self.collect()
        if self._has_swept and free_bytes(self._path) < RESERVED_BYTES:
            self.checkpoint()  # Only now do the files shrink.
        return answers

    def _check_growth(self) -> None:
        """Raises StoreFull if the main file has no room for the transaction. The write-ahead log could then never be
        emptied, and removals would have no space."""
        before, self.size_bytes = self.size_bytes, self._select("PRAGMA page_count")[0][0] * self._page_bytes
        self.growth_bytes = self.size_bytes - self._path.stat().st_size if self.size_bytes > before else 0
        if self.growth_bytes > 0 and self.growth_bytes > free_bytes(self._path):
            raise disk_full(self._path)

    def _transact(self, asks: Asks, *, is_write: bool) -> list[list[Answer]]:
        self._connection.execute("BEGIN IMMEDIATE" if is_write else "BEGIN")
        answers = [perform_with_follow_ups(self._perform, *ask) for ask in asks]
        self._documents.write_back()
        if is_write:
            self._check_growth()
        self._connection.execute("COMMIT")
        self._documents.clear_cache()
        return answers

    def collect(self) -> None:
        """Remove the files that are no longer needed. The batch before is committed, whatever happens here."""
        if self.blobs.may_have_garbage:
            with suppress(sqlite3.Error, OSError):
                self.blobs.collect()

    def _perform(self, request: Request) -> Answer:
        try:
            return self._answer(request)
        except Refusal as problem:
            return Refused(str(problem))

    def _answer(self, request: Request) -> Answer:
        match request:
            case Append(batch):
                return self._append(batch)
            case UpdateRun():
                return self._update(request)
            case WriteOutput():
                return self._write_output(request)
            case LoadRun(run):
                return next(iter(self._records("WHERE run = ?", [run])), None)
            case ReadLog():
                return self._read_log(request)
            case GetBlob(run, key):
                return self.blobs.get(workflow_of(run), key)
            case PutBlob(run, key, data):
                return self.blobs.put(workflow_of(run), key, data)
            case CopyBlob():
                return self.blobs.copy(request)
            case PutFile(run, key, name):
                return self.blobs.put_file(workflow_of(run), key, name)
            case FindFile(run, key):
                return self.blobs.file_name(workflow_of(run), key) or False
            case CopyDocument():
                return self._documents.copy(request)
            case CreateDocument(run, tokens=tokens):
                return self._documents.create(run, sections_to_create(request) or {}, tokens)
            case GetField():
                return self._documents.get(request)
            case SetFields():
                return self._documents.set(request)
            case ExtendField():
                return self._documents.extend(request)
            case CreateRun():
                return self._create(request)
            case CreateScheduled(record, schedule, at):
                statement = "UPDATE runs SET epoch = ?, ended_at = ? WHERE run = ? AND epoch < ?"
                is_due = self._change(statement, at, float(at), schedule, at)
                return is_due and self._create(CreateRun(record, {}))
            case ListRuns():
                return self._list(request)
            case AskStop():
                return self._ask_stop(request)
            case PauseRun():
                return self._pause(request)
            case RemoveDocument(run):
                if self.blobs.remove_values(run):
                    self.removals.vacuum(_RELEASED_PAGES)
                return self._documents.remove(run)
            case ReadOutput():
                return self._read_output(request)
            case RegisterNode():
                return self._register(request)
            case ForgetNode(node):
                self._change("UPDATE nodes SET address = '' WHERE node = ?", node)
                return True
            case ListNodes(since):
                columns = "node, address, seen_at, name, reach"
                rows = self._select(f"SELECT {columns} FROM nodes WHERE seen_at >= ? ORDER BY node", since)
                return tuple(RegisterNode(NodeId(row[0]), row[1], row[2], row[3], Reach(row[4])) for row in rows)
            case RemoveRun(run, output_only, ended_at):
                return self.removals.remove_output(run) if output_only else self.removals.remove(run, ended_at)
            case RemoveOrphans():
                return self.removals.remove_orphans(request)
            case RemoveNodes(before):
                return self._connection.execute("DELETE FROM nodes WHERE seen_at < ?", (before,)).rowcount
            case Sweep():
                return self._sweep()
            case _:
                assert_never(request)

    def _sweep(self) -> Answer:
        swept = self.removals.sweep()
        self.blobs.may_have_garbage |= swept.is_done
        self._has_swept |= swept.is_done
        return swept

    # --- runs ---

    def _create(self, request: CreateRun) -> bool:
        sections = sections_to_create(request)
        record = replace(request.record, arguments=new_section(request.record.arguments, "arguments"))
        for key, data in request.blobs.items():
            check_blob(key, data)
        if not self._change(_INSERT_RUN, *_row(record)):
            return False
        run = workflow_of(record.run)
        if sections is not None:
            self._documents.create(run, sections)
        for key, data in request.blobs.items():
            self.blobs.put(run, key, data)
        return True

    def _records(self, condition: str, parameters: Sequence[object]) -> tuple[RunRecord, ...]:
        rows = self._select(f"SELECT created, {', '.join(PROGRESS)} FROM runs {condition}", *parameters)
        return tuple(record_of(*row) for row in rows)

    def _list(self, request: ListRuns) -> tuple[RunRecord, ...]:
        conditions: list[str] = []
        parameters: list[object] = []
        if request.is_open is not None:
            conditions.append(IS_OPEN if request.is_open else f"NOT {IS_OPEN}")
        # Few runs are open, are due, or match the beginning of an id, and there are indexes for these. The sign
        # prevents SQLite from using other indexes.
        sign = "+" if request.is_open or request.begins else ""
        order = "+created_at" if request.begins or request.starts_before is not None else "created_at"
        if request.workflows_only:
            conditions.append(f"{sign}parent IS NULL")
        filters = (
            ("parent =", request.parent),
            (f"{sign}workflow =", request.workflow),
            ("created_at <", request.before),
            (f"{DUE_AT} <", request.starts_before),
        )
        for condition, wanted in filters:
            if wanted is not None:
                conditions.append(f"{condition} ?")
                parameters.append(wanted)
        if request.begins is not None:
            conditions.append("run >= ? AND run < ?")
            parameters += [request.begins, request.begins + chr(sys.maxunicode)]
        if request.folders is not None:  # They have no column. With its length before it, a text matches only itself.
            conditions.append(f"({' OR '.join(['instr(created, ?)'] * len(request.folders)) or 'FALSE'})")
            parameters += map(wire.encode_value, request.folders)
        where = f"WHERE {' AND '.join(conditions)} " if conditions else ""
        parameters.append(-1 if request.limit is None else request.limit)
        found = self._records(f"{where}ORDER BY {order} DESC, run DESC LIMIT ?", parameters)
        until = request.starts_before  # Version 0.1.0 writes the start only into the record.
        return tuple([each for each in found if not is_waiting(each.start_at, each.stop.value, each.owner, until)])

    def _update(self, request: UpdateRun) -> bool:
        is_changed = self._change(
            _UPDATE_RUN,
            *(
                request.epoch,
                request.state and request.state.value,
                request.reason and escape_surrogates(request.reason),
            ),
            *(request.owner, request.started_at, request.ended_at, request.total, request.done),
            *(request.run, request.epoch),
        )
        if is_changed and request.facts is not None:
            self._set_encoded(request.run, _facts=request.facts)
        if is_changed and request.code is not None:
            self._set_encoded(request.run, **code_fields(request.code))
        return is_changed

    def _set_encoded(self, run: RunId, **fields: object) -> None:
        """Set fields that have no column, and are only in the encoded record."""
        ((created,),) = self._select("SELECT created FROM runs WHERE run = ?", run)
        record = wire.decode(RunRecord, created)
        changed = replace(record, **fields)
        if changed != record:
            self._change("UPDATE runs SET created = ? WHERE run = ?", wire.encode(changed), run)

    def _pause(self, request: PauseRun) -> bool:
        """The time is in the encoded record. With a new column, nodes of version 0.1.0 could not share the file."""
        for (created,) in self._select(f"SELECT created FROM runs WHERE run = ? AND {IS_OPEN}", request.run):
            changed = wire.encode(with_pause(wire.decode(RunRecord, created), request))
            return self._change("UPDATE runs SET created = ? WHERE run = ?", changed, request.run)
        return False

    def _ask_stop(self, request: AskStop) -> bool:
        lower = outranked_by(request.stop)
        is_changed = self._change(
            f"UPDATE runs SET stop = ?, stop_reason = ? WHERE run = ? AND {IS_OPEN}"
            f" AND stop IN ({', '.join('?' * len(lower))})",
            *(request.stop.value, escape_surrogates(request.reason), request.run, *lower),
        )
        if is_changed:
            self._set_encoded(request.run, stopped_by=request.user, _stop_facts=request.facts)
        return is_changed or bool(self._select(f"SELECT 1 FROM runs WHERE run = ? AND {IS_OPEN}", request.run))

    # --- log, output, nodes ---

    def _append(self, batch: Batch) -> bool:
        data = wire.encode(batch, is_sound=True)
        if self._change("INSERT INTO log VALUES (?, ?, ?) ON CONFLICT DO NOTHING", batch.run, batch.seq, data):
            return True
        ((existing,),) = self._select("SELECT batch FROM log WHERE run = ? AND seq = ?", batch.run, batch.seq)
        return wire.decode(Batch, existing).token == batch.token

    def _read_log(self, request: ReadLog) -> tuple[Batch, ...]:
        statement = "SELECT batch FROM log WHERE run = ? AND seq >= ? ORDER BY seq"
        with closing(self._connection.execute(statement, (request.run, request.since))) as rows:
            return log_answer(((wire.decode(Batch, row), len(row)) for (row,) in rows), request)

    def _write_output(self, request: WriteOutput) -> bool:
        self._change(
            "INSERT INTO output VALUES (?, ?, ?, ?, ?, ?, ?) ON CONFLICT DO NOTHING",
            *(request.run, escape_surrogates(request.task), request.attempt, request.stream, request.offset),
            *(request.at, request.data),
        )
        return True

    def _read_output(self, request: ReadOutput) -> tuple[WriteOutput, ...]:
        rows = self._select(
            "SELECT run, task, attempt, stream, offset, data, at FROM output"
            " WHERE (run = ? OR run >= ? AND run < ?) AND task = coalesce(?, task)"
            " AND attempt = coalesce(?, attempt)",
            *(request.run, *dag_runs_of(request.run), request.task, request.attempt),
        )
        return tuple(sorted((WriteOutput(*row) for row in rows), key=order_of_output))

    def _register(self, entry: RegisterNode) -> bool:
        return self._change(
            "INSERT INTO nodes (node, address, seen_at, name, reach) VALUES (?1, ?2, ?3, ?4, ?5)"
            " ON CONFLICT (node) DO UPDATE SET address = ?2, seen_at = ?3, name = ?4, reach = ?5",
            *(entry.node, entry.address, entry.seen_at, escape_surrogates(entry.name), entry.reach),
        )


def _is_cleanup(asks: Asks) -> bool:
    return all(isinstance(request, CLEANUP) for ask in asks for requests in ask for request in requests)


def _row(record: RunRecord) -> list[object]:
    texts = {"state": record.state.value, "stop": record.stop.value, "created": wire.encode(as_stored(record))}
    texts |= {name: escape_surrogates(getattr(record, name)) for name in ("reason", "stop_reason")}
    return [texts[name] if name in texts else getattr(record, name) for name in _COLUMNS]


def record_of(created: bytes, *progress: Any) -> RunRecord:
    """The record in a row of `runs`."""
    changes = dict(zip(PROGRESS, progress, strict=True))
    try:
        changes["state"], changes["stop"] = State(changes["state"]), Stop(changes["stop"])
    except ValueError as problem:
        raise PeerError(f"the state of a run: {problem}") from problem
    return replace(as_read(wire.decode(RunRecord, created)), **changes)
