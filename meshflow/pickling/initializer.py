"""Functions whose process must be prepared first, for executors with an `initializer`.

Invariants:
1. The initializer runs before the first call, once in each process for each executor. It does not run again if it has
   failed.
2. The function sees the globals that the initializer sets. If both are sent by value, as from a script or notebook,
   each function of an executor has its own globals. Then the initializer runs once for each function.
3. Its changes of the environment, the current folder and the module path apply to all calls of its executor, and to no
   others, because a task process undoes them after each packet of calls.
"""

import os
import sys
from collections.abc import Callable, Iterable
from functools import partial
from typing import Generic, TypeVar

from meshflow.errors import WorkflowError
from meshflow.moved import stored_as
from meshflow.pickling import pickler

T = TypeVar("T")


@stored_as("meshflow.models.initializer")
class InitializerFailed(WorkflowError):
    """An initializer raised an error, so no call is made in its process."""


class _InitializerState:
    """The result of an initializer in this process."""

    def __init__(self) -> None:
        self.problem = "it did not come to an end"
        """The reason why it failed; empty: it has succeeded."""
        self._variables: dict[str, str] = {}
        self._removed: list[str] = []
        self._folder = ""
        self._path: list[str] = []

    def run(self, initializer: Callable[..., object], arguments: bytes) -> None:
        """Call the initializer, and keep its changes. Raises all its exceptions."""
        environment, folder, path = dict(os.environ), _current_folder(), list(sys.path)
        initializer(*pickler.loads(arguments))
        self._variables = {name: value for name, value in os.environ.items() if environment.get(name) != value}
        self._removed = [name for name in environment if name not in os.environ]
        self._folder = now if (now := _current_folder()) != folder else ""
        self._path = list(sys.path) if sys.path != path else []
        self.problem = ""

    def restore(self) -> None:
        """Restore the state in which the initializer left the process."""
        os.environ.update(self._variables)
        for name in self._removed:
            os.environ.pop(name, None)
        if self._folder:
            os.chdir(self._folder)
        if self._path:
            sys.path[:] = self._path


_states: dict[str, _InitializerState] = {}
"""The results by the name of the executor."""


@stored_as("meshflow.models.initializer")
class Initialized(Generic[T]):
    """Calls `function` in processes that `initializer` has prepared for the executor of that name."""

    def __init__(
        self, executor: str, initializer: Callable[..., object], arguments: bytes, function: Callable[..., T]
    ) -> None:
        self._executor = executor
        self._initializer = initializer
        self._arguments = arguments
        self._function = function
        self.__name__ = getattr(function, "__name__", "") or type(function).__name__
        self._ready: dict[str, _InitializerState] | None = {} if _is_by_value(initializer) else None

    def __reduce__(self) -> tuple[object, ...]:
        return (Initialized, (self._executor, self._initializer, self._arguments, self._function))

    @property
    def fingerprint_parts(self) -> tuple[object, ...]:
        """Everything on which the result depends; the name of the executor does not matter."""
        return self._initializer, self._arguments, self._function

    def __call__(self, *arguments: object, **keywords: object) -> T:
        """Call the function.

        Raises:
            InitializerFailed: the initializer raised an error, now or before.
        """
        states = _states if self._ready is None else self._ready
        state = states.get(self._executor)
        if state is None:
            state = states[self._executor] = _InitializerState()
            try:
                state.run(self._initializer, self._arguments)
            except (Exception, SystemExit, KeyboardInterrupt) as exc:
                state.problem = f"{type(exc).__name__}: {exc}"
                raise InitializerFailed(f"the initializer failed: {state.problem}") from exc
        elif state.problem:
            raise InitializerFailed(f"the initializer failed: {state.problem}")
        else:
            state.restore()
        return self._function(*arguments, **keywords)


def dump_initargs(arguments: Iterable[object]) -> bytes:
    """The arguments of an initializer as bytes. They are pickled once, independent of the number of submitted
    functions.

    Raises:
        PickleFailed: one of them cannot be pickled.
    """
    try:
        return pickler.dumps(tuple(arguments))
    except pickler.ValueRefused as refused:
        raise pickler.ValueRefused("initargs", refused.reason) from None


def _is_by_value(function: Callable[..., object]) -> bool:
    """Whether this function has its own globals in this process, instead of those of an imported module."""
    while isinstance(function, partial):
        function = function.func
    module = sys.modules.get(getattr(function, "__module__", None) or "")
    return getattr(function, "__globals__", None) not in (None, getattr(module, "__dict__", None))


def _current_folder() -> str:
    try:
        return os.getcwd()
    except FileNotFoundError:  # It has been removed.
        return ""
