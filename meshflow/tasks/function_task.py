"""`@task`: calls of such functions in a workflow function create tasks, and pass values between them.

    @task(retries=2)
    def count(words: list[str]) -> int:
        return len(words)

A task finds the value of a parent in its data, under the name of the parent. `models/wiring.py` explains how the calls
become a dag.
"""

import copy
import functools
import inspect
from collections.abc import Callable, Mapping, Sequence
from types import FunctionType, MethodType
from typing import TYPE_CHECKING, Any, Generic, NoReturn, TypeVar, Unpack, cast, overload

from meshflow.errors import UsageError
from meshflow.models import calling
from meshflow.models.action import Action
from meshflow.models.calling import callable_in_tasks
from meshflow.models.datastore import DataStoreDocument
from meshflow.models.job_options import TaskVariables
from meshflow.models.option_table import OPTIONS, For, named_options, names_for, read_options
from meshflow.models.signal import TaskSignal
from meshflow.models.slices import BatchSize
from meshflow.models.task import BaseTask
from meshflow.models.task_context import TaskContext
from meshflow.models.task_data import RETURNED, MultiTaskData
from meshflow.models.wiring import Cell, Wiring, current_wiring
from meshflow.models.workflow_function import WorkflowFunction
from meshflow.pickling import random_streams
from meshflow.tasks.call_arguments import check_pairing, follows_slices, wire_argument, wire_lists
from meshflow.tasks.mapping import MAX_ROWS as MAX_ROWS
from meshflow.tasks.mapping import Mappable
from meshflow.tasks.options import ChangedOptions, TaskOptions, task_options, with_defaults
from meshflow.tasks.signatures import (
    action_of,
    bind_call,
    injected_names,
    injected_of,
    positional_names,
    signature_of,
    takes,
)
from meshflow.tasks.slicing import Slicing, Unslicing
from meshflow.tasks.table_handle import TableHandle, as_table
from meshflow.tasks.wired_task import WiredTask

if TYPE_CHECKING:
    from meshflow.tasks.function_step import FunctionStep

T = TypeVar("T")

_SPELLINGS = {
    **dict.fromkeys(("submit", "remote", "delay", "apply_async"), "(...)"),
    **dict.fromkeys(("expand", "starmap"), ".map(...)"),
    **dict.fromkeys(("with_options", "override"), ".options(...)"),
    "fn": ".function",
}
"""The methods of tasks in other systems, and what they are here."""


