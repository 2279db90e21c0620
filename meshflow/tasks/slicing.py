"""The map of a `@task` with `batch_size`, whose instances get slices of the lists, and the maps that follow it.

Invariants:
1. An instance that completes has one result for each row of its slice.
2. Its function gets the same arguments whether it follows an earlier map (`call_arguments.py`) or not.
"""

from collections.abc import Mapping, Sequence
from functools import partial
from typing import Any, NamedTuple

from meshflow.errors import StopTask, UsageError
from meshflow.models.action import Action
from meshflow.models.datastore import DataStoreDocument
from meshflow.models.signal import TaskSignal
from meshflow.models.slices import Slice, SliceResult, is_table, results_in, slice_of, slices_of
from meshflow.models.task_context import TaskContext
from meshflow.models.task_data import RETURNED, MultiTaskData, returned_by
from meshflow.models.wiring import ValueOf
from meshflow.packing.rows import Element
from meshflow.pickling import random_streams
from meshflow.pickling.buffers import BorrowedValue
from meshflow.protocol.graph import instance_name
from meshflow.protocol.records import Links
from meshflow.system.memory_file import MemoryFile
from meshflow.tasks.foresight import Foresight, foreseen
from meshflow.tasks.mapping import ROW_COUNT_KEY, SLICE_SIZE_KEY, Mappable, Split, columns_of, with_own_streams
from meshflow.volumes.output_files import Entries, entries_of


