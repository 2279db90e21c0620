"""The removal of runs from the embedded store: a run becomes invisible at once, and its data is removed in small steps.

One transaction removes the record of the run, so that nobody finds it any more, and adds an entry to `removals` for its
rows. Sweeps then remove the rows in parts, because a writer blocks all others. If a process is killed in between, the
next sweep finds the entry and continues.

Invariants:
1. The record of an open workflow run is never removed.
2. An entry is removed from `removals` only in the transaction that removes the last row of its run.
3. The log of a run is removed from its end, so a program that is still reading it sees a shortened log, not a log with
   gaps.
4. Documents without a run are not orphans, because programs may store their own (`datastore.py`).

Kinds of entries: `all` and `output` say what must be removed; `orphan` notes that there were rows without a record.
"""

import sqlite3
import sys
from contextlib import closing

from meshflow.ids import KEYSPACE, RunId, workflow_of
from meshflow.protocol.requests import RemoveOrphans, Swept
from meshflow.store.rules import SWEEP_BYTES, SWEEP_ROWS, dag_runs_of, first_bytes
from meshflow.store.sqlite_blobs import SIZE
from meshflow.store.sqlite_document import SqliteDocuments
from meshflow.store.sqlite_file import IS_OPEN, Statements

_SCAN_BATCH = 1000
"""The number of runs that one search for orphans checks, in about 20 ms."""

_VACUUMED_PAGES = 2048
"""The number of pages that one sweep releases: 8 MiB, which may have to be moved."""

_CHANGE_BYTES = 32 * 1024
"""A generous estimate of what deleting one row, or moving one page, adds to the write-ahead log."""

_INCREMENTAL = 2  # the answer of PRAGMA auto_vacuum

_TABLES = (
    ("log", "rowid", "length(batch)", "run DESC, seq DESC"),
    ("output", "rowid", "length(data)", "run"),
    ("blobs", "rowid", SIZE, "run"),
    ("fields", "rowid", "length(value)", "run"),
    ("large_values", "rowid", "length(data)", "run"),
    ("runs", "run", "length(created)", "run"),
)
"""The tables in the order of removal, each with the key of its rows and their approximate size."""


