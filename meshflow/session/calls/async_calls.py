"""Adapts `Calls` and its futures to an event loop. Each `AsyncFuture` mirrors a `CallFuture`, its source.

Invariants:
1. All results that arrive before the loop reads them cost one wake-up, and `gather` needs no turn of the loop for each.
2. Of the calls that are submitted in one turn of the loop, the first is sent at once. The others are sent together at
   the end of the turn, or earlier if there are many.
3. If a future or the task that awaits it is cancelled, its call is ended even if it is running.
4. Calls that take the result of another one wait for its source. If they waited for the event loop, the sender would go
   on with other calls, whose results would fill the memory.
"""

import asyncio
from collections import deque
from collections.abc import AsyncGenerator, Callable, Generator, Iterable
from concurrent.futures import Future, ThreadPoolExecutor
from concurrent.futures._base import FINISHED
from contextlib import aclosing, closing, suppress
from contextvars import Context
from functools import partial
from inspect import isawaitable
from typing import Any, Generic, NoReturn, ParamSpec, Self, TypeVar, overload

from meshflow.core.caller.call_batches import Call
from meshflow.errors import UsageError
from meshflow.packing.placeholders import extract_futures, is_future
from meshflow.pickling.kept_value import ArgumentProxy
from meshflow.session.calls.argument_copies import copies_arguments
from meshflow.session.calls.calls import BaseCallScope, Calls, CallSender, results_of, trace_calls, traced_since
from meshflow.session.calls.failed_call import name_call
from meshflow.session.calls.future import CallFuture, CallStatus
from meshflow.session.calls.sliced_map import RowFuture, SlicedMap
from meshflow.sources.program import ProgramCode

P = ParamSpec("P")
T = TypeVar("T")

_MAX_BUFFERED_COUNT = 128
"""The maximum number of calls that wait for the end of a turn of the loop."""


class AsyncFuture(CallStatus, asyncio.Future[T], Generic[T]):
    """The result of one call, which can be awaited. Cancelling the future ends the call."""

    source: "_Source"
    listeners: "tuple[Callable[[AsyncFuture[T]], None], ...]" = ()
    """As callbacks, but called at once by the code that ends the future."""
    is_observed = False
    """Whether `gather` or another call handles its error, so that asyncio need not warn of it."""
    _is_held = False
    """Whether it has ended without its result, which its source gets."""

    @property
    def call(self) -> Call:
        """The call to which this future belongs."""
        return self.source.call

    @property
    def is_cached(self) -> bool:
        """Whether this is the stored result of an earlier call (`cache=True`)."""
        return self.source.is_cached

    @property
    def _held(self) -> Any:
        """The result, while it is on a node and not here."""
        return self.source._held

    def result(self) -> T:
        """The result of the call. While it comes from its node, this blocks the loop; `await` does not."""
        result: T = self.source.result() if self._is_held else super().result()
        return result

    def exception(self) -> BaseException | None:
        """The error of the call, or of fetching its result."""
        return self.source.exception() if self._is_held else super().exception()

    def add_done_callback(self, fn: Callable[[Self], object], /, *, context: Context | None = None) -> None:
        """Call `fn` with this future when the call has ended, and its result is here."""
        self.source.call.is_wanted = True
        if self._is_held and self.source._held is not None:
            self.source._when_here(partial(_call_in, self.get_loop(), partial(fn, self), context))
        else:
            super().add_done_callback(fn, context=context)

    def _when_done(self, then: Callable[[Self], object]) -> None:
        """As `add_done_callback`, for code that does not read the result."""
        super().add_done_callback(then)

    def __await__(self) -> Generator[Any, None, T]:
        if not self.done():
            self.source.call.is_wanted = True
            yield from super().__await__()
        if self._is_held and self.source._held is not None:
            is_here = asyncio.Event()
            self.add_done_callback(lambda _: is_here.set())
            yield from is_here.wait().__await__()
        return self.result()

    def __reduce__(self) -> NoReturn:
        raise TypeError("the future of a call cannot be sent to another process; await it, and send its result")

    def cancel(self, msg: Any = None) -> bool:
        """Cancel the future, and end the call even if it is running. False: the call has already ended."""
        if not super().cancel(msg):
            return False
        if self.source.abandon():
            self.source.owner.cancel([self.call])
        for listener in self.listeners:
            listener(self)
        return True