class DecoratedTask(WiredTask):
    """Calls a function, whose arguments may contain results of other tasks, and passes on its result."""

    _may_call = True

    def __init__(
        self,
        name: str,
        function: Callable[..., object],
        arguments: Sequence[object],
        keywords: Mapping[str, object],
        parents: Sequence[str],
        env: Mapping[str, object] | None = None,
        trace: bool | None = None,
        **options: Unpack[TaskOptions],
    ) -> None:
        """In `arguments` and `keywords`, a `ValueOf` is the placeholder for the result of one of the `parents`. The
        options are those of `BaseTask`."""
        super().__init__(name, **options)
        self._function = function
        if type(function) is FunctionType and function.__code__.co_flags & inspect.CO_COROUTINE:
            self._is_async = True  # Stored fingerprints contain it.
        self._arguments = tuple(arguments)
        self._keywords = dict(keywords)
        self._parents = tuple(parents)
        self._set_trace(trace)
        if env:
            self._job_env = TaskVariables({name: str(env[name]) for name in sorted(env)})

    def _has_callees(self) -> bool:
        from meshflow.tasks.callees import find_callees  # Few tasks have named resources.

        return bool(find_callees([self], ""))

    @property
    def returns_result(self) -> bool:
        """The result of a function that no other task uses is a result of the run."""
        return True

    @property
    def has_free_name(self) -> bool:
        """A function only knows the name of its task if it uses the context."""
        return "context" not in injected_of(self._function)

    def label_parts(self, content: Mapping[str, Any]) -> dict[str, object]:
        """As for all tasks, with each argument by its name."""
        bound = signature_of(self._function).bind(*content["_arguments"], **content["_keywords"]).arguments
        others = {name: value for name, value in content.items() if name not in ("_arguments", "_keywords")}
        return super().label_parts(others) | {f"argument {name}": value for name, value in bound.items()}

    def cache_inputs(self, data: MultiTaskData, store: DataStoreDocument) -> object:
        """The results of its parents. Their names make no difference."""
        values = [data(each).get(RETURNED) if data.has_alias(each) else None for each in self._parents]
        shared = {*self._shared}
        named = zip(self._parents, values, strict=True)
        if streamed := [at for at, (name, value) in enumerate(named) if name in shared and _has_generators(value)]:
            values.append(streamed)  # It does not draw what a task would draw that gets them alone.
        return values, None if self.has_free_name and not self._has_callbacks else super().cache_inputs(data, store)

    def run(
        self,
        data: MultiTaskData,
        store: DataStoreDocument,
        signal: TaskSignal,
        context: TaskContext,
        **kwargs: object,
    ) -> Action:
        """Call the function. If a parent has no value, because it was skipped or stopped, the function gets None.

        Raises:
            TaskReturnActionInvalid: it returned an Action that was not made by `Action.of`.
        """
        arguments, keywords = self._fill_arguments(data)
        present = {"store": store, "signal": signal, "context": context}
        injected = {name: present[name] for name in injected_names(self._function)}
        return action_of(self.name, self._function(*arguments, **keywords, **injected))


class MappedTask(Mappable, DecoratedTask):
    """Calls a function once for each row of lists that are only known during the run. Each call is a task."""

    def __init__(
        self,
        name: str,
        function: Callable[..., object],
        lists: Sequence[object],
        arguments: Sequence[object],
        keywords: Mapping[str, object],
        parents: Sequence[str],
        splits: Sequence[str],
        env: Mapping[str, object] | None = None,
        trace: bool | None = None,
        **options: Unpack[TaskOptions],
    ) -> None:
        """In `arguments`, a `Cell` is the placeholder for a part of the row. In `lists`, `arguments` and `keywords`, a
        `ValueOf` is the placeholder for the result of one of the `parents`. The parents in `splits` are only used in
        `lists`."""
        super().__init__(name, function, arguments, keywords, parents, env, trace, **options)
        self._lists = tuple(lists)
        self._splits = tuple(splits)
        self._row = ()

    def cache_inputs(self, data: MultiTaskData, store: DataStoreDocument) -> object:
        """For an instance: its row, and the results of the other parents."""
        return self._row, super().cache_inputs(data, store)

    def _column_names(self) -> list[str]:
        is_method = bool(self._arguments) and not isinstance(self._arguments[0], Cell)
        return positional_names(self._function)[is_method:]


class BatchedTask(Slicing, MappedTask):
    """Calls a function once for each slice of its lists."""

    def __init__(self, batch_size: int, *arguments: Any, **options: Any) -> None:
        """The other arguments are those of `MappedTask`."""
        super().__init__(*arguments, **options)
        self._batch_size = batch_size


class UnbatchedTask(Unslicing, MappedTask):
    """Calls a function once for each row of the slices of an earlier map."""


def _name_of(function: Callable[..., object]) -> str:
    if isinstance(function, functools.partial):
        return _name_of(function.func)
    return getattr(function, "__name__", None) or type(function).__name__


def _receiver_name(function: object) -> str:
    """`self` or `cls` for the function of a method; otherwise empty. Classes may also just hold plain tasks."""
    if not isinstance(function, FunctionType) or function.__qualname__.rpartition(".")[0][-1:] in ("", ">"):
        return ""
    return next((name for name in positional_names(function)[:1] if name in ("self", "cls")), "")


