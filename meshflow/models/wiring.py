"""Builds a dag from a function, by recording the calls of tasks while the function runs.

Invariants:
1. A task is recorded after all tasks whose values it uses, so a cycle is impossible.
2. A handle is valid only in the wiring that has created it. A task is pickled with a `ValueOf`, never with a handle.
"""

import sys
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import contextmanager
from contextvars import ContextVar
from dataclasses import dataclass
from types import FunctionType
from typing import TYPE_CHECKING, Any, Generic, NoReturn, TypeVar

from meshflow.errors import UsageError
from meshflow.models.dag import Dag
from meshflow.models.task import BaseTask
from meshflow.protocol.graph import FILES_SLOT
from meshflow.sources.state.changed_globals import UsedGlobals

T_co = TypeVar("T_co", covariant=True)

_BRANCH_HINT = "pass it to a task that does this and chooses its successors by Action.of(value, limit=[...])"


@dataclass(frozen=True, slots=True)
class ValueOf:
    """The placeholder for the result of another task in the arguments of a task."""

    task: str


@dataclass(frozen=True, slots=True)
class Cell:
    """The placeholder in the arguments of a mapped task for an element of one of the lists. Each instance gets its own
    element."""

    column: int


class Handle(Generic[T_co]):
    """A task that was called in a workflow function. As an argument of other tasks, it represents its future result."""

    def __init__(self, name: str, wiring: "Wiring") -> None:
        self._name = name
        self._wiring = wiring

    @property
    def name(self) -> str:
        """The name of the task in its dag: for `run.result`, and for the `limit` of an Action."""
        return self._name

    def __repr__(self) -> str:
        return f"{type(self).__name__}({self._name!r})"

    # Without these methods, the operations would return True or False, or fail without a reason.
    def __bool__(self) -> bool:
        self._refuse("asked whether it is true", _BRANCH_HINT)

    def __eq__(self, other: object) -> bool:
        return self is other or self._refuse("compared", _BRANCH_HINT)

    __hash__ = object.__hash__

    def __iter__(self) -> Iterator[Any]:
        self._refuse("iterated over", f"for a task for each element, write OTHER.map({self._name}(...))")

    def __format__(self, spec: str) -> str:
        self._refuse("put into a text")

    if not TYPE_CHECKING:  # mypy must report that a handle does not have these.

        def __getitem__(self, key: object) -> NoReturn:
            self._refuse("taken apart")

        def __getattr__(self, name: str) -> NoReturn:
            if name.startswith("_"):  # Many libraries check whether an object has an attribute of theirs.
                raise AttributeError(name)
            self._refuse(f"asked for its {name!r}")

        def _compare(self, other: object) -> NoReturn:
            self._refuse("compared", _BRANCH_HINT)

        def _calculate(self, other: object) -> NoReturn:
            self._refuse("calculated with")

        __lt__ = __le__ = __gt__ = __ge__ = _compare
        __add__ = __sub__ = __mul__ = __truediv__ = __radd__ = __rsub__ = __rmul__ = __rtruediv__ = _calculate

    def __reduce__(self) -> NoReturn:
        raise UsageError(
            f"the handle of task {self._name!r} is inside an object that is an argument of another task; "
            "pass it as an argument itself, or in a list, a tuple or the values of a dictionary"
        )

    def _refuse(self, what: str, instead: str = "pass it whole to a task that does this") -> NoReturn:
        raise UsageError(
            f"what task {self._name!r} returns cannot be {what} while the workflow is built, as the task has not run; "
            f"{instead}"
        )


class Wiring:
    """The tasks that one workflow function has called so far, with the children of each task."""

    def __init__(self, name: str) -> None:
        self.defaults: Mapping[str, Any] = {}
        """The options of the tasks that are called now, unless they have their own."""
        self.volumes: list[object] = []
        """Those of its steps."""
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
    def with_defaults(self, defaults: Mapping[str, Any]) -> Iterator[None]:
        """Within the block, these defaults hold in addition to the current ones."""
        outer, self.defaults = self.defaults, {**self.defaults, **defaults}
        try:
            yield
        finally:
            self.defaults = outer

    def task(self, name: str) -> BaseTask:
        """The task that was recorded under this name."""
        return self._tasks[name]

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
        return ValueOf(handle.name)

    def add(self, task: BaseTask, parents: Iterable[str], file_parents: Iterable[str] = ()) -> Handle[Any]:
        """Record a task that is given the values of `parents`, and the files of `file_parents`."""
        self._indices[task.name] = len(self._tasks)
        self._tasks[task.name] = task
        self._children[task.name] = {}
        for parent in parents:
            self._children[parent][task] = None
        for parent in file_parents:
            self._children[parent][task] = FILES_SLOT
        return Handle(task.name, self)

    def dag(self, queue: str, returned: object = None) -> Dag:
        """The dag of all tasks. If the function has returned the handle of a task, the result of this task is the
        result of the dag."""
        for each in self._globals.values():
            each.check()
        shared: dict[str, list[str]] = {}
        for parent, children in self._children.items():
            for child in children if len(children) > 1 else ():
                shared.setdefault(child.name, []).append(parent)
        for name, parents in shared.items():
            self._tasks[name].mark_shared(parents)
        dag = Dag(self._name, queue=queue)
        if isinstance(returned, Handle):
            dag.result_task = self.value_of(returned, "return").task
        elif returned is not None and sum(not children for children in self._children.values()) == 1:
            last = next(name for name, children in self._children.items() if not children)
            print(
                f"warning: the workflow returns a {type(returned).__name__}, but the result of a run is that of one "
                f"task, here {last!r}; to get several values, pass them to a task that returns them",
                file=sys.stderr,
            )
        dag.define({self._tasks[name]: children for name, children in self._children.items()})
        return dag


_current: ContextVar[Wiring | None] = ContextVar("meshflow_wiring", default=None)


def current_wiring() -> Wiring | None:
    """The wiring of the workflow function that is running; None if there is none."""
    return _current.get()


@contextmanager
def record_wiring(name: str) -> Iterator[Wiring]:
    """A wiring for the dag `name` that is the current one within the block."""
    wiring = Wiring(name)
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