class RowRange(NamedTuple):
    """In the row of an instance: the placeholder for these rows of a map with another `batch_size`."""

    start: int
    stop: int
    size: int
    """That of the other map; 0: it has none."""

    @property
    def instances(self) -> range:
        """The numbers of those that have the rows."""
        size = self.size or 1
        return range(self.start // size, (self.stop - 1) // size + 1)


class _Regrouping(Mappable):
    """A map that can follow maps with other sizes."""

    def _lists_with_followed(self, data: MultiTaskData, counts: Mapping[str, int]) -> list[Sequence[Any]]:
        """Its lists. That of a followed map has the numbers of the rows."""
        later = {parent: range(data(parent).get(ROW_COUNT_KEY, count)) for parent, count in counts.items()}
        return self._equal_lists(self._pop_parent_results(data) | later)

    def _followed_names(self, counts: Mapping[str, int]) -> list[str]:
        """For each of its lists: the followed map, or an empty text."""
        return [each.task if isinstance(each, ValueOf) and each.task in counts else "" for each in self._lists]

    def bind_instance(
        self,
        instance: str,
        row: bytes | MemoryFile | BorrowedValue,
        elements: Mapping[str | None, MultiTaskData] | None = None,
    ) -> None:
        """As that of `Mappable`, which also fills each `RowRange`."""
        lists = self._lists
        super().bind_instance(instance, row, elements)
        cells = list(self._row)
        for column, cell in enumerate(cells):
            if type(cell) is RowRange:
                parent: Any = lists[column]
                rows = _rows_of(instance, parent.task, cell, elements or {})
                cells[column] = rows if self._slice_size else rows[0]
                self._row_files = {**self._row_files, **_files_of(parent.task, cell, elements or {})}
        self._row = tuple(cells)


class Unslicing(_Regrouping):
    """The first base class of a map of single rows after slices."""

    def _split(self, data: MultiTaskData, counts: Mapping[str, int], numbers: Mapping[str, Sequence[int]]) -> Split:
        sizes = _sizes_of(data, counts)
        if not any(sizes.values()):
            return super()._split(data, counts, numbers)
        lists = self._lists_with_followed(data, counts)
        parents = self._followed_names(counts)
        indices = range(len(lists[0]))
        with_streams = partial(with_own_streams, random_streams.UseCounter())
        rows = []
        known = []
        for index, parts in enumerate(zip(*lists, strict=True)):
            cells = with_streams(tuple(Element if name else part for name, part in zip(parents, parts, strict=True)))
            ranges = {parent: RowRange(index, index + 1, size) for parent, size in sizes.items() if size}
            known.append(cells)
            rows.append(tuple(ranges.get(parent, cell) for parent, cell in zip(parents, cells, strict=True)))
        links: Links = {parent: tuple((index // (size or 1),) for index in indices) for parent, size in sizes.items()}
        return Split(rows, columns_of(self._column_names(), known) or {"row": [*indices]}, links=links)


class Slicing(_Regrouping):
    """The first base class of a map with `batch_size`. The `row` of an instance has its part of each list."""

    _batch_size: int
    """It is in the fingerprint, because it may change the results."""

    @property
    def _slice_size(self) -> int:
        return self._batch_size

    def _count_rows(self) -> int:
        known = (len(each) for each in self._lists if not isinstance(each, ValueOf))
        return len(range(0, next(known, 0), self._batch_size))

    def rows(self, data: MultiTaskData, counts: Mapping[str, int]) -> list[tuple[Any, ...]]:
        """The arguments of each slice. Raises as `_split`."""
        return self._split(data, counts, {}).rows

    def _split(self, data: MultiTaskData, counts: Mapping[str, int], numbers: Mapping[str, Sequence[int]]) -> Split:
        sizes = _sizes_of(data, counts)
        lists = self._lists_with_followed(data, counts)
        parents = self._followed_names(counts)
        with_streams = partial(with_own_streams, random_streams.UseCounter())
        rows = []
        spans = []
        links: dict[str, list[tuple[int, ...]]] = {parent: [] for parent in counts}
        for place, parts in slices_of(lists, self._batch_size):
            waiting: dict[str, object] = {}
            for parent, size in sizes.items():
                own = RowRange(place.rows.start, place.rows.stop, size)
                waiting[parent] = Element if size == self._batch_size else own
                links[parent].append(tuple(own.instances))
            cells = (waiting.get(parent, part) for parent, part in zip(parents, parts, strict=True))
            rows.append(with_streams(tuple(cells)))
            spans.append(place.span)
        if not counts:
            foresight = Foresight([*map(self._foresee, rows)], is_sure=False) if self._foretells else None
            return Split(rows, {"rows": spans}, foresight, row_count=len(lists[0]))
        if all(size == self._batch_size for size in sizes.values()):
            return Split(rows, {}, row_count=len(lists[0]))
        linked = {parent: tuple(numbers) for parent, numbers in links.items()}
        return Split(rows, {"rows": spans}, links=linked, row_count=len(lists[0]))

    def _foresee(self, cells: Sequence[Any]) -> dict[str, Any]:
        """For each name in the rows of a slice: all its values, for `--only`."""
        columns: dict[str, list[Any]] = {}
        for parameter, part in zip(self._column_names(), cells, strict=False):
            for row in results_in(part):
                for name, value in row.items() if isinstance(row, Mapping) else [(parameter, row)]:
                    columns.setdefault(name, []).append(value)
        return foreseen(columns)

    def run(
        self,
        data: MultiTaskData,
        store: DataStoreDocument,
        signal: TaskSignal,
        context: TaskContext,
        **kwargs: object,
    ) -> Action:
        """Call the function with the slice.

        Raises:
            UsageError: it has not returned one result for each row, or has selected successors.
        """
        mapped, _, number = self.name.removesuffix("]").rpartition("[")
        place = Slice.at(int(number), self._batch_size, len(self._row[0]))  # The function may change its list.
        action = super().run(data, store, signal, context)
        assert action is not None
        if action.limit is not None:
            raise self._refusal("select successors")
        returned = returned_by(action.data)
        place.check(mapped, returned)
        action.data[RETURNED] = SliceResult(returned)
        return action

    def _attempt(self, arguments: Any) -> tuple[Action | None, BaseException | None]:
        action, raised = super()._attempt(arguments)
        return action, self._without_stop(raised)

    def _finish(self, raised: BaseException | None, *arguments: Any) -> BaseException | None:
        return self._without_stop(super()._finish(raised, *arguments))

    def _without_stop(self, raised: BaseException | None) -> BaseException | None:
        return self._refusal("raise StopTask") if isinstance(raised, StopTask) else raised

    def _refusal(self, what: str) -> UsageError:
        """A stopped or skipped slice would have no results, and all later rows would move up."""
        return UsageError(f"slice {self.name} cannot {what}; return None for each row without a result")


def _sizes_of(data: MultiTaskData, counts: Mapping[str, int]) -> dict[str, int]:
    """The `batch_size` of each followed map; 0: it has none."""
    return {parent: data(parent).get(SLICE_SIZE_KEY, 0) for parent in counts}


def _rows_of(instance: str, parent: str, rows: RowRange, elements: Mapping[str | None, MultiTaskData]) -> list[Any]:
    found: list[Any] = []
    for number in rows.instances:
        result = elements.get(instance_name(parent, number))
        is_slice = result is not None and type(result.default_dataset.get(RETURNED)) is SliceResult
        if result is None or is_slice != bool(rows.size):
            raise UsageError(f"task {instance!r} has not got its rows of {parent!r}; submit the workflow again")
        value = returned_by(result)
        if is_slice:
            first = number * rows.size
            whole = value if isinstance(value, list) or is_table(value) else list(value)
            found += results_in(slice_of(whole, max(0, rows.start - first), rows.stop - first))
        else:
            found.append(value)
    return found


def _files_of(parent: str, rows: RowRange, elements: Mapping[str | None, MultiTaskData]) -> Entries:
    """Those that come with these rows, if they are results of steps."""
    found: Entries = {}
    for number in rows.instances:
        found |= entries_of(elements[instance_name(parent, number)])
    return found
