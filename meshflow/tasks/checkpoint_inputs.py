"""What the tasks behind a checkpoint (`checkpoint.py`) get from the steps before it: columns and files.

Nodes that lack these classes refuse the tasks that have them.
"""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from string import Template
from typing import Any

from meshflow.tasks.file_names import FileName
from meshflow.tasks.foresight import Late, RowsUnknown
from meshflow.tasks.step_rows import column, is_rows


@dataclass(frozen=True, slots=True)
class OwnColumns:
    """The columns of some rows that come from the pattern of a checkpoint, or from the steps behind it."""

    names: tuple[str, ...]
    are_all: bool
    """Whether all other columns are inherited. Otherwise a function or a join may have added some."""


@dataclass(frozen=True, slots=True)
class Inheritance:
    """An inherited column yields to a column of the same name in another argument of a task. So the rows of a
    checkpoint can be joined or merged with the sheet from which they come."""

    arguments: tuple[OwnColumns | None, ...]
    """None: the argument inherits nothing."""

    @property
    def is_exact(self) -> bool:
        """Whether it is known which columns are inherited."""
        return all(each is None or each.are_all for each in self.arguments)

    def resolve(self, arguments: Sequence[Any], keys: Iterable[str] = ()) -> list[Any]:
        """The arguments without the columns that yield, except `keys`. A column that is not known to be inherited
        yields only if the other argument has all its values."""
        tables, resolved = [*map(_as_table, arguments)], [*arguments]
        for at, own in enumerate(self.arguments):
            if own is None or not tables[at]:
                continue
            candidates = _shared_columns(tables[at]) - {*own.names, *keys}
            dropped = {
                name
                for other, table in zip(self.arguments, tables, strict=False)
                for name in candidates & _shared_columns(table)
                if other is None or name in other.names
                if own.are_all or _values(tables[at], name) <= _values(table, name)
            }
            rows = [{name: row[name] for name in row if name not in dropped} for row in tables[at]]
            resolved[at] = rows[0] if isinstance(arguments[at], Mapping) else rows
        return resolved


def _as_table(value: Any) -> list[Mapping[str, Any]]:
    listed = value if isinstance(value, list | tuple) else [value]
    return [row for row in listed if row is not None] if is_rows(value) else []


def _shared_columns(rows: Sequence[Mapping[str, Any]]) -> set[str]:
    return set(rows[0]).intersection(*rows) if rows else set()


def _values(rows: Sequence[Mapping[str, Any]], name: str) -> set[str]:
    return {*map(repr, column(rows, name))}


@dataclass(frozen=True, slots=True)
class SearchedFiles:
    """A mapped step needs files of steps before a checkpoint. Its split gets all of them from the search, and selects
    the files of each row by the foreseen values."""

    labels: tuple[str, ...]
    """The named outputs of the steps behind the checkpoint. These files come with the rows."""

    def inputs(self, names: Iterable[FileName], row: Mapping[str, Any], *, is_sure: bool) -> Iterator[FileName]:
        """The inputs that may be such files.

        Raises:
            RowsUnknown: an input begins with a path that a task has yet to compute.
        """
        for name in names:
            start = Template.pattern.match(name.text)
            first = start and (start["named"] or start["braced"])
            if not first or row.get(first, None if is_sure else Late) is not Late:
                yield name
            elif not any(first == label or first.endswith(f"_{label}") for label in self.labels):
                raise RowsUnknown
