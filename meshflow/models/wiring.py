"""Builds a dag from a function, by recording the calls of tasks while the function runs.

Invariants:
1. A task is recorded after all tasks whose values it uses, so a cycle is impossible.
2. A handle is valid only in the wiring that has created it. A task is pickled with a `ValueOf`, never with a handle.
3. A task that is called in a `finally` clause, or at the end of a `with` block, runs after all tasks that were called
   before it. Unless it is mapped, it does so however they end.
"""

import sys
from collections.abc import Callable, Generator, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from contextvars import ContextVar
from dataclasses import dataclass
from types import FrameType, FunctionType
from typing import TYPE_CHECKING, Any, Generic, NoReturn, TypeVar

from meshflow.errors import UsageError
from meshflow.models.call_site import call_site, searched_table, unpacked_count
from meshflow.models.dag import Dag
from meshflow.models.task import BaseTask
from meshflow.pickling import pickler
from meshflow.protocol.graph import AFTER_FILES_SLOT, AFTER_SLOT, FILES_SLOT, RETURN_SLOT
from meshflow.sources.state.changed_globals import UsedGlobals

T_co = TypeVar("T_co", covariant=True)

_WHOLE_HINT = "pass it whole to a task that does this"
_BRANCH_HINT = "decide in a @task, which may call other tasks and use their values, as in `if check(x).result():`"


@dataclass(frozen=True, slots=True)
class ValueOf:
    """The placeholder for the result of another task in the arguments of a task."""

    task: str

    def value_in(self, results: Mapping[str, Any]) -> Any:
        """What it stands for, given the results of tasks by name; None if its task has no result."""
        return results.get(self.task)


@dataclass(frozen=True, slots=True)
class Unpacked:
    """The value at `index` of a result that is unpacked to `count` names."""

    index: int
    count: int


@dataclass(frozen=True, slots=True)
class PartOf(ValueOf):
    """The placeholder for a part of such a result."""

    path: tuple[object, ...]
    """Keys, indexes and `Unpacked`, from the outside to the inside."""

    def value_in(self, results: Mapping[str, Any]) -> Any:
        """Raises:
        UsageError: the result has no such part.
        """
        value: Any = results.get(self.task)
        for key in self.path if self.task in results else ():
            try:
                value = _unpack(value, key) if isinstance(key, Unpacked) else value[key]
            except (LookupError, TypeError, ValueError) as problem:
                wanted = f"be unpacked to {key.count} names" if isinstance(key, Unpacked) else f"give [{key!r:.80}]"
                raise UsageError(
                    f"what task {self.task!r} has returned cannot {wanted}: it is {value!r:.80} "
                    f"({type(problem).__name__}: {problem})"
                ) from None
        return value


def _unpack(value: Any, key: Unpacked) -> Any:
    if len(values := tuple(value)) != key.count:
        raise ValueError(f"it has {len(values)} values")
    return values[key.index]


@dataclass(frozen=True, slots=True)
class Cell:
    """The placeholder in the arguments of a mapped task for an element of one of the lists. Each instance gets its own
    element."""

    column: int


class NoValueYet(UsageError, TypeError):
    """A handle is used as a number or a collection. Python and libraries try this, and expect a TypeError."""


