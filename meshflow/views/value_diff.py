"""Says where two values differ: numbers, texts, lists, dictionaries, objects with fields, arrays, tables and figures.

Invariant: values that cannot be compared are never called equal. NaN equals NaN.
"""

import io
import math
import sys
from collections.abc import Iterator, Mapping, Sequence
from numbers import Real
from typing import Any, NamedTuple

from meshflow.jsonable import Table, fields_of, jsonable, library_of, table_of

_MAX_LISTED = 4
"""Of more differing elements, only the count and the largest difference are given."""
_MAX_CHARS = 200


class Difference(NamedTuple):
    """One place at which two values differ."""

    place: str
    """Such as `fits[3].centre`; empty: the whole value."""
    first: object = None
    second: object = None
    """Simple values, or descriptions of the two values."""
    note: str = ""


class _Absent:
    def __repr__(self) -> str:
        return "(missing)"


ABSENT = _Absent()
"""Stands for the value that only the other side has."""


def differences(first: Any, second: Any, place: str = "") -> Iterator[Difference]:
    """The differences between two values, as they are found."""
    try:
        yield from _differences(first, second, place)
    except Exception as problem:  # The methods of any class are called.
        yield _changed(place, first, second, f"they cannot be compared: {type(problem).__name__}")


def _differences(first: Any, second: Any, place: str) -> Iterator[Difference]:
    if first is second:
        return
    if _is_number(first) and _is_number(second):
        if not _are_equal(first, second):
            yield _changed(place, first, second)
    elif isinstance(first, Mapping) and isinstance(second, Mapping):
        for key in {**dict.fromkeys(first), **dict.fromkeys(second)}:
            yield from differences(first.get(key, ABSENT), second.get(key, ABSENT), _inner(place, key))
    elif type(first).__qualname__ != type(second).__qualname__:  # Each run has its own classes.
        has_same_text = str(_describe(first)) == str(_describe(second))
        yield _changed(place, first, second, f"{type(first).__name__} and {type(second).__name__}" * has_same_text)
    elif isinstance(first, str):
        yield from _compare_texts(first, second, place)
    elif type(first) in (list, tuple) or (isinstance(first, list | tuple) and not fields_of(first)):
        yield from _compare_lists(first, second, place)
    else:
        yield from _compare_objects(first, second, place)


def _compare_objects(first: Any, second: Any, place: str) -> Iterator[Difference]:
    if (one := table_of(first)) is not None and (other := table_of(second)) is not None:
        index_count = len(one.names) - math.prod(first.shape[1:]) if library_of(first) == "pandas" else 0
        yield from _compare_tables(one, other, place, index_count)
        yield from differences(getattr(first, "attrs", None), getattr(second, "attrs", None), _inner(place, "attrs"))
    elif type(first).__module__ == "numpy" and hasattr(first, "flat") and first.ndim:
        yield from _compare_arrays(first, second, place)
    elif hasattr(first, "detach") and "numpy" in sys.modules:
        yield from differences(_tensor_to_array(first), _tensor_to_array(second), place)
    elif hasattr(first, "savefig"):
        if _pixels(first) != _pixels(second):
            yield Difference(place, "a figure", "another figure")
    elif library_of(first) or hasattr(first, "tocoo") or hasattr(first, "magnitude"):
        yield from differences(jsonable(first), jsonable(second), place)
    elif fields := fields_of(first):
        yield from differences(fields, fields_of(second), place)
    elif all("__eq__" not in vars(each) for each in type(first).__mro__[:-1]) and not hasattr(first, "_value_"):
        yield _changed(place, first, second, "they cannot be compared: the class has no ==")
    elif getattr(first, "_value_", first) != getattr(second, "_value_", second):
        yield _changed(place, first, second)


def _compare_tables(first: Table, second: Table, place: str, index_count: int) -> Iterator[Difference]:
    """Rows are paired by the first `index_count` columns, or by a first column of texts, if these tell them apart.
    Otherwise they are paired by their numbers."""
    one, other = (dict(zip(each.names, each.columns, strict=True)) for each in (first, second))
    if first.names != second.names and one.keys() == other.keys():
        yield Difference(place, ", ".join(one), ", ".join(other), "the order of the columns")
    counts = [len(each.columns[0]) if each.columns else 0 for each in (first, second)]
    if counts[0] != counts[1]:
        yield Difference(place, f"{counts[0]:,} rows", f"{counts[1]:,} rows")
    rows, other_rows = _labelled(first, index_count), _labelled(second, index_count)
    labels = [label for label in rows if label in other_rows]
    places: Sequence[Sequence[int]] = [range(min(counts))] * 2
    if labels:
        places = [[each[label] for label in labels] for each in (rows, other_rows)]
        if places[1] != sorted(places[1]):
            yield Difference(place, note="the rows have another order")
        yield from (Difference(f"{place}[{each}]", "a row", ABSENT) for each in rows if each not in other_rows)
        yield from (Difference(f"{place}[{each}]", ABSENT, "a row") for each in other_rows if each not in rows)
    for name in {**one, **other}:
        if name in one and name in other:
            cells, other_cells = [one[name][at] for at in places[0]], [other[name][at] for at in places[1]]
            yield from _compare_lists(cells, other_cells, _inner(place, name), labels)
        else:
            has = ["a column" if name in each else ABSENT for each in (one, other)]
            yield Difference(_inner(place, name), has[0], has[1])