class _Source(CallFuture[Any]):
    """Ends in any thread, and has the event loop copy its end to `mirror`."""

    owner: "AsyncCalls"
    mirror: AsyncFuture[Any] | None

    def set_result(self, result: Any) -> None:
        """The call returned."""
        super().set_result(result)
        self.owner.notify(self)

    def set_exception(self, exception: BaseException | None) -> None:
        """The call raised an exception, or has failed."""
        super().set_exception(exception)
        self.owner.notify(self)

    def abandon(self) -> bool:
        """As `CallFuture.abandon`."""
        if is_cancelled := super().abandon():
            self.owner.notify(self)
        return is_cancelled

    def update_mirror(self) -> None:
        """Called in the loop. Afterwards there is no cycle that would keep the result in memory."""
        mirror, self.mirror, is_held, error = self.mirror, None, self._held is not None, self._exception
        if mirror is None or mirror.done():
            return
        if self._state != FINISHED:
            asyncio.Future.cancel(mirror)
        elif error is None or is_held:
            mirror._is_held = is_held
            mirror.set_result(self._result)
        else:
            if isinstance(error, StopIteration):  # A coroutine would take this error for its own end.
                error = RuntimeError(f"the call raised StopIteration: {error}")
                error.__cause__ = self._exception
            mirror.set_exception(error)
            if mirror.is_observed or self.owner.is_closed:
                mirror.exception()
        for listener in mirror.listeners:
            listener(mirror)


class _RowSource(RowFuture, _Source):
    """The source for one row of a slice."""

    def __init__(self, whole: CallFuture[Any]) -> None:
        super().__init__(whole)
        self.mirror = AsyncFuture(loop=self.owner._loop)
        self.mirror.source = self


class AsyncCalls(Calls):
    """Submits calls from the running event loop, in which it never waits."""

    def __init__(self, sender: CallSender, program: ProgramCode | None = None) -> None:
        super().__init__(lambda: sender, program)
        self._started = self.sender()
        self._loop = asyncio.get_running_loop()
        self._trailer_thread = ThreadPoolExecutor(1, "meshflow-code")
        self._ended: deque[_Source] = deque()
        self._is_update_scheduled = self._is_flush_scheduled = False
        self._buffered: list[Call] = []
        """Calls of one function, whose code is `_code`."""
        self._code = b""

    def close(self) -> None:
        """End all calls. Code that awaits one of them gets an error. asyncio prints no warnings about the others."""
        super().close()
        self._trailer_thread.shutdown(wait=False)

    def flush(self) -> None:
        """Send the buffered calls. A closed sender ends them with an error."""
        buffered, self._buffered = self._buffered, []
        if buffered:
            self._started.send(buffered, self._code)

    def notify(self, source: _Source) -> None:
        """A call has ended. Any thread may call this."""
        self._ended.append(source)
        if not self._is_update_scheduled:
            self._is_update_scheduled = True
            with suppress(RuntimeError):  # The loop is closed: nobody waits any more.
                self._loop.call_soon_threadsafe(self._update_mirrors)

    def _update_mirrors(self) -> None:
        self._is_update_scheduled = False  # First: the loop below may miss what arrives from now on.
        while self._ended:
            self._ended.popleft().update_mirror()

    def _create_future(self, call: Call) -> AsyncFuture[Any]:
        future: AsyncFuture[Any] = AsyncFuture(loop=self._loop)
        source = future.source = call.mark = _Source(call, self)
        source.mirror = future
        return future

    def _trailer(self, program: ProgramCode, function: object) -> bytes | Future[bytes]:
        if (known := program.cached_trailer(function)) is not None:
            return known
        self.sender()  # It refuses if the client is closed.
        return self._trailer_thread.submit(program.trailer, function)

    def _dependency(self, future: Any) -> Any:
        if not isinstance(future, AsyncFuture) or future.cancelled():
            return future
        _observe([future])
        return future.source

    def _send(self, call: Call, code: bytes) -> None:
        if self._buffered and call.function != self._buffered[0].function:
            self.flush()
        if not self._is_flush_scheduled or self.is_closed:
            super()._send(call, code)
            self._is_flush_scheduled = True
            self._loop.call_soon(self._end_turn)
            return
        self._buffered.append(call)
        self._code = code
        if len(self._buffered) == _MAX_BUFFERED_COUNT:
            self.flush()

    def _end_turn(self) -> None:
        self._is_flush_scheduled = False
        self.flush()


class AsyncCallScope(BaseCallScope):
    """Submits functions with certain options; `AsyncClient.options` makes one."""

    @overload
    def submit(self, function: Callable[P, T], /, *arguments: P.args, **keywords: P.kwargs) -> AsyncFuture[T]: ...

    @overload  # As in `CallScope`.
    def submit(  # type: ignore[overload-cannot-match]
        self, function: Callable[..., T], one: ArgumentProxy, /, *arguments: Any, **keywords: Any
    ) -> AsyncFuture[T]: ...

    @overload
    def submit(  # type: ignore[overload-cannot-match]
        self, function: Callable[..., T], one: Any, two: ArgumentProxy, /, *arguments: Any, **keywords: Any
    ) -> AsyncFuture[T]: ...

    def submit(self, function: Callable[..., Any], /, *arguments: Any, **keywords: Any) -> Any:
        """Call a function on the mesh; as `AsyncClient.submit`."""
        return self._submit(function, arguments, keywords)

    @copies_arguments
    async def map(
        self, function: Callable[..., T], /, *iterables: Iterable[Any], **keywords: Any
    ) -> list[AsyncFuture[T]]:
        """Call a function for each element, or for each row of several iterables; as `AsyncClient.map`."""
        return await map_calls(self, function, iterables, keywords)


