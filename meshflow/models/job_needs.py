"""The options that say what a task or call needs: `cpus`, `memory`, `gpus`, `duration`, `needs` and `environment`.

They are checked where they are written. The amounts become `Needs`, and are no part of a fingerprint.
"""

import math
import os
from collections.abc import Callable, Mapping, Sequence
from functools import lru_cache
from typing import Any, TypeAlias, TypedDict, TypeVar

from meshflow.config.durations import Duration
from meshflow.errors import UsageError
from meshflow.models.option_table import read_options
from meshflow.protocol.needs import NO_NEEDS, Needs
from meshflow.protocol.resources import DURATION
from meshflow.protocol.structs import replace

T = TypeVar("T")

PerElement: TypeAlias = T | Callable[..., T | None] | None
"""A value; or, in a map, a function that gets the same elements as the task and returns the value."""

_MAX_EXACT = 256
"""After this number of different needs in a map, sizes and times are rounded, because each costs its owner memory."""

granted = NO_NEEDS
"""What the node has set aside for the task that runs in this process."""


class NeedOptions(TypedDict, total=False):
    """The options of tasks and calls for what they need. In a map, each may be a function of the element."""

    cpus: PerElement[float]
    """The slots that it takes, rounded up. Its libraries start as many threads; see `context.cpus`."""
    memory: PerElement[int | str]
    """What its node sets aside for it, in bytes or as `"30 GB"`."""
    gpus: PerElement[int]
    """The number of devices that it has for itself."""
    duration: PerElement[Duration]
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
    return read_options(subject, {"environment": value})["environment"] or ""


def split_needs(subject: str, timeout: float | None, options: Mapping[str, Any]) -> tuple[Needs, dict[str, Any]]:
    """The needs from the options that have values, and the options that are functions. `subject` begins a message.

    Raises:
        UsageError: an option is out of its range.
    """
    values = read_options(subject, options)
    functions = {option: value for option, value in values.items() if callable(value)}
    amounts: dict[str, int] = {}
    for option, value in values.items():
        if value is not None and option not in functions and option != "environment":
            amounts |= value if option == "needs" else {option: math.ceil(value)}
    if timeout is not None and amounts.get(DURATION, 0) > math.ceil(timeout):
        raise UsageError(
            f"{subject}: duration is {options[DURATION]!r}, but timeout={timeout:g} ends it before that; raise "
            "timeout, or lower duration"
        )
    return Needs.of(amounts), functions


class RowNeeds:
    """Calls the `functions` of `split_needs` for each row of a map. The other arguments are those of that function."""

    def __init__(self, subject: str, timeout: float | None, functions: Mapping[str, Any]) -> None:
        self._subject, self._timeout, self._functions = subject, timeout, functions
        self._known: set[Needs] = set()

    def of(self, *row: object, **keywords: object) -> Needs:
        """The needs from their results.

        Raises: as `split_needs`, and all exceptions of the functions.
        """
        values = {option: function(*row, **keywords) for option, function in self._functions.items()}
        needs, unread = split_needs(f"{self._subject}, for {_short(row)}", self._timeout, values)
        if unread:
            raise UsageError(f"{self._subject}: the function for {', '.join(unread)} has returned a function")
        if len(self._known) < _MAX_EXACT:
            self._known.add(needs)
        if needs in self._known:
            return needs
        return replace(needs, memory_bytes=_rounded_up(needs.memory_bytes), duration_s=_rounded_up(needs.duration_s))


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
