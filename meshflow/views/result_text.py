"""A result as text for people.

Invariants:
1. Without a width, as for a pipe, all values are there, with all their digits. An array is a line for each row.
2. With a width, no line is longer, unless one word is; so a terminal never breaks a number. Wide tables are rounded,
   and then continued below. Long tables and arrays are shortened.
3. A table says what is rounded. The columns that name its rows never are, and different values stay different.
"""

import math
import re
import textwrap
from collections.abc import Mapping, Sequence
from typing import Any, NamedTuple
from unicodedata import combining, east_asian_width

from meshflow.errors import UsageError
from meshflow.jsonable import Table, fields_of, jsonable, labels, library_of, table_of

_GAP = "  "
_CONTROL = re.compile(r"[\x00-\x1f\x7f-\x9f]")
_MAX_ITEMS = 1000
"""With a width, longer tables and lists have only their first and last `_END_ITEMS`."""
_END_ITEMS = 10
_MAX_BYTES = 100
_MAX_DEPTH = 50
_DIGITS = 6


class Text(NamedTuple):
    """The text of a value."""

    text: str
    is_whole: bool
    """False: something is left out or rounded, or is only named, such as a picture."""


def as_text(value: Any, width: float = math.inf) -> Text:
    """The value for a terminal with so many columns, or for a pipe."""
    if isinstance(value, str):
        return Text("\n".join(part for line in value.split("\n") for part in _wrapped(line, width)), True)
    writer = _Writer(is_terminal=width < math.inf)
    return Text("\n".join(writer.lines(value, width, 0)), writer.is_whole)


def as_line(value: Any) -> str:
    """The value as in a cell of a table: numbers have all their digits, and long lists are shortened."""
    return _Writer(is_terminal=True).cell(value)


class _Writer:
    def __init__(self, *, is_terminal: bool) -> None:
        self.is_whole = True
        self._is_terminal = is_terminal

    def lines(self, value: Any, width: float, depth: int) -> list[str]:
        if depth > _MAX_DEPTH:
            self.is_whole = False
            return ["..."]
        if isinstance(value, str):
            return [line for each in value.splitlines() for line in _wrapped(_printable(each), width)]
        if (table := table_of(value) or _table_from_rows(value)) is not None:
            own = len(getattr(value, "columns", [0])) if library_of(value) == "pandas" else len(table.names)
            return self._table(table, width, max(1, len(table.names) - own))
        if isinstance(value, Mapping) and value:
            return self._entries(value, width, depth)
        if isinstance(value, list | tuple) and any(_is_long(each) for each in value[:1]):
            return self._entries({f"[{place}]": each for place, each in enumerate(value)}, width, depth)
        if fields := fields_of(value):
            return self._entries(fields, width, depth)
        if (
            getattr(value, "ndim", 0) in (1, 2)
            and hasattr(value, "tolist")
            and (lines := self._array(value, width, depth))
        ):
            return lines
        if callable(to_string := getattr(value, "to_string", None)):
            return str(to_string()).splitlines()
        return _wrapped(self.cell(value), width)

    def _array(self, array: Any, width: float, depth: int) -> list[str]:
        """In a pipe, the form that `numpy.loadtxt` reads. Empty: it is better written as a list."""
        if array.ndim == 1 and (self._is_terminal or depth):
            return []
        rows = jsonable(array)
        if not isinstance(rows, list):
            return []
        columns = [rows] if array.ndim == 1 else [list(column) for column in zip(*rows, strict=True)]
        return self._table(Table([], columns), width, 0)

    def _entries(self, entries: Mapping[Any, Any], width: float, depth: int) -> list[str]:
        """Short values are beside their keys, others below them."""
        keys = [_printable(key) for key in labels(entries)]
        key_width = max(map(_cells, keys))
        lines = []
        for key, value in self._shortened(list(zip(keys, entries.values(), strict=True)), ("...", "")):
            own = self.lines(value, width - len(_GAP), depth + 1) or [""]
            inline = f"{_padded(key, key_width)}{_GAP}{own[0]}".rstrip()
            if len(own) == 1 and _cells(inline) <= width and not isinstance(value, Mapping):
                lines.append(inline)
            else:
                lines += [key, *(_GAP + line for line in own)]
        return lines

    def _table(self, table: Table, width: float, label_count: int) -> list[str]:
        """The first `label_count` columns name the rows."""
        values = [self._shortened(column, "...") for column in table.columns]
        if self._is_terminal and len(values) > _MAX_ITEMS:
            values = self._shortened(values, ["..."] * len(values[0]))
        heads = [[_printable(name)] for name in self._shortened(table.names, "...")] or [[]] * len(values)
        columns = [head + [self.cell(cell) for cell in column] for head, column in zip(heads, values, strict=True)]
        rounded = []
        if self._is_terminal and _total(columns) > width:
            for place in range(label_count, len(columns)):
                head, exact = heads[place], columns[place][len(heads[place]) :]
                if (short := _rounded(values[place], exact)) != exact:
                    columns[place] = head + short
                    rounded.append(head)
        self.is_whole &= not rounded
        blocks = _blocks(columns, width, label_count) if self._is_terminal else [columns]
        lines = [line for block in blocks for line in ("", *_aligned(block))][1:]
        if rounded:
            names = ", ".join(name for head in rounded for name in head)
            lines.append(f"rounded to {_DIGITS} digits" + (names and f": {names}"))
        return [part for line in lines for part in _wrapped(line, width)]

    def _shortened(self, items: list[Any], gap: object) -> list[Any]:
        if not self._is_terminal or len(items) <= _MAX_ITEMS:
            return items
        self.is_whole = False
        return [*items[:_END_ITEMS], gap, *items[-_END_ITEMS:]]

    def cell(self, value: Any) -> str:
        """The value in one line."""
        if type(value) is float:
            return repr(value)
        if isinstance(value, str):
            return _printable(value)
        if isinstance(value, bytes):
            self.is_whole &= len(value) <= _MAX_BYTES
            return repr(value) if len(value) <= _MAX_BYTES else f"<{len(value)} bytes>"
        if type(value) is tuple and {int, float, str}.issuperset(map(type, value)) and len(value) <= _MAX_ITEMS:
            return repr(value)
        try:
            plain = jsonable(value, is_exact=True)
        except UsageError:
            self.is_whole = False
            plain = jsonable(value)
        return _printable(plain) if isinstance(plain, str) else self._nested(plain)

    def _nested(self, plain: Any) -> str:
        if isinstance(plain, list):
            return f"[{', '.join(map(self._nested, self._shortened(plain, ...)))}]"
        if isinstance(plain, dict):
            return "{" + ", ".join(f"{key!r}: {self._nested(each)}" for key, each in plain.items()) + "}"
        if isinstance(plain, str) and len(plain) > _MAX_ITEMS and self._is_terminal:
            self.is_whole = False
            return f"<{len(plain)} characters>"
        return "..." if plain is ... else repr(plain)


