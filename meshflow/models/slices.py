"""The option `batch_size`: how the arguments of a map are cut into slices, and what counts as a result for each row.

A *table* is an array, a Series or a DataFrame. It is recognized by its methods, so no library is imported.

Invariants:
1. A slice is taken by position, has the type of its list or table, and does not carry the other rows with it.
2. The results of a slice are a list with one element for each row, whatever the function has returned them in.
"""

from collections.abc import Iterable, Iterator, Sequence, Sized
from itertools import count, islice
from typing import Any, NamedTuple

from meshflow.errors import UsageError
from meshflow.protocol.graph import instance_name

_HINT = "with batch_size, return a list, an array or a DataFrame with one result for each row"


class BatchSize(int):
    """The option of a `@task` function. If it were a plain number, a caller on a node of an earlier version would load
    the function, and map it without slices."""


class SliceResult(NamedTuple):
    """What the instance for a slice keeps under `RETURNED`. It tells all readers of the map to join the values.

    Earlier versions lack this module. Their nodes thus give a task back instead of taking a slice for one row.
    """

    value: Any


class Slice(NamedTuple):
    """The place of one slice in a map."""

    number: int
    rows: range

    @classmethod
    def at(cls, number: int, size: int, row_count: int) -> "Slice":
        """The slice with this number and `row_count` rows, where full slices have `size` rows."""
        return cls(number, range(number * size, number * size + row_count))

    @property
    def span(self) -> str:
        """The numbers of its first and its last row."""
        return f"{self.rows[0]}-{self.rows[-1]}"

    def check(self, name: str, returned: Any) -> None:
        """Raises UsageError: the function with this name has not returned one result for each row."""
        if problem := _problem_of(returned, len(self.rows)):
            raise UsageError(f"slice {instance_name(name, self.number)} (rows {self.span}) has returned {problem}")


def _problem_of(returned: Any, row_count: int) -> str:
    kind = type(returned).__name__
    if not _has_rows(returned):
        return f"a value of the type {kind}; {_HINT}"
    if len(returned) != row_count:
        return f"{len(returned)} results instead of {row_count}; {_HINT}"
    if isinstance(returned, tuple) and all(_has_rows(each) and len(each) == row_count for each in returned):
        return "a tuple that may hold rows or columns; return a list of rows, such as list(zip(labels, scores))"
    names = _column_names(returned)
    if len(set(names)) < len(names):
        return f"a {kind} in which several columns have the same name; rename them"
    return ""


def _has_rows(value: object) -> bool:
    is_record = isinstance(value, tuple) and hasattr(value, "_fields")
    return is_table(value) or (isinstance(value, Sequence) and not (is_record or isinstance(value, str | bytes)))


def _column_names(value: Any) -> Sequence[object]:
    attribute = "column_names" if hasattr(type(value), "column_names") else "columns"
    return list(getattr(value, attribute)) if hasattr(type(value), attribute) else []


def is_table(value: object) -> bool:
    """Whether it is an array with at least one dimension, a Series or a DataFrame."""
    kind = type(value)
    if not isinstance(value, Sized):
        return False
    return hasattr(kind, "to_pylist") or (hasattr(kind, "__array__") and bool(getattr(value, "shape", ())))


def slice_of(value: Any, start: int, stop: int) -> Any:
    """These rows of a list, a tuple, a range or a table."""
    kind = type(value)
    if hasattr(kind, "iloc"):  # pandas
        part = value.iloc[start:stop]
        return part.set_axis(part.index.remove_unused_levels()) if part.index.nlevels > 1 else part
    if hasattr(kind, "to_pylist"):  # The pickle of a slice of Arrow has all rows.
        return value.take(list(range(start, min(stop, len(value)))))
    return _detached(value[start:stop])


def _detached(part: Any) -> Any:
    """The pickle of a part of a tensor of PyTorch has the whole tensor."""
    return part.clone() if hasattr(type(part), "untyped_storage") else part


def results_in(returned: Any) -> list[Any]:
    """The result for each row, from a value that `Slice.check` accepts. A row of a DataFrame is a dictionary."""
    kind = type(returned)
    if hasattr(kind, "iloc") and returned.ndim == 2:  # pandas
        rows = returned.to_dict("records") or [{} for _ in range(len(returned))]
    elif hasattr(kind, "to_dicts"):  # Polars
        rows = returned.to_dicts()
    elif hasattr(kind, "to_pylist"):  # Arrow
        rows = returned.to_pylist()
    elif hasattr(kind, "untyped_storage"):
        rows = map(_detached, returned)
    else:
        rows = returned
    return list(rows)


def slices_of(iterables: Sequence[Iterable[Any]], size: int) -> Iterator[tuple[Slice, tuple[Any, ...]]]:
    """The slices, each with its part of all iterables. The shortest one counts. They are read only as far as needed."""
    for number, parts in zip(count(), zip(*[_parts_of(each, size) for each in iterables], strict=False)):
        row_count = min(map(len, parts))
        even = tuple(each if len(each) == row_count else slice_of(each, 0, row_count) for each in parts)
        yield Slice.at(number, size, row_count), even


def _parts_of(value: Any, size: int) -> Iterator[Any]:
    if isinstance(value, list | tuple | range) or is_table(value):
        return (slice_of(value, start, start + size) for start in range(0, len(value), size))
    elements = iter(value)
    return iter(lambda: list(islice(elements, size)), [])
