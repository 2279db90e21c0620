"""The types of the options of tasks."""

from collections.abc import Callable, Mapping, Sequence
from typing import TypeAlias, TypeVar, cast

from meshflow.models.action import Action
from meshflow.models.datastore import DataStoreDocument
from meshflow.models.job_needs import NeedOptions
from meshflow.models.signal import TaskSignal
from meshflow.models.task import FinallyCallback, InitCallback
from meshflow.models.task_context import TaskContext
from meshflow.models.task_data import MultiTaskData
from meshflow.volumes.volume import Volume

T = TypeVar("T")

ValueOrCallable: TypeAlias = T | Callable[[MultiTaskData, DataStoreDocument], T]
"""A value, or a function of `(data, store)`, which is called once when the task runs and returns the value."""

TaskCallback: TypeAlias = Callable[[MultiTaskData, DataStoreDocument, TaskSignal, TaskContext], Action | None]


class TaskOptions(NeedOptions, total=False):
    """The keyword options of `BaseTask`. Their defaults and descriptions are there."""

    queue: str
    callback_init: InitCallback | None
    callback_finally: FinallyCallback | None
    force_run: bool
    propagate_skip: bool
    retries: int
    retry_delay: float
    backoff: float
    timeout: float | None
    priority: int
    at_most_once: bool
    cache: bool
    persist: bool
    always: bool
    skip_failed: bool
    resumes: int


class StepOptions(TaskOptions, total=False):
    """The keyword options of `Step`. Their defaults and descriptions are there."""

    inputs: Sequence[str] | Mapping[str, str]
    outputs: Sequence[str] | Mapping[str, str]
    log: str | None
    volume: Volume | None
    copy_inputs: bool


def unknown_option(of: str, option: str) -> TypeError:
    """The error for an option that is not among `StepOptions`."""
    if option == "after":
        return TypeError("`after` belongs in the call: report(result, after=save(result))")
    known = sorted(StepOptions.__annotations__, key=lambda name: name in NeedOptions.__annotations__)
    return TypeError(f"{of} have no option {option!r}; there are name, {', '.join(known)}")


def task_options(options: Mapping[str, object]) -> TaskOptions:
    """Those of the options that every task has."""
    return cast(TaskOptions, {name: value for name, value in options.items() if name in TaskOptions.__optional_keys__})
