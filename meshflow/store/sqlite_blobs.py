"""The blobs of the embedded store. The `data` of a row is the blob itself, or as text the name of its file
(`value_files.py`).

Invariants:
1. A value in a file answers requests, and is exported, as other stores keep it: whole, or as a head and its parts
   (`protocol/parts.py`). So backups, and nodes on other hosts, know nothing of files.
2. Versions before format 7 may open the store. They copy and remove such rows, and take their values for missing. Their
   export would leave out the content, so it fails at the *guard*: a row that exists as long as any row names a file.
"""

import os
import sqlite3
from collections.abc import Iterator
from contextlib import suppress
from typing import Any

from meshflow.event_log import log_problem
from meshflow.ids import KEYSPACE, RunId
from meshflow.protocol import parts
from meshflow.protocol.requests import CopyBlob, PutBlob
from meshflow.store.rules import CALL_BLOBS, LIST_BLOBS, VALUE_BLOBS, listed_keys
from meshflow.store.sqlite_file import Statements
from meshflow.store.value_files import MIN_FILE_BYTES, RESERVED_BYTES, ValueFiles
from meshflow.store.values import Refusal, check_blob
from meshflow.system.memory_file import MemoryFile, write_memory_file

_IS_FILE = "typeof(data) = 'text'"

SIZE = f"CASE WHEN {_IS_FILE} THEN CAST(data AS INTEGER) ELSE length(data) END"
"""The size of the blob in a row. The name of a file begins with it."""

_GUARD = KEYSPACE, "guard of files"
"""The run and the key of the guard. No cleaning removes blobs of this run."""
_GUARD_TEXT = b"this store has large values in files, which only a later MeshFlow can copy; upgrade this one \xff"
"""It is no UTF-8, so reading it raises an error that shows it."""


