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
import operator
from collections.abc import Callable, Iterable, Mapping, Sequence
from types import FunctionType
from typing import Any, Generic, TypeVar, Unpack, cast, overload
from weakref import WeakKeyDictionary

from meshflow.errors import PickleFailed, TaskReturnActionInvalid, UsageError
from meshflow.interpreter import annotations
from meshflow.models.action import Action
from meshflow.models.datastore import DataStoreDocument
from meshflow.models.signal import TaskSignal
from meshflow.models.task import BaseTask
from meshflow.models.task_context import TaskContext
from meshflow.models.task_data import RETURNED, MultiTaskData
from meshflow.models.wiring import Cell, Handle, ValueOf, Wiring, current_wiring, map_leaves
from meshflow.packing.rows import Element
from meshflow.pickling import random_streams
from meshflow.pickling.buffers import BorrowedValue, load
from meshflow.pickling.pickler import MAX_PAYLOAD_BYTES, dumps
from meshflow.system.memory_file import MemoryFile
from meshflow.tasks.options import TaskOptions

T = TypeVar("T")

_INJECTED = ("store", "signal", "context")
"""Keyword-only parameters with these names get their values where the task runs."""

MAX_ROWS = 100_000
"""The maximum number of elements over which a task can be mapped. Each takes about 1 KB at the owner of the run."""

_LISTS = (list, tuple, range)
_CHUNKS_HINT = "map over chunks of them instead"


class DecoratedTask(BaseTask):
    """Calls a function, whose arguments may contain results of other tasks, and passes on its result."""

    _shared: tuple[str, ...] = ()
    """The parents whose results other tasks get too."""

    def __init__(
        self,
        name: str,
        function: Callable[..., object],
        arguments: Sequence[object],
        keywords: Mapping[str, object],
        parents: Sequence[str],
        **options: Unpack[TaskOptions],
    ) -> None:
        """In `arguments` and `keywords`, a `ValueOf` is the placeholder for the result of one of the `parents`. The
        options are those of `BaseTask`."""
        super().__init__(name, **options)
        self._function = function
        self._arguments = tuple(arguments)
        self._keywords = dict(keywords)
        self._parents = tuple(parents)

    @property
    def returns_result(self) -> bool:
        """The result of a function that no other task uses is a result of the run."""
        return True

    @property
    def has_free_name(self) -> bool:
        """A function only knows the name of its task if it uses the context."""
        return "context" not in _injected(self._function)

    def fingerprint_parts(self) -> dict[str, object]:
        """The same as for all tasks, except that parents are described by their positions, because their names may
        change."""
        positions = {parent: ValueOf(str(index)) for index, parent in enumerate(self._parents)}

        def by_position(leaf: Any) -> Any:
            return positions[leaf.task] if isinstance(leaf, ValueOf) else leaf

        found = super().fingerprint_parts()
        for name in ("_parents", "_splits", "_shared"):  # The edges of the dag already describe the parents.
            found.pop(name, None)
        return {name: map_leaves(value, by_position) if positions else value for name, value in found.items()}

    def mark_shared(self, parents: Sequence[str]) -> None:
        """The random generators in their results give this task its own streams."""
        self._shared = tuple(parents)

    def label_parts(self, content: Mapping[str, Any]) -> dict[str, object]:
        """As for all tasks, with each argument by its name."""
        bound = _signature(self._function).bind(*content["_arguments"], **content["_keywords"]).arguments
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
        values = _pop_parent_results(data, self._parents)
        if self._shared:
            random_streams.reseed_shared(map(values.get, self._shared))
        present = {"store": store, "signal": signal, "context": context}
        injected = {name: present[name] for name in _injected_names(self._function)}

        def fill(leaf: Any) -> Any:
            return self._substitute(leaf, values)

        value = self._function(*map_leaves(self._arguments, fill), **map_leaves(self._keywords, fill), **injected)
        if not isinstance(value, Action):
            return Action.of(value)
        if RETURNED not in value.data:
            raise TaskReturnActionInvalid(
                f"task {self.name!r} returned an Action without a value for its successors; "
                "return Action.of(value, limit=[...])"
            )
        return value

    def _substitute(self, leaf: Any, values: Mapping[str, Any]) -> Any:
        """A part of the arguments, with the values of the parents filled in."""
        return values.get(leaf.task) if isinstance(leaf, ValueOf) else leaf


