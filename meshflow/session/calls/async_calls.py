"""Calls of functions on the mesh from a program that runs in an event loop.

Invariants:
1. Results are passed to the event loop in groups: all results that arrive before the loop reads them cost one wake-up.
   A program that waits for many futures does not need a turn of the loop for each of them.
2. Of the calls that are submitted in one turn of the loop, the first is sent at once. The others are sent together at
   the end of the turn, or earlier if there are many.
3. A call is ended if the program stops waiting for it: if a future or the task that awaits it is cancelled, its call is
   ended even if it is running.
"""

import asyncio
from collections import deque
from collections.abc import AsyncGenerator, Awaitable, Callable, Iterable, Mapping, Sequence
from concurrent.futures import InvalidStateError
from contextlib import suppress
from functools import partial
from inspect import isawaitable
from itertools import islice
from typing import Any, Generic, Literal, NoReturn, ParamSpec, TypeVar, Unpack, cast, overload

from meshflow.core.caller.call_batches import Call
from meshflow.packing.calls import ArgumentsAwaited
from meshflow.packing.placeholders import taken_apart
from meshflow.pickling.kept_value import StandIn
from meshflow.pickling.random_streams import Stream
from meshflow.session.calls.calls import CallOptions, CallSender, Options, PreparedFunction, describe_counts
from meshflow.session.calls.dependencies import AwaitedCall, AwaitedCalls, PickledCall
from meshflow.session.calls.future import CallFuture
from meshflow.session.calls.tracing import trace_calls, traced_since
from meshflow.sources.program import ProgramCode

P = ParamSpec("P")
T = TypeVar("T")
K = TypeVar("K")

Trailer = asyncio.Future[bytes]
"""Describes the modules that a function imports, see `sources/program.py`."""

_PORTION = 1024
"""The number of calls that `map` pickles, in some ten milliseconds, before other code in the loop can run."""

_TOGETHER = 128
"""The maximum number of calls that wait for the end of a turn of the loop. The next ones are submitted before it ends,
so that nodes can start them."""


class AsyncFuture(asyncio.Future[T], Generic[T]):
    """The result of one call, which can be awaited. Cancelling the future ends the call."""

    listeners: "tuple[Callable[[AsyncFuture[T]], None], ...]" = ()
    """These functions are called when the call has ended, by the code that has ended it."""
    is_cached: bool = False
    """Whether this is the stored result of an earlier call (`cache=True`)."""
    twin: CallFuture[T] | None = None
    """For calls that wait for this one: a future that gets the result at once, in the thread that makes calls. If they
    waited for the event loop, this thread would go on with other calls, whose results would fill the memory."""

    def __init__(self, bridge: "Bridge", call: Call) -> None:
        super().__init__(loop=bridge.loop)
        self.bridge = bridge
        self._call = call

    @property
    def call(self) -> Call:
        """The call to which this future belongs."""
        return self._call

    def __repr__(self) -> str:
        return f"<{type(self).__name__} of {self._call.function.name!r}: {self._told()}>"

    def _ipython_display_(self) -> None:
        """In a notebook: the state of the call, which is updated in place until its end."""
        from meshflow.views.notebook import show_call

        show_call(self)

    def _told(self) -> str:
        if not self.done():
            return "runs, or is about to" if self._call.batch else "waits"
        if self.cancelled():
            return "was cancelled"
        if self._exception is not None:
            return f"raised {type(self._exception).__name__}"
        return f"returned {type(self.result()).__name__}"

    def __reduce__(self) -> NoReturn:
        raise TypeError("the future of a call cannot be sent to another process; await it, and send its result")

    def cancel(self, msg: Any = None) -> bool:
        """Cancel the future, and end the call even if it is running. False: the call has already ended."""
        if not super().cancel(msg):
            return False
        self.bridge.end(self._call)
        for listener in self.listeners:
            listener(self)
        return True


def _twin_of(future: "asyncio.Future[Any]") -> Any:
    """The future for which a call waits, if this one is among its arguments."""
    if not isinstance(future, AsyncFuture):
        return future
    if future.twin is None:
        future.twin = CallFuture(future.call)
        future.add_done_callback(partial(_end_twin, future.twin))
    return future.twin


def _end_twin(twin: CallFuture[Any], future: "asyncio.Future[Any]") -> None:
    with suppress(InvalidStateError):  # It has its result.
        if future.cancelled():
            twin.abandon()
        elif (error := future.exception()) is not None:
            twin.set_exception(error)
        else:
            twin.set_result(future.result())


