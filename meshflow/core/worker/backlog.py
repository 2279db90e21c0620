"""Reports that wait for their owner's log, and large values that wait for the store. They are in memory if there is
room, otherwise where the shell puts them.

An owner may be gone, or the store away, for so long that the results do not fit into the memory of the node. The shell
writes the additional ones to a spool, and reads them back when they are sent.
"""

from collections.abc import Sequence
from typing import Protocol

from meshflow.protocol.attempts import Attempt
from meshflow.protocol.messages import Completed, Finished, Output, Report
from meshflow.protocol.records import Value
from meshflow.protocol.structs import Struct

_SMALLEST_BYTES = 1024
"""Smaller reports stay in memory, because the replacement for a saved report takes a third of this size."""

_ROW_BYTES = 32
"""The approximate size of a row without its bytes."""


class Spool(Protocol):
    """Saves reports and values outside of memory, as long as this node lives. No method raises an exception."""

    def put(self, report: Report) -> int | None:
        """Save a report. Returns its number, or None if it cannot be saved now."""

    def get(self, number: int) -> Report:
        """The report with that number. If it cannot be read, the result is a report about this."""

    def drop(self, number: int) -> None:
        """Delete the report with that number."""

    def put_value(self, data: bytes) -> int | None:
        """Save a value. Returns its number, or None if it cannot be saved now."""

    def take_value(self, number: int) -> bytes | None:
        """The value with that number, which is deleted; None if it cannot be read."""


class Spooled(Struct):
    """Replaces a report that was saved in the spool."""

    number: int
    attempts: tuple[Attempt, ...]
    is_output: bool


class Backlog:
    """Everything that waits in one node, of all runs. With `spool`, at most `max_bytes` of it are in memory."""

    def __init__(self, spool: Spool | None = None, max_bytes: int = 0) -> None:
        self.memory_bytes = 0
        """The size of the reports and values in memory."""
        self._spool = spool
        self._max_bytes = max_bytes

    def put(self, report: Report, size_bytes: int) -> Report | Spooled:
        """Store a report of this size. Returns the object that represents it."""
        if self._spool is not None and self._is_too_much(size_bytes):
            number = self._spool.put(report)
            if number is not None:
                return Spooled(number, attempts_of(report), isinstance(report, Output))
        self.memory_bytes += size_bytes
        return report

    def get(self, item: Report | Spooled) -> Report:
        """The report that `item` represents."""
        if not isinstance(item, Spooled):
            return item
        assert self._spool is not None, item
        return self._spool.get(item.number)

    def drop(self, item: Report | Spooled, size_bytes: int) -> None:
        """Remove a report of this size, because it is no longer needed."""
        if not isinstance(item, Spooled):
            self.memory_bytes -= size_bytes
        elif self._spool is not None:
            self._spool.drop(item.number)

    def put_value(self, data: bytes) -> bytes | int:
        """Store a value. Returns the object that represents it."""
        if self._spool is not None and self._is_too_much(len(data)):
            number = self._spool.put_value(data)
            if number is not None:
                return number
        self.memory_bytes += len(data)
        return data

    def take_value(self, item: bytes | int) -> bytes | None:
        """The value that `item` represents. It is removed. None if the spool cannot read it."""
        if isinstance(item, bytes):
            self.memory_bytes -= len(item)
            return item
        assert self._spool is not None, item
        return self._spool.take_value(item)

    def _is_too_much(self, size_bytes: int) -> bool:
        return size_bytes >= _SMALLEST_BYTES and self.memory_bytes + size_bytes > self._max_bytes


def rows_bytes(rows: Sequence[Value] | None) -> int:
    """The approximate size of the rows of a mapped task."""
    return sum(_ROW_BYTES + len(row.inline) for row in rows or ())


def attempts_of(report: Report | Spooled) -> tuple[Attempt, ...]:
    """The attempts that a report is about."""
    return report.attempts if isinstance(report, Completed | Spooled) else (report.attempt,)


def size_of(report: Report) -> int:
    """The size of the values and texts in a report, in bytes."""
    if isinstance(report, Finished):
        size = len(report.value.inline + report.error) + len(report.reason) + len(report.labels + report.needs)
        if report.inputs:
            size += sum(map(len, report.inputs.values()))
        size += sum(_ROW_BYTES + len(end.value.inline) + len(end.dependencies) for end in report.kept)
        return size + rows_bytes(report.rows)
    if isinstance(report, Completed):
        return sum(map(len, report.values))
    return len(report.chunk.data) if isinstance(report, Output) else 0
