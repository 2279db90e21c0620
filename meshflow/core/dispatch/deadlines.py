"""A table of deadlines, which finds the next one without looking at all of them.

If a deadline was moved or removed, its old entry stays in the heap until it comes to the top. There the table shows
that it is no longer valid. The heap is rebuilt when more than half of its entries are invalid, so it has at most twice
the size of the table.
"""

import heapq
import math
from typing import Generic, TypeVar

Key = TypeVar("Key")

_MIN_REBUILD = 64
"""The number of outdated entries up to which the entries are not cleaned up."""


class Deadlines(Generic[Key]):
    """Times by key. The earliest comes first; equal times are in the order in which they were set."""

    def __init__(self) -> None:
        self._count = 0
        self._entries: dict[Key, tuple[float, int]] = {}
        self._heap: list[tuple[float, int, Key]] = []

    def __len__(self) -> int:
        return len(self._entries)

    def __contains__(self, key: object) -> bool:
        return key in self._entries

    def set(self, key: Key, at: float) -> None:
        """Make `key` due at `at`. This replaces any earlier time."""
        self._count += 1
        self._entries[key] = (at, self._count)
        heapq.heappush(self._heap, (at, self._count, key))
        if len(self._heap) > 2 * len(self._entries) + _MIN_REBUILD:
            self._heap = [(at, number, key) for key, (at, number) in self._entries.items()]
            heapq.heapify(self._heap)

    def drop(self, key: Key) -> None:
        """Forget `key`, if it is there."""
        self._entries.pop(key, None)

    def next_at(self) -> float:
        """When the first key is due; infinity if there is none."""
        heap, entries = self._heap, self._entries
        while heap:
            at, number, key = heap[0]
            if entries.get(key) == (at, number):
                return at
            heapq.heappop(heap)
        return math.inf

    def pop_due(self, now: float) -> list[Key]:
        """Remove and return the keys that are due, earliest first."""
        due: list[Key] = []
        while self.next_at() <= now:
            key = heapq.heappop(self._heap)[2]
            del self._entries[key]
            due.append(key)
        return due
