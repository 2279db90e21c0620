"""The values that a step finds in its positional arguments. Each is a *row*, which is a dictionary, or a list of rows.

Rows are joined into one. A list is merged: each name that all its rows have stands for the list of their values.
"""

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from itertools import filterfalse
from typing import Any

from meshflow.errors import UsageError
from meshflow.volumes.output_files import Entries


class RowWithFiles(dict[str, Any]):
    """A row to which the split has added the files of earlier steps that its instance needs."""

    files: Entries


class RowsWithFiles(list[Any]):
    """The same for an instance that merges a list of rows."""

    files: Entries


@dataclass(frozen=True, slots=True)
class Rows:
    """The rows of one call of a step."""

    row: dict[str, Any]
    """The joined rows, without the names for which they have different values."""
    conflicts: dict[str, tuple[Any, Any]]
    """Two different values for each of these names."""
    lists: list[list[Mapping[str, Any]]]

    @property
    def merges_nothing(self) -> bool:
        """Whether one of the lists is empty."""
        return not all(self.lists)

    def values(self, task: str, names: Iterable[str] | None) -> dict[str, Any]:
        """The values of these names, as far as there are any; None: of all names.

        Raises:
            UsageError: the rows have different values for one of the names.
        """
        if names is None:
            names = [*self.row, *(name for rows in self.lists for first in rows[:1] for name in first)]
        found = {}
        for name in dict.fromkeys(names):
            if name in self.conflicts:
                first, second = self.conflicts[name]
                raise UsageError(
                    f"task {task!r} uses {name!r}, but joins a row in which this is {first!r:.80} with one in which it "
                    f"is {second!r:.80}; rows are joined by position, so see that both lists have the same order, or "
                    "use two names"
                )
            if name in self.row:
                found[name] = self.row[name]
            elif columns := [column(rows, name) for rows in self.lists if rows and all(name in row for row in rows)]:
                is_same = all(are_equal(each, columns[0]) for each in columns)
                found[name] = columns[0] if is_same else [value for each in columns for value in each]
        return found


def is_rows(value: object) -> bool:
    """Whether it is a row or a list of rows. None stands for a row that a task has not made."""
    if type(value) is dict:
        return True
    listed = value if isinstance(value, list | tuple) else [value]
    return all(each is None or isinstance(each, Mapping) for each in listed)


def check_rows(task: str, arguments: Sequence[Any]) -> None:
    """Raises:
    UsageError: an argument is neither a row nor a list of rows.
    """
    for each in filterfalse(is_rows, arguments):
        raise UsageError(
            f"task {task!r} is given {each!r:.80}, but a step takes rows such as {{'sample': 'a'}}, or lists of them; "
            "give other values as keyword arguments"
        )


def join_rows(task: str, arguments: Sequence[Any]) -> Rows:
    """Raises: as `check_rows`."""
    row: dict[str, Any] = {}
    conflicts: dict[str, tuple[Any, Any]] = {}
    lists = []
    check_rows(task, arguments)
    for each in arguments:
        if isinstance(each, list | tuple):
            lists.append([one for one in each if one is not None])
        for name, value in each.items() if isinstance(each, Mapping) else ():
            if not are_equal(row.setdefault(name, value), value):
                conflicts[name] = row[name], value
    return Rows({name: value for name, value in row.items() if name not in conflicts}, conflicts, lists)


def column(rows: Sequence[Mapping[str, Any]], name: str) -> list[Any]:
    """The values of all rows for a name, with the elements of lists in their places."""
    return [each for row in rows for each in (row[name] if type(row[name]) is list else [row[name]])]


def are_equal(first: Any, second: Any) -> bool:
    """In case of doubt they are not."""
    try:
        return first is second or bool(first == second)
    except Exception:  # Arrays have no single answer.
        return False
