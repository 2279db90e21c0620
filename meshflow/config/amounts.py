"""Amounts of resources as people write them, for tasks and nodes: `30 GB`, `512m`, `detector=1`. Units are powers of
1024."""

import math
import re
from collections.abc import Iterable, Mapping
from typing import Any

from meshflow.protocol.resources import BUILT_IN, MAX_AMOUNT

_SIZE = r"(?i)(\d{1,19}(?:\.\d+)?)\s*(?:([kmgt])(?:i?b)?|b)?"

_MIN_MEMORY_BYTES = 1024 * 1024
"""No process is smaller, so the unit of such a size was forgotten."""

_MAX_NAMES = 32


def is_number(value: Any) -> bool:
    """Whether it is a number above 0."""
    return (
        type(value) is not bool
        and hasattr(value, "__float__")
        and not hasattr(value, "__len__")
        and 0 < float(value) < MAX_AMOUNT
    )


def is_count(value: Any) -> bool:
    """Whether it is a whole number, 0 or more."""
    is_index = hasattr(value, "__index__") and not hasattr(value, "__len__")
    return type(value) is not bool and is_index and 0 <= int(value) < MAX_AMOUNT


def _bytes_of(text: str) -> int | None:
    found = re.fullmatch(_SIZE, text.strip())
    return None if found is None else math.ceil(float(found[1]) * 1024 ** " kmgt".index((found[2] or " ").lower()))


def memory_bytes(value: Any) -> int:
    """The bytes in a number or a text.

    Raises:
        ValueError: it is no size of memory. The message follows the value.
    """
    size = _bytes_of(value) if isinstance(value, str) else value
    if size is None or not is_number(size):
        raise ValueError('but must be a size such as "30 GB" or "512 MB"')
    if size < _MIN_MEMORY_BYTES:
        hint = f'did you mean "{size:g} {"GB" if size < 256 else "MB"}"?'
        raise ValueError(f"which is {size:g} bytes; {hint if str(value)[-1].isdigit() else 'the least is 1 MB'}")
    return math.ceil(float(size))


def named_amounts(value: Any) -> dict[str, int]:
    """The counts in a mapping of names.

    Raises:
        ValueError: it is something else. The message follows the value.
    """
    if not isinstance(value, Mapping) or len(value) > _MAX_NAMES or not all(map(is_count, value.values())):
        raise ValueError(
            f'but must have a whole number for each of up to {_MAX_NAMES} names, such as {{"detector": 1}}'
        )
    for name, count in value.items():
        if name in BUILT_IN:
            raise ValueError(f"but {name} has an option of its own, as in {name}={count}")
        if not isinstance(name, str) or not re.fullmatch(r"\w[\w.:/-]{0,63}", name):
            raise ValueError('but a name has up to 64 letters, digits and _ . : / -, as in {"detector": 1}')
    return {name: int(count) for name, count in value.items()}


def offered_amounts(words: Iterable[str]) -> dict[str, int]:
    """The counts in words such as `detector=2`, or `detector` for one.

    Raises:
        ValueError: as `named_amounts`.
    """
    pairs = [word.strip().partition("=") for word in words]
    if not all(count.isdecimal() or not sign for _, sign, count in pairs):
        raise ValueError("but must be a name and a whole number, such as detector=1")
    return named_amounts({name: int(count or 1) for name, _, count in pairs})