class _Far:
    """The part of a future in the thread that makes the call. It only passes on the result."""

    __slots__ = ("near",)

    def __init__(self, near: AsyncFuture[Any]) -> None:
        self.near = near

    def set_result(self, result: Any) -> None:
        """Pass the result on."""
        self.near.bridge.bring(self.near, None, result)
        if self.near.twin is not None:
            with suppress(InvalidStateError):  # It was cancelled, or the loop was faster.
                self.near.twin.set_result(result)

    def set_cached(self, result: Any) -> None:
        """Pass on the result of an earlier call."""
        self.near.is_cached = True
        self.set_result(result)

    def set_exception(self, exception: BaseException) -> None:
        """Pass the error on."""
        self.near.bridge.bring(self.near, exception, None)

    def abandon(self) -> None:
        """Do nothing: the code that gives up a call has cancelled its future before."""


class Bridge:
    """Connects the event loop and `maker`, which makes calls in its own thread. `program` is that of `Calls`."""

    def __init__(self, loop: asyncio.AbstractEventLoop, maker: CallSender, program: ProgramCode | None = None) -> None:
        self.loop = loop
        self._maker = maker
        self._program = program
        self._arrived: deque[tuple[AsyncFuture[Any], BaseException | None, Any]] = deque()
        self._is_awaited = False
        """Whether the loop has been told to read the results."""
        self._is_closed = False
        self._together: list[Call] = []
        """The calls of one function that are submitted at the end of this turn."""
        self._code = b""
        self._is_turn_known = False
        """Whether `_end_turn` is scheduled."""
        self._awaited = AwaitedCalls()

    def told(self) -> str:
        """The number of running and waiting calls, in words."""
        return describe_counts(*self._maker.counts())

    def close(self) -> None:
        """End all calls. Code that awaits one of them gets an error. asyncio prints no warnings about the others."""
        self._is_closed = True
        self._maker.close()
        self._awaited.close()

    # --- in the loop ---

    def future(self, call: Call) -> AsyncFuture[Any]:
        """The future of one call that will be submitted."""
        near: AsyncFuture[Any] = AsyncFuture(self, call)
        call.mark = _Far(near)
        return near

    def prepare(self, options: CallOptions, function: Callable[..., object]) -> tuple[PreparedFunction, Trailer | None]:
        """A function that is ready for calls, and a future if the mesh does not have its files yet. A thread reads and
        sends these files. The result of the future must be passed to `PreparedFunction.bring`. Raises as
        `PreparedFunction`."""
        if self._program is None:
            return PreparedFunction(options, function), None
        count, known = self._program.module_count(), self._program.known_trailer(function)
        prepared = PreparedFunction(options, function, known or b"", count, self.profile(function), self.generators())
        return prepared, self._trailer(function) if known is None else None

    def profile(self, function: object) -> bytes:
        """The profile of the program's calls."""
        return b"" if self._program is None else self._program.profile(function)

    def generators(self) -> Sequence[Stream]:
        """The random generators in the modules of the program."""
        return () if self._program is None else self._program.values.generators

    def lacking(self, prepared: PreparedFunction) -> Trailer | None:
        """The modules that the latest call must bring with it, if one of its arguments belongs to a module that was not
        sent before."""
        if self._program is None or prepared.module_count == (count := self._program.module_count()):
            return None
        prepared.module_count = count
        return self._trailer(None)

    def _trailer(self, function: object) -> Trailer:
        assert self._program is not None
        return self.loop.run_in_executor(None, self._program.trailer, function)

    def submit(self, future: AsyncFuture[Any], code: bytes) -> None:
        """Submit a call, now or soon.

        Raises:
            RuntimeError: the client was closed.
        """
        call = future._call
        if self._together and call.function != self._together[0].function:
            self.hand_over()
        if not self._is_turn_known:
            self._is_turn_known = True
            self.loop.call_soon(self._end_turn)
            self.make([future], code)
            return
        self._check()
        self._together.append(call)
        self._code = code
        if len(self._together) == _TOGETHER:
            self.hand_over()

    def submit_later(
        self,
        prepared: PreparedFunction,
        arguments: tuple[Any, ...],
        keywords: Mapping[str, Any],
        trailer: Trailer | None,
    ) -> AsyncFuture[Any]:
        """Submit a call as soon as the futures among its arguments have results, and the trailer is available. Raises
        as `submit`."""
        self._check()
        try:
            awaited: AwaitedCall = PickledCall(prepared.call(arguments, keywords))
        except ArgumentsAwaited:
            awaited = AwaitedCall(prepared, arguments, keywords)
            awaited.futures = [_twin_of(asyncio.wrap_future(each, loop=self.loop)) for each in awaited.futures]
        future = self.future(awaited.call)
        trailer = self.lacking(prepared) or trailer

        def hand_over() -> None:
            if trailer is not None:
                prepared.bring(trailer.result(), awaited.call)
            self._maker.make([awaited.call], prepared.code)  # If it is closed by now, it ends the call with an error.

        if trailer is not None:
            awaited.futures.append(trailer)
        self._awaited.add(awaited, future, hand_over)
        return future

    def make(self, futures: Sequence[AsyncFuture[Any]], code: bytes) -> None:
        """Submit calls of one function. Raises as `submit`."""
        self._check()
        self._maker.make([future._call for future in futures], code)

    def _check(self) -> None:
        if self._is_closed:
            raise RuntimeError("cannot call after the client was closed")

    def end(self, call: Call) -> None:
        """End a call."""
        if call.mark is not None:
            self._maker.end([call])

    def hand_over(self) -> None:
        """Submit the calls that wait for the end of this turn."""
        together, self._together = self._together, []
        if together:  # If `_maker` is closed, it ends these calls with an error.
            self._maker.make(together, self._code)

    def _end_turn(self) -> None:
        self._is_turn_known = False
        self.hand_over()

    # --- from thread to loop ---

    def bring(self, future: AsyncFuture[Any], error: BaseException | None, result: Any) -> None:
        """Called in the thread: the loop will complete a future with this result or error."""
        self._arrived.append((future, error, result))
        if not self._is_awaited:
            self._is_awaited = True
            with suppress(RuntimeError):  # The loop is closed: nobody waits any more.
                self.loop.call_soon_threadsafe(self._settle)

    def _settle(self) -> None:
        self._is_awaited = False  # Before it looks: what arrives from now on may be missed.
        while self._arrived:
            future, error, result = self._arrived.popleft()
            if future.done():
                continue
            if error is None:
                future.set_result(result)
            elif isinstance(error, StopIteration):  # A coroutine would take this error for its own end.
                wrapped = RuntimeError(f"the call raised StopIteration: {error}")
                wrapped.__cause__ = error
                future.set_exception(wrapped)
            else:
                future.set_exception(error)
            if self._is_closed:
                future.exception()
            for listener in future.listeners:
                listener(future)