async def map_calls(
    scope: AsyncCallScope, function: Callable[..., T], iterables: Iterable[Iterable[Any]], keywords: dict[str, Any]
) -> list[AsyncFuture[T]]:
    """`AsyncClient.map`, after its arguments were copied."""
    since_ns, submitted = traced_since(), list[AsyncFuture[T]]()
    options, function = scope._options.for_function(function)
    sliced = SlicedMap(function, [*iterables], options.batch_size) if options.batch_size else None
    rows = zip(*iterables, strict=False) if sliced is None else sliced.arguments()
    with closing(scope._calls.map_steps(options, function, rows, submitted, keywords)) as steps:
        for pending in steps:
            await (asyncio.sleep(0) if pending is None else asyncio.wrap_future(pending))
    if since_ns:
        trace_calls("map", submitted, since_ns)
    return submitted if sliced is None else await _row_futures(sliced, submitted)


async def _row_futures(sliced: SlicedMap, submitted: list[AsyncFuture[Any]]) -> list[AsyncFuture[Any]]:
    """A future for each row of these calls. If this is cancelled, so are the calls."""
    _observe(submitted)  # Their rows get their errors.
    rows: list[Any] = []
    try:
        for future in submitted:
            rows += [each.mirror for each in sliced.row_futures(future.source, _RowSource)]
            await asyncio.sleep(0)
    except BaseException:
        for future in submitted:
            future.cancel()
        raise
    return rows


async def gather(given: Any, *, return_exceptions: bool = False) -> Any:
    """`AsyncClient.gather`."""
    awaited, rebuild = extract_futures(given, lambda part: isawaitable(part) or isinstance(part, Future))
    if not all(isinstance(future, AsyncFuture) for future in awaited):
        awaited = [asyncio.wrap_future(each) if isinstance(each, Future) else each for each in awaited]
        return rebuild(list(await asyncio.gather(*awaited, return_exceptions=return_exceptions)))
    _observe(awaited)
    for future in awaited:
        future.source._want()
    failed = None
    try:
        async with aclosing(as_completed(awaited)) as completed:
            async for future in completed:
                if not return_exceptions and (future.cancelled() or future.exception() is not None):
                    failed, awaited = (awaited, awaited.index(future)), [future]
                    break
        if held := [future for future in awaited if future._is_held and future._held is not None]:
            await asyncio.gather(*held, return_exceptions=True)
    except BaseException:
        for future in awaited:
            future.cancel()
        raise
    try:
        return rebuild(results_of(awaited, asyncio.CancelledError if return_exceptions else None))
    except Exception as error:
        if failed is not None:
            name_call(error, *failed, given)
        raise


async def as_completed(
    awaited: Iterable[AsyncFuture[T]], timeout_s: float | None = None
) -> AsyncGenerator[AsyncFuture[T], None]:
    """`AsyncClient.as_completed`."""
    ended: deque[AsyncFuture[T]] = deque()
    loop = asyncio.get_running_loop()
    until = None if timeout_s is None else loop.time() + timeout_s
    has_ended = asyncio.Event()

    def on_end(future: AsyncFuture[T]) -> None:
        if not ended:
            has_ended.set()
        ended.append(future)

    def on_end_in_thread(future: Any) -> None:
        with suppress(RuntimeError):  # The loop is closed: nobody waits any more.
            loop.call_soon_threadsafe(on_end, future)

    distinct: dict[Any, None] = dict.fromkeys(awaited)
    listeners = (on_end,)
    for future in distinct:
        if not is_future(future):
            raise UsageError(f"{future!r:.80} is no future; asyncio.create_task(...) makes one of a coroutine")
        if future.done():
            ended.append(future)
        elif isinstance(future, AsyncFuture):
            future.listeners += listeners
        else:
            future.add_done_callback(on_end_in_thread)
    for _ in range(len(distinct)):
        if not ended:
            has_ended.clear()
            async with asyncio.timeout_at(until):
                await has_ended.wait()
        yield ended.popleft()


def _observe(observed: Iterable[AsyncFuture[Any]]) -> None:
    for future in observed:
        future.is_observed = True
        if future.done() and not future.cancelled():
            future.exception()


def _call_in(loop: asyncio.AbstractEventLoop, call: Callable[[], object], context: Context | None) -> None:
    with suppress(RuntimeError):  # The loop is closed: nobody waits any more.
        loop.call_soon_threadsafe(call, context=context)
