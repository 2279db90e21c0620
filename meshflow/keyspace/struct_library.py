"""The library `struct` for scripts: converts numbers and texts to bytes and back.

Source: https://www.inf.puc-rio.br/~roberto/struct/ (format strings).
"""

import re
import struct
from collections.abc import Iterator

_ITEM = re.compile(r"\s*([<>=!xbBhHlLTiIfdsc])(\d*)")
_SIZES = {"b": 1, "h": 2, "l": 8, "t": 8, "i": 4}
_FLOATS = {"f": 4, "d": 8}
_MAX_BYTES = 32


def _items(form: bytes) -> Iterator[tuple[str, int | None, str]]:
    """The parts of a format: for each, its letter, the number after it, and its byte order."""
    text, at, order = form.decode("latin-1"), 0, "little"
    while at < len(text):
        found = _ITEM.match(text, at)
        if found is None:
            if not text[at:].strip():
                return
            raise ValueError(f"invalid format option '{text[at]}'")
        at = found.end()
        letter, number = found[1], int(found[2]) if found[2] else None
        if letter in "<>=":
            order = "big" if letter == ">" else "little"
        elif letter != "!":  # Values are only aligned on request, and such requests are rare.
            yield letter, number, order


def _size(letter: str, number: int | None) -> int:
    size = number if letter in "iI" and number else _SIZES[letter.lower()]
    if size > _MAX_BYTES:
        raise ValueError(f"integral size {size} is larger than limit of {_MAX_BYTES}")
    return size


def pack(form: bytes, *values: bytes | float) -> bytes:
    """Pack the values according to `form`.

    Raises:
        ValueError: `form` is invalid, or values are missing.
    """
    left, parts = list(values), list[bytes]()
    for letter, number, order in _items(form):
        if letter == "x":
            parts.append(b"\0")
            continue
        if not left:
            raise ValueError("bad argument to 'pack' (value expected)")
        value = left.pop(0)
        if letter in "sc":
            text = value if isinstance(value, bytes) else str(value).encode()
            if letter == "c" and number and len(text) < number:
                raise ValueError("string too short")
            parts.append(text + b"\0" if letter == "s" else text[: number or (len(text) if number == 0 else 1)])
        elif letter in _FLOATS:
            parts.append(struct.pack((">" if order == "big" else "<") + letter, float(value)))
        else:
            size = _size(letter, number)
            parts.append((int(value) % (1 << 8 * size)).to_bytes(size, "big" if order == "big" else "little"))
    return b"".join(parts)


def unpack(form: bytes, data: bytes, start: float = 1) -> list[bytes | float]:
    """The unpacked values, followed by the position of the remaining `data`, counted from 1.

    Raises:
        ValueError: `form` is invalid, or `data` is too short.
    """
    at, values = int(start) - 1, list[bytes | float]()
    if at < 0:
        raise ValueError("offset must be 1 or greater")
    for letter, number, order in _items(form):
        if letter == "s":
            end = data.find(b"\0", at)
            if end < 0:
                raise ValueError("unfinished string in data")
            values.append(data[at:end])
            at = end + 1
            continue
        if letter == "c" and number == 0:
            number = int(values.pop())
        size = 1 if letter == "x" else _FLOATS.get(letter) or (number or 0 if letter == "c" else _size(letter, number))
        if letter == "c" and number is None:
            size = 1
        part = data[at : at + size]
        if len(part) < size:
            raise ValueError("data string too short")
        at += size
        if letter == "c":
            values.append(part)
        elif letter in _FLOATS:
            values.append(struct.unpack((">" if order == "big" else "<") + letter, part)[0])
        elif letter != "x":
            values.append(int.from_bytes(part, "big" if order == "big" else "little", signed=letter.islower()))
    return [*values, at + 1]


def size(form: bytes) -> int:
    """The number of bytes that `form` needs.

    Raises:
        ValueError: the number depends on the values.
    """
    total = 0
    for letter, number, _ in _items(form):
        if letter == "s" or (letter == "c" and number == 0):
            raise ValueError("variable-size format")
        total += _FLOATS.get(letter) or (number or 1 if letter in "cx" else _size(letter, number))
    return total