class SqliteRemovals(Statements):
    """Performs the requests that remove runs, within the transaction that the owner of this object has begun."""

    def __init__(self, connection: sqlite3.Connection, documents: SqliteDocuments) -> None:
        self._connection = connection
        self._documents = documents
        self.room_bytes = sys.maxsize
        """The disk space that one sweep may use for the write-ahead log."""

    def remove(self, run: RunId, ended_at: float | None) -> bool:
        """Answer RemoveRun."""
        statement = f"DELETE FROM runs WHERE run = ? AND NOT {IS_OPEN} AND ended_at IS coalesce(?, ended_at)"
        if run != workflow_of(run) or not self._change(statement, run, ended_at):
            return False
        self._mark_removed(run)
        return True

    def remove_output(self, run: RunId) -> bool:
        """Answer RemoveRun for a request to remove only the output."""
        if run != workflow_of(run) or not self._select(f"SELECT 1 FROM runs WHERE run = ? AND NOT {IS_OPEN}", run):
            return False
        if not self._select("SELECT 1 FROM output WHERE run >= ? AND run < ? LIMIT 1", run, _end_of(run)):
            return False
        self._change("INSERT INTO removals VALUES (?, 'output', 0) ON CONFLICT DO NOTHING", run)
        return True

    def remove_orphans(self, request: RemoveOrphans) -> str:
        """Answer RemoveOrphans."""
        position = request.after
        for _ in range(_SCAN_BATCH):
            next_runs = [
                self._select(f"SELECT min(run) FROM {table} WHERE run >= ?", position)[0][0]
                for table in ("log", "output", "blobs", "runs")
            ]
            found = [run for run in next_runs if run is not None]
            if not found:
                return ""
            run = workflow_of(RunId(min(found)))
            position = _end_of(run)
            if run != KEYSPACE:
                self._check_orphan(run, request)
        return position

    def sweep(self) -> Swept:
        """Answer Sweep."""
        row_count = size_bytes = 0
        max_rows = self._affordable(SWEEP_ROWS)
        while row_count < max_rows and size_bytes < SWEEP_BYTES:
            entries = self._select("SELECT run, kind FROM removals WHERE kind <> 'orphan' LIMIT 1")
            if not entries:
                return Swept(row_count, size_bytes, row_count == 0 and self.vacuum(_VACUUMED_PAGES))
            run, kind = entries[0]
            if kind == "all" and self._select("SELECT 1 FROM runs WHERE run = ?", run):
                # A submission has completed after all, although its client no longer waits.
                self._change("DELETE FROM removals WHERE run = ?", run)
                continue
            sizes = self._remove_part(run, kind, max_rows - row_count, SWEEP_BYTES - size_bytes)
            row_count += len(sizes)
            size_bytes += sum(sizes)
            if not sizes:
                if kind == "all":
                    self._change("DELETE FROM tokens WHERE run = ?", run)
                self._change("DELETE FROM removals WHERE run = ?", run)
        return Swept(row_count, size_bytes, is_done=False)

    def size_bytes(self, run: RunId) -> int:
        """The size of the rows and files of a workflow run."""
        statements = [f"SELECT sum({size}) FROM {table} WHERE run >= ? AND run < ?" for table, _, size, _ in _TABLES]
        return sum(self._select(each, run, _end_of(run))[0][0] or 0 for each in statements)

    # --- parts ---

    def _affordable(self, change_count: int) -> int:
        return max(1, min(change_count, self.room_bytes // _CHANGE_BYTES))

    def _mark_removed(self, run: RunId) -> None:
        self._documents.unlink(run)
        # Sweeps remove the records of dag runs, but open ones must go now, because a node might claim them.
        self._change(f"DELETE FROM runs WHERE run >= ? AND run < ? AND {IS_OPEN}", run, _end_of(run))
        self._change("INSERT INTO removals VALUES (?, 'all', 0) ON CONFLICT (run) DO UPDATE SET kind = 'all'", run)

    def _check_orphan(self, run: RunId, request: RemoveOrphans) -> None:
        """Note a run with rows but without a record. If it was noted long enough ago, remove it."""
        entries = self._select("SELECT kind, noted_at FROM removals WHERE run = ?", run)
        is_noted = bool(entries) and entries[0][0] == "orphan"
        if self._select("SELECT 1 FROM runs WHERE run = ?", run):
            if is_noted:
                self._change("DELETE FROM removals WHERE run = ?", run)
        elif is_noted and entries[0][1] < request.noted_before:
            self._mark_removed(run)
        else:
            self._change("INSERT INTO removals VALUES (?, 'orphan', ?) ON CONFLICT DO NOTHING", run, request.at)

    def _remove_part(self, run: RunId, kind: str, max_rows: int, max_bytes: int) -> list[int]:
        """Remove rows of one table. Returns their sizes; empty if the run has no rows left."""
        for table, key, size, order in _TABLES:
            if kind == "output" and table != "output":
                continue
            statement = f"SELECT {key}, {size} FROM {table} WHERE run >= ? AND run < ? ORDER BY {order} LIMIT ?"
            with closing(self._connection.execute(statement, (run, _end_of(run), max_rows))) as rows:
                keys, sizes = first_bytes(rows, max_bytes)
            if keys:
                self._connection.executemany(f"DELETE FROM {table} WHERE {key} = ?", [(each,) for each in keys])
                return sizes
        return []

    def vacuum(self, page_count: int) -> bool:
        """Remove free pages from the end of the file. Returns whether none are left. This is also true if the file was
        created without support for it."""
        if self._select("PRAGMA auto_vacuum")[0][0] != _INCREMENTAL:
            return True
        free_count: int = self._select("PRAGMA freelist_count")[0][0]
        max_pages = self._affordable(page_count)
        for _ in range(min(free_count, max_pages)):
            # The pages are released one by one. The statement returns a row for each page, and Python stops after the
            # first one, because the rows have no columns.
            self._connection.execute("PRAGMA incremental_vacuum(1)")
        return free_count <= max_pages


def _end_of(run: RunId) -> str:
    """The first key after a workflow run and all its dag runs, in the order of their ids."""
    return dag_runs_of(run)[1]
