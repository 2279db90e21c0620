"""The handles that calls return inside a running task, and `meshflow.wait`."""

from collections.abc import Awaitable, Generator, Iterable, Sequence
from typing import Any, NoReturn, Protocol, TypeVar

from meshflow.errors import UsageError
from meshflow.models.calling import callable_in_tasks
from meshflow.models.wiring import Handle, PartOf, Wiring
from meshflow.tasks.table_handle import TableHandle

T = TypeVar("T", covariant=True)
H = TypeVar("H", bound=Handle[Any])

_OF_CALLER = Wiring("the calling task")


class Calls(Protocol):
    """The calls of the running task, by their keys."""

    def result(self, key: str) -> Any:
        """Wait for a call, and return its result or raise its error."""

    def first(self, keys: Sequence[str]) -> str:
        """Wait until one of these calls has ended, and return the one that has ended first."""

    def ended(self, key: str) -> Awaitable[None]:
        """Completes when the call has ended."""

    def cancel(self, key: str) -> None:
        """End a call early."""


class CallHandle(TableHandle[T]):
    """A call that a running task has made. `site` is as in `TaskCalled`."""

    def __init__(self, name: str, calls: Calls, key: str, site: str, path: tuple[object, ...] = ()) -> None:
        super().__init__(name, _OF_CALLER, path)
        self._calls, self._key, self._site = calls, key, site

    def result(self, timeout: None = None) -> T:
        """Wait for the call without taking a slot, and return its result. Raises the error of the called task."""
        if timeout is not None:
            raise UsageError(
                f"the .result() of task {self._name!r} takes no timeout; give the task the option, as in "
                f"TASK.options(timeout={timeout!r})(...) or wait_for(..., timeout={timeout!r}), and catch TimeoutError"
            )
        value: T = PartOf(self._name, self._path).value_in({self._name: self._calls.result(self._key)})
        return value

    def cancel(self) -> None:
        """End the call unless it has ended. If the call fails, its caller does not."""
        self._calls.cancel(self._key)

    def done(self) -> NoReturn:
        """Raises `UsageError`, because a caller that polls would keep the slot that its call needs."""
        raise UsageError(
            f"the handle of task {self._name!r} has no .done(); meshflow.wait(handles) gives the handle that ends "
            "first, and the option timeout= limits the time of a task"
        )

    def __await__(self) -> Generator[Any, None, T]:
        yield from self._calls.ended(self._key).__await__()
        return self.result()

    def _part(self, key: object) -> "CallHandle[Any]":
        return CallHandle(self._name, self._calls, self._key, self._site, (*self._path, key))

    def __eq__(self, other: object) -> bool:
        return self is other if isinstance(other, Handle) else self._refuse("compared")

    __hash__ = object.__hash__

    def __str__(self) -> str:
        return format(self)

    def _add(self, *tables: object) -> NoReturn:
        self._refuse("calculated with")

    group = callable_in_tasks(TableHandle.group)
    join = callable_in_tasks(TableHandle.join)
    concat = callable_in_tasks(TableHandle.concat)
    cross = callable_in_tasks(TableHandle.cross)
    where = callable_in_tasks(TableHandle.where)

    def __reduce__(self) -> NoReturn:
        raise UsageError(
            f"the handle of task {self._name!r} is inside another object; pass or return its .result(), the handle "
            "itself, or a plain list, tuple or dict of handles (no subclass, such as a namedtuple or a defaultdict)"
        )

    def _refusal(self, what: str, instead: str = "") -> str:
        return f"the handle of task {self._name!r} cannot be {what}; get its value with .result()"


def wait(handles: Iterable[H]) -> H:
    """In a task: wait until one of these calls has ended, and return the handle of the one that has ended first. A
    repeated task gets the same answer.

    Raises:
        UsageError: there is no handle, or something is not the handle of a call of the running task.
    """
    given: list[Any] = [handles] if isinstance(handles, Handle) else [*handles]
    if not given:
        raise UsageError("wait() needs at least one handle")
    for each in given:
        if not isinstance(each, CallHandle):
            if isinstance(each, Handle):
                each.result()  # It explains that a workflow function cannot wait.
            raise UsageError(f"wait() takes what calls of tasks return inside a task, not {each!r:.80}")
    key = given[0]._calls.first([each._key for each in given])
    first: H = next(each for each in given if each._key == key)
    return first
