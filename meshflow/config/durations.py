"""The one reader of durations: `90`, `"2h"`, `"1h 30m"`, `"02:00:00"`, `"1-12:00:00"`, or a `timedelta`.

The readers follow the rule of `amounts.read`.
"""

import math
import re
from contextlib import suppress
from datetime import timedelta
from typing import Any, TypeAlias

from meshflow.config.amounts import is_length, read
from meshflow.errors import UsageError

Duration: TypeAlias = float | str | timedelta
"""Seconds, a text such as `"2h"`, or a `timedelta`."""

_WORDS_S = {
    "ms": 0.001,
    "s sec secs second seconds": 1.0,
    "m min mins minute minutes": 60.0,
    "h hr hrs hour hours": 3600.0,
    "d day days": 86400.0,
    "w week weeks": 7 * 86400.0,
}
_UNITS_S = {word: length_s for words, length_s in _WORDS_S.items() for word in words.split()}

EXPECTED = 'a duration such as "2h", "1h30m", "90s", "30d" or "02:00:00"'
"""The expected form, for error messages."""

_PART = re.compile(r"(\d*\.?\d+)\s*([a-z]+)\s*")

_CLOCKS = (r"(?:(\d+) days?, )?(\d+):(\d+):(\d+(?:\.\d+)?)", r"(\d+)-(\d+)(?::(\d+)(?::(\d+))?)?")
"""Days, hours, minutes and seconds, as Python and Slurm print them. `8:00` is missing, because Slurm takes it for
minutes, and people for hours."""

_ENDLESS = (None, math.inf, "inf")


def seconds_of(text: str) -> float | None:
    """The length of a text with units or colons; None if it is no such text."""
    for clock in _CLOCKS:
        if found := re.fullmatch(clock, text.strip()):
            return sum(float(count) * _UNITS_S[unit] for count, unit in zip(found.groups("0"), "dhms", strict=True))
    parts = _PART.findall(text)
    if not parts or _PART.sub("", text).strip() or any(unit not in _UNITS_S for _, unit in parts):
        return None
    return sum(float(number) * _UNITS_S[unit] for number, unit in parts)


def seconds(value: Any) -> float:
    """The seconds in a duration, 0 or more. A number without a unit is seconds."""
    if isinstance(value, timedelta):
        value = value.total_seconds()
    elif isinstance(value, str):
        try:
            value = float(value)
        except ValueError:
            value = seconds_of(value)
    if not is_length(value):
        raise ValueError(f"but must be {EXPECTED}, or a number of seconds")
    return value if type(value) is int else float(value)


def positive_seconds(value: Any) -> float:
    """The same, above 0."""
    if not (length_s := seconds(value)):
        raise ValueError(f"but must be above 0: {EXPECTED}, or a number of seconds")
    return length_s


def seconds_with_unit(value: Any) -> float:
    """The same without plain numbers, where people would mean days or minutes, and a mistake would cost data."""
    if isinstance(value, timedelta) or seconds_of(str(value)) is not None:
        with suppress(ValueError):
            return seconds(value)
    raise ValueError(f"but must be {EXPECTED}, with its unit")


def time_limit(value: Any) -> float | None:
    """The seconds for some work; None: there is no limit."""
    return None if value in _ENDLESS else positive_seconds(value)


def wait_limit(value: Any) -> float | None:
    """The seconds for a wait; None: there is no limit. Below 0, which remains of a deadline, it is over at once."""
    if isinstance(value, int | float) and value < 0:
        return 0
    return None if value in _ENDLESS else seconds(value)


def wait_s(timeout: Duration | None, timeout_s: Duration | None = None) -> float | None:
    """The `wait_limit` of a function with these parameters, of which the second is the former name of the first.

    Raises:
        UsageError: it is no duration, or both are given.
    """
    if timeout is not None and timeout_s is not None:
        raise UsageError("timeout_s is the former name of timeout; give only timeout")
    return read("timeout", wait_limit, timeout_s if timeout is None else timeout)
