"""Values as short texts that tell runs and instances apart: `sample=S41 energy=8.05`. Also the same values whole.

Invariants:
1. A label is one printable line without secrets. A number in it is whole, or rounded, or left out.
2. The time for a value does not depend on its size, and a value whose methods fail is named by its type.
"""

import dataclasses
import os
import re
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from datetime import date, time, timedelta
from enum import Enum
from functools import partial
from itertools import islice
from numbers import Integral, Number, Real
from operator import methodcaller
from typing import Any, NamedTuple
from uuid import UUID

from meshflow.passwords import HIDDEN, hide_passwords, is_secret_name
from meshflow.prefixes import common_prefix

ELLIPSIS = "…"
_VALUE_CHARS = 40
_ROW_CHARS = 64
_ALL_ROWS_CHARS = 4_000_000
"""The labels of a map are a part of one entry of the log."""
_LONG_TEXT = 4096
_MAX_ITEMS = 6
_MAX_FIELDS = 4
_MAX_COMPARED = 50
_DEPTH = 2
_MAX_WHOLE_ITEMS = 256
_MAX_WHOLE_NUMBERS = 16
"""A longer list of numbers is data, as an array is, and would take long to write."""
_MAX_WHOLE_BITS = 1024

_PRINTABLE_TYPES = (Number, date, time, timedelta, UUID, range, slice)
_SCALAR_TYPES = (*_PRINTABLE_TYPES, str, Enum, os.PathLike)

_BULKY = re.compile(r"^[\[({<]|/|.{25}")
"""The text of a list, a record, a path, or another long value."""
_NAMED_VALUE = re.compile(r"([^\s=]+)=(.*?)(?= [^\s=]+=|$)")
_ESCAPE = re.compile(r"\x1b(?:\[[0-?]*[ -/]*[@-~]|\][^\x07\x1b\n]*(?:\x07|\x1b\\)|[ -/]*[0-~])")


def without_colors(text: str) -> str:
    """A text without the escape codes of terminals."""
    return _ESCAPE.sub("", text) if "\x1b" in text else text


def without_secrets(value: Any, name: object = "") -> Any:
    """A copy with `***` for passwords in addresses, and for texts and whole numbers under names such as `password`."""
    if isinstance(value, dict):
        return {key: without_secrets(each, key) for key, each in value.items()}
    if isinstance(value, list) or type(value) is tuple:
        return (list if isinstance(value, list) else tuple)(without_secrets(each, name) for each in value)
    if name and isinstance(value, str | bytes | int) and value and value is not True and is_secret_name(name):
        return HIDDEN
    return hide_passwords(value) if isinstance(value, str) else value


