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
from typing import Any, Generic, TypeVar

from meshflow.errors import WorkflowError
from meshflow.moved import stored_as
from meshflow.pickling import pickler

T = TypeVar("T")


@stored_as("meshflow.models.initializer")
class InitializerFailed(WorkflowError):
    """An initializer raised an error, so no call is made in its process."""


_State = Callable[[], None] | str
"""The result of an initializer in this process: that of `_initialize`, or the reason why it failed."""

_states: dict[str, _State] = {}
"""The results by the name of the executor."""


def _initialize(initializer: Callable[..., object], arguments: bytes) -> Callable[[], None]:
    """Call the initializer. The result restores the state in which it left the process. Raises all its exceptions."""
    environment, folder, path = dict(os.environ), _current_folder(), list(sys.path)
    initializer(*pickler.loads(arguments))
    variables = {name: value for name, value in os.environ.items() if environment.get(name) != value}
    removed = [name for name in environment if name not in os.environ]
    new_folder, new_path = _current_folder(), list(sys.path)

    def restore() -> None:
        os.environ.update(variables)
        for name in removed:
            os.environ.pop(name, None)
        if new_folder and new_folder != folder:
            os.chdir(new_folder)
        if new_path and new_path != path:
            sys.path[:] = new_path

    return restore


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
        self._ready: dict[str, _State] | None = {} if _is_by_value(initializer) else None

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
            states[self._executor] = "it did not come to an end"
            try:
                states[self._executor] = _initialize(self._initializer, self._arguments)
            except (Exception, SystemExit, KeyboardInterrupt) as exc:
                problem = states[self._executor] = f"{type(exc).__name__}: {exc}"
                raise InitializerFailed(f"the initializer failed: {problem}") from exc
        elif isinstance(state, str):
            raise InitializerFailed(f"the initializer failed: {state}")
        else:
            state()
        return self._function(*arguments, **keywords)


def initializing(initializer: Callable[..., object] | None, arguments: Iterable[object]) -> Callable[[Any], Any]:
    """What a new executor applies to each of its functions. The arguments are pickled once for all of them.

    Raises:
        PickleFailed: one of the arguments cannot be pickled.
    """
    if initializer is None:
        return lambda function: function
    try:
        return partial(Initialized, os.urandom(8).hex(), initializer, pickler.dumps(tuple(arguments)))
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