class AsyncCallScope:
    """Submits functions with certain options; `AsyncClient.options` makes one."""

    def __init__(self, bridge: Bridge, options: CallOptions) -> None:
        self._bridge = bridge
        self._options = options

    def options(self, **changes: Unpack[Options]) -> "AsyncCallScope":
        """The same object with other options; see `CallOptions`."""
        return AsyncCallScope(self._bridge, self._options.changed(changes))

    @overload
    def submit(self, function: Callable[P, T], /, *arguments: P.args, **keywords: P.kwargs) -> AsyncFuture[T]: ...

    @overload  # With a future or a kept value as one of the first two arguments. For mypy, the one above matches all.
    def submit(  # type: ignore[overload-cannot-match]
        self, function: Callable[..., T], one: StandIn, /, *arguments: Any, **keywords: Any
    ) -> AsyncFuture[T]: ...

    @overload
    def submit(  # type: ignore[overload-cannot-match]
        self, function: Callable[..., T], one: Any, two: StandIn, /, *arguments: Any, **keywords: Any
    ) -> AsyncFuture[T]: ...

    def submit(self, function: Callable[..., T], /, *arguments: Any, **keywords: Any) -> AsyncFuture[T]:
        """Call a function on the mesh; as `AsyncClient.submit`."""
        since_ns = traced_since()
        prepared, trailer = self._bridge.prepare(self._options, function)
        future = self._submit(prepared, arguments, keywords, trailer)
        if since_ns:
            trace_calls("call", [future], since_ns)
        return future

    def _submit(
        self,
        prepared: PreparedFunction,
        arguments: tuple[Any, ...],
        keywords: Mapping[str, Any],
        trailer: Trailer | None = None,
    ) -> AsyncFuture[Any]:
        if trailer is not None:
            return self._bridge.submit_later(prepared, arguments, keywords, trailer)
        try:
            call = prepared.call(arguments, keywords)
        except ArgumentsAwaited:
            return self._bridge.submit_later(prepared, arguments, keywords, None)
        if (trailer := self._bridge.lacking(prepared)) is not None:
            return self._submit(prepared, arguments, keywords, trailer)
        future = self._bridge.future(call)
        self._bridge.submit(future, prepared.code)
        return future

    async def map(self, function: Callable[..., T], /, *iterables: Iterable[Any]) -> list[AsyncFuture[T]]:
        """Call a function for each element, or for each row of several iterables; as `AsyncClient.map`."""
        since_ns = traced_since()
        prepared, trailer = self._bridge.prepare(self._options, function)
        if trailer is not None:
            prepared = PreparedFunction(
                self._options,
                function,
                await trailer,
                prepared.module_count,
                self._bridge.profile(function),
                self._bridge.generators(),
            )
        made: list[AsyncFuture[T]] = []
        rows = zip(*iterables, strict=False)
        try:
            while portion := list(islice(rows, _PORTION)):
                try:
                    futures = [self._bridge.future(prepared.call(row)) for row in portion]
                except ArgumentsAwaited:
                    made += [self._submit(prepared, row, {}) for row in portion]
                else:
                    made += futures
                    if (trailer := self._bridge.lacking(prepared)) is not None:
                        describe_counts = await trailer
                        for future in futures:
                            prepared.bring(describe_counts, future._call)
                    self._bridge.make(futures, prepared.code)
                await asyncio.sleep(0)
        except BaseException:
            for future in made:
                future.cancel()
            raise
        if since_ns:
            trace_calls("map", made, since_ns)
        return made