class Handle(Generic[T_co]):
    """A task that was called in a workflow function. As an argument of other tasks, it represents its future result.
    `handle["peak"]` and `a, b = handle` give handles of parts of this result."""

    def __init__(self, name: str, wiring: "Wiring", path: tuple[object, ...] = ()) -> None:
        self._name = name
        self._wiring = wiring
        self._path = path

    @property
    def name(self) -> str:
        """The name of the task in its dag: for `run.result`, and for the `limit` of an Action."""
        return self._name

    def __repr__(self) -> str:
        return f"Handle({self._name!r})"

    def __getitem__(self, key: object) -> Any:
        parts = key if isinstance(key, tuple) else (key.start, key.stop, key.step) if isinstance(key, slice) else [key]
        if any(isinstance(each, Handle) for each in parts):
            self._refuse("indexed with another result", "pass both to a task that does this")
        return self._part(key)

    def _part(self, key: object) -> "Handle[Any]":
        return type(self)(self._name, self._wiring, (*self._path, key))

    def result(self) -> T_co:
        """In a task: wait for the call, and return its result or raise its error."""
        self._refuse("read", _BRANCH_HINT)

    def cancel(self) -> None:
        """In a task: end the call early."""
        self._refuse("cancelled", _BRANCH_HINT)

    def __await__(self) -> Generator[Any, None, T_co]:
        self._refuse("awaited", _BRANCH_HINT)

    def __iter__(self) -> Iterator[Any]:
        if (count := unpacked_count(sys._getframe(1))) is None:
            each = f"for a task for each element, write OTHER.map({self._name}(...))"
            self._refuse("iterated over", f"{each}; for some of them, `a, b = ...` or `[0]` and `[1:]`")
        return (self[Unpacked(index, count)] for index in range(count))

    # Without these methods, the operations would return True or False, or fail without a reason.
    def __bool__(self) -> bool:
        self._refuse("asked whether it is true", _BRANCH_HINT)

    def __eq__(self, other: object) -> bool:
        return self is other or self._refuse("compared", _BRANCH_HINT)

    def __hash__(self) -> int:
        table = searched_table(sys._getframe(1)) if _current.get() is self._wiring else ()
        if table and not any(map(_has_handle, table)):  # Among handles, it is a key like any other.
            self._refuse("looked up in a dictionary or a set", "pass both to a task that does this")
        return object.__hash__(self)

    def __format__(self, spec: str) -> str:
        self._refuse("put into a text", "pass it whole to a task that does this, or print its repr() or .name")

    def __str__(self) -> str:
        return format(self) if _current.get() is self._wiring else repr(self)

    if not TYPE_CHECKING:  # mypy must report that a handle does not have these.

        def __getattr__(self, name: str) -> NoReturn:
            if name.startswith("_"):  # Many libraries check whether an object has an attribute of theirs.
                raise AttributeError(name)
            self._refuse(f"asked for its {name!r}")

        def __contains__(self, value: object) -> NoReturn:
            self._refuse("searched", _BRANCH_HINT)

        def _compare(self, other: object) -> NoReturn:
            self._refuse("compared", _BRANCH_HINT)

        def _calculate(self, other: object) -> NoReturn:
            self._refuse("calculated with")

        def _convert(self, *others: object) -> NoReturn:
            raise NoValueYet(self._refusal("used as a number"))

        def __len__(self) -> NoReturn:
            raise NoValueYet(
                self._refusal("counted", f"for a task for each element, write OTHER.map({self._name}(...))")
            )

        def _order(self, other: object) -> NoReturn:
            self._refuse("shifted", f"for an order without data, write OTHER(after={self._name}(...))")

        __lt__ = __le__ = __gt__ = __ge__ = _compare
        __add__ = __sub__ = __mul__ = __truediv__ = __radd__ = __rsub__ = __rmul__ = __rtruediv__ = _calculate
        __floordiv__ = __mod__ = __pow__ = __rfloordiv__ = __rmod__ = __rpow__ = _convert
        __neg__ = __abs__ = __round__ = __int__ = __float__ = __index__ = _convert
        __rshift__ = __rrshift__ = __lshift__ = __rlshift__ = _order

    def __reduce__(self) -> NoReturn:
        raise UsageError(
            f"the handle of task {self._name!r} is inside an object that is an argument of another task; "
            "pass it as an argument itself, or in a list, a tuple or the values of a dictionary"
        )

    def _refuse(self, what: str, instead: str = _WHOLE_HINT) -> NoReturn:
        raise UsageError(self._refusal(what, instead))

    def _refusal(self, what: str, instead: str = _WHOLE_HINT) -> str:
        return (
            f"what task {self._name!r} returns cannot be {what} while the workflow is built, as the task has not run; "
            f"{instead}"
        )


def _has_handle(key: object) -> bool:
    return isinstance(key, Handle) or (isinstance(key, tuple) and any(map(_has_handle, key)))