class MappedTask(DecoratedTask):
    """Calls a function once for each row of lists that are only known during the run. Each call is a separate task.

    The task in the dag only splits the lists. For each row, a copy of it runs the call.
    """

    def __init__(
        self,
        name: str,
        function: Callable[..., object],
        lists: Sequence[object],
        arguments: Sequence[object],
        keywords: Mapping[str, object],
        parents: Sequence[str],
        splits: Sequence[str],
        **options: Unpack[TaskOptions],
    ) -> None:
        """In `arguments`, a `Cell` is the placeholder for a part of the row. In `lists`, `arguments` and `keywords`, a
        `ValueOf` is the placeholder for the result of one of the `parents`. The parents in `splits` are only used in
        `lists`."""
        super().__init__(name, function, arguments, keywords, parents, **options)
        self._lists = tuple(lists)
        self._splits = tuple(splits)
        self._row: tuple[Any, ...] = ()

    @property
    def splits(self) -> tuple[str, ...]:
        """The parents whose values only the split needs."""
        return self._splits

    @property
    def follows(self) -> tuple[str, ...]:
        """Those of them whose values are lists themselves, and not inside a list."""
        inside: set[str] = set()
        for each in self._lists if self._splits else ():
            if isinstance(each, list | tuple):
                map_leaves(each, lambda leaf: inside.add(leaf.task) if isinstance(leaf, ValueOf) else None)
        return tuple(parent for parent in self._splits if parent not in inside)

    @property
    def row(self) -> tuple[Any, ...]:
        """The elements that this instance gets."""
        return self._row

    def cache_inputs(self, data: MultiTaskData, store: DataStoreDocument) -> object:
        """For an instance: its row, and the results of the other parents."""
        return self._row, super().cache_inputs(data, store)

    def split(self, data: MultiTaskData) -> list[bytes]:
        """The rows, each pickled. Raises the exceptions of `rows` and `dump_rows`."""
        return self.dump_rows(self.rows(data, {}))

    def rows(self, data: MultiTaskData, counts: Mapping[str, int]) -> list[tuple[Any, ...]]:
        """The rows. `counts` are the lengths of the lists of parents whose elements come later; `Element` stands for
        each of these.

        Raises:
            UsageError: an argument of `map` is not a list, the lists have different lengths, or they are too long.
        """
        values = _pop_parent_results(data, self._parents) | {
            parent: [Element] * count for parent, count in counts.items()
        }
        random_streams.reseed_shared(map(values.get, self._shared))
        lists = [map_leaves(each, lambda leaf: self._substitute(leaf, values)) for each in self._lists]
        for index, each in enumerate(lists, 1):
            if not isinstance(each, _LISTS):
                raise UsageError(
                    f"task {self.name!r} is mapped over {type(each).__name__} {each!r:.80} (argument {index}), which "
                    "is no list; let the task that it comes from return a list or a tuple"
                )
        lengths = [len(each) for each in lists]
        if len(set(lengths)) > 1:
            raise UsageError(
                f"task {self.name!r} is mapped over lists of {lengths} elements; they must be equally long"
            )
        if lengths[0] > MAX_ROWS:
            raise UsageError(
                f"task {self.name!r} is mapped over {lengths[0]} elements, more than {MAX_ROWS}; {_CHUNKS_HINT}"
            )
        rows = list(zip(*lists, strict=True))
        if all(map(random_streams.are_leaves, lists)):
            return rows
        return [*map(functools.partial(_with_own_streams, random_streams.UseCounter()), rows)]

    def labels(self, rows: Sequence[tuple[Any, ...]]) -> list[str]:
        """A short text for each row, with the names of the function's parameters; none if all elements come later."""
        from meshflow.labels import labels_of

        parameters = _signature(self._function).parameters.values()
        names = [each.name for each in parameters if each.kind <= each.VAR_POSITIONAL]
        columns = {
            names[index] if index < len(names) else f"{names[-1]}{index}": [row[index] for row in rows]
            for index, cell in enumerate(rows[0] if rows else ())
            if cell is not Element
        }
        return labels_of(columns)

    @staticmethod
    def dump_rows(rows: Iterable[tuple[Any, ...]], max_bytes: int | None = None) -> list[bytes]:
        """Each of these rows as bytes.

        Raises:
            PickleFailed: an element cannot be pickled, or all rows together are too large.
        """
        pickles: list[bytes] = []
        remaining_bytes, last = max_bytes or MAX_PAYLOAD_BYTES, None
        for row in rows:
            # In a map of a map, all rows are the same.
            is_same = last is not None and row[0] is Element and all(map(operator.is_, row, last))
            pickles.append(pickles[-1] if is_same else dumps(row, max_bytes=remaining_bytes))
            remaining_bytes, last = remaining_bytes - len(pickles[-1]), row
        return pickles

    def for_instances(self) -> "MappedTask":
        """A copy without the lists that were known at the submission, of which each instance needs only its row."""
        slim = copy.copy(self)
        slim._lists = tuple(each if isinstance(each, ValueOf) else () for each in self._lists)
        return slim

    def bind_instance(
        self, instance: str, row: bytes | MemoryFile | BorrowedValue, elements: Mapping[str | None, Any] | None = None
    ) -> None:
        """Turn this copy into the instance with that name. `elements` are the results of the instances that it follows,
        by the names of their mapped tasks.

        Raises:
            UsageError: one of them is missing.
        """
        cells = list(load(row))
        for column in [column for column, cell in enumerate(cells) if cell is Element]:
            parent: Any = self._lists[column]
            if elements is None or parent.task not in elements:
                raise UsageError(
                    f"task {instance!r} has not got its element of {parent.task!r}, because a node of MeshFlow 0.1.0 "
                    "has taken over its run; retry the run on nodes of this version"
                )
            cells[column] = elements[parent.task]
        self._name, self._row, self._lists = instance, tuple(cells), ()
        self._shared = tuple([parent for parent in self._parents if parent not in self._splits])

    def _substitute(self, leaf: Any, values: Mapping[str, Any]) -> Any:
        return self._row[leaf.column] if isinstance(leaf, Cell) else super()._substitute(leaf, values)


