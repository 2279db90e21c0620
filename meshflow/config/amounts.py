"""The one reader of sizes and of counts, as people write them: `30 GB`, `4Gi`, `512m`, `detector=1`. All units are
powers of 1024.

A *reader* takes what was written in Python, in a flag or in a setting, and returns the value. Otherwise it raises a
ValueError whose message follows the name and the value: "memory is 'lots', but must be ...".
"""

import math
import re
from collections.abc import Callable, Iterable, Mapping
from typing import Any, TypeVar

from meshflow.errors import UsageError
from meshflow.protocol.resources import BUILT_IN, MAX_AMOUNT

T = TypeVar("T")

_SIZE = r"(?i)(\d{0,19}\.?\d{1,19})\s*(?:([kmgtp])i?b?|b|bytes?)?"

_MIN_MEMORY_BYTES = 1024 * 1024
"""No process is smaller, so the unit of such a size was forgotten."""

_MAX_NAMES = 32


def read(name: str, reader: Callable[[Any], T], value: object) -> T:
    """What a reader makes of the value of the option with this name.

    Raises:
        UsageError: it refuses the value.
    """
    try:
        return reader(value)
    except ValueError as problem:
        raise UsageError(f"{name} is {value!r:.80}, {problem}") from None


def is_length(value: Any) -> bool:
    """Whether it is a finite number, 0 or more."""
    is_real = type(value) is not bool and hasattr(value, "__float__") and not hasattr(value, "__len__")
    try:
        return is_real and bool(value >= 0) and math.isfinite(value)
    except (TypeError, OverflowError):  # It is a timedelta of NumPy, or huge.
        return False


def is_number(value: Any) -> bool:
    """Whether it is a number above 0 that a node could have."""
    return is_length(value) and bool(0 < value < MAX_AMOUNT)


def is_count(value: Any) -> bool:
    """Whether it is a whole number, 0 or more."""
    return _is_whole(value) and 0 <= int(value) < MAX_AMOUNT


def _is_whole(value: Any) -> bool:
    return type(value) is not bool and hasattr(value, "__index__") and not hasattr(value, "__len__")


def count(value: Any, least: int = 0) -> int:
    """A whole number."""
    if not _is_whole(value) or value < least:
        raise ValueError(f"but must be a whole number, {least} or more")
    return int(value)


def size_bytes(value: Any) -> int:
    """The bytes in a number or a text, 0 or more."""
    if isinstance(value, str) and (found := re.fullmatch(_SIZE, value.strip())):
        value = (int(found[1]) if found[1].isdecimal() else float(found[1])) * 1024 ** " kmgtp".index(
            (found[2] or " ").lower()
        )
    if not is_length(value):
        raise ValueError('but must be a size such as "30 GB", "512MB" or "4Gi", or a number of bytes')
    return value if type(value) is int else math.ceil(float(value))


def memory_bytes(value: Any) -> int:
    """The same for the memory of a process."""
    size = size_bytes(value)
    if size >= MAX_AMOUNT:
        raise ValueError("which is more than any node has")
    if size < _MIN_MEMORY_BYTES:
        hint = f'did you mean "{size:g} {"GB" if size < 256 else "MB"}"?'
        raise ValueError(f"which is {size:g} bytes; {hint if str(value)[-1].isdigit() else 'the least is 1 MB'}")
    return size


def named_amounts(value: Any) -> dict[str, int]:
    """The counts in a mapping of names."""
    if not isinstance(value, Mapping) or len(value) > _MAX_NAMES or not all(map(is_count, value.values())):
        raise ValueError(
            f'but must have a whole number for each of up to {_MAX_NAMES} names, such as {{"detector": 1}}'
        )
    for name, number in value.items():
        if name in BUILT_IN:
            raise ValueError(f"but {name} has an option of its own, as in {name}={number}")
        if not isinstance(name, str) or not re.fullmatch(r"\w[\w.:/-]{0,63}", name):
            raise ValueError('but a name has up to 64 letters, digits and _ . : / -, as in {"detector": 1}')
    return {name: int(count) for name, count in value.items()}


def offered_amounts(words: Iterable[str]) -> dict[str, int]:
    """The counts in words such as `detector=2`, or `detector` for one."""
    pairs = [word.strip().partition("=") for word in words]
    if not all(count.isdecimal() or not sign for _, sign, count in pairs):
        raise ValueError("but must be a name and a whole number, such as detector=1")
    return named_amounts({name: int(count or 1) for name, _, count in pairs})
