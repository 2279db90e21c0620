"""Finds the successive tasks of a dag that differ only in their names, so that each such series is looked at once.

There may be a million of them, so all loops over tasks are in C.
"""

from collections.abc import Sequence
from itertools import pairwise, repeat
from operator import is_, is_not

from meshflow.models.action import Named
from meshflow.protocol.graph import changes

NAME = "_name"
"""The attribute that contains the name of a task."""

_MIN_TASKS = 8
"""Among fewer tasks, the search takes longer than it saves."""

_MAX_ATTRIBUTES = 40
"""With more different attributes in a dag, the same is true."""


def find_series(tasks: Sequence[Named], names: Sequence[str]) -> list[range]:
    """The places of `tasks`, which have these `names`, in series. The tasks of a series have one class, and their
    attributes are the same objects, except for `NAME`."""
    contents = list(map(vars, tasks)) if len(tasks) >= _MIN_TASKS else []
    attributes = set[str]().union(*contents) - {NAME}
    is_named = set(map(type, names)) == {str} and all(map(is_, names, map(dict.get, contents, repeat(NAME))))
    if not contents or not is_named or len(attributes) > _MAX_ATTRIBUTES:
        return singleton_series(len(tasks))
    starts = {0, len(tasks), *changes([*map(type, tasks)], is_not)}
    for name in attributes:
        starts.update(changes([*map(dict.get, contents, repeat(name), repeat(contents))], is_not))
    return _between(starts)


def split_series(series: Sequence[range], column: Sequence[object]) -> list[range]:
    """The same places, divided further wherever the value in `column` changes."""
    return _between({0, *(each.stop for each in series), *changes(column)})


def _between(borders: set[int]) -> list[range]:
    return [range(start, end) for start, end in pairwise(sorted(borders))]


def singleton_series(size: int) -> list[range]:
    """A series for each of so many tasks."""
    return list(map(range, range(size), range(1, size + 1)))