def _has_generators(returned: Sequence[object] | None) -> bool:
    return returned is not None and any(random_streams.generators_in(returned[0]))


def _with_own_streams(uses: random_streams.UseCounter, row: tuple[Any, ...]) -> tuple[Any, ...]:
    """The row, with other streams of the random generators that earlier rows have."""
    if not (found := [each for cell in row for each in random_streams.generators_in(cell)]):
        return row
    earlier = uses.count_uses(found)
    copies = {id(each): random_streams.copy_for_use(each, earlier[id(each)]) for each in found if earlier[id(each)]}

    def own(leaf: object) -> object:
        return copy.deepcopy(leaf, copies) if any(random_streams.generators_in(leaf)) else leaf

    return tuple(map_leaves(row, own)) if copies else row


class TaskFunction(Generic[T]):
    """A function with the decorator `@task`. Calling it in a workflow function creates a task."""

    def __init__(self, function: Callable[..., T], name: str | None = None, **options: Unpack[TaskOptions]) -> None:
        """`name` is the name of the tasks; None: the name of the function. The options are those of `BaseTask`.

        Raises:
            TypeError: there is no such option.
            UsageError: it is not a plain function, or an option is out of its range.
        """
        known = TaskOptions.__annotations__
        for option in options:
            if option not in known:
                raise TypeError(f"tasks have no option {option!r}; there are name, {', '.join(known)}")
        is_plain = isinstance(function, FunctionType) and not (
            inspect.iscoroutinefunction(function)
            or inspect.isgeneratorfunction(function)
            or inspect.isasyncgenfunction(function)
        )
        if not is_plain:
            raise UsageError(
                f"@task is for functions made by `def`, without `async` or `yield`, not for {function!r:.80}"
            )
        functools.update_wrapper(self, function)  # First, because it copies all attributes of the function.
        self.name = function.__name__ if name is None else name
        self.function = function
        self._options = options
        BaseTask(self.name, **options)  # Errors in the options are reported here, and not at each call.

    def options(self, *, name: str | None = None, **changes: Unpack[TaskOptions]) -> "TaskFunction[T]":
        """The same function with other options: `fit.options(queue="gpu")(data)`."""
        options = self._options.copy()
        options.update(changes)
        return TaskFunction(self.function, self.name if name is None else name, **options)

    def __call__(self, /, *arguments: Any, **keywords: Any) -> Handle[T]:
        """Create a task for this call, in the dag of the running workflow function.

        Raises:
            UsageError: no workflow function runs, the arguments do not fit the function, or a handle among them is of
                another dag.
            PickleFailed: an argument cannot be pickled.
        """
        wiring = self._current_wiring()
        name = wiring.unique_name(self.name)
        bound, parents = self._wire_call(wiring, name, arguments, keywords)
        task = DecoratedTask(
            name, self.function, bound.args, bound.kwargs, tuple(wiring.ordered(parents)), **self._options
        )
        return wiring.add(task, parents)

    def map(self, /, *lists: Any, **keywords: Any) -> Handle[list[T]]:
        """Create a task for each element of a list that is only known during the run: `fit.map(files)`.

        Positional arguments are lists, or tasks that will return one, and each call gets one element of each. Keyword
        arguments are the same for all calls. The value of the returned handle is the list of all results, in order.

        Raises:
            UsageError: as for a single call, or a positional argument is neither a list nor a task.
            PickleFailed: an argument cannot be pickled.
        """
        wiring = self._current_wiring()
        name = wiring.unique_name(self.name)
        if not lists:
            raise UsageError(f"{self.name}.map() needs something to map over; give it a list or a task as an argument")
        for index, each in enumerate(lists, 1):
            if not isinstance(each, (Handle, *_LISTS)):
                raise UsageError(
                    f"argument {index} of {self.name}.map() is {each!r:.80}, which is no list to map over; give it as "
                    "a keyword argument if all calls are to get the same"
                )
        splits: dict[str, None] = {}
        wire = _handle_replacer(wiring, name, splits)
        columns = [_wire_argument(each, wire, str(index), name) for index, each in enumerate(lists, 1)]
        cells = tuple(Cell(column) for column in range(len(lists)))
        bound, shared = self._wire_call(wiring, name, cells, keywords)
        parents = splits | shared
        only_split = [parent for parent in splits if parent not in shared]
        task = MappedTask(
            name,
            self.function,
            columns,
            bound.args,
            bound.kwargs,
            tuple(wiring.ordered(parents)),
            only_split,
            **self._options,
        )
        return wiring.add(task, parents)

    def _current_wiring(self) -> Wiring:
        wiring = current_wiring()
        if wiring is None:
            raise UsageError(
                f"task {self.name!r} is called outside of a workflow; call it in a function that is decorated with "
                f"@workflow, or call the function itself, which is {self.name}.function"
            )
        return wiring

    def _wire_call(
        self, wiring: Wiring, name: str, arguments: tuple[Any, ...], keywords: dict[str, Any]
    ) -> tuple[inspect.BoundArguments, dict[str, None]]:
        """A call with its handles replaced by placeholders, and the tasks to which the handles belong."""
        bound = self._bind(arguments, keywords)
        wiring.record_call(self.name, cast(FunctionType, self.function))
        parents: dict[str, None] = {}
        wire = _handle_replacer(wiring, name, parents)
        for parameter, value in bound.arguments.items():
            bound.arguments[parameter] = _wire_argument(value, wire, parameter, name)
        return bound, parents

    def _bind(self, arguments: tuple[Any, ...], keywords: dict[str, Any]) -> inspect.BoundArguments:
        injected = _injected(self.function)
        signature = _signature(self.function)
        for name in injected:
            if name in keywords:
                raise UsageError(f"task {self.name!r} is given {name!r} where it runs; leave it out of the call")
        try:
            return signature.bind(*arguments, **keywords)
        except TypeError as exc:
            raise UsageError(
                f"task {self.name!r} cannot be called like this: {exc}; it is {self.name}{signature}"
            ) from None

    def __repr__(self) -> str:
        return f"{type(self).__name__}({self.name!r})"