class SqliteBlobs(Statements):
    """Performs the requests for blobs of workflow runs, within the transaction that the owner of this object has begun.
    Its methods raise OSError if a file cannot be read."""

    def __init__(self, connection: sqlite3.Connection, files: ValueFiles) -> None:
        self._connection = connection
        self._files = files
        self.may_have_garbage = True
        """Whether there may be files without a row."""

    def get(self, run: RunId, key: str) -> bytes | None:
        """Answer GetBlob."""
        data: bytes | str | None = self._select_one("data", run, key)
        if isinstance(data, str):
            file = self._files.open(data)
            return None if file is None else _content(run, key, file)
        return part.flatten() if data is None and (part := self._part(run, key)) else data

    def file_name(self, run: RunId, key: str) -> str | None:
        """The name of the file with this blob; None: it is in none."""
        name: str | None = self._select_one(f"CASE WHEN {_IS_FILE} THEN data END", run, key)
        return name

    def size_bytes(self, run: RunId, key: str) -> int:
        """The size of a blob; 0: there is none."""
        return self._select_one(SIZE, run, key) or 0

    def put(self, run: RunId, key: str, data: bytes) -> bool:
        """Answer PutBlob. Raises Refusal."""
        check_blob(key, data)
        if data:
            self._check_free_space(key)
        if len(data) >= MIN_FILE_BYTES and key.startswith(parts.DATA):  # No older version reads these.
            with suppress(OSError):
                name, file = self._files.write(write_memory_file([data]))
                file.close()  # Nobody collects before this transaction has ended.
                return self.put_file(run, key, name)
        self.may_have_garbage |= not data
        return self._write(run, key, data)

    def put_file(self, run: RunId, key: str, name: str) -> bool:
        """Answer PutFile."""
        if self._files.open(name) is None:
            return False
        self._connection.execute(f"CREATE INDEX IF NOT EXISTS blobs_in_files ON blobs (data) WHERE {_IS_FILE}")
        guard = "INSERT INTO blobs VALUES (?, ?, CAST(? AS TEXT)) ON CONFLICT DO NOTHING"
        self._connection.execute(guard, (*_GUARD, _GUARD_TEXT))
        self.may_have_garbage |= self.file_name(run, key) is not None
        return self._write(run, key, name)

    def copy(self, request: CopyBlob) -> bool:
        """Answer CopyBlob. Raises Refusal."""
        run, source, key = request.run, request.source, request.key
        if self._select_one("1", source, key) is None:
            return self._part(source, key) is not None and (run == source or self._copy_part(request))
        if (name := self.file_name(source, key)) is not None and self._files.open(name) is None:
            return False
        if run != source:
            self._check_free_space(key)
            self._connection.execute(
                "INSERT INTO blobs SELECT ?, key, data FROM blobs WHERE run = ? AND key = ?"
                " ON CONFLICT (run, key) DO UPDATE SET data = excluded.data",
                (run, source, key),
            )
        return True

    def remove_values(self, run: RunId) -> bool:
        """Remove the blobs that belong to the document of a run. Returns whether some were those of called tasks."""
        rows = "FROM blobs WHERE run = ? AND key >= ? AND key < ?"
        lists = self._select(f"SELECT data {rows}", run, *LIST_BLOBS)
        for (blob,) in lists:
            listed = [(run, key) for key in listed_keys(blob)]
            self._connection.executemany("DELETE FROM blobs WHERE run = ? AND key = ?", listed)
        has_calls = bool(self._change(f"DELETE {rows}", run, *CALL_BLOBS) or lists)
        has_files = bool(self._select(f"SELECT 1 {rows} AND {_IS_FILE} LIMIT 1", run, *VALUE_BLOBS))
        self.may_have_garbage |= has_calls or has_files
        self._change(f"DELETE {rows}", run, *VALUE_BLOBS)
        return has_calls

    def collect(self) -> None:
        """Remove the files without a row. This follows a commit, while other writers still wait."""
        self.may_have_garbage = False
        if self._files.folder.exists():
            statement = f"SELECT data FROM blobs WHERE {_IS_FILE} AND data <> CAST(? AS TEXT)"
            needed = {name for (name,) in self._select(statement, _GUARD_TEXT)}
            self._files.collect(needed)
            if not needed:
                self._connection.execute("DELETE FROM blobs WHERE run = ? AND key = ?", _GUARD)

    def export(self) -> Iterator[PutBlob]:
        """All blobs."""
        statement = "SELECT run, key, data FROM blobs WHERE run <> ? OR key <> ?"
        for run, key, data in self._connection.execute(statement, _GUARD):
            if not isinstance(data, str):
                yield PutBlob(run, key, data)
            elif (file := self._files.open(data)) is None:
                log_problem(f"the value {key!r} is left out: {self._files.folder / data} is missing or incomplete")
            else:
                if parts.is_in_parts(run, key, len(file)):
                    for part, start, size_bytes in parts.Head(key, len(file)).parts():
                        if self._select_one("1", run, part) is None:
                            yield PutBlob(run, part, file.read(start, size_bytes))
                yield PutBlob(run, key, _content(run, key, file))

    def _select_one(self, column: str, run: RunId, key: str) -> Any:
        rows = self._select(f"SELECT {column} FROM blobs WHERE run = ? AND key = ?", run, key)
        return rows[0][0] if rows else None

    def _write(self, run: RunId, key: str, data: bytes | str) -> bool:
        statement = "INSERT INTO blobs VALUES (?, ?, ?) ON CONFLICT (run, key) DO UPDATE SET data = excluded.data"
        self._connection.execute(statement, (run, key, data))
        return True

    def _part(self, run: RunId, key: str) -> MemoryFile | None:
        """The part with this key, if its value is in a file."""
        left_bytes = parts.bytes_from(key)
        name = self.file_name(run, key.rpartition("/")[0]) if left_bytes else None
        file = None if name is None else self._files.open(name)
        if file is None or left_bytes > len(file):
            return None
        return file.part(len(file) - left_bytes, min(left_bytes, parts.PART_BYTES))

    def _copy_part(self, request: CopyBlob) -> bool:
        """A part of a file is copied with all others."""
        return self.copy(CopyBlob(request.run, request.source, request.key.rpartition("/")[0]))

    def _check_free_space(self, key: str) -> None:
        """Raises Refusal if this is the key of a part, and the disk has no room for the rest of its value."""
        if not (needed_bytes := parts.bytes_from(key)):
            return
        path = self._select("PRAGMA database_list")[0][2]
        disk = os.statvfs(path)
        unused_bytes = self._select("PRAGMA freelist_count")[0][0] * self._select("PRAGMA page_size")[0][0]
        free_bytes = max(0, disk.f_bavail * disk.f_frsize + unused_bytes - RESERVED_BYTES)
        if needed_bytes > free_bytes:
            raise Refusal(
                f"it needs {needed_bytes} bytes in the store {path}, whose disk has room for {free_bytes}; make room, "
                "for example with meshflow gc"
            )


def _content(run: RunId, key: str, file: MemoryFile) -> bytes:
    """What other stores have under the key of this value."""
    return parts.Head(key, len(file)).encode() if parts.is_in_parts(run, key, len(file)) else file.flatten()
