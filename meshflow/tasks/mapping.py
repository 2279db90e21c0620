"""Maps of functions and of steps: how lists are split into rows, and how a copy of the task becomes an instance.

The task in the dag only splits the lists. For each row, a copy of it runs. `core/run/dagrun.py` has the rules of the
run.
"""

import copy
import functools
import operator
from collections.abc import Iterable, Mapping, Sequence
from itertools import islice
from types import MappingProxyType
from typing import Any, NamedTuple, Self

from meshflow.errors import UsageError
from meshflow.models.slices import is_table
from meshflow.models.task_data import MultiTaskData, element_of
from meshflow.models.wiring import Cell, PartOf, ValueOf, map_leaves
from meshflow.packing.rows import Element
from meshflow.pickling import random_streams
from meshflow.pickling.buffers import BorrowedValue, load
from meshflow.pickling.pickler import MAX_PAYLOAD_BYTES, dumps
from meshflow.protocol.records import Links
from meshflow.system.memory_file import MemoryFile
from meshflow.tasks.foresight import Foresight, foreseen, foresight_of
from meshflow.tasks.step_rows import join_rows
from meshflow.tasks.wired_task import WiredTask
from meshflow.volumes.file_ref import FileRef
from meshflow.volumes.output_files import entries_of

MAX_ROWS = 100_000
"""The maximum number of elements over which a task can be mapped. Each takes about 1 KB at the owner of the run."""

ROW_COUNT_KEY = "meshflow.row_count"
SLICE_SIZE_KEY = "meshflow.slice_size"
"""The keys for `Split.row_count` and `batch_size` in the result of a split."""

_LIST_TYPES = (list, tuple, range)
_CHUNKS_HINT = "map over chunks of them instead, as a @task with batch_size does"


_Files = Mapping[tuple[int, str, str], tuple[FileRef, ...]]


class Split(NamedTuple):
    """What a mapped task has made of its lists."""

    rows: list[tuple[Any, ...]]
    columns: Mapping[str, Sequence[object]]
    """The inputs that name the rows."""
    foresight: Foresight | None = None
    links: Links | None = None
    """None: its instances follow those with their own numbers."""
    results: Sequence[object] = ()
    """What the first instances would return, if they need no jobs for it."""
    row_count: int = 0
    """With `batch_size`: the length of the lists, of which `rows` are the slices."""