@overload
def task(function: Callable[..., T], /) -> TaskFunction[T]: ...


@overload
def task(
    *, name: str | None = None, **options: Unpack[TaskOptions]
) -> Callable[[Callable[..., T]], TaskFunction[T]]: ...


def task(function: Any = None, /, *, name: str | None = None, **options: Unpack[TaskOptions]) -> Any:
    """Make a task from each call of a function in a workflow function: `@task`, or `@task(retries=2, queue="gpu")`.

    The options are those of `BaseTask`. `name` is the name of the tasks; by default it is the name of the function.

    Raises:
        UsageError: it is not a plain function, or an option is out of its range.
    """
    if function is not None:
        return TaskFunction(function, name, **options)
    return lambda decorated: TaskFunction(decorated, name, **options)


def _injected_names(function: Callable[..., object]) -> list[str]:
    """The parameters of the function that get their values where the task runs."""
    parameters = annotations.signature(function).parameters
    return [
        name for name in _INJECTED if name in parameters and parameters[name].kind is inspect.Parameter.KEYWORD_ONLY
    ]


def _weak_cache(find: Callable[[Callable[..., object]], T]) -> Callable[[Callable[..., object]], T]:
    """A cache that does not keep functions alive, because their closures may hold large data."""
    known: WeakKeyDictionary[Callable[..., object], T] = WeakKeyDictionary()

    def cached(function: Callable[..., object]) -> T:
        if function not in known:
            known[function] = find(function)
        return known[function]

    return cached


