"""Options for the attempts at a task: retries, timeout, priority.

They are separate from the other attributes of a task, because Lightflow did not have them. A task class written for
Lightflow may use a name like `timeout` for its own purpose, which must neither fail nor affect the mesh.
"""

from dataclasses import dataclass, fields
from enum import Enum
from functools import lru_cache
from typing import Any

from meshflow.errors import UsageError
from meshflow.models.option_table import read_options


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
    """The `JobOptions` with these values. Raises as `read_options`."""
    try:
        return _shared_options(*given)
    except (TypeError, UsageError):  # A value is not hashable, or the message needs the name.
        return _options(f"task {task_name!r}", given)


def _options(subject: str, given: tuple[Any, ...]) -> JobOptions:
    names = [field.name for field in fields(JobOptions)]
    return JobOptions(**read_options(subject, dict(zip(names, given, strict=False))))


# Thousands of tasks have the same options, and so have them in one object. `typed`: True equals 1, but is no count.
@lru_cache(maxsize=64, typed=True)
def _shared_options(*given: Any) -> JobOptions:
    return _options("", given)


class Tracing(Enum):
    """The option `trace`. A node that would ignore it cannot load this class."""

    OFF = False
    ON = True


class TaskVariables(dict[str, str]):
    """The option `env` of a function. Versions that would ignore it lack this class, and so cannot run the task."""


class JobOption:
    """Reads the option with this name from a task's `job_options`.

    Unlike with a property, a task class can use the attribute for its own data, which the mesh ignores.
    """

    def __set_name__(self, owner: type, name: str) -> None:
        self._name = name

    def __get__(self, task: Any, owner: type) -> Any:
        return self if task is None else getattr(task.job_options, self._name)
