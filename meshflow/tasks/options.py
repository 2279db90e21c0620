"""The options of tasks for type checkers. Their rules are in `models/option_table.py`."""

from collections.abc import Callable, Mapping, Sequence
from typing import Any, TypeAlias, TypeVar, cast

from meshflow.config.durations import Duration
from meshflow.models.action import Action
from meshflow.models.datastore import DataStoreDocument
from meshflow.models.job_needs import NeedOptions
from meshflow.models.option_table import For, RetryOn, names_for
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
    retry_delay: Duration
    backoff: float
    retry_on: RetryOn
    timeout: Duration | None
    priority: int
    at_most_once: bool
    cache: bool
    persist: bool
    always: bool
    skip_failed: bool
    resumes: int
    suspend: bool
    concurrency: int | None
    rate: str | None


class StepOptions(TaskOptions, total=False):
    """The keyword options of `Step`. Their defaults and descriptions are there."""

    inputs: Sequence[str] | Mapping[str, str]
    outputs: Sequence[str] | Mapping[str, str]
    log: str | None
    volume: Volume | None
    copy_inputs: bool
    scratch: Sequence[str]
    trace: bool
    strict: bool


class ChangedOptions(StepOptions, total=False):
    """The same with `env`, which the classes of steps have as their own parameter, and `batch_size` of `@task`."""

    env: Mapping[str, str | int] | None
    batch_size: int | None


def with_defaults(defaults: Mapping[str, Any], own: Mapping[str, Any]) -> dict[str, Any]:
    """The options of a task in a workflow with these defaults. Variables add up."""
    options = {**defaults, **own}
    if own.get("at_most_once") and "suspend" not in own:
        options.pop("suspend", None)
    if defaults.get("env"):
        options["env"] = {**defaults["env"], **(own.get("env") or {})}
    return options


def task_options(options: Mapping[str, object]) -> TaskOptions:
    """Those of the options that every task has."""
    return cast(TaskOptions, {name: value for name, value in options.items() if name in names_for(For.TASKS)})