def _public_signature(function: Callable[..., object]) -> inspect.Signature:
    """The parameters that a call of the task may give."""
    signature, injected = annotations.signature(function), _injected(function)
    return signature.replace(parameters=[each for each in signature.parameters.values() if each.name not in injected])


_injected = _weak_cache(_injected_names)
_signature = _weak_cache(_public_signature)


def _pop_parent_results(data: MultiTaskData, parents: Sequence[str]) -> dict[str, Any]:
    """The results of the parents, by name. They are removed from the data, so that a stopped task does not pass on the
    result of a parent as its own."""
    values = {}
    for parent in parents:
        if data.has_alias(parent) and RETURNED in data(parent):
            (values[parent],) = data(parent)[RETURNED]
            del data(parent)[RETURNED]
    return values


def _handle_replacer(wiring: Wiring, name: str, parents: dict[str, None]) -> Callable[[Any], Any]:
    """The function that replaces handles in the arguments of the task `name`, and adds their tasks to `parents`."""

    def wire(leaf: Any) -> Any:
        if not isinstance(leaf, Handle):
            return leaf
        value = wiring.value_of(leaf, name)
        parents[value.task] = None
        return value

    return wire


def _wire_argument(value: Any, wire: Callable[[Any], Any], parameter: str, task: str) -> Any:
    """An argument in which handles were replaced by placeholders. It was checked that it can be sent."""
    try:
        wired = map_leaves(value, wire)
        dumps(wired)
    except RecursionError:
        raise UsageError(f"argument {parameter!r} of task {task!r} is nested too deep, or contains itself") from None
    except PickleFailed as exc:
        if isinstance(exc.__context__, UsageError):  # A handle in a place where it is not allowed.
            raise exc.__context__ from None
        reason = f"{exc.reason}; make it within the task, from something that can be sent"
        raise PickleFailed(f"argument {parameter!r} of task {task!r}", reason) from None
    return wired