class Wiring:
    """The tasks that one workflow function has called so far, with the children of each task. `root` is the frame
    that calls the function."""

    def __init__(self, name: str, root: FrameType | None = None) -> None:
        self._root = root
        self._last: dict[str, None] = {}
        """The tasks without children."""
        self._has_warned = False
        self._states: dict[str, Any] = {}
        self._restorers: list[Callable[[], None]] = []
        """They give the tasks the values of their calls back."""
        self.defaults: Mapping[str, Any] = {}
        """The options of the tasks that are called now, unless they have their own."""
        self.function: object = None
        """The outermost workflow function; for the call of a task, the project folder."""
        self._pickled_defaults: tuple[object, bytes] = None, b""
        self.volumes: list[object] = []
        """Those of its steps."""
        self.arguments: Mapping[str, Any] = {}
        """Those of the inner workflow functions that are running now. The run has those of the outermost one."""
        self.chosen: Mapping[str, str | int | float] = {}
        """Those texts and numbers among the arguments of the outermost one that are not its defaults."""
        self.writers: dict[object, str] = {}
        """The last step with each output (`step_writers.py`)."""
        self.rivals: set[str] = set()
        """The steps whose rows decide whether they write the same file as another, in no order."""
        self.has_optional = False
        """Whether a step has an optional output."""
        self.checked_rivals: set[tuple[str, ...]] = set()
        """Those that are checked together by a step that reads their files."""
        self.make_check: Callable[[Wiring], tuple[BaseTask, Sequence[str]] | None] | None = None
        """Gives a last task that checks the files of some steps, if they need one."""
        self.readers: dict[str, list[str]] = {}
        """For each step with temporary outputs: the later ones that may read them."""
        self.groups: set[str] = set()
        """The tasks that group rows."""
        self.checkpoints: dict[str, str] = {}
        """For each `find_files` behind a map: the task that searches the files."""
        self.finishers: list[Callable[[Wiring], None]] = []
        """They are called when it has all tasks of the user."""
        self._parents: dict[str, list[str]] = {}
        self._name = name
        self._tasks: dict[str, BaseTask] = {}
        self._children: dict[str, dict[BaseTask, str | None]] = {}
        """The children of each task, with the slots of their edges."""
        self._counts: dict[str, int] = {}
        self._indices: dict[str, int] = {}
        self._globals: dict[FunctionType, UsedGlobals] = {}

    def record_call(self, name: str, function: FunctionType) -> None:
        """The task with this function is called."""
        if function not in self._globals:
            self._globals[function] = UsedGlobals(name, function)
        self._globals[function].record_call()

    @contextmanager
    def with_defaults(self, defaults: Mapping[str, Any], arguments: Mapping[str, Any] | None = None) -> Iterator[None]:
        """Within the block, these defaults and arguments hold in addition to the current ones."""
        outer = self.defaults, self.arguments
        self.defaults, self.arguments = {**self.defaults, **defaults}, {**self.arguments, **(arguments or {})}
        try:
            yield
        finally:
            self.defaults, self.arguments = outer

    def task(self, name: str) -> BaseTask:
        """The task that was recorded under this name."""
        return self._tasks[name]

    @property
    def tasks(self) -> Iterable[BaseTask]:
        """All that were recorded."""
        return self._tasks.values()

    def before(self, name: str) -> Iterator[str]:
        """All tasks that end before this one starts, by edges of any kind; the nearest first."""
        names, seen = [name], {name}
        for each in names:
            new = [parent for parent in self._parents.get(each, ()) if parent not in seen]
            names += new
            seen.update(new)
            yield from new

    def unique_name(self, name: str) -> str:
        """`name`, or if a task already has it, `name` with the next number."""
        free = name
        while free in self._tasks:
            self._counts[name] = self._counts.get(name, 1) + 1
            free = f"{name}_{self._counts[name]}"
        return free

    def ordered(self, names: Iterable[str]) -> list[str]:
        """These tasks in the order in which they were called."""
        return sorted(names, key=self._indices.__getitem__)

    def value_of(self, handle: Handle[Any], user: str) -> ValueOf:
        """The placeholder for the value of `handle` in the arguments of the task `user`.

        Raises:
            UsageError: the handle belongs to another dag.
        """
        if handle._wiring is not self:
            raise UsageError(
                f"task {user!r} of dag {self._name!r} is given {handle!r} of dag {handle._wiring._name!r}; call that "
                f"task in the function of {self._name!r} too: values go from task to task within one dag only"
            )
        return PartOf(handle.name, handle._path) if handle._path else ValueOf(handle.name)

    def handle_replacer(self, user: str, parents: dict[str, None]) -> Callable[[Any], Any]:
        """The function that replaces handles in the arguments of the task `user`, and adds their tasks to `parents`."""

        def wire(leaf: Any) -> Any:
            if not isinstance(leaf, Handle):
                return leaf
            parents[leaf.name] = None
            return self.value_of(leaf, user)

        return wire

    def add(self, task: BaseTask, parents: Iterable[str]) -> Handle[Any]:
        """Record a task that is given the values of `parents`."""
        self._indices[task.name] = len(self._tasks)
        self._tasks[task.name] = task
        self._children[task.name] = {}
        if self.defaults and task._may_call:
            if self._pickled_defaults[0] is not self.defaults:
                self._pickled_defaults = self.defaults, pickler.dumps(dict(self.defaults))
            task._defaults = self._pickled_defaults[1]
        if (restore := task.pin_values(self._states)) is not None:
            self._restorers.append(restore)
        handle: Handle[Any] = Handle(task.name, self)
        self.connect(parents, handle, None)
        if self._is_cleanup(task.name):
            self._make_cleanup(task)
            self.connect([*self._last], handle, AFTER_SLOT)
        self._last[task.name] = None
        return handle

    def _make_cleanup(self, task: BaseTask) -> None:
        if task.splits is None:
            task.run_always()
            return
        if task.name not in self._parents:  # The tasks before it may be skipped.
            task._force_run = True
        print(
            f"warning: task {task.name!r} is mapped, so it does not run after a failure, although it stands in "
            "`finally`; give the whole list to one task",
            file=sys.stderr,
        )

    def connect(self, parents: Iterable[str], child: Handle[Any], slot: str | None) -> None:
        """Add edges with this slot, where there are none yet."""
        task = self._tasks[child.name]
        for parent in parents:
            if task not in self._children[parent]:
                self._children[parent][task] = slot
                self._parents.setdefault(child.name, []).append(parent)
            self._last.pop(parent, None)

    def connect_files(self, parents: Sequence[str], child: Handle[Any]) -> None:
        """Give a task the files of these tasks before it."""
        self.connect(parents, child, FILES_SLOT)
        task = self._tasks[child.name]
        for parent in parents:
            if self._children[parent][task] == AFTER_SLOT:
                self._children[parent][task] = AFTER_FILES_SLOT

    def order(self, child: Handle[T_co], after: object) -> Handle[T_co]:
        """Let a task wait for `after`, which is a handle or a list of handles, without getting their results.

        Raises:
            UsageError: it is something else.
        """
        listed: Sequence[Any] = after if isinstance(after, list | tuple) else [] if after is None else [after]
        for each in [each for each in listed if not isinstance(each, Handle)]:
            raise UsageError(
                f"task {child.name!r} is to run after {each!r:.80}; give what the call of a task returns, or a list "
                "of these"
            )
        self.connect([self.value_of(each, child.name).task for each in listed], child, AFTER_SLOT)
        return child

    def _is_cleanup(self, task: str) -> bool:
        """Whether the task is being called as one. Warns once of `except`, which cannot work for tasks."""
        site = call_site(sys._getframe(1), self._root)
        if site.guarded_at and not self._has_warned:
            self._has_warned = True
            print(
                f"warning: {site.guarded_at}: `except` and `else` do not see whether task {task!r} fails, which runs "
                f"later; move the `try` into a @task, and call {task}(...).result() there; or use retries=, after=, "
                "`finally` or always=True",
                file=sys.stderr,
            )
        return site.is_cleanup

    def dag(self, queue: str, returned: object = None) -> Dag:
        """The dag of all tasks. If the function has returned the handle of a task, the result of this task is the
        result of the dag."""
        for each in self._globals.values():
            each.check()
        for restore in self._restorers:
            restore()
        shared: dict[str, list[str]] = {}
        for parent, children in self._children.items():
            users = [
                child for child, slot in children.items() if slot not in (AFTER_SLOT, AFTER_FILES_SLOT, RETURN_SLOT)
            ]
            for child in users if len(users) > 1 else ():
                shared.setdefault(child.name, []).append(parent)
        for name, parents in shared.items():
            self._tasks[name].mark_shared(parents)
        dag = Dag(self._name, queue=queue)
        if isinstance(returned, Handle):
            dag.result_task = self.value_of(returned, "return").task
        elif returned is not None and len(self._last) == 1:
            (last,) = self._last
            print(
                f"warning: the workflow returns a {type(returned).__name__}, but the result of a run is that of one "
                f"task, here {last!r}; to get several results, return them in a tuple, a list or a dictionary",
                file=sys.stderr,
            )
        if self.make_check is not None and (check := self.make_check(self)) is not None:
            dag.result_task = dag.result_task or (next(iter(self._last)) if len(self._last) == 1 else "")
            self.connect_files(check[1], self.add(check[0], ()))
        for finish in self.finishers:
            finish(self)
        dag.define({self._tasks[name]: children for name, children in self._children.items()})
        return dag


def load_defaults(pickled: bytes) -> Mapping[str, Any]:
    """The options in `BaseTask._defaults`."""
    return dict(pickler.loads(pickled)) if pickled else {}


_current: ContextVar[Wiring | None] = ContextVar("meshflow_wiring", default=None)


def current_wiring() -> Wiring | None:
    """The wiring of the workflow function that is running; None if there is none."""
    return _current.get()


@contextmanager
def record_wiring(name: str, root: FrameType | None = None) -> Iterator[Wiring]:
    """A wiring for the dag `name` that is the current one within the block."""
    wiring = Wiring(name, root)
    token = _current.set(wiring)
    try:
        yield wiring
    finally:
        _current.reset(token)


def map_leaves(value: Any, replace: Callable[[Any], Any]) -> Any:
    """A copy of `value` in which `replace` was applied to everything except lists, tuples and dictionaries, at any
    depth. The keys of dictionaries stay the same. Named tuples and similar objects are replaced as a whole."""
    kind = type(value)
    if kind is list or kind is tuple:
        return kind([map_leaves(each, replace) for each in value])
    if kind is dict:
        return {key: map_leaves(each, replace) for key, each in value.items()}
    return replace(value)
