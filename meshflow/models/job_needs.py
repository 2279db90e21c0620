"""The options that say what a task or call needs: `cpus`, `memory`, `gpus`, `duration`, `needs` and `environment`.

They are checked where they are written. The amounts become the text of `protocol/resources.py`, and are no part of a
fingerprint.
"""

import math
import os
from collections.abc import Callable, Mapping, Sequence
from datetime import timedelta
from functools import lru_cache
from typing import Any, TypeAlias, TypedDict, TypeVar

from meshflow.config import durations
from meshflow.config.amounts import is_count, is_number, memory_bytes, named_amounts
from meshflow.errors import UsageError
from meshflow.protocol.resources import CPUS, DURATION, GPUS, MEMORY, amounts_of, to_text

T = TypeVar("T")

PerElement: TypeAlias = T | Callable[..., T | None] | None
"""A value; or, in a map, a function that gets the same elements as the task and returns the value."""

_MAX_EXACT = 256
"""After this number of different needs in a map, sizes and times are rounded, because each costs its owner memory."""

HERE, NODE = "here", "node"
"""The environments that are no paths."""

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
    environment: "str | os.PathLike[str] | None"
    """Its packages: a requirements file, a conda `.yml`, or the folder of an environment, beside the script; `"here"`
    for those of the submitter; or `"node"` for whatever its node has. It is the same for all elements of a map."""


class OfWorkflow(str):
    """The environment that a task has from its workflow function. That of a submission takes its place."""

    __slots__ = ()


def environment_name(subject: str, value: object) -> str:
    """The option `environment` as a text; empty: it is not given.

    Raises:
        UsageError: it is no path.
    """
    if value is None:
        return ""
    name = os.fspath(value) if isinstance(value, os.PathLike) else value
    if not (isinstance(name, str) and name):
        raise UsageError(
            f'{subject}: environment is {value!r:.80}, but must be a file or a folder, such as "requirements.txt", '
            f'or "{HERE}" or "{NODE}"'
        )
    return os.path.join(os.curdir, name) if name is not value and name in (HERE, NODE) else name


def split_needs(subject: str, timeout: float | None, options: Mapping[str, Any]) -> tuple[str, dict[str, Any]]:
    """The text of the options that have values, and the options that are functions. `subject` begins a message.

    Raises:
        TypeError: there is no such option.
        UsageError: an option is out of its range.
    """
    for option in options.keys() - NeedOptions.__annotations__.keys():
        raise TypeError(f"{subject} got an unexpected keyword argument {option!r}")
    environment_name(subject, options.get("environment"))
    functions = {option: value for option, value in options.items() if callable(value)}
    amounts: dict[str, int] = {}
    for option, value in options.items():
        if value is not None and option not in functions and option != "environment":
            try:
                amounts |= named_amounts(value) if option == "needs" else {option: _READERS[option](value)}
            except ValueError as problem:
                raise UsageError(f"{subject}: {option} is {value!r:.80}, {problem}") from None
    if timeout is not None and amounts.get(DURATION, 0) > math.ceil(timeout):
        raise UsageError(
            f"{subject}: duration is {options[DURATION]!r}, but timeout={timeout:g} ends it before that; raise "
            "timeout, or lower duration"
        )
    return to_text(amounts), functions


class RowNeeds:
    """Calls the `functions` of `split_needs` for each row of a map. The other arguments are those of that function."""

    def __init__(self, subject: str, timeout: float | None, functions: Mapping[str, Any]) -> None:
        self._subject, self._timeout, self._functions = subject, timeout, functions
        self._known: set[str] = set()

    def of(self, *row: object, **keywords: object) -> str:
        """The text of their results.

        Raises: as `split_needs`, and all exceptions of the functions.
        """
        values = {option: function(*row, **keywords) for option, function in self._functions.items()}
        text, unread = split_needs(f"{self._subject}, for {_short(row)}", self._timeout, values)
        if unread:
            raise UsageError(f"{self._subject}: the function for {', '.join(unread)} has returned a function")
        if len(self._known) < _MAX_EXACT:
            self._known.add(text)
        if text in self._known:
            return text
        amounts = amounts_of(text)
        return to_text({**amounts, **{name: _rounded_up(amounts.get(name, 0)) for name in (MEMORY, DURATION)}})


def _short(row: Sequence[object]) -> str:
    return ", ".join(f"{each!r:.60}" if isinstance(each, str | int | float) else type(each).__name__ for each in row)


def _rounded_up(count: int) -> int:
    """It is less than 1 % more."""
    unit = 1 << max(0, count.bit_length() - 8)
    return -(-count // unit) * unit


class NeedsText(str):
    """The needs in a task. Versions that would ignore them lack this class, and so cannot run the task."""

    __slots__ = ()


needs_text = lru_cache(maxsize=256)(NeedsText)
"""Tasks with equal needs have one object, and so are of one series."""


def _cpus(value: Any) -> int:
    if not is_number(value):
        raise ValueError("but must be a number above 0, such as cpus=4")
    return math.ceil(float(value))


def _gpus(value: Any) -> int:
    if not is_count(value):
        raise ValueError("but must be a whole number of devices, such as gpus=1")
    return int(value)


def _duration_s(value: Any) -> int:
    seconds = durations.seconds_of(value) if isinstance(value, str) else value
    seconds = seconds.total_seconds() if isinstance(seconds, timedelta) else seconds
    if seconds is None or not is_number(seconds):
        raise ValueError('but must be seconds above 0, or a time such as "2h" or "45 min"')
    return math.ceil(float(seconds))


_READERS: dict[str, Callable[[Any], int]] = {CPUS: _cpus, MEMORY: memory_bytes, GPUS: _gpus, DURATION: _duration_s}