class Mappable(WiredTask):
    """A task that may be mapped. In its arguments, a `Cell` is the placeholder for a part of the row."""

    _lists: tuple[Any, ...] = ()
    _splits: tuple[str, ...] | None = None
    _row: tuple[Any, ...] = ()
    _row_files: _Files = MappingProxyType({})
    """The files of the instances that this one follows."""
    _foretells = False
    """Whether its split passes on a `Foresight`."""

    @property
    def splits(self) -> tuple[str, ...] | None:
        """The parents whose values only the split needs; None: it is not mapped."""
        return self._splits

    @property
    def follows(self) -> tuple[str, ...]:
        """Those of them whose values are lists themselves, and not inside a list."""
        inside = inside_lists(self._lists if self._splits else ())
        return tuple(parent for parent in self._splits or () if parent not in inside)

    @property
    def _unaligned_parents(self) -> list[str]:
        """The tasks whose whole lists it awaits, because their rows do not match its own (`call_arguments.py`)."""
        return [each.task for each in self._lists if type(each) is PartOf and not each.path]

    @property
    def _slice_size(self) -> int | None:
        """The number of rows that each instance gets as a slice; None: it gets the elements of one row."""
        return None

    def _count_rows(self) -> int:
        return next((len(each) for each in self._lists if isinstance(each, _LIST_TYPES)), 0)

    @property
    def row(self) -> tuple[Any, ...]:
        """The elements that this instance gets."""
        return self._row

    @property
    def row_identity(self) -> tuple[Any, ...]:
        """What a retry compares to find the result of an earlier instance."""
        return row_identity(self._row, self._row_files)

    def split(self, data: MultiTaskData) -> list[bytes]:
        """The rows, each pickled. Raises the exceptions of `rows` and `dump_rows`."""
        return self.dump_rows(self.rows(data, {}))

    def rows(self, data: MultiTaskData, counts: Mapping[str, int]) -> list[tuple[Any, ...]]:
        """The rows. `counts` are the lengths of the lists of parents whose elements come later; `Element` stands for
        each of these.

        Raises:
            UsageError: an argument of `map` is not a list, the lists have different lengths, or they are too long.
        """
        values = self._pop_parent_results(data) | {parent: [Element] * count for parent, count in counts.items()}
        lists = self._equal_lists(values)
        rows = list(zip(*lists, strict=True))
        if all(map(random_streams.are_leaves, lists)):
            return rows
        return [*map(functools.partial(with_own_streams, random_streams.UseCounter()), rows)]

    def _equal_lists(self, values: Mapping[str, Any]) -> list[Sequence[Any]]:
        """The lists, with these results of the parents. Raises as `rows`."""
        filled = [map_leaves(each, lambda leaf: self._substitute(leaf, values)) for each in self._lists]
        lists = [
            as_list(each, f"argument {index} of {self.name}.map()", self._slice_size)
            for index, each in enumerate(filled, 1)
        ]
        check_lengths(self.name, lists)
        return lists

    def _split(self, data: MultiTaskData, counts: Mapping[str, int], numbers: Mapping[str, Sequence[int]]) -> Split:
        """`numbers` are those of the instances whose results are in the lists of the other mapped parents.

        Raises: as `rows`, and:
            RowsUnknown: it cannot do this with `counts` alone.
        """
        rows = self.rows(data, counts)
        if not self._foretells:
            return Split(rows, columns_of(self._column_names(), rows))
        expected, is_sure = self._expected_cells(rows, data, counts)
        foresight = Foresight([*map(self._foresee, expected)], is_sure and self._passes_rows)
        return Split(rows, columns_of(self._column_names(), rows), foresight)

    def _expected_cells(
        self, rows: Sequence[tuple[Any, ...]], data: MultiTaskData, counts: Mapping[str, int]
    ) -> tuple[list[list[Any]], bool]:
        """The rows with a foreseen row in place of each `Element`, and whether the instances will get these."""
        parents = {at: each.task for at, each in enumerate(self._lists) if getattr(each, "task", None) in counts}
        ahead = {at: foresight_of(data, parent, counts[parent]) for at, parent in parents.items()}
        expected = [
            [ahead[at].rows[index] if at in ahead else cell for at, cell in enumerate(row)]
            for index, row in enumerate(rows)
        ]
        return expected, all(each.is_sure for each in ahead.values())

    def _foresee(self, cells: Sequence[Any]) -> dict[str, Any]:
        """What an instance with these cells is expected to return."""
        named = dict(zip(self._column_names(), cells, strict=False))
        scalars = {name: cell for name, cell in named.items() if isinstance(cell, str | int | float)}
        return foreseen(scalars | join_rows(self.name, [cell for cell in cells if isinstance(cell, Mapping)]).row)

    @property
    def _passes_rows(self) -> bool:
        """Whether it is known to return its row, with only those changes that its declaration names."""
        return False

    def labels(self, rows: Sequence[tuple[Any, ...]]) -> list[str]:
        """A short text for each row; none if all elements come later."""
        from meshflow.labels import labels_of

        return labels_of(columns_of(self._column_names(), rows))

    def _column_names(self) -> list[str]:
        """The names of the lists in labels."""
        return []

    @staticmethod
    def dump_rows(rows: Iterable[tuple[Any, ...]], max_bytes: int | None = None) -> list[bytes]:
        """Each of these rows as bytes.

        Raises:
            PickleFailed: an element cannot be pickled, or all rows together are too large.
        """
        pickles: list[bytes] = []
        remaining_bytes, last = max_bytes or MAX_PAYLOAD_BYTES, None
        for row in rows:
            # In a map of a map, all rows are the same.
            is_same = last is not None and row[0] is Element and all(map(operator.is_, row, last))
            pickles.append(pickles[-1] if is_same else dumps(row, max_bytes=remaining_bytes))
            remaining_bytes, last = remaining_bytes - len(pickles[-1]), row
        return pickles

    def for_instances(self) -> Self:
        """A copy without the lists that were known at the submission, of which each instance needs only its row."""
        slim = copy.copy(self)
        slim._lists = tuple(each if isinstance(each, ValueOf) else () for each in self._lists)
        return slim

    def bind_instance(
        self,
        instance: str,
        row: bytes | MemoryFile | BorrowedValue,
        elements: Mapping[str | None, MultiTaskData] | None = None,
    ) -> None:
        """Turn this copy into the instance with that name. `elements` are the results of the instances that it follows,
        by their own names and by those of their mapped tasks.

        Raises:
            UsageError: one of them is missing.
        """
        cells = list(load(row))
        for column in [column for column, cell in enumerate(cells) if cell is Element]:
            parent: Any = self._lists[column]
            if elements is None or parent.task not in elements:
                raise UsageError(f"task {instance!r} has not got its element of {parent.task!r}; retry the run")
            cells[column] = element_of(elements[parent.task])
            if files := entries_of(elements[parent.task]):
                self._row_files = {**self._row_files, **files}
        self._name, self._row, self._lists = instance, tuple(cells), ()
        self._shared = tuple([parent for parent in self._parents if parent not in (self._splits or ())])

    def _substitute(self, leaf: Any, values: Mapping[str, Any]) -> Any:
        return self._row[leaf.column] if isinstance(leaf, Cell) else super()._substitute(leaf, values)


