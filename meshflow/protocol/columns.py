"""Many values of one NamedTuple as columns, which is the encoding of the tasks and edges of a blueprint.

    tuple[X, ...]   `[count, column, ...]`, one column for each field of X in order of definition; `[]` if it is empty
    column          an array with one element for each value, or with a single element that is the same for all values
                    repeated texts may also be `[[[text, ...], [count of each, ...]]]`, one text after the other

A hundred thousand tasks often differ only in their names. In columns, their common data is stored once, and the rest is
checked and copied by loops in C. An array for each task would need ten times the memory while it is read. Messages and
logs do not use columns, because for a few values they are slower than arrays.

Invariants:
1. At least one column has `count` elements, so the memory for decoding is proportional to the received data.
"""

import sys
from collections.abc import Callable, Iterator, Sequence
from itertools import chain, groupby, pairwise, repeat
from operator import itemgetter
from typing import NamedTuple, TypeVar, cast

from meshflow.protocol.graph import MANY, Tasks, TaskSpec, changes
from meshflow.protocol.native import refuse

Row = TypeVar("Row", bound=NamedTuple)

_REPEATED = ("queue", "payload", "fingerprint")
"""Fields in which thousands of values contain the same text. The text is sent only once."""


def to_columns(cls: type[Row], values: Sequence[Row]) -> list[object]:
    """The values as columns, for sending.

    Raises:
        ValueError: the values are not all of the class `cls`.
    """
    if isinstance(values, Tasks) and len(values) > 1:
        return [len(values), list(values.names), *_columns_of(values)]
    if type(values) is not tuple or set(map(type, values)) - {cls}:
        refuse(f"a tuple of {cls.__name__}", values)
    if not values:
        return []
    if len(values) == 1:  # as in most calls of tasks
        return [1, *[[cell] for cell in values[0]]]
    cells = list(chain.from_iterable(values))
    columns = [_compress_column(name, cells[index :: len(cls._fields)]) for index, name in enumerate(cls._fields)]
    if all(len(each) == 1 for each in columns):
        columns[0] = columns[0] * len(values)
    return [len(values), *columns]


def _columns_of(tasks: Tasks) -> Iterator[list[object]]:
    """All columns except the names."""
    for index, (name, *kinds) in list(enumerate(zip(TaskSpec._fields, *tasks.kinds(), strict=True)))[1:]:
        common = _compress_column(name, kinds)
        yield common if common == kinds[:1] else _compress_column(name, list(map(itemgetter(index), tasks.shapes)))


def _compress_column(name: str, column: list[object]) -> list[object]:
    if column.count(column[0]) == len(column) and len(set(map(type, column))) == 1:  # True equals 1.
        return column[:1]
    if name in _REPEATED:
        rows = [(text, len(list(same))) for text, same in groupby(column)]
        if 2 * len(rows) < len(column):
            return [list(map(list, zip(*rows, strict=True)))]
    return column


def from_columns(
    cls: type[Row], plain: object, read: Callable[[list[object]], Sequence[list[object]]]
) -> Sequence[Row]:
    """The values. `read` checks the content of all columns. If columns at the end are missing, their fields
    have the defaults.

    Raises:
        ValueError: the data does not consist of columns.
    """
    if plain == []:
        return ()
    defaults = cls._field_defaults
    required = len(cls._fields) - len(defaults)
    if type(plain) is not list or len(plain) <= required or type(plain[0]) is not int or plain[0] < 1:
        refuse(f"a count and at least {required} columns", plain)
    count, given = plain[0], dict(zip(cls._fields, plain[1:], strict=False))
    for each in given.values():
        if type(each) is not list or len(each) not in (1, count):
            refuse(f"a column of 1 or {count} elements", each)
    if not any(len(each) == count for each in given.values()):
        refuse(f"a column of {count} elements", plain)
    counts: dict[str, list[int]] = {}
    for name in filter(given.__contains__, _REPEATED):
        given[name], counts[name] = _texts_and_counts(given[name], count)
    columns = {name: [default] for name, default in defaults.items()}
    columns.update(zip(given, read([*given.values()]), strict=False))
    columns.update({name: _repeat_texts(columns[name], each) for name, each in counts.items()})
    return _assemble(cls, count, [columns[name] for name in cls._fields])


def _texts_and_counts(plain: list[object], count: int) -> tuple[list[object], list[int]]:
    """The parts of a column of texts that many successive values have in common. No counts: it is a plain column."""
    texts, counts = plain, cast(list[int], [])
    match plain:
        case [[[*texts], [*given]]]:
            counts = cast(list[int], given)
            if set(map(type, given)) != {int} or len(texts) != len(counts) or min(counts) < 1:
                refuse("texts, and how often each is there", plain)
            if sum(counts) != count:
                refuse(f"{count} texts in all", plain)
    return texts, counts


def _repeat_texts(texts: list[object], counts: list[int]) -> list[object]:
    """The column with these parts. There is only one copy of each text."""
    interned = map(sys.intern, cast(list[str], texts))
    return list(chain.from_iterable(map(repeat, interned, counts)) if counts else interned)


def _assemble(cls: type[Row], count: int, columns: Sequence[Sequence[object]]) -> Sequence[Row]:
    """`count` objects of `cls`, from a column for each field. This is several times as fast as a call of `cls` for each
    object."""
    if cls is TaskSpec and count >= MANY:
        names = columns[0] if len(columns[0]) == count else [*columns[0]] * count
        return cast(Sequence[Row], Tasks(cast(list[str], names), _shapes(count, columns[1:])))
    if count == 1:
        return (tuple.__new__(cls, map(itemgetter(0), columns)),)
    cells = [each if len(each) == count else repeat(each[0], count) for each in columns]
    return tuple(map(tuple.__new__, repeat(cls), zip(*cells, strict=True)))


def _shapes(count: int, columns: Sequence[Sequence[object]]) -> list[TaskSpec]:
    """The shapes of tasks, from all their columns except the names. Only the columns that vary are read for each."""
    varying = [each for each in columns if len(each) == count]
    starts = {0, count}.union(*map(changes, varying))
    known: dict[tuple[object, ...], TaskSpec] = {}
    shapes: list[TaskSpec] = []
    for start, end in pairwise(sorted(starts)):
        key = tuple([each[start] for each in varying])
        if key not in known:
            known[key] = TaskSpec._make(("", *[each[start % len(each)] for each in columns]))
        shapes += [known[key]] * (end - start)
    return shapes
