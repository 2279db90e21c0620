"""The options that say what a task or call needs: `cpus`, `memory`, `gpus`, `duration` and `needs`.

They are checked where they are written, and become the text of `protocol/resources.py`. They are no part of a
fingerprint.
"""

import math
import re
import sys
from collections.abc import Callable, Mapping, Sequence
from datetime import timedelta
from numbers import Integral, Real
from typing import Any, TypeAlias, TypedDict, TypeVar

from meshflow.config import durations, sizes
from meshflow.errors import UsageError
from meshflow.protocol.resources import BUILT_IN, CPUS, DURATION, GPUS, MAX_AMOUNT, MEMORY, amounts_of, to_text

T = TypeVar("T")

PerElement: TypeAlias = T | Callable[..., T | None] | None
"""A value; or, in a map, a function that gets the same elements as the task and returns the value."""

_MIN_MEMORY_BYTES = 1024 * 1024
"""No process is smaller, so the unit of such a size was forgotten."""

_MAX_NAMES = 32

granted = ""
"""What the node has set aside for the task that runs in this process."""


class NeedOptions(TypedDict, total=False):
    """The options of tasks and calls for what they need. In a map, each may be a function of the element."""

    cpus: PerElement[float]
    """The slots that it takes, rounded up. Its libraries start as many threads; see `context.cpus`."""
    memory: PerElement[int | str]
    """What its node sets aside for it, in bytes or as `"30 GB"`."""
    gpus: PerElement[int]
    """The number of devices that it has for itself."""
    duration: PerElement[float | str | timedelta]
    """The time that its node must have left, in seconds or as `"2h"`. Only `timeout` ends a task."""
    needs: PerElement[Mapping[str, int]]
    """Counts of what nodes offer by name, such as `{"detector": 1}`."""


def split_needs(subject: str, timeout: float | None, options: Mapping[str, Any]) -> tuple[str, dict[str, Any]]:
    """The text of the options that have values, and the options that are functions. `subject` begins a message.

    Raises:
        TypeError: there is no such option.
        UsageError: an option is out of its range.
    """
    for option in options.keys() - NeedOptions.__annotations__.keys():
        raise TypeError(f"{subject} got an unexpected keyword argument {option!r}")
    functions = {option: value for option, value in options.items() if callable(value)}
    amounts: dict[str, int] = {}
    for option, value in options.items():
        if value is not None and option not in functions:
            try:
                amounts |= named_amounts(value) if option == "needs" else {option: _READERS[option](value)}
            except ValueError as problem:
                raise UsageError(f"{subject}: {option} is {value!r:.80}, {problem}") from None
    if timeout is not None and amounts.get(DURATION, 0) > math.ceil(timeout):
        raise UsageError(
            f"{subject}: duration is {options[DURATION]!r}, but timeout={timeout:g} ends it before that; raise "
            "timeout, or lower duration"
        )
    return sys.intern(to_text(amounts)), functions


def needs_of_row(
    subject: str, timeout: float | None, fixed: str, functions: Mapping[str, Any], row: Sequence[object]
) -> str:
    """The text for one row of a map, from the results of `split_needs`.

    Raises: as `split_needs`, and all exceptions of the functions.
    """
    values = {option: function(*row) for option, function in functions.items()}
    text, unread = split_needs(subject, timeout, values)
    if unread:
        raise UsageError(f"{subject}: the function for {', '.join(unread)} has returned a function, not a value")
    return sys.intern(to_text({**amounts_of(fixed), **amounts_of(text)}))


def _is_number(value: Any) -> bool:
    return type(value) is not bool and isinstance(value, Real) and 0 < float(value) < MAX_AMOUNT


def _is_count(value: Any) -> bool:
    return type(value) is not bool and isinstance(value, Integral) and 0 <= int(value) < MAX_AMOUNT


def _cpus(value: Any) -> int:
    if not _is_number(value):
        raise ValueError("but must be a number above 0, such as cpus=4")
    return math.ceil(float(value))


def _gpus(value: Any) -> int:
    if not _is_count(value):
        raise ValueError("but must be a whole number of devices, such as gpus=1")
    return int(value)


def memory_bytes(value: Any) -> int:
    """The bytes in a number or a text.

    Raises:
        ValueError: it is no size of memory. The message follows the value.
    """
    size = sizes.bytes_of(value) if isinstance(value, str) else value
    if size is None or not _is_number(size):
        raise ValueError(f"but must be {sizes.EXPECTED}")
    if size < _MIN_MEMORY_BYTES:
        hint = f'did you mean "{size:g} {"GB" if size < 256 else "MB"}"?'
        raise ValueError(f"which is {size:g} bytes; {hint if str(value)[-1].isdigit() else 'the least is 1 MB'}")
    return math.ceil(float(size))


def _duration_s(value: Any) -> int:
    seconds = durations.seconds_of(value) if isinstance(value, str) else value
    seconds = seconds.total_seconds() if isinstance(seconds, timedelta) else seconds
    if seconds is None or not _is_number(seconds):
        raise ValueError('but must be seconds above 0, or a time such as "2h" or "45 min"')
    return math.ceil(float(seconds))


def named_amounts(value: Any) -> dict[str, int]:
    """The counts in a mapping of names.

    Raises:
        ValueError: it is something else. The message follows the value.
    """
    if not isinstance(value, Mapping) or len(value) > _MAX_NAMES or not all(map(_is_count, value.values())):
        raise ValueError(
            f'but must have a whole number for each of up to {_MAX_NAMES} names, such as {{"detector": 1}}'
        )
    for name, count in value.items():
        if name in BUILT_IN:
            raise ValueError(f"but {name} is an option of its own; write {name}={count}")
        if not isinstance(name, str) or not re.fullmatch(r"\w[\w.:/-]{0,63}", name):
            raise ValueError('but a name has up to 64 letters, digits and _ . : / -, as in {"detector": 1}')
    return {name: int(count) for name, count in value.items()}


_READERS: dict[str, Callable[[Any], int]] = {CPUS: _cpus, MEMORY: memory_bytes, GPUS: _gpus, DURATION: _duration_s}
