"""The one table of the options of tasks, steps, workflows, calls and durable calls. `docs/options.md` describes them.

A new option is a row here, and a line in the `TypedDict` that shows it to type checkers. A step keeps an option that
other tasks lack as the attribute `_name`, if it is given.
"""

import os
from collections.abc import Callable, Collection, Mapping
from enum import Flag, auto
from functools import cache
from typing import Any, NamedTuple, TypeAlias

from meshflow.config.amounts import count, is_count, is_length, is_number, memory_bytes, named_amounts, read
from meshflow.config.durations import positive_seconds, seconds, seconds_of, time_limit
from meshflow.errors import UsageError
from meshflow.protocol.resources import MAX_AMOUNT
from meshflow.system.node_paths import text_for_nodes

HERE, NODE = "here", "node"
"""The environments that are no paths."""

RetryOn: TypeAlias = type[BaseException] | Collection[type[BaseException]] | Callable[[Any], object] | None
"""The option `retry_on`."""


class For(Flag):
    """What an option applies to."""

    TASKS = auto()
    """`BaseTask`, and classes such as `PythonTask`."""
    STEPS = auto()
    """`Step`, and `@task`."""
    WORKFLOWS = auto()
    """As a default for their tasks."""
    CALLS = auto()
    DURABLE_CALLS = auto()


_WORDS = {For.STEPS: "@task and steps", For.TASKS: "task classes", For.DURABLE_CALLS: "durable calls"}


class Option(NamedTuple):
    """A row of the table."""

    reader: Callable[[Any], Any]
    """See `config/amounts.py`."""
    default: object
    where: For
    former: tuple[str, ...] = ()
    """Other names that are accepted."""
    is_per_element: bool = False
    """Whether it may be a function of the element in a map."""


def _kind(is_valid: Callable[[Any], object], expected: str) -> Callable[[Any], Any]:
    """A reader that changes nothing."""

    def check(value: object) -> object:
        if not is_valid(value):
            raise ValueError(f"but must be {expected}")
        return value

    return check


_text = _kind(lambda value: isinstance(value, str) and value, "a text that is not empty")
_flag = _kind(lambda value: isinstance(value, bool), "True or False")
_function = _kind(callable, "callable")
_factor = _kind(lambda value: isinstance(value, int | float) and is_length(value) and value >= 1, "a factor, 1 or more")
_rank = _kind(lambda value: type(value) is not bool and isinstance(value, int), "a whole number")
_cpus = _kind(is_number, "a number above 0, such as cpus=4")
_gpus = _kind(is_count, "a whole number of devices, such as gpus=1")


def _duration(value: object) -> float:
    return min(positive_seconds(value), MAX_AMOUNT - 1)


def _batch_size(value: object) -> int:
    return min(count(value, 1), 2**32)  # No list is longer.


def _rate(value: object) -> tuple[int, float]:
    """A number of starts, and the seconds in which they are allowed."""
    starts, _, period = map(str.strip, str(value).partition("/"))
    period_s = seconds_of(period) or seconds_of(f"1{period}" if period.isalpha() else "")
    if not (starts.isdecimal() and int(starts) and period_s):
        raise ValueError('but must be a whole number for each time, such as "5/s", "100/min" or "1/2s"')
    return int(starts), period_s


def _retry_filter(value: object) -> object:
    from meshflow.models.retry_filter import read_filter  # Few tasks need it.

    return read_filter(value)


def _patterns(value: object) -> tuple[str, ...]:
    listed = value if isinstance(value, list | tuple) else [value]
    return tuple(map(_text, listed))


def _of_files(value: object) -> object:
    """The step reads it, because this layer knows no files."""
    return value


def _variables(value: object) -> dict[str, str]:
    if not isinstance(value, Mapping) or not all(isinstance(name, str) and name and "=" not in name for name in value):
        raise ValueError('but must have a value for each name of a variable, such as {"MODE": "fast"}')
    return {name: str(each) for name, each in value.items()}


def _environment(value: object) -> str:
    name = text_for_nodes(value) if isinstance(value, os.PathLike) else value
    if not (isinstance(name, str) and name):
        raise ValueError(f'but must be a file or a folder, such as "requirements.txt", or "{HERE}" or "{NODE}"')
    return os.path.join(os.curdir, name) if name is not value and name in (HERE, NODE) else name


_IN_RUNS = ~For.CALLS
_ALL = _IN_RUNS | For.CALLS

