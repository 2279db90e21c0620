"""Reports and large values on disk, if a node has too many for its memory (`core/worker/backlog.py`).

They are in files without a name. The kernel deletes these when the process ends in any way, so no files remain, and no
other process can read them. After every `_FILE_BYTES` a new file is started. A file that is no longer needed is closed,
which frees its space.

Nothing is synced: if a node dies, this data is lost like its memory, and its tasks run again on other nodes.
"""

import os
import tempfile
from collections.abc import Callable
from pathlib import Path
from typing import IO, assert_never

from meshflow.errors import MeshflowError
from meshflow.event_log import log_problem
from meshflow.protocol import wire
from meshflow.protocol.messages import Completed, Finished, Output, Report, Returned
from meshflow.protocol.outcome_adapter import with_outcome
from meshflow.protocol.outcomes import Cause, Outcome
from meshflow.protocol.records import State, Value
from meshflow.protocol.structs import Struct, replace

_FILE_BYTES = 16 * 1024 * 1024


class _File(Struct, frozen=False):
    data: IO[bytes]
    size_bytes: int = 0
    item_count: int = 0
    """The number of its reports and values that are still needed."""


class _Place(Struct):
    file: _File
    offset: int
    size_bytes: int
    stub: Report | None
    """The replacement for a report that cannot be read back; None: the item is a value."""


class FileSpool:
    """Keeps reports and values in the folder that `folder` returns. `folder` is called at the first use."""

    def __init__(self, folder: Callable[[], Path]) -> None:
        self._folder = folder
        self._places: dict[int, _Place] = {}
        self._last_number = 0
        self._open: _File | None = None
        """The current file for new items."""
        self._has_write_error = False

    def put(self, report: Report) -> int | None:
        """Store a report. Returns its number; None if it cannot be written to the disk."""
        return self._add(wire.encode(report, is_sound=True), _stub_of(report))

    def put_value(self, data: bytes) -> int | None:
        """Store a value. Returns its number; None if it cannot be written to the disk."""
        return self._add(data, None)

    def _add(self, data: bytes, stub: Report | None) -> int | None:
        try:
            place = self._write(data, stub)
        except (OSError, MeshflowError) as problem:
            if not self._has_write_error:
                log_problem(f"waiting results stay in memory, because they cannot be written to the disk: {problem}")
            self._has_write_error = True
            return None
        self._has_write_error = False
        self._last_number += 1
        self._places[self._last_number] = place
        return self._last_number

    def _write(self, data: bytes, stub: Report | None) -> _Place:
        if self._open is None:
            # If the file system supports this, the file never has a name. So it does not remain even after a kill at
            # this moment.
            self._open = _File(tempfile.TemporaryFile(dir=self._folder(), buffering=0))  # noqa: SIM115
        file = self._open
        place = _Place(file, file.size_bytes, len(data), stub)
        view = memoryview(data)
        try:
            while view:
                view = view[os.pwrite(file.data.fileno(), view, place.offset + len(data) - len(view)) :]
        except OSError:
            # An incomplete item must not fill the disk, because the store may also need room on it.
            os.ftruncate(file.data.fileno(), place.offset)
            raise
        file.size_bytes += len(data)
        file.item_count += 1
        if file.size_bytes >= _FILE_BYTES:
            self._open = None
        return place

    def get(self, number: int) -> Report:
        """The report with this number. If it cannot be read back, this is a report that the attempt has failed, with
        the reason."""
        place = self._places[number]
        assert place.stub is not None, number
        try:
            data = os.pread(place.file.data.fileno(), place.size_bytes, place.offset)
            return wire.decode(type(place.stub), data)
        except (OSError, MeshflowError) as problem:
            log_problem(f"a result that waited for an owner cannot be read back: {problem}")
            return place.stub

    def take_value(self, number: int) -> bytes | None:
        """Remove the value with this number, and return it; None if it cannot be read back."""
        place = self._places[number]
        try:
            data = os.pread(place.file.data.fileno(), place.size_bytes, place.offset)
            problem = f"{len(data)} of {place.size_bytes} bytes are there" if len(data) < place.size_bytes else ""
        except OSError as error:
            data, problem = b"", str(error)
        self.drop(number)
        if problem:
            log_problem(f"a large value that waited for the store cannot be read back: {problem}")
            return None
        return data

    def drop(self, number: int) -> None:
        """Remove the report with this number."""
        file = self._places.pop(number).file
        file.item_count -= 1
        if not file.item_count:
            file.data.close()
            if file is self._open:
                self._open = None

    def close(self) -> None:
        """Close all files. This deletes their content."""
        for number in list(self._places):
            self.drop(number)
        if self._open is not None:
            self._open.data.close()
            self._open = None


def _stub_of(report: Report) -> Report:
    match report:
        case Finished():
            reason = "its result was on the disk of its node, and cannot be read back"
            failed = replace(report, state=State.FAILED, value=Value(), limit=None)
            return with_outcome(failed, Outcome(Cause.VALUE_UNAVAILABLE, reason))
        case Completed():  # No node has these attempts any more, so they run again.
            return replace(report, tasks=(), values=(), started_at=(), ended_at=())
        case Output():
            return replace(report, chunk=replace(report.chunk, data=b""))
        case Returned():
            return report
        case _:
            assert_never(report)
