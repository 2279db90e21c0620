"""The rule by which a blocking method becomes a coroutine of `AsyncClient`, or of an object that it returns.

    class AsyncSchedules(AsyncWrapper[Schedules]):
        remove = awaitable(Schedules.remove)

The coroutine has the signature and docstring of the method, also for type checkers. The method runs in the thread of
the client. Methods that take mutable data are also wrapped in `copies_arguments`.
"""

from collections.abc import Awaitable, Callable, Coroutine
from functools import partial, wraps
from typing import Any, Concatenate, Generic, ParamSpec, Protocol, TypeVar

from meshflow.client.limits import Limits
from meshflow.client.schedules import Schedules
from meshflow.models.datastore import DataStoreDocument
from meshflow.session.calls.argument_copies import copies_arguments

P = ParamSpec("P")
T = TypeVar("T")


class Perform(Protocol):
    """`AsyncClient.perform`."""

    def __call__(self, act: Callable[[], T], /) -> Awaitable[T]: ...


def awaitable(method: Callable[Concatenate[Any, P], T]) -> Callable[Concatenate[Any, P], Coroutine[Any, Any, T]]:
    """The method of `self._blocking` with this name, as a coroutine that runs it by `self._perform`."""

    @wraps(method)
    async def call(self: Any, /, *arguments: P.args, **keywords: P.kwargs) -> T:
        result: T = await self._perform(partial(getattr(self._blocking, method.__name__), *arguments, **keywords))
        return result

    return call


class AsyncWrapper(Generic[T]):
    """The base of classes with `awaitable` methods of `blocking`."""

    def __init__(self, perform: Perform, blocking: T) -> None:
        self._perform = perform
        self._blocking = blocking


class AsyncSchedules(AsyncWrapper[Schedules]):
    """All schedules of a mesh; see `Schedules`."""

    add = copies_arguments(awaitable(Schedules.add))
    add_packed = copies_arguments(awaitable(Schedules.add_packed))
    all = awaitable(Schedules.all)
    explain = awaitable(Schedules.explain)
    pause = awaitable(Schedules.pause)
    remove = awaitable(Schedules.remove)
    resume = awaitable(Schedules.resume)
    update = awaitable(Schedules.update)
    watch = copies_arguments(awaitable(Schedules.watch))
    watch_packed = copies_arguments(awaitable(Schedules.watch_packed))


class AsyncLimits(AsyncWrapper[Limits]):
    """The limits of a mesh; see `Limits`."""

    all = awaitable(Limits.all)
    remove = awaitable(Limits.remove)
    set = awaitable(Limits.set)


class AsyncDocument(AsyncWrapper[DataStoreDocument]):
    """The document of a run; see `DataStoreDocument`."""

    extend = copies_arguments(awaitable(DataStoreDocument.extend))
    get = awaitable(DataStoreDocument.get)
    save_notebook = awaitable(DataStoreDocument.save_notebook)
    push = copies_arguments(awaitable(DataStoreDocument.push))
    set = copies_arguments(awaitable(DataStoreDocument.set))