OPTIONS = {
    "queue": Option(_text, "task", _ALL & ~For.WORKFLOWS),  # That of a workflow is the queue of its dag.
    "retries": Option(count, 0, _ALL),
    "retry_delay": Option(seconds, 0.0, _ALL),
    "backoff": Option(_factor, 1.0, _ALL),
    "retry_on": Option(_retry_filter, None, _ALL),
    "timeout": Option(time_limit, None, _ALL, former=("timeout_s", "time_limit")),
    "priority": Option(_rank, 0, _ALL),
    "at_most_once": Option(_flag, False, _ALL),
    "cache": Option(_flag, False, _ALL),
    "cpus": Option(_cpus, None, _ALL, is_per_element=True),
    "memory": Option(memory_bytes, None, _ALL, is_per_element=True),
    "gpus": Option(_gpus, None, _ALL, is_per_element=True),
    "duration": Option(_duration, None, _ALL, is_per_element=True),
    "needs": Option(named_amounts, None, _ALL, is_per_element=True),
    "environment": Option(_environment, None, _ALL),
    "persist": Option(_flag, False, _IN_RUNS),
    "force_run": Option(bool, False, _IN_RUNS),
    "propagate_skip": Option(bool, True, _IN_RUNS),
    "always": Option(bool, False, _IN_RUNS),
    "skip_failed": Option(bool, False, _IN_RUNS),
    "resumes": Option(count, 0, _IN_RUNS),
    "suspend": Option(_flag, False, _IN_RUNS),
    "concurrency": Option(lambda value: count(value, 1), None, _IN_RUNS),
    "rate": Option(_rate, None, _IN_RUNS),
    "callback_init": Option(_function, None, _IN_RUNS),
    "callback_finally": Option(_function, None, _IN_RUNS),
    "env": Option(_variables, None, For.STEPS | For.WORKFLOWS),
    "inputs": Option(_of_files, (), For.STEPS),
    "outputs": Option(_of_files, (), For.STEPS),
    "log": Option(_of_files, None, For.STEPS),
    "volume": Option(_of_files, None, For.STEPS | For.WORKFLOWS),
    "scratch": Option(_patterns, None, For.STEPS | For.WORKFLOWS),
    "copy_inputs": Option(_flag, None, For.STEPS | For.WORKFLOWS),
    "trace": Option(_flag, None, For.STEPS | For.WORKFLOWS),
    "strict": Option(_flag, None, For.STEPS | For.WORKFLOWS),
    "batch_size": Option(_batch_size, None, For.STEPS | For.CALLS),  # Steps with files refuse it.
    "remake": Option(_flag, False, For.CALLS),
    "here": Option(_flag, False, For.CALLS | For.DURABLE_CALLS),
    "pool": Option(_text, None, For.DURABLE_CALLS),
    "calls_per_task": Option(lambda value: count(value, 1), None, For.DURABLE_CALLS),
}

FORMER_NAMES = {former: name for name, option in OPTIONS.items() for former in option.former}


@cache
def names_for(where: For) -> tuple[str, ...]:
    """The options that apply there."""
    return tuple(name for name, option in OPTIONS.items() if where in option.where)


def named_options(where: For, given: Mapping[str, Any]) -> dict[str, Any]:
    """The given options by their current names.

    Raises:
        TypeError: there is no such option, or it does not apply.
        UsageError: one is given by two names.
    """
    named: dict[str, Any] = {}
    for word, value in given.items():
        name = FORMER_NAMES.get(word, word)
        if name not in names_for(where):
            raise TypeError(refusal(where, word))
        if named.get(name) is None:
            named[name] = value
        elif value is not None:
            former = " and ".join(each for each in OPTIONS[name].former if each in given)
            raise UsageError(f"{former} is the former name of {name}; give only {name}")
    return named


def refusal(where: For, word: str) -> str:
    """The sentence for an option that is unknown, or does not apply."""
    if word == "after":
        return "`after` belongs in the call: report(result, after=save(result))"
    if word in OPTIONS:
        return f"the option {word!r} does not apply to {_words(where)}, only to {_words(OPTIONS[word].where)}"
    return f"{_words(where)} have no option {word!r}; there are {', '.join(names_for(where))}"


def _words(where: For) -> str:
    return ", ".join(_WORDS.get(each, str(each.name).lower()) for each in where)


def read_options(subject: str, named: Mapping[str, Any]) -> dict[str, Any]:
    """The values of options, in seconds and bytes. `subject` begins a message.

    Raises:
        UsageError: one is out of its range, or they contradict each other.
    """
    values = dict(named)
    for name, value in named.items():
        option = OPTIONS[name]
        is_absent = value is None and option.default is None
        if not is_absent and not (option.is_per_element and callable(value)):
            values[name] = read(f"{subject}: {name}", option.reader, value)
    for name in ("retries", "resumes", "suspend"):
        if values.get("at_most_once") and values.get(name):
            raise UsageError(
                f"{subject} has at_most_once, which allows one attempt, and {name}={values[name]}; choose one"
            )
    return values