@overload
async def gather(  # type: ignore[overload-overlap]  # A future can be iterated over.
    futures: AsyncFuture[T], *, return_exceptions: Literal[False] = False
) -> T: ...


@overload
async def gather(  # type: ignore[overload-overlap]  # A dict may be taken for the list of its keys.
    futures: dict[K, Any], *, return_exceptions: bool = False
) -> dict[K, Any]: ...


@overload
async def gather(futures: Iterable[Awaitable[T]], *, return_exceptions: Literal[False] = False) -> list[T]: ...


@overload
async def gather(futures: Iterable[Awaitable[T]], *, return_exceptions: Literal[True]) -> list[T | BaseException]: ...


@overload
async def gather(futures: Iterable[Any], *, return_exceptions: bool = False) -> list[Any]: ...


async def gather(futures: Any, *, return_exceptions: bool = False) -> Any:
    """Wait for futures, and return their results in order, as `asyncio.gather` does. With `return_exceptions`, errors
    are returned in place of results. For a single future, a dict or nested lists, see `calls.gather`."""
    waited, put_together = taken_apart(futures, isawaitable)
    return put_together(await _gathered(waited, return_exceptions=return_exceptions))


async def _gathered(waited: list[Awaitable[Any]], *, return_exceptions: bool) -> list[Any]:
    if not all(isinstance(future, AsyncFuture) for future in waited):
        return list(await asyncio.gather(*waited, return_exceptions=return_exceptions))
    futures = cast(list[AsyncFuture[Any]], waited)
    left = {future: None for future in futures if not future.done()}
    # This checks all futures, because asyncio complains about errors that nobody has checked.
    failed = None if return_exceptions else next(iter([each for each in futures if _has_failed(each)]), None)
    over = asyncio.get_running_loop().create_future()

    def ended(future: AsyncFuture[Any]) -> None:
        nonlocal failed
        del left[future]
        if not return_exceptions and _has_failed(future):
            failed = failed or future
        if not over.done() and (failed is not None or not left):
            over.set_result(None)

    for future in left:
        future.listeners = (*future.listeners, ended)
    if left and failed is None:
        try:
            await over
        except BaseException:
            for future in futures:
                future.cancel()
            raise
    if failed is not None:
        failed.result()
    if not return_exceptions:
        return [future.result() for future in futures]
    return [future.result() if (error := _error_of(future)) is None else error for future in futures]


async def as_completed(
    futures: Iterable[AsyncFuture[T]], timeout_s: float | None = None
) -> AsyncGenerator[AsyncFuture[T], None]:
    """The futures in the order in which they end.

    Raises:
        TimeoutError: not all have ended after this number of seconds.
    """
    waited = dict.fromkeys(futures)
    ended = deque(future for future in waited if future.done())
    loop = asyncio.get_running_loop()
    until = None if timeout_s is None else loop.time() + timeout_s
    news = asyncio.Event()

    def end(future: AsyncFuture[T]) -> None:
        ended.append(future)
        news.set()

    for future in waited:
        if not future.done():
            future.listeners = (*future.listeners, end)
    for _ in range(len(waited)):
        if not ended:
            news.clear()
            async with asyncio.timeout_at(until):
                await news.wait()
        yield ended.popleft()


def _has_failed(future: AsyncFuture[Any]) -> bool:
    return future.done() and (future.cancelled() or future.exception() is not None)


def _error_of(future: AsyncFuture[Any]) -> BaseException | None:
    return asyncio.CancelledError() if future.cancelled() else future.exception()
