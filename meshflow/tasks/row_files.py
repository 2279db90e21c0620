"""Tells to which of the merged rows a file belongs: to the row that has its path, or whose values give its name."""

from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass
from functools import cached_property
from typing import Any

from meshflow.tasks.step_rows import is_rows
from meshflow.volumes.keys import covering
from meshflow.volumes.output_files import Entries
from meshflow.volumes.patterns import Pattern


class RowIndex:
    """The rows of all lists of rows among some arguments, one list after the other."""

    def __init__(self, arguments: Iterable[Any], written: Iterable[str], constants: Collection[str] = ()) -> None:
        """`written` are the names of outputs. Their placeholders among `constants` had no values of rows."""
        self._lists = [
            [row for row in each if row is not None]
            for each in arguments
            if isinstance(each, list | tuple) and is_rows(each)
        ]
        self._patterns = [*map(Pattern, dict.fromkeys(written))]
        self._constants = constants

    def ordered(self, keys: list[str]) -> list[str]:
        """The files in the order of their rows. Those of no row come last."""
        count = sum(map(len, self._lists))

        def place(key: str) -> int:
            found = self._paths.get(key)
            for each in covering(key) if found is None else ():
                if (found := self._place(each)) is not None:
                    break
            return count if found is None else found

        return sorted(keys, key=place) if count else keys

    def rejects(self, key: str) -> bool:
        """Whether an output is that of a row which is not here. If the rows cannot tell, it is not."""
        if self._place(key) is not None:
            return False
        if not all(self._lists) and any(pattern.match(key) for pattern in self._patterns):
            return True
        return any(pattern.match(key) for pattern, _, _ in self._tables)

    def _place(self, key: str) -> int | None:
        if key in self._paths:
            return self._paths[key]
        for pattern, names, places in self._tables:
            for values in pattern.divisions(key):
                if (place := places.get(tuple([values[name] for name in names]))) is not None:
                    return place
        return None

    @cached_property
    def _paths(self) -> dict[str, int]:
        """The first row with each text. A name without a slash or a dot may be any other value."""
        found: dict[str, int] = {}
        for place, row in enumerate(row for rows in self._lists for row in rows):
            for value in row.values():
                for each in value if type(value) is list else (value,):
                    if type(each) is str and ("/" in each or "." in each):
                        found.setdefault(each, place)
        return found

    @cached_property
    def _tables(self) -> list[tuple[Pattern, tuple[str, ...], dict[tuple[str, ...], int]]]:
        """For each output: the placeholders that all rows of a list have, and the first row for their values."""
        found = []
        for pattern in self._patterns:
            tables: dict[tuple[str, ...], dict[tuple[str, ...], int]] = {}
            varying, start = [name for name in pattern.wildcards if name not in self._constants], 0
            for rows in filter(None, self._lists):
                names = tuple(name for name in varying if all(_has_one(row, name) for row in rows))
                for place, row in enumerate(rows, start) if names else ():
                    tables.setdefault(names, {}).setdefault(tuple([str(row[name]) for name in names]), place)
                start += len(rows)
            found += [(pattern, names, places) for names, places in tables.items()]
        return found


def _has_one(row: Mapping[str, Any], name: str) -> bool:
    return name in row and not isinstance(row[name], list | tuple)


@dataclass(frozen=True, slots=True)
class MergedMap:
    """A mapped step from whose rows the arguments of a later step are made, perhaps by a task that drops some."""

    task: str
    arguments: tuple[int | str, ...]
    """The positions and keywords of these arguments."""
    written: tuple[str, ...]
    constants: tuple[str, ...]


def without_rejected(
    files: Entries, maps: Sequence[MergedMap], arguments: Sequence[Any], keywords: Mapping[str, Any]
) -> Entries:
    """The files, except those that these maps have made for rows which are not among the arguments."""
    indexes = {
        each.task: RowIndex(
            [arguments[at] if isinstance(at, int) else keywords[at] for at in each.arguments],
            each.written,
            each.constants,
        )
        for each in maps
    }

    def is_rejected(task: str, key: str) -> bool:
        if not task:  # The split has put it into the row.
            return any(index.rejects(key) for index in indexes.values())
        return (index := indexes.get(task.rpartition("[")[0])) is not None and index.rejects(key)

    return {entry: own for entry, own in files.items() if not is_rejected(entry[1], entry[2])}
