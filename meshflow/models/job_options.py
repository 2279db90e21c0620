"""Options for the attempts at a task: retries, timeout, priority.

They are separate from the other attributes of a task, because Lightflow did not have them. A task class written for
Lightflow may use a name like `timeout` for its own purpose, which must neither fail nor affect the mesh.
"""

import math
from collections.abc import Callable
from dataclasses import dataclass
from functools import lru_cache
from typing import Any

from meshflow.errors import UsageError


@dataclass(frozen=True, slots=True)
class JobOptions:
    """The options of `BaseTask` for its attempts. `BaseTask` describes each of them."""

    retries: int = 0
    retry_delay: float = 0.0
    backoff: float = 1.0
    timeout: float | None = None
    priority: int = 0
    at_most_once: bool = False
    cache: bool = False
    persist: bool = False


def validate_options(task_name: str, *given: Any) -> JobOptions:
    """The `JobOptions` with these values. They are refused if a value is out of its range, or if they contradict each
    other.

    Raises:
        UsageError: the message names the task, the option and its range.
    """
    try:
        options, problem = _options(*given)
    except TypeError:  # Not hashable.
        options, problem = _options.__wrapped__(*given)
    if problem:
        raise UsageError(f"task {task_name!r}{problem}")
    return options


def validate_resumes(task_name: str, resumes: int, *, at_most_once: bool) -> int:
    """The option `resumes`. It is not among the `JobOptions`, whose fields are fixed by the pickles in stores.

    Raises:
        UsageError: as `validate_options`.
    """
    if not _is_count(resumes) or resumes < 0:
        raise UsageError(f"task {task_name!r}: resumes is {resumes!r:.80}, but must be a whole number, 0 or more")
    if at_most_once:
        raise UsageError(f"task {task_name!r} has at_most_once, which allows one attempt, and {resumes=}; choose one")
    return resumes


class JobOption:
    """Reads the option with this name from a task's `job_options`.

    Unlike with a property, a task class can use the attribute for its own data, which the mesh ignores.
    """

    def __set_name__(self, owner: type, name: str) -> None:
        self._name = name

    def __get__(self, task: Any, owner: type) -> Any:
        return self if task is None else getattr(task.job_options, self._name)


def _is_count(value: object) -> bool:
    return isinstance(value, int) and not isinstance(value, bool)


def _is_number(value: object) -> bool:
    return isinstance(value, int | float) and not isinstance(value, bool) and -math.inf < value < math.inf


def _is_flag(value: object) -> bool:
    return isinstance(value, bool)


_RANGES: dict[str, tuple[Callable[[Any], bool], str]] = {
    "retries": (lambda value: _is_count(value) and value >= 0, "a whole number, 0 or more"),
    "retry_delay": (lambda value: _is_number(value) and value >= 0, "a number of seconds, 0 or more"),
    "backoff": (lambda value: _is_number(value) and value >= 1, "a factor, 1 or more"),
    "timeout": (lambda value: value is None or (_is_number(value) and value > 0), "seconds above 0, or None"),
    "priority": (_is_count, "a whole number"),
    "at_most_once": (_is_flag, "True or False"),
    "cache": (_is_flag, "True or False"),
    "persist": (_is_flag, "True or False"),
}


# Thousands of tasks have the same options, and so have them in one object. `typed`: True equals 1, but is no count.
@lru_cache(maxsize=64, typed=True)
def _options(*given: Any) -> tuple[JobOptions, str]:
    """The options, and a description of the error in them; empty if there is none."""
    options = JobOptions(*given)
    return options, _problem(options)


def _problem(options: JobOptions) -> str:
    """The error in the options of a task, for a message in which it follows the name; empty if there is none."""
    for option, (is_valid, expected) in _RANGES.items():
        if not is_valid(value := getattr(options, option)):
            return f": {option} is {value!r:.80}, but must be {expected}"
    if options.at_most_once and options.retries:
        return f" has at_most_once, which allows one attempt, and retries={options.retries}; choose one"
    return ""
