"""Turns one call inside a running task into a dag. The handles of earlier calls become placeholder tasks."""

import sys
from collections.abc import Callable, Iterator, Mapping, Sequence, ValuesView
from itertools import islice
from types import CodeType, GeneratorType
from typing import Any, NamedTuple

from meshflow.errors import UsageError
from meshflow.labels import arguments_label
from meshflow.models.dag import Dag
from meshflow.models.return_task import ReturnTask, as_one_result
from meshflow.models.task import BaseTask
from meshflow.models.wiring import Handle, ValueOf, Wiring, map_leaves, record_wiring
from meshflow.protocol.graph import AFTER_SLOT
from meshflow.tasks.call_handle import CallHandle
from meshflow.tasks.call_values import as_generated
from meshflow.tasks.mapping import MAX_ROWS
from meshflow.tasks.table_handle import TableHandle


class Placeholder(BaseTask):
    """Stands for the result of an earlier call. It never runs."""


class Scope(NamedTuple):
    """What the calls of a task inherit from it."""

    defaults: Mapping[str, Any]
    project: str
    queue: str
    """For the built-in task that collects a result."""


class WiredCall(NamedTuple):
    """The dag of a call, with the handles that its placeholders stand for, by their names."""

    dag: Dag
    arguments: dict[str, CallHandle[Any]]

    @property
    def tasks(self) -> list[BaseTask]:
        """The tasks without the placeholders."""
        return [task for task in self.dag.tasks if task.name not in self.arguments]

    @property
    def is_wait(self) -> bool:
        """Whether it only waits for values, or sleeps."""
        return all(task._is_wait for task in self.tasks)

    @property
    def is_sleep(self) -> bool:
        """Whether it only sleeps."""
        return all(task._sleep_place is not None for task in self.tasks)


def evaluated(argument: Any) -> Any:
    """The argument, or the elements of a generator, which may call tasks itself.

    Raises:
        UsageError: the generator is too long, and may be endless.
    """
    if isinstance(argument, GeneratorType | map):
        elements = as_generated(islice(argument, MAX_ROWS + 1))
        if len(elements) > MAX_ROWS:
            raise UsageError(f"a generator in the call of a task has more than {MAX_ROWS} elements; give a list")
        return elements
    return [*argument] if isinstance(argument, ValuesView) else argument


def wire_call(
    entry: Callable[..., Any], arguments: Sequence[Any], keywords: Mapping[str, Any], scope: Scope
) -> WiredCall:
    """Call `entry` in a new wiring. Raises all exceptions of `entry`."""
    names: dict[str, str] = {}
    earlier: dict[str, CallHandle[Any]] = {}

    def localize(leaf: Any) -> Any:
        if not isinstance(leaf, CallHandle):
            return leaf
        if leaf._key not in names:
            names[leaf._key] = wiring.add(Placeholder(f"argument {len(names) + 1}", queue=scope.queue), ()).name
            earlier[names[leaf._key]] = leaf
        return TableHandle(names[leaf._key], wiring, leaf._path)

    with record_wiring("call", sys._getframe()) as wiring:
        wiring.defaults, wiring.function = scope.defaults, scope.project
        returned = entry(*map_leaves([*arguments], localize), **map_leaves({**keywords}, localize))
    for step in [step for step, readers in wiring.readers.items() if not readers]:
        raise UsageError(
            f"the temp() output of task {step!r} would be removed before a later call can read it; call the step and "
            "its readers in one @workflow function, which a task may call"
        )
    return WiredCall(wiring.dag("dag", _result_of(wiring, returned, scope.queue)), earlier)


def _result_of(wiring: Wiring, returned: Any, queue: str) -> Handle[Any]:
    """The task with the result of the call. A workflow function may also return a plain value, or its argument."""
    result = as_one_result(wiring, returned)
    if isinstance(result, Handle) and not isinstance(wiring.task(result.name), Placeholder):
        return result
    before, parents = [task.name for task in wiring.tasks], dict[str, None]()
    value = wiring.handle_replacer("return", parents)(result)
    handle = wiring.add(ReturnTask(wiring.unique_name("return"), value, tuple(parents), queue), parents)
    wiring.connect(before, handle, AFTER_SLOT)
    return handle


def given_to(task: BaseTask) -> object:
    """Its arguments, without the lists of a map, so that a retry finds its rows if others were added or removed."""
    if task._sleep_place or task._about_digest:
        return task.name, task._sleep_place or task._about_digest
    own = vars(task)
    return task.name, own.get("_arguments"), own.get("_keywords"), task.job_options.at_most_once and own.get("_lists")


def label_of(call: WiredCall) -> str:
    """The arguments of the call of a single task, for people."""
    task, *others = call.tasks
    if others or task.splits is not None:
        return ""

    def named(leaf: Any) -> Any:
        return f"<{call.arguments[leaf.task].name}>" if isinstance(leaf, ValueOf) else leaf

    own: Mapping[str, Any] = vars(task)
    return arguments_label(*map_leaves((own.get("_arguments", ()), own.get("_keywords", {})), named))


def named_arguments(call: WiredCall) -> Iterator[tuple[str, object]]:
    """The arguments and lists of its tasks, with names for people."""
    tasks = call.tasks
    for task in tasks:
        own = vars(task)
        prefix = f"{task.name}." if len(tasks) > 1 else ""
        code = code_of(task)
        names = () if code is None else code.co_varnames[: code.co_argcount]
        for index, value in enumerate(own.get("_lists") or own.get("_arguments", ())):
            yield prefix + (names[index] if index < len(names) else f"argument {index + 1}"), value
        for name, value in own.get("_keywords", {}).items():
            yield prefix + name, value
        if task._wait_about:
            yield prefix + "about", task._wait_about


def code_of(task: BaseTask) -> CodeType | None:
    """None: the task has no plain function."""
    return getattr(function_of(task), "__code__", None)


def function_of(task: BaseTask) -> object:
    """None: the task has none."""
    return vars(task).get("_function")