def label_of(values: Mapping[str, object], most: int = 80) -> str:
    """Named values in at most `most` characters. Those without room are left out."""
    width = max(_VALUE_CHARS, most // max(1, len(values)) - _VALUE_CHARS // 2)
    return _join([f"{_line(str(name))}={_shorten(_text(each, name), width)}" for name, each in values.items()], most)


def arguments_label(arguments: Sequence[object], keywords: Mapping[str, object]) -> str:
    """The arguments of a call."""
    texts = [_shorten(_text(each, ""), _VALUE_CHARS) for each in arguments[:_MAX_ITEMS]]
    more = [ELLIPSIS] if len(arguments) > _MAX_ITEMS else []
    return ", ".join([*texts, *more, *([label_of(keywords)] if keywords else [])])


def value_label(name: str, value: object) -> str:
    """One value, without its name."""
    return _shorten(_text(value, name), _VALUE_CHARS)


def labels_of(columns: Mapping[str, Sequence[object]]) -> list[str]:
    """A label for each row of equally long columns. What all rows have in common gives way to what differs."""
    found = [field for name, cells in columns.items() for field in _fields(name, cells)]
    if not found:
        return []
    fields = [(field.name, field.cells()) for field in _by_use(found)[:_MAX_FIELDS]]
    most = min(_ROW_CHARS, _ALL_ROWS_CHARS // max(1, len(fields[0][1])))
    parts = []
    for name, cells in fields:
        start = f"{_shorten(_line(name), most // 3)}="
        width = min(_VALUE_CHARS, most - len(start))
        parts.append([start + text for text in _fit(_texts(name, cells), width)])
    return parts[0] if len(parts) == 1 else [_join(row, most) for row in zip(*parts, strict=True)]


def labels_after(earlier: Sequence[str], own: Sequence[str]) -> list[str]:
    """The labels of rows that are made from the results of rows with the `earlier` labels."""
    most = min(_ROW_CHARS, _ALL_ROWS_CHARS // max(1, len(earlier)))
    are_distinct = len(set(earlier)) == len(earlier)

    def label(first: str, then: str) -> str:
        if not then or f" {then} " in f" {first} ":
            return first
        if len(first + then) < most:
            return f"{first} {then}"
        return first if are_distinct else _join([then, *first.split(" ")], most)

    return list(map(label, earlier, own or [""] * len(earlier)))


def values_in(label: str) -> dict[str, str]:
    """The texts of a label by their names. Long ones have `ELLIPSIS` in place of a part."""
    return dict(_NAMED_VALUE.findall(label.removesuffix(f" {ELLIPSIS}")))


def whole_columns(columns: Mapping[str, Sequence[object]]) -> dict[str, Iterable[object]]:
    """The columns as values of JSON without secrets, with one for each field of records. Numbers, texts, paths and flat
    lists are whole; any other value is the text of its label. A name that is taken gets that of its list before it."""
    found: dict[str, Iterable[object]] = {}
    for name, cells in columns.items():
        for key, own in _all_fields(name, cells).items():
            unique = _line(f"{name}.{key}" if _line(key) in found else key)
            found[unique] = map(partial(_text, name=key) if is_secret_name(key) else _whole, own)
    return found


def _all_fields(name: str, cells: Sequence[object]) -> dict[str, Iterable[object]]:
    """A column of records as one for each field that any of them has."""
    records, keys = [], dict[object, None]()
    try:
        for cell in cells:
            records.append(record := _record(cell))
            keys.update(dict.fromkeys(islice(record, _MAX_WHOLE_ITEMS + 1)))
            if len(keys) > _MAX_WHOLE_ITEMS or not (record or cell is None):
                return {name: cells}
    except Exception:
        return {name: cells}
    if not keys or is_secret_name(name):
        return {name: cells}
    return {_text(key): map(methodcaller("get", key), records) for key in keys}


def _whole(value: Any, depth: int = 0) -> object:
    kind = type(value)
    if value is None or kind is float or kind is bool or (kind is int and value.bit_length() <= _MAX_WHOLE_BITS):
        return value
    if kind is str and len(value) <= _LONG_TEXT:
        return hide_passwords(value)
    with suppress(Exception):
        if isinstance(value, os.PathLike):
            return _whole(os.fsdecode(value))
        if kind is not int and not isinstance(value, Enum) and isinstance(value, Real):
            return int(value) if isinstance(value, Integral) else float(str(value))  # A float32 keeps its few digits.
        if not depth and (record := _record(value)) and len(record) <= _MAX_WHOLE_ITEMS:
            return {_text(key): HIDDEN if is_secret_name(key) else _whole(each, 1) for key, each in record.items()}
        if not depth and isinstance(value, list | tuple) and len(value) <= _MAX_WHOLE_ITEMS:
            is_array = len(value) > _MAX_WHOLE_NUMBERS and isinstance(value[0], Number)
            return _text(value) if is_array else [_whole(each, 1) for each in value]
    return _text(value, "", depth)


class _Field(NamedTuple):
    """A column, or a field of its records."""

    name: str
    sample: Sequence[object]
    cells: Callable[[], Sequence[object]]


def _sample(cells: Sequence[object]) -> Sequence[object]:
    """Neighbours too, because even steps may meet the same value of a field that repeats."""
    return [*cells[:_MAX_COMPARED], *cells[_MAX_COMPARED :: len(cells) // _MAX_COMPARED + 1]]


def _fields(name: str, cells: Sequence[object]) -> list[_Field]:
    """A column of records as a column for each of their fields."""
    try:
        if not is_secret_name(name) and all(sample := [_record(cell) for cell in _sample(cells)]):
            records = [_record(cell) for cell in cells]
            keys = dict.fromkeys(key for record in sample for key in islice(record, _MAX_COMPARED))
            return [
                _Field(str(key), _column(sample, key), partial(_column, records, key))
                for key in islice(keys, _MAX_COMPARED)
            ]
    except Exception:
        pass
    return [_Field(name, _sample(cells), lambda: cells)]


def _column(records: Sequence[Mapping[Any, object]], key: object) -> list[object]:
    return [each.get(key) for each in records]


def _by_use(fields: Sequence[_Field]) -> list[_Field]:
    """The fields that differ: first those without which rows look the same. Short values go before paths and lists."""
    texts = [_texts(field.name, field.sample) for field in fields]
    differing = [place for place, own in enumerate(texts) if len(set(own)) > 1]
    places = sorted(differing or range(len(fields)), key=lambda place: any(map(_BULKY.search, texts[place])))

    def count_distinct(chosen: Sequence[int]) -> int:
        return len(set(zip(*(texts[place] for place in chosen), strict=False)))

    needed, count = places, count_distinct(places)
    for place in reversed(places):
        others = [each for each in needed if each != place]
        if count_distinct(others) == count:
            needed = others
    return [fields[place] for place in dict.fromkeys([*needed, *places])]


def _record(value: Any) -> Mapping[Any, object]:
    """The fields of a dictionary, a named tuple, a row of a table, or a plain object; none for other values."""
    if isinstance(value, Mapping):
        return value
    if isinstance(value, tuple) and hasattr(value, "_fields"):
        return dict(zip(value._fields, value, strict=True))
    if dataclasses.is_dataclass(value) and not isinstance(value, type):
        return {each.name: getattr(value, each.name) for each in dataclasses.fields(value) if each.repr}
    is_row = type(value).__name__ == "Series" and hasattr(value, "index") and len(value) <= _MAX_COMPARED
    if is_row:
        return dict(value.items())
    if callable(value) or hasattr(value, "shape") or isinstance(value, _SCALAR_TYPES):
        return {}
    own = islice(getattr(value, "__dict__", {}).items(), _MAX_COMPARED)
    return {name: each for name, each in own if not name.startswith("_")}


def _texts(name: str, cells: Sequence[object]) -> list[str]:
    name = name if is_secret_name(name) else ""  # One search for all cells.
    return [_text(cell, name) for cell in cells]


def _fit(texts: list[str], width: int) -> list[str]:
    """Texts of at most `width` characters. Long ones lose what all of them share: folders, their end, their start."""
    for pattern, step in ((r".+(?=/)", 1), (r".+(?=[\W_])|.+", -1), (r".+(?<=[\W_])|.+", 1)):
        if max(map(len, texts), default=0) <= width:
            return texts
        shared = common_prefix([text[::step] for text in texts])
        if (found := re.match(pattern, shared)) and len(shared) < max(map(len, texts)) and found.end() > 1:
            texts = [(ELLIPSIS + text[::step][found.end() :])[::step] for text in texts]
    return [_shorten(text, width) for text in texts]


def _shorten(text: str, width: int) -> str:
    """A text without its middle. Numbers at the gap are left out whole."""
    if len(text) <= width:
        return text
    head, tail = width // 3, len(text) - (width - width // 3 - 1)
    start = text[:head].rstrip("0123456789.") if text[head] in "0123456789.e" else text[:head]
    end = text[tail:].lstrip("0123456789.") if text[tail - 1] in "0123456789.-" else text[tail:]
    return f"{start}{ELLIPSIS}{end}"


def _join(parts: Sequence[str], most: int) -> str:
    text = " ".join(parts)
    if len(text) <= most:
        return text
    included, width = [], most - len(ELLIPSIS)
    for part in parts:
        if len(part) < width:
            included.append(part)
            width -= len(part) + 1
    return " ".join([*included, ELLIPSIS]) if included else _shorten(parts[0], most)


def _line(text: str) -> str:
    return text if text.isprintable() else "".join(each if each.isprintable() else " " for each in without_colors(text))


def _text(value: Any, name: object = "", depth: int = 0) -> str:
    kind = type(value)
    try:
        if name and not isinstance(value, bool | float | None) and is_secret_name(name):
            return HIDDEN
        if kind is int or kind is bool or value is None:
            return str(value) if not value or abs(value) < 1e30 else f"{value:.6g}"
        if isinstance(value, float):
            return repr(float(f"{value:.15g}"))
        if isinstance(value, str) and not isinstance(value, Enum):
            if len(value) > _LONG_TEXT:
                return f"<{len(value)} characters>"
            return _line(hide_passwords(value)) or "''"
        return _format_object(value, depth)
    except Exception:
        return f"<{_line(kind.__name__)}>"


def _format_object(value: Any, depth: int) -> str:
    kind = _line(type(value).__name__)
    if isinstance(value, os.PathLike):
        return _text(os.fsdecode(value))
    if isinstance(value, Enum):
        return _text(value.name)
    if isinstance(value, _PRINTABLE_TYPES) or getattr(value, "ndim", 1) == 0:
        return _text(value.item() if kind == "Tensor" else str(value))
    if isinstance(value, bytes | bytearray):
        is_text = len(value) <= _ROW_CHARS and value.isascii() and value.decode().isprintable()
        return _text(value.decode()) if is_text else f"<{len(value)} bytes>"
    if isinstance(shape := getattr(value, "shape", None), tuple):
        if len(shape) == 1 and shape[0] <= _MAX_FIELDS and hasattr(value, "tolist"):
            return _text(value.tolist(), "", depth)
        return f"<{kind} {'x'.join(map(str, shape))}>"
    if (record := _record(value)) and depth < _DEPTH:
        pairs = islice(record.items(), _MAX_ITEMS)
        return _items([f"{_text(key)}={_text(each, key, depth + 1)}" for key, each in pairs], len(record), "{}")
    if isinstance(value, list | tuple | set | frozenset | dict) and depth < _DEPTH:
        items = [_text(each, "", depth + 1) for each in islice(value, _MAX_ITEMS)]
        return _items(items, len(value), "[]" if isinstance(value, list) else "()" if kind == "tuple" else "{}")
    name = getattr(value, "__name__", None) or getattr(value, "name", None)
    return _text(name) if isinstance(name, str) else f"<{kind}>"


def _items(items: Sequence[str], count: int, brackets: str) -> str:
    included, width = list[str](), _VALUE_CHARS - len(f"[, {ELLIPSIS}]")
    for item in items:
        if included and len(item) > width:
            break
        included.append(item)
        width -= len(item) + len(", ")
    return brackets[0] + ", ".join([*included, *([ELLIPSIS] if len(included) < count else [])]) + brackets[1]
