"""Streams: entries in the order of their ids, and groups of consumers that share the entries."""

from collections.abc import Iterator
from typing import NamedTuple

from sortedcontainers import SortedDict

from meshflow.keyspace.replies import CommandError
from meshflow.protocol.structs import Struct, field, replace

_MAX = 2**64 - 1


class EntryId(NamedTuple):
    """The id of an entry: a time in milliseconds, and a number among the entries of the same time."""

    ms: int
    number: int

    @staticmethod
    def parse(text: bytes, missing: int = 0) -> "EntryId":
        """The id in `text`. `missing` is used if the text contains no number.

        Raises:
            CommandError: the text is not an id.
        """
        parts = text.split(b"-")
        if len(parts) > 2 or not all(part.isdigit() and int(part) <= _MAX for part in parts):
            raise CommandError("ERR Invalid stream ID specified as stream command argument")
        return EntryId(int(parts[0]), int(parts[1]) if len(parts) == 2 else missing)

    def format(self) -> bytes:
        """The form for clients."""
        return b"%d-%d" % self

    def after(self) -> "EntryId | None":
        """The next possible id; None after the last one."""
        if self.number < _MAX:
            return EntryId(self.ms, self.number + 1)
        return EntryId(self.ms + 1, 0) if self.ms < _MAX else None

    def before(self) -> "EntryId | None":
        """The previous possible id; None before the first one."""
        if self.number:
            return EntryId(self.ms, self.number - 1)
        return EntryId(self.ms - 1, _MAX) if self.ms else None


FIRST_ID, LAST_ID = EntryId(0, 0), EntryId(_MAX, _MAX)

Fields = tuple[bytes, ...]
"""The names and values of an entry, alternating."""


class Pending(Struct, frozen=False):
    """An entry that a consumer has received but not acknowledged."""

    consumer: bytes
    delivered_at_ms: int
    deliveries: int


class Group(Struct, frozen=False):
    """A group of consumers. Each entry goes to one of them."""

    last_id: EntryId
    """The id of the last entry that was delivered."""
    entries_read: int | None = 0
    """The number of entries that were added to the stream up to `last_id`; None: unknown."""
    pending: "SortedDict[EntryId, Pending]" = field(default_factory=SortedDict)
    consumers: dict[bytes, int] = field(default_factory=dict)
    """The last contact with each consumer, as Unix time in milliseconds."""

    def pending_of(self, consumer: bytes) -> list[EntryId]:
        """The entries that `consumer` has not acknowledged, in order."""
        return [entry for entry, each in self.pending.items() if each.consumer == consumer]


class Stream:
    """Entries by id. An empty stream remains."""

    __slots__ = ("added", "entries", "groups", "last_id", "max_deleted")

    def __init__(self) -> None:
        self.entries: SortedDict[EntryId, Fields] = SortedDict()
        self.last_id = FIRST_ID
        """The highest id so far."""
        self.max_deleted = FIRST_ID
        self.added = 0
        """The number of entries that were ever added."""
        self.groups: dict[bytes, Group] = {}

    def __len__(self) -> int:
        return len(self.entries)

    def __copy__(self) -> "Stream":
        same = Stream()
        same.entries = self.entries.copy()
        same.last_id, same.max_deleted, same.added = self.last_id, self.max_deleted, self.added
        for name, group in self.groups.items():
            pending = SortedDict({entry: replace(each) for entry, each in group.pending.items()})
            same.groups[name] = Group(group.last_id, group.entries_read, pending, dict(group.consumers))
        return same

    def add(self, entry: EntryId, fields: Fields) -> None:
        """Add an entry. Its id must be above `last_id`."""
        self.entries[entry] = fields
        self.last_id = entry
        self.added += 1

    def drop(self, entry: EntryId) -> bool:
        """Remove an entry. Returns whether it existed."""
        if self.entries.pop(entry, None) is None:
            return False
        self.max_deleted = max(self.max_deleted, entry)
        return True

    def between(self, low: EntryId, high: EntryId, *, reverse: bool = False) -> Iterator[EntryId]:
        """The ids from `low` to `high`, both included."""
        yield from self.entries.irange(low, high, reverse=reverse)

    def count_to_trim(self, longest: int | None, lowest: EntryId | None) -> int:
        """The number of entries that are too many: all but `longest`, or those below `lowest`."""
        if longest is not None:
            return max(len(self.entries) - longest, 0)
        return 0 if lowest is None else int(self.entries.bisect_left(lowest))

    def read_up_to(self, entry: EntryId) -> int | None:
        """The number of entries that were added up to `entry`; None if it is unknown because entries were removed."""
        if not self.added:
            return 0
        if entry >= self.last_id:
            return self.added
        if not self.entries:
            return None
        oldest = self.entries.peekitem(0)[0]
        if self.max_deleted == FIRST_ID or self.max_deleted < oldest:
            if entry < oldest:
                return self.added - len(self.entries)
            return self.added - len(self.entries) + int(self.entries.bisect_right(entry))
        return None