def _has_generators(returned: Sequence[object] | None) -> bool:
    return returned is not None and any(random_streams.generators_in(returned[0]))


class TaskFunction(Generic[T]):
    """A function with the decorator `@task`. Calling it in a workflow function creates a task."""

    _step: "FunctionStep | None" = None
    """The step that it is if it has files."""
    _descriptor: type | None = None
    """`classmethod` or `staticmethod`, if `@task` stands above one of them."""
    _is_bound = False
    """Whether it is a method of an object or a class, which its tasks get as their first argument."""

    def __init__(self, function: Callable[..., T], name: str | None = None, **options: Unpack[ChangedOptions]) -> None:
        """`name` is the name of the tasks; None: the name of the function. The options are those of `Step`.

        Raises:
            TypeError: there is no such option.
            UsageError: it cannot be called or has `yield`, or an option is out of its range.
        """
        named = named_options(For.STEPS, options)
        if isinstance(wrapper := cast(object, function), classmethod | staticmethod):
            self._descriptor, function = type(wrapper), wrapper.__func__
        if not callable(function) or isinstance(function, TaskFunction | BaseTask | WorkflowFunction):
            raise UsageError(f"@task is for functions, not for {function!r:.80}; options are keywords: @task(name=...)")
        if inspect.isgeneratorfunction(function) or inspect.isasyncgenfunction(function):
            raise UsageError(f"task {_name_of(function)!r} has `yield`; return a list instead, and map over it")
        # First, because it copies all attributes of a function.
        functools.update_wrapper(self, function, updated=("__dict__",) * isinstance(function, FunctionType))
        self.name = _name_of(function) if name is None else name
        self.function = function
        if isinstance(function, FunctionType):
            calling.task_codes.add(function.__code__)
        self._options = named
        own = read_options(f"task {self.name!r}", {each: named.get(each) for each in ("env", "trace", "batch_size")})
        if own["batch_size"]:
            named["batch_size"] = BatchSize(own["batch_size"])
        if options.get("inputs") or options.get("outputs") or options.get("log"):
            from meshflow.tasks.function_step import FunctionStep  # Few workflows need it.

            has_slices = own["batch_size"] and not (options.get("outputs") or options.get("log"))
            step_options = {name: value for name, value in named.items() if not (has_slices and name == "batch_size")}
            self._step = FunctionStep(self.name, function, **step_options)
            self._step._share_limit(_name_of(function))
        BaseTask(self.name, **task_options(named))  # Errors in the options are reported here, and not at each call.

    def options(self, *, name: str | None = None, **changes: Unpack[ChangedOptions]) -> "TaskFunction[T]":
        """The same function with other options: `fit.options(queue="gpu")(data)`."""
        options = self._options | named_options(For.STEPS, changes)
        changed = TaskFunction(self.function, self.name if name is None else name, **options)
        if self._is_bound:
            changed._is_bound = True
        elif self._descriptor is not None:
            changed._descriptor = self._descriptor
        return changed

    def __get__(self, instance: object, owner: type | None = None) -> "TaskFunction[T]":
        """A method is bound to its object, and a class method to its class."""
        if self._descriptor is classmethod:
            return self._bound_to(owner or type(instance))
        is_method = instance is not None and self._descriptor is None and _receiver_name(self.function)
        return self._bound_to(instance) if is_method else self

    def _bound_to(self, receiver: object) -> "TaskFunction[T]":
        bound = TaskFunction(MethodType(self.function, receiver), self.name, **self._options)
        bound._is_bound = True
        return bound

    def _unbound(self) -> tuple[Callable[..., T], tuple[object, ...]]:
        """The function for a task, and the arguments before those of the call."""
        if not self._is_bound:
            return self.function, ()
        assert isinstance(self.function, MethodType)
        return self.function.__func__, (self.function.__self__,)

    def _current_step(self) -> "FunctionStep":
        """The step for a call. The object of a method counts as it is now, like any argument."""
        function, receiver = self._unbound()
        step = self._step
        if receiver:
            copied = copy.deepcopy(wire_argument(receiver[0], lambda each: each, "self", self.name))
            step = TaskFunction(MethodType(function, copied), self.name, **self._options)._step
        assert step is not None
        return step

    def _for_calls(self, where: For) -> tuple[Callable[..., T], dict[str, Any]]:
        """The function and the options for calls, or for durable calls.

        Raises:
            UsageError: the task has an option or a parameter that these calls cannot provide.
        """
        allowed = names_for(where)
        lacking = [f"the parameter {name!r}" for name in injected_of(self.function)]
        for name, value in self._options.items():
            if name not in allowed and (value or None) != (OPTIONS[name].default or None):
                lacking.append(f"the option {name!r}")
        if lacking:
            raise UsageError(
                f"task {self.name!r} has {' and '.join(lacking)}, which {'' if where is For.CALLS else 'durable '}"
                f"calls do not support; call the task in a @workflow, or submit {_name_of(self.function)}.function, "
                "which has no options"
            )
        return self.function, {name: value for name, value in self._options.items() if name in allowed}

    @callable_in_tasks
    def __call__(self, /, *arguments: Any, **keywords: Any) -> TableHandle[T]:
        """Create a task for this call, in the dag of the running workflow function. It also waits for the handles in
        `after=`, unless the function takes this keyword itself.

        Raises:
            UsageError: no workflow function runs, the arguments do not fit the function, or a handle among them is of
                another dag.
            PickleFailed: an argument cannot be pickled.
        """
        wiring = self._record_call()
        if self._step is not None:
            return self._current_step()(*arguments, **keywords)
        name, after = wiring.unique_name(self.name), self._pop_after(keywords)
        function, bound, parents = self._wire_call(wiring, name, arguments, keywords)
        ordered, options = tuple(wiring.ordered(parents)), self._task_options(wiring)
        task = DecoratedTask(name, function, bound.args, bound.kwargs, ordered, **options)
        task._share_limit(_name_of(self.function))
        if options.get("timeout") is not None and "timeout" not in self._options:
            task._has_default_timeout = True
        return as_table(wiring.order(wiring.add(task, parents), after))

    @callable_in_tasks
    def map(self, /, *lists: Any, **keywords: Any) -> TableHandle[list[T]]:
        """Create a task for each element of a list that is only known during the run: `fit.map(files)`.

        Positional arguments are lists, arrays or generators, or tasks that will return a list or an array, and each
        call gets one element of each. Keyword arguments are the same for all calls, and `after=` is as for a call. The
        value of the returned handle is the list of all results, in order. With the option `batch_size`, each call gets
        a slice of each list, array or DataFrame, and returns one result for each row.

        Raises:
            UsageError: as for a single call, or a positional argument is neither a list nor a task.
            PickleFailed: an argument cannot be pickled.
        """
        wiring = self._record_call()
        if _receiver_name(self.function) == "cls":  # Since Python 3.13, `classmethod` binds only the plain call.
            raise UsageError(f"{self.name}.map() does not know its class; write @task above @classmethod")
        size = self._batch_size()
        if self._step is not None:
            from meshflow.tasks.batched_step import BatchedStep  # Few workflows need it.

            step = self._current_step()
            return (BatchedStep.of(step, size) if size else step).map(*lists, **keywords)
        name, after = wiring.unique_name(self.name), self._pop_after(keywords)
        columns, splits = wire_lists(wiring, name, self.name, lists, size, may_divide=True)
        check_pairing(wiring, self.name, columns, size)
        function, bound, shared = self._wire_call(wiring, name, tuple(map(Cell, range(len(lists)))), keywords)
        parents = splits | shared
        only_split = [parent for parent in splits if parent not in shared]
        ordered, options = tuple(wiring.ordered(parents)), self._task_options(wiring)
        create: Callable[..., MappedTask] = MappedTask
        if size:
            create = functools.partial(BatchedTask, size)
        elif follows_slices(wiring, columns):
            create = UnbatchedTask
        task = create(name, function, columns, bound.args, bound.kwargs, ordered, only_split, **options)
        task._share_limit(_name_of(self.function))
        if options.get("timeout") is not None and "timeout" not in self._options:
            task._has_default_timeout = True
        return as_table(wiring.order(wiring.add(task, parents), after))

    def _batch_size(self) -> int | None:
        size = self._options.get("batch_size")
        return None if size is None else int(size)

    def _examples(self, wiring: Wiring) -> list[BaseTask]:
        """See `callees.py`."""
        if self._step is not None:
            return self._step._examples(wiring)
        return [DecoratedTask(self.name, self.function, (), {}, (), **self._task_options(wiring))]

    def _pop_after(self, keywords: dict[str, Any]) -> object:
        return keywords.pop("after") if "after" in keywords and not takes(self.function, "after") else None

    if not TYPE_CHECKING:

        def __getattr__(self, name: str) -> NoReturn:
            hint = f"; write {self.name}{_SPELLINGS[name]}" if name in _SPELLINGS else ""
            raise AttributeError(f"a task has no attribute {name!r}{hint}")

    def _task_options(self, wiring: Wiring) -> dict[str, Any]:
        options = with_defaults(wiring.defaults, self._options)
        return {**task_options(options), "env": options.get("env"), "trace": options.get("trace")}

    def _record_call(self) -> Wiring:
        """The wiring of the running workflow function, which has noted the globals of this call."""
        wiring = current_wiring()
        if wiring is None:
            raise UsageError(
                f"task {self.name!r} is called outside of a workflow; call it in a function that is decorated with "
                "@workflow or @task (and submit the workflow, not the task), or call the function itself, which is "
                f"{self.name}.function"
            )
        if isinstance(function := self._unbound()[0] if self._is_bound else self.function, FunctionType):
            wiring.record_call(self.name, function)
        return wiring

    def _wire_call(
        self, wiring: Wiring, name: str, arguments: tuple[Any, ...], keywords: dict[str, Any]
    ) -> tuple[Callable[..., T], inspect.BoundArguments, dict[str, None]]:
        """The function, its arguments with placeholders for handles, and the tasks to which the handles belong."""
        function, receiver = self._unbound() if self._is_bound else (self.function, ())
        bound = bind_call(self.name, function, signature_of(function), receiver + arguments, keywords)
        parents: dict[str, None] = {}
        wire = wiring.handle_replacer(name, parents)
        for parameter, value in bound.arguments.items():
            bound.arguments[parameter] = wire_argument(value, wire, parameter, name)
        return function, bound, parents

    def __repr__(self) -> str:
        return f"{type(self).__name__}({self.name!r})"


@overload
def task(function: Callable[..., T], /) -> TaskFunction[T]: ...


@overload
def task(
    *, name: str | None = None, **options: Unpack[ChangedOptions]
) -> Callable[[Callable[..., T]], TaskFunction[T]]: ...


def task(function: Any = None, /, *, name: str | None = None, **options: Unpack[ChangedOptions]) -> Any:
    """Make a task from each call of a function in a workflow function: `@task`, or `@task(retries=2, queue="gpu")`.

    The options are those of `Step`. `name` is the name of the tasks; by default it is the name of the function.

    Raises:
        UsageError: it cannot be called or has `yield`, or an option is out of its range.
    """
    if function is not None:
        return TaskFunction(function, name, **options)
    return lambda decorated: TaskFunction(decorated, name, **options)


def replace_function(task: BaseTask, find_other: Callable[[object], object | None]) -> bool:
    """Let a task call what `find_other` returns for its function. Returns whether there was such a replacement."""
    other = find_other(vars(task).get("_function"))
    if other is not None:
        vars(task)["_function"] = other
    return other is not None
