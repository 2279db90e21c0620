"""A result as text for people.

Invariants:
1. Without a width, as for a pipe, all values are there, with all their digits. An array is a line for each row.
2. With a width, no line is longer, unless one word is; so a terminal never breaks a number. Wide tables are rounded,
   and then continued below. What does not fit the height loses its middle, and is not converted.
3. A table says what is rounded. The columns that name its rows never are, and different values stay different.
"""

import itertools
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
"""In a cell of the page, longer lists have only their first and last `_END_ITEMS`."""
_END_ITEMS = 10
_ITEM_CHARS = 80
"""A text counts as an item for each line, or for so many characters."""
_NUMBER_CHARS = 12
_CLIPPED_DEPTH = 5
_MAX_BYTES = 100
_MAX_DEPTH = 50
_DIGITS = 6

_Tables = dict[int, tuple[object, Table]]
"""The tables that were made of values, by their ids. The value is kept, so that no other gets its id."""


class Text(NamedTuple):
    """The text of a value."""

    text: str
    is_whole: bool
    """False: something is left out or rounded, or is only named, such as a picture."""


def as_text(value: Any, width: float = math.inf, height: int = 40) -> Text:
    """The value for a terminal with so many columns and lines, or for a pipe."""
    if width == math.inf:
        writer = _Writer()
        return Text(value if isinstance(value, str) else "\n".join(writer.lines(value, width, 0)), writer.is_whole)
    tables: _Tables = {}
    fitting = None
    for power in itertools.count(1):  # Twice as many items each time, so that the work is that of a few screens.
        writer = _Writer(2 ** (power + 1), 2**power, tables)
        lines = writer.lines(value, width, 0)
        if sum(max(1, math.ceil(_cells(line) / width)) for line in lines) > height:
            break
        fitting = Text("\n".join(lines), writer.is_whole)
        if not writer.is_shortened:
            return fitting
    if fitting is None and len(lines) <= height:
        return Text("\n".join(lines), writer.is_whole)
    return fitting or Text("\n".join([*lines[: height // 2], "...", *lines[1 - height // 2 :]]), False)


def as_line(value: Any) -> str:
    """The value as in a cell of a table: numbers have all their digits, and long lists are shortened."""
    return _Writer(_MAX_ITEMS, _END_ITEMS).cell(value)


class _Writer:
    """Of more than `most` items, it writes the first and the last `ends`. Without `most`, it writes for a pipe."""

    def __init__(self, most: float = math.inf, ends: int = 0, tables: _Tables | None = None) -> None:
        self.is_whole = True
        self.is_shortened = False
        self._is_terminal = most < math.inf
        self._most, self._ends = most, ends
        self._tables = {} if tables is None else tables

    def lines(self, value: Any, width: float, depth: int) -> list[str]:
        if depth > _MAX_DEPTH:
            self.is_whole = False
            return ["..."]
        if isinstance(value, str):
            text = self._short_text(value)
            own_lines = [*map(_printable, text.splitlines())] if depth else text.split("\n")
            return [line for each in self._shortened(own_lines, "...") for line in _wrapped(each, width)]
        if (table := self._table_of(value)) is not None:
            own = len(getattr(value, "columns", [0])) if library_of(value) == "pandas" else len(table.names)
            rows, columns = len(table.columns[0]) if table.columns else 0, len(table.columns)
            is_large = rows > self._most or columns > 2 * self._most
            size = [f"{rows:,} row{'s' * (rows != 1)} x {columns:,} column{'s' * (columns != 1)}"] if is_large else []
            return self._table(table, width, max(1, len(table.names) - own)) + size
        if isinstance(value, Mapping) and value:
            return self._entries(value, width, depth)
        if isinstance(value, list | tuple) and any(self._is_long(each) for each in value[:1]):
            return self._entries({f"[{place}]": each for place, each in enumerate(value)}, width, depth)
        if fields := fields_of(value):
            return self._entries(fields, width, depth)
        size = [_shape_text(value)] if self._is_large_array(value) else []
        is_flat = getattr(value, "ndim", 0) in (1, 2) and hasattr(value, "tolist")
        if is_flat and (lines := self._array(value, width, depth)):
            return lines + size
        if callable(to_string := getattr(value, "to_string", None)):
            return str(to_string()).splitlines()
        return _wrapped(self.cell(value), width) + size

    def _table_of(self, value: Any) -> Table | None:
        if id(value) in self._tables:
            return self._tables[id(value)][1]
        table = table_of(value) or _table_from_rows(value)
        if table is not None and self._is_terminal:
            self._tables[id(value)] = value, table
        return table

    def _is_long(self, item: Any) -> bool:
        """Whether an item of a list needs lines of its own."""
        is_frame = self._is_terminal and _is_array(item) and item.ndim > 1
        return is_frame or (isinstance(item, bytes) and len(item) > _MAX_BYTES) or table_of(item) is not None

    def _is_large_array(self, value: Any) -> bool:
        return _is_array(value) and max(value.shape) > self._most

    def _array(self, array: Any, width: float, depth: int) -> list[str]:
        """In a pipe, the form that `numpy.loadtxt` reads. Empty: it is better written as a list."""
        if array.ndim == 1 and (self._is_terminal or depth):
            return []
        if not self._is_large_array(array):
            return self._grid(array, array.ndim, width)
        self.is_whole, self.is_shortened = False, True
        kept = self._shortened(array, ["..."] * array.shape[1])
        for count in range(max(1, min(self._ends, int(width) // (2 * _NUMBER_CHARS))), 0, -1):
            rows = [[*row[:count], "...", *row[-count:]] if len(row) > 2 * count else row for row in kept]
            if "" not in (lines := self._grid(rows, 2, width)):  # It is not continued below.
                break
        return lines

    def _grid(self, array: Any, dimensions: int, width: float) -> list[str]:
        rows = jsonable(array)
        if not isinstance(rows, list):
            return []
        columns = [rows] if dimensions == 1 else [list(column) for column in zip(*rows, strict=True)]
        return self._table(Table([], columns), width, 0)

    def _entries(self, entries: Mapping[Any, Any], width: float, depth: int) -> list[str]:
        """Short values are beside their keys, others below them."""
        pairs = list(zip(labels(entries), entries.values(), strict=True))
        # The outermost keys say most about a value, so more of them stay.
        pairs = [(self.cell(key), value) for key, value in self._shortened(pairs, ("...", ""), 1 if depth else 2)]
        key_width = max(_cells(key) for key, _ in pairs)
        lines = []
        for key, value in pairs:
            own = self.lines(value, width - len(_GAP), depth + 1) or [""]
            inline = f"{_padded(key, key_width)}{_GAP}{own[0]}".rstrip()
            if len(own) == 1 and _cells(inline) <= width and not isinstance(value, Mapping):
                lines.append(inline)
            else:
                lines += [key, *(_GAP + line for line in own)]
        return lines

    def _table(self, table: Table, width: float, label_count: int) -> list[str]:
        """The first `label_count` columns name the rows."""
        gap, places = ["..."] * len(table.columns[0] if table.columns else ()), self._shown_rows(table)
        values = [
            ["..." if place is None else column[place] for place in places]
            for column in self._shortened(table.columns, gap, 2)
        ]
        heads = [[self.cell(name)] for name in self._shortened(table.names, "...", 2)] or [[]] * len(values)
        columns = [[*head, *map(self._table_cell, column)] for head, column in zip(heads, values, strict=True)]
        rounded = []
        if self._is_terminal and _total(columns) > width:
            for place in range(label_count, len(columns)):
                head, exact = heads[place], columns[place][len(heads[place]) :]
                if (short := _rounded(values[place], exact)) != exact:
                    columns[place] = head + short
                    rounded.append(head)
        self.is_whole &= not rounded
        blocks = _blocks(columns, width, label_count) if self._is_terminal else [columns]
        lines = _aligned(blocks[0])
        for block in blocks[1:]:
            lines += ["", *_aligned(_without_empty_rows(block, label_count))]
        if rounded:
            names = ", ".join(name for head in rounded for name in head)
            lines.append(f"rounded to {_DIGITS} digits" + (names and f": {names}"))
        return [part for line in lines for part in _wrapped(line, width)]

    def _shown_rows(self, table: Table) -> Sequence[int | None]:
        """Their places; None is a gap. The first rows whose state is `failed` are among them."""
        count = len(table.columns[0]) if table.columns else 0
        ends: Sequence[int | None] = self._shortened(range(count), None)
        if count <= self._most or "state" not in table.names:
            return ends
        states = table.columns[table.names.index("state")]
        failed = (place for place, state in enumerate(states) if isinstance(state, str) and state == "failed")
        kept = {place for place in ends if place is not None} | {*itertools.islice(failed, self._ends)}
        places: list[int | None] = []
        for place in sorted(kept):
            if place and place - 1 not in kept:
                places.append(None)
            places.append(place)
        return places

    def _table_cell(self, value: Any) -> str:
        if self._is_large_array(value):
            self.is_whole, self.is_shortened = False, True
            return f"<{_shape_text(value)}>"
        return self.cell(value)

    def _shortened(self, items: Any, gap: object, times: int = 1) -> Any:
        if len(items) <= self._most * times:
            return items
        self.is_whole, self.is_shortened = False, True
        return [*items[: self._ends * times], gap, *items[-self._ends * times :]]

    def _short_text(self, text: str) -> str:
        """A number at the gap is left out whole."""
        if len(text) <= self._most * _ITEM_CHARS:
            return text
        self.is_whole, self.is_shortened = False, True
        count, digits = self._ends * _ITEM_CHARS, "0123456789.-"
        return f"{text[:count].rstrip(digits)} ... {text[-count:].lstrip(digits)}"

    def _clipped(self, value: Any, depth: int = 0) -> Any:
        """The value with `...` in place of the items that are not written."""
        if not self._is_terminal or depth > _CLIPPED_DEPTH:
            return value
        if type(value) is dict:
            return {key: self._clipped(each, depth + 1) for key, each in value.items()}
        if type(value) in (list, tuple) or self._is_large_array(value):
            return [self._clipped(each, depth + 1) for each in self._shortened(value, "...")]
        return value

    def cell(self, value: Any) -> str:
        """The value in one line."""
        if type(value) is float:
            return repr(value)
        if isinstance(value, str):
            return _printable(self._short_text(value))
        if isinstance(value, bytes):
            self.is_whole &= len(value) <= _MAX_BYTES
            return repr(value) if len(value) <= _MAX_BYTES else f"<{len(value)} bytes>"
        if type(value) is tuple and {int, float, str}.issuperset(map(type, value)) and len(value) <= _MAX_ITEMS:
            return repr(value)
        value = self._clipped(value)
        try:
            plain = jsonable(value, is_exact=True)
        except UsageError:
            self.is_whole = False
            plain = jsonable(value)
        return self.cell(plain) if isinstance(plain, str) else self._nested(plain)

    def _nested(self, plain: Any) -> str:
        if isinstance(plain, list):
            return f"[{', '.join(map(self._nested, self._shortened(plain, '...')))}]"
        if isinstance(plain, dict):
            keys = self._shortened([*plain], ...)
            return (
                "{" + ", ".join("..." if key is ... else f"{key!r}: {self._nested(plain[key])}" for key in keys) + "}"
            )
        if isinstance(plain, str) and len(plain) > _MAX_ITEMS and self._is_terminal:
            self.is_whole = False
            return f"<{len(plain)} characters>"
        return "..." if self.is_shortened and plain == "..." else repr(plain)


def _is_array(value: Any) -> bool:
    """Whether it is an array or a tensor whose items are all that it has."""
    return type(value).__name__ in ("ndarray", "MaskedArray", "memmap", "Tensor") and bool(getattr(value, "ndim", 0))


def _shape_text(array: Any) -> str:
    return f"{' x '.join(f'{length:,}' for length in array.shape)} {array.dtype}"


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
            has_room = _total([*first, column]) <= width or _total(first) <= width / 2
            blocks.append([*first] if place >= label_count and has_room else [])
        blocks[-1].append(column)
    return blocks


def _without_empty_rows(block: list[list[str]], label_count: int) -> list[list[str]]:
    """A continued table needs no line that only names a row, such as one without an error."""
    cells = block[label_count:] or block
    is_filled = [any(row) for row in zip(*cells, strict=True)]
    return [[*itertools.compress(column, is_filled)] for column in block]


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