def _labelled(table: Table, index_count: int) -> dict[str, int]:
    """The places of the rows by their labels; empty if they have none of their own."""
    columns = table.columns[: index_count or 1]
    if not columns or not (index_count or all(type(each) is str for each in columns[0])):
        return {}
    rows = {", ".join(map(str, row)): at for at, row in enumerate(zip(*columns, strict=True))}
    return rows if len(rows) == len(columns[0]) else {}


def _inner(place: str, key: object) -> str:
    return f"{place}{'.' * bool(place)}{key}" if isinstance(key, str) and key.isidentifier() else f"{place}[{key!r}]"


def _compare_texts(first: str, second: str, place: str) -> Iterator[Difference]:
    if first == second:
        return
    if max(len(first), len(second)) <= _MAX_CHARS:
        yield Difference(place, first, second)
        return
    at = next((at for at, (one, other) in enumerate(zip(first, second, strict=False)) if one != other), None)
    at = min(len(first), len(second)) if at is None else at
    start, line = max(at - _MAX_CHARS // 4, first.rfind("\n", 0, at) + 1), first.count("\n", 0, at) + 1
    one, other = (text[start : start + _MAX_CHARS // 2].partition("\n")[0] for text in (first, second))
    yield Difference(place, one, other, f"the first difference, in line {line}")


def _compare_lists(
    first: Sequence[Any], second: Sequence[Any], place: str, labels: Sequence[str] = ()
) -> Iterator[Difference]:
    if len(first) != len(second):
        yield Difference(place, f"{len(first)} elements", f"{len(second)} elements")
    count = min(len(first), len(second))
    if all(map(_is_number, first[:count])) and all(map(_is_number, second[:count])):
        others = [at for at in range(count) if not _are_equal(first[at], second[at])]
        if len(others) > _MAX_LISTED:
            at = max(others, key=lambda at: _distance(first[at], second[at]))
            yield _changed(
                f"{place}[{labels[at] if labels else at}]", first[at], second[at], _largest(len(others), count)
            )
            return
    for at in range(count):
        yield from differences(first[at], second[at], f"{place}[{labels[at] if labels else at}]")


def _compare_arrays(first: Any, second: Any, place: str) -> Iterator[Difference]:
    numpy = sys.modules["numpy"]
    if first.shape != second.shape or (first.dtype != second.dtype and first.dtype.kind not in "US"):
        yield _changed(place, first, second)
    if first.shape != second.shape:
        return
    if not {first.dtype.kind, second.dtype.kind} <= {*"biufc"}:
        yield from differences(jsonable(first), jsonable(second), place)
        return
    others = numpy.flatnonzero((first != second) & ((first == first) | (second == second)))
    note = ""
    if len(others) > _MAX_LISTED:
        with numpy.errstate(all="ignore"):
            distances = abs(first.flat[others].astype(complex) - second.flat[others])
        note, others = _largest(len(others), first.size), [others[numpy.argmax(distances)]]
    for at in others:
        index = ", ".join(map(str, numpy.unravel_index(at, first.shape)))
        yield _changed(f"{place}[{index}]", first.flat[at], second.flat[at], note)


def _tensor_to_array(tensor: Any) -> Any:
    tensor = tensor.detach().cpu()
    return (tensor.float() if "bfloat" in str(tensor.dtype) else tensor).numpy()


def _pixels(figure: Any) -> bytes:
    figure.savefig(buffer := io.BytesIO(), format="rgba")
    return buffer.getvalue()


def _largest(count: int, total: int) -> str:
    return f"the largest of {count:,} differences among {total:,} numbers"


def _is_number(value: object) -> bool:
    return type(value) is float or (isinstance(value, Real) and not isinstance(value, bool))


def _are_equal(first: Any, second: Any) -> bool:
    return bool(_item(first) == _item(second) or (first != first and second != second))


def _item(number: Any) -> Any:
    """numpy would round the other number to the precision of its own."""
    return number.item() if hasattr(number, "item") else number


def _distance(first: Any, second: Any) -> float:
    distance = abs(_item(first) - _item(second))
    return math.inf if distance != distance else distance


def _changed(place: str, first: object, second: object, note: str = "") -> Difference:
    return Difference(place, _describe(first), _describe(second), note)


def _describe(value: Any) -> object:
    if getattr(value, "shape", None) == ():
        value = _item(value)
    if value is ABSENT or value is None or type(value) in (bool, int, float):
        return value
    if isinstance(getattr(value, "shape", None), tuple) and value.shape:
        return " ".join(f"{type(value).__name__} {tuple(value.shape)} {getattr(value, 'dtype', '')}".split())
    if isinstance(value, list | tuple | dict | set | bytes) and len(value) > 2 * _MAX_LISTED:
        return f"{type(value).__name__} of {len(value):,}"
    return str(value)
