"""Adds the dependencies of called tasks to the records of their callers.

A kept caller stands for all its descendants, which the new run does not have. So its record must say what they have
used and written.
"""

from collections.abc import Iterator, Sequence

from meshflow.core.retry.ledger import RecordedAttempt
from meshflow.protocol.dependencies import Dependency, Kind, Record
from meshflow.protocol.structs import replace

_UNORDERED = Dependency(Kind.UNKNOWN, "it has changed a key of the data store that its called tasks have changed too")


class CallerRecords:
    """Collects the last attempts of called tasks, in the order of the log."""

    def __init__(self) -> None:
        self.merged: dict[int, Record] = {}
        """The records of the ended callers whose descendants have any."""
        self._below: dict[int, list[RecordedAttempt]] = {}
        self._merged_counts: dict[int, int] = {}

    def add(self, caller: int, attempt: RecordedAttempt) -> None:
        """A task that `caller` has called has ended with this attempt."""
        self._below.setdefault(caller, []).append(attempt)

    def has_any(self, caller: int) -> bool:
        """Whether a descendant of this task has a record."""
        return caller in self._below

    def merge(self, caller: int, attempt: RecordedAttempt) -> RecordedAttempt:
        """The last attempt of a caller, with the dependencies of its descendants."""
        below = self._below[caller]
        self._merged_counts[caller] = len(below)
        record = self.merged[caller] = _merged([each.record for each in below], attempt.record)
        return replace(attempt, record=record, started_at=min(each.started_at for each in (*below, attempt)))

    def unmerged(self) -> Iterator[RecordedAttempt]:
        """The attempts whose callers have ended before them, or never."""
        for caller, below in self._below.items():
            yield from below[self._merged_counts.get(caller, 0) :]


def _merged(below: Sequence[Record], own: Record) -> Record:
    """Only the last write of a file counts. All changes of the data store count, in their order."""
    found: dict[object, Dependency] = {}
    for each in (each for record in (*below, own) for each in record.dependencies):
        if each.kind in (Kind.WROTE, Kind.SAVED):
            found[each._replace(state="")] = each
        else:
            found[len(found) if each.kind in (Kind.SET, Kind.PUSH) else each] = each
    if not _changed_keys([own]).keys().isdisjoint(_changed_keys(below)):
        found[_UNORDERED] = _UNORDERED
    return Record(next((each.host for each in (*below, own) if each.host), ""), tuple(found.values()))


def _changed_keys(records: Sequence[Record]) -> dict[str, None]:
    changes = (each for record in records for each in record.dependencies if each.kind in (Kind.SET, Kind.PUSH))
    return dict.fromkeys(each.name.partition(".")[0] for each in changes)