def _is_long(item: Any) -> bool:
    """Whether an item of a list needs lines of its own."""
    return (isinstance(item, bytes) and len(item) > _MAX_BYTES) or table_of(item) is not None


def _table_from_rows(value: Any) -> Table | None:
    """The table of a list of dictionaries, or of objects with fields."""
    if not isinstance(value, list | tuple) or not value:
        return None
    rows = []
    for each in value:
        if not (row := each if isinstance(each, Mapping) else fields_of(each)):
            return None
        rows.append(row)
    keys = list(dict.fromkeys(key for row in rows for key in row))
    return Table(labels(keys), [[row.get(key, "") for row in rows] for key in keys])


def _rounded(column: list[Any], texts: list[str]) -> list[str]:
    """Shorter texts for the floats, unless different values would look the same."""
    short = [
        f"{cell:.{_DIGITS}g}" if isinstance(cell, float) else text for cell, text in zip(column, texts, strict=True)
    ]
    is_changed = any(
        isinstance(cell, float) and cell == cell != float(text) for cell, text in zip(column, short, strict=True)
    )
    return short if is_changed and len(set(short)) == len(set(texts)) else texts


def _blocks(columns: list[list[str]], width: float, label_count: int) -> list[list[list[str]]]:
    """Groups of columns that fit the width. Each begins with the first columns, which name the rows."""
    first = columns[:label_count]
    blocks = [columns[:1]]
    for place, column in enumerate(columns[1:], 1):
        if _total([*blocks[-1], column]) > width:
            blocks.append([*first] if place >= label_count and _total([*first, column]) <= width else [])
        blocks[-1].append(column)
    return blocks


def _total(columns: Sequence[Sequence[str]]) -> int:
    return sum(_width(column) + len(_GAP) for column in columns) - len(_GAP)


def _width(column: Sequence[str]) -> int:
    return max(map(_cells, column), default=0)


def _aligned(columns: list[list[str]]) -> list[str]:
    widths = [_width(column) for column in columns]
    return [_GAP.join(map(_padded, row, widths)).rstrip() for row in zip(*columns, strict=True)]


def _padded(text: str, width: int) -> str:
    return text + " " * (width - _cells(text))


def _cells(text: str) -> int:
    """The number of columns in a terminal."""
    if text.isascii():
        return len(text)
    return sum(0 if combining(character) else 2 if east_asian_width(character) in "WF" else 1 for character in text)


def _printable(text: str) -> str:
    return text if text.isprintable() else _CONTROL.sub(lambda found: repr(found[0])[1:-1], text)


def _wrapped(line: str, width: float) -> list[str]:
    if width == math.inf or _cells(line) <= width:
        return [line]
    max_width = max(int(width) - max(0, _cells(line) - len(line)), int(width) // 2, 1)
    return textwrap.wrap(line, max_width, break_long_words=False, break_on_hyphens=False)