def max_rows(slice_size: int | None) -> int:
    """The maximum length of the lists of a map with this `batch_size`."""
    return MAX_ROWS * (slice_size or 1)


def as_list(value: Any, what: str, slice_size: int | None = None) -> Sequence[Any]:
    """The elements of an argument of a map, which is `what`. Of an array, these are its rows. With a `slice_size`, an
    array or a DataFrame stays as it is.

    Raises:
        UsageError: it has none, or none in a clear order, or too many.
    """
    found: Sequence[Any] | None = None
    most = max_rows(slice_size)
    if isinstance(value, _LIST_TYPES) or (slice_size and is_table(value)):
        found = value
    elif isinstance(value, Mapping):
        hint = "map over its .values() or .items(), or give it as a keyword argument if all calls are to get it"
    elif isinstance(value, set | frozenset):
        hint = "a set has no order, so map over sorted(...) of it"
    elif hasattr(type(value), "columns") or hasattr(type(value), "data_vars"):
        hint = "map over a list of its rows, such as table.to_dict('records')"
    elif isinstance(value, str | bytes) or not isinstance(value, Iterable) or getattr(value, "ndim", 1) == 0:
        hint = "give a list or a task that returns one, or a keyword argument if all calls are to get the same"
    else:
        found = list(islice(value, most + 1))
    if found is None:
        raise UsageError(f"{what} is {type(value).__name__} {value!r:.80}, which is no list to map over; {hint}")
    if len(found) > most:
        hint = f"choose a batch_size that gives at most {MAX_ROWS} slices" if slice_size else _CHUNKS_HINT
        raise UsageError(f"{what} has more than {most} elements; {hint}")
    return found


def check_lengths(task: str, lists: Iterable[Sequence[Any]]) -> None:
    """Raises UsageError: the lists of this mapped task have different lengths."""
    lengths = [len(each) for each in lists]
    if len(set(lengths)) > 1:
        raise UsageError(f"task {task!r} is mapped over lists of {lengths} elements; they must be equally long")


def slice_size_of(task: object) -> int | None:
    """The `batch_size` of a map; None for all other tasks."""
    return task._slice_size if isinstance(task, Mappable) else None


def columns_of(parameters: Sequence[str], rows: Sequence[tuple[Any, ...]]) -> dict[str, list[Any]]:
    """The columns of rows, by the names of the parameters that get them. Those that come later are left out."""
    names = parameters or ["row"]
    return {
        names[index] if index < len(names) else f"{names[-1]}{index}": [row[index] for row in rows]
        for index, cell in enumerate(rows[0] if rows else ())
        if cell is not Element
    }


def inside_lists(lists: Iterable[object]) -> set[str]:
    """The tasks whose results are elements of these arguments of a map, or contain them, and are not whole lists."""
    inside: set[str] = set()
    for each in lists:
        if isinstance(each, list | tuple | PartOf):
            map_leaves(each, lambda leaf: inside.add(leaf.task) if isinstance(leaf, ValueOf) else None)
    return inside


def row_identity(row: tuple[Any, ...], files: _Files) -> tuple[Any, ...]:
    """The elements of a row, and the versions of the files that came with them."""
    return (*row, sorted({(file.key, file.sha256) for each in files.values() for file in each})) if files else row


def with_own_streams(uses: random_streams.UseCounter, row: tuple[Any, ...]) -> tuple[Any, ...]:
    """The row, with other streams of the random generators that earlier rows have."""
    if not (found := [each for cell in row for each in random_streams.generators_in(cell)]):
        return row
    earlier = uses.count_uses(found)
    copies = {id(each): random_streams.copy_for_use(each, earlier[id(each)]) for each in found if earlier[id(each)]}

    def own(leaf: object) -> object:
        return copy.deepcopy(leaf, copies) if any(random_streams.generators_in(leaf)) else leaf

    return tuple(map_leaves(row, own)) if copies else row
