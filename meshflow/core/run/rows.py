"""The rows of the instances of a dag run, and the blobs on nodes in which large rows are.

A large row is a part of a blob (`keys.part_key`): of the result in which its list was, or of a blob that the split has
written.

Invariant: such a blob is needed as long as an instance with a row in it has not ended successfully.
"""

from collections import Counter
from collections.abc import Iterable, Iterator, Sequence

from meshflow.protocol.keys import part_of, whole_of
from meshflow.protocol.records import Value


def whole(row: Value) -> Value:
    """The blob that contains a row."""
    part = part_of(row.blob)
    return row if part is None else Value(b"", part.key, part.total_bytes, row.holder)


class Rows:
    """The row of each instance that has not ended, or may have to run again."""

    def __init__(self) -> None:
        self._rows: dict[int, Value] = {}
        self._waiting: dict[int, Value] = {}
        """The rows on nodes whose instances have not ended successfully."""
        self._counts: Counter[str] = Counter()
        """Their number, by blob."""
        self._left: dict[str, Value] = {}
        """The blobs that only such rows need."""

    def get(self, instance: int) -> Value | None:
        """The row of an instance; None: it has none any more, or the task is no instance."""
        return self._rows.get(instance)

    def add(self, instances: Sequence[int], rows: Sequence[Value]) -> None:
        """Give new instances their rows."""
        self._rows.update(zip(instances, rows, strict=True))
        for instance, row in zip(instances, rows, strict=True):
            if row.holder:
                self.need(instance)

    def renew(self, instances: Sequence[int], rows: Sequence[Value]) -> list[Value]:
        """Replace rows that were lost. Returns the blobs that are no longer needed."""
        unneeded: list[Value] = []
        for instance, row in zip(instances, rows, strict=True):
            if instance in self._rows:
                is_needed = instance in self._waiting
                unneeded += self.release(instance)
                self._rows[instance] = row
                if is_needed:
                    self.need(instance)
        return unneeded

    def need(self, instance: int) -> None:
        """An instance is going to run."""
        row = self._rows.get(instance)
        if row is not None and row.holder and instance not in self._waiting:
            self._waiting[instance] = row
            self._counts[whole_of(row.blob)] += 1

    def release(self, instance: int) -> list[Value]:
        """An instance has ended successfully. Returns the blobs that are no longer needed, with copies of its row."""
        row = self._waiting.pop(instance, None)
        if row is None:
            return []
        key = whole_of(row.blob)
        self._counts[key] -= 1
        if self._counts[key]:
            return [row]
        del self._counts[key]
        return [row, self._left.pop(key)] if key in self._left else [row]

    def forget(self, instance: int) -> None:
        """An instance will never run again."""
        self._rows.pop(instance, None)

    def without_needed(self, values: Iterable[Value]) -> list[Value]:
        """Those of these blobs that no row needs. `release` returns the others later."""
        unneeded = []
        for value in values:
            if value.blob in self._counts:
                self._left[value.blob] = value
            else:
                unneeded.append(value)
        return unneeded

    def needed(self) -> Iterator[Value]:
        """The blobs on nodes that rows need."""
        return iter({(blob := whole(row)).blob: blob for row in self._waiting.values()}.values())
