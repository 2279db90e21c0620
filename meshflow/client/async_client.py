"""The client for programs that run in an event loop. It has all that `Client` has, and no method waits in the loop.

    async with AsyncClient() as client:
        print(await client.submit(math.factorial, 20))
        async for future in client.as_completed(await client.map(fetch, urls)):
            print(future.result())

Invariants:
1. The connection to the mesh belongs to one thread, which performs one request after another. The loop of the client
   (`session/connection/loop.py`) makes calls, waits for runs and follows them, so thousands of these are possible at
   the same time.
2. A run continues if nobody waits for it; a call does not (`session/calls/async_calls.py`).
3. Arguments count as they are at the call, whenever it is awaited (`session/calls/argument_copies.py`).
"""

import asyncio
import contextvars
import inspect
import warnings
from collections.abc import (
    AsyncGenerator,
    AsyncIterator,
    Awaitable,
    Callable,
    Coroutine,
    Generator,
    Iterable,
    Mapping,
    Sequence,
)
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import aclosing
from functools import partial
from os import PathLike
from pathlib import Path
from typing import TYPE_CHECKING, Any, Literal, ParamSpec, Self, TypeVar, Unpack, cast, overload

from meshflow.client.async_run_handle import AsyncPageRun, AsyncRetryPlan, AsyncRunHandle, awaitable_run
from meshflow.client.async_wrappers import AsyncLimits, AsyncSchedules, awaitable
from meshflow.client.client import Client, PageClient, SubmitOptions, page_address
from meshflow.config.config import Config
from meshflow.config.durations import Duration, wait_s
from meshflow.ids import RunId
from meshflow.models.workflow import Workflow
from meshflow.models.workflow_function import WorkflowFunction
from meshflow.pickling.kept_value import ArgumentProxy, KeptValue
from meshflow.protocol.records import RunRecord
from meshflow.queue.models import JobEvent
from meshflow.session.calls.argument_copies import copies_arguments, mark_async
from meshflow.session.calls.async_calls import AsyncCalls, AsyncCallScope, AsyncFuture, as_completed, gather, map_calls
from meshflow.session.calls.calls import CallOptions, Options, cancel_all, program_code
from meshflow.session.calls.future import CallFuture
from meshflow.session.connection.mesh import Mesh
from meshflow.session.connection.pool import Connections
from meshflow.session.connection.subscriptions import MeshSubscription, Subscription
from meshflow.session.runs.handle import RetryOptions, RunHandle
from meshflow.views.follower import RunUpdate

if TYPE_CHECKING:
    from meshflow.client.alerts import Alert, AlertOptions
    from meshflow.core.notices import Notice

P = ParamSpec("P")
T = TypeVar("T")
K = TypeVar("K")

_NOT_OPEN = "this client is not open: use it in `async with`, or await it"


class AsyncClient:
    """The connection of one event loop to a mesh. Use it in `async with`, or await it and close it yourself.

    With the address of a dashboard, it is an `AsyncPageClient`."""

    @overload
    def __new__(
        cls, address: str, /, *, token: str = "", certificate: str | PathLike[str] | None = None
    ) -> "AsyncPageClient": ...

    @overload
    def __new__(
        cls,
        config: Config | None = None,
        connect: str | None = None,
        *,
        mesh: Mesh | None = None,
        client: Client | None = None,
    ) -> Self: ...

    def __new__(cls, config: Any = None, *arguments: Any, **keywords: Any) -> Any:
        """The arguments are those of `Client`. `client` is an existing client whose mesh is used. It stays open, and
        may be used in the meantime."""
        is_page = page_address(config, *arguments, keywords.get("connect"))
        return super().__new__(AsyncPageClient if cls is AsyncClient and is_page else cls)

    if not TYPE_CHECKING:  # Type checkers read `__new__`.

        def __init__(
            self,
            config: Config | None = None,
            connect: str | None = None,
            *,
            mesh: Mesh | None = None,
            offline: bool = False,
            client: Client | None = None,
        ) -> None:
            def open_client() -> Client:
                if client is None:
                    return Client(config, connect, mesh=mesh, offline=offline)
                return Client(client.config, mesh=client.connections.clone())

            self._open_client = open_client

    _open_client: Callable[[], Client]
    _thread: ThreadPoolExecutor | None = None
    _opened: Client | None = None
    _calls: AsyncCalls | None = None
    _alerts: "tuple[Alert, ...]" = ()

    def __repr__(self) -> str:
        client, calls = self._opened, self._calls  # The thread of displays may be here while the loop closes them.
        if client is None:
            return f"<{type(self).__name__}: not open>"
        return f"<{type(self).__name__}: {'; '.join(each.describe() for each in (client, calls) if each)}>"

    def _ipython_display_(self) -> None:
        """In a notebook: the nodes and the open runs, which are updated in place."""
        from meshflow.session.runs.notebook import show_client

        show_client(self._opened, self)

    def __await__(self) -> Generator[Any, None, Self]:
        return self.__aenter__().__await__()

    async def __aenter__(self) -> Self:
        self._thread = ThreadPoolExecutor(1, "meshflow-async")
        try:
            self._opened = await self.perform(self._open_client)
            await self._start_calls()
        except BaseException:
            await self.close()
            raise
        return self

    async def __aexit__(self, *exception: object) -> None:
        await self.close()

    async def _start_calls(self) -> None:
        connections = self.connections
        self._calls = AsyncCalls(await self.perform(connections.loop), program_code(connections.clone))

    async def close(self) -> None:
        """Disconnect from the mesh. Runs continue; calls that have not ended are ended."""
        alerts, self._alerts = self._alerts, ()
        for alert in alerts:  # Their functions may still use this client.
            await asyncio.to_thread(alert.close)
        client, calls, thread = self._opened, self._calls, self._thread
        self._opened = self._calls = self._thread = None
        if thread is None:
            return
        if calls is not None:
            calls.flush()
        closings = [thread.submit(each.close) for each in (calls, client) if each is not None]
        thread.shutdown(wait=False)
        for closing in closings:
            await asyncio.shield(asyncio.wrap_future(closing))

    @property
    def is_closed(self) -> bool:
        """Whether the client was closed, or is not open yet."""
        return self._opened is None

    @property
    def config(self) -> Config:
        """The configuration of the open client."""
        return self._blocking.config

    def describe(self) -> str:
        """The living nodes, in words."""
        return self._blocking.describe()

    # --- functions ---

    @property
    def calling(self) -> AsyncCallScope:
        """An object that submits functions without further options."""
        if self._calls is None:
            _ = self.connections  # A client of a page says what it cannot do.
            raise RuntimeError(_NOT_OPEN)
        return AsyncCallScope(self._calls, CallOptions())

    def options(self, **changes: Unpack[Options]) -> AsyncCallScope:
        """An object that submits functions with these options, as `Client.options`."""
        return self.calling.options(**changes)

    @overload
    def submit(  # type: ignore[overload-overlap]  # A decorated workflow can be called too: it counts as workflow.
        self,
        workflow: str | Path | Workflow | WorkflowFunction[...],
        /,
        arguments: Mapping[str, Any] | None = None,
        **options: Unpack[SubmitOptions],
    ) -> Awaitable[AsyncRunHandle]: ...

    @overload
    def submit(self, workflow: Callable[P, T], /, *arguments: P.args, **keywords: P.kwargs) -> AsyncFuture[T]: ...

    @overload  # With a future or a kept value as one of the first two arguments. For mypy, the one above matches all.
    def submit(  # type: ignore[overload-cannot-match]
        self, workflow: Callable[..., T], one: ArgumentProxy, /, *arguments: Any, **keywords: Any
    ) -> AsyncFuture[T]: ...

    @overload
    def submit(  # type: ignore[overload-cannot-match]
        self, workflow: Callable[..., T], one: Any, two: ArgumentProxy, /, *arguments: Any, **keywords: Any
    ) -> AsyncFuture[T]: ...

    def submit(self, workflow: Any, /, *arguments: Any, **keywords: Any) -> Any:
        """Send a workflow or a function to the mesh; see `Client.submit`.

        A workflow is sent when you await this, and the result is the handle of its run. A function is called at once,
        whether or not you await its future. In both cases, later changes of the arguments have no effect.
        """
        if isinstance(workflow, str | Path | Workflow | WorkflowFunction):
            return self._submit_workflow(workflow, *arguments, **keywords)
        return self.calling.submit(workflow, *arguments, **keywords)

    _submit_workflow = copies_arguments(awaitable_run(cast(Callable[..., RunHandle], Client.submit)))

    @copies_arguments
    async def map(
        self, function: Callable[..., T], /, *iterables: Iterable[Any], **keywords: Any
    ) -> list[AsyncFuture[T]]:
        """Call a function for each element, or for each row of several iterables; the shortest iterable counts. Returns
        the futures of the calls, in order, after all calls were submitted. Other code in the loop can run in the
        meantime."""
        return await map_calls(self.calling, function, iterables, keywords)

    map_durable = copies_arguments(awaitable_run(Client.map_durable))

    @overload
    async def gather(  # type: ignore[overload-overlap]  # A future can be iterated over.
        self, futures: AsyncFuture[T], *, return_exceptions: Literal[False] = False
    ) -> T: ...

    @overload
    async def gather(  # type: ignore[overload-overlap]  # A dict may be taken for the list of its keys.
        self, futures: dict[K, Any], *, return_exceptions: bool = False
    ) -> dict[K, Any]: ...

    @overload
    async def gather(
        self, futures: Iterable[Awaitable[T]], *, return_exceptions: Literal[False] = False
    ) -> list[T]: ...

    @overload
    async def gather(
        self, futures: Iterable[Awaitable[T]], *, return_exceptions: Literal[True]
    ) -> list[T | BaseException]: ...

    @overload
    async def gather(self, futures: Iterable[Any], *, return_exceptions: bool = False) -> list[Any]: ...

    async def gather(self, futures: Any, *, return_exceptions: bool = False) -> Any:
        """Wait for futures, and return their results in order, as `asyncio.gather` does. With `return_exceptions`,
        errors are returned in place of results. For a single future, a dict or nested lists, see `Client.gather`."""
        return await gather(futures, return_exceptions=return_exceptions)

    def as_completed(
        self, futures: Iterable[AsyncFuture[T]], timeout: Duration | None = None, *, timeout_s: Duration | None = None
    ) -> AsyncGenerator[AsyncFuture[T], None]:
        """The futures in the order in which they end; as `Client.as_completed`."""
        return as_completed(futures, wait_s(timeout, timeout_s))

    @mark_async
    def keep(self, value: T) -> Coroutine[Any, Any, KeptValue[T]]:
        """A value for use in many calls; as `Client.keep`. It is pickled at the call."""
        return asyncio.sleep(0, KeptValue(value))

    def cancel(self, futures: AsyncFuture[Any] | Iterable[AsyncFuture[Any]]) -> None:
        """End one call or several, even if they are running."""
        for future in [futures] if isinstance(futures, asyncio.Future | Future) else futures:
            if isinstance(future, CallFuture):
                cancel_all([future])
            else:
                future.cancel()

    # --- runs and nodes ---

    ask = copies_arguments(awaitable(Client.ask))
    load = awaitable(Client.load)
    nodes = awaitable(Client.nodes)
    open_jobs = awaitable(Client.open_jobs)
    run = awaitable_run(Client.run)
    runs = awaitable(Client.runs)
    stop_node = awaitable(Client.stop_node)
    submit_packed = awaitable_run(Client.submit_packed)
    with_current_counts = awaitable(Client.with_current_counts)

    @property
    def schedules(self) -> AsyncSchedules:
        """The schedules of the mesh, which start runs regularly."""
        return AsyncSchedules(self.perform, self._blocking.schedules)

    @property
    def limits(self) -> AsyncLimits:
        """The limits that all runs and calls of the mesh share."""
        return AsyncLimits(self.perform, self._blocking.limits)

    def handle(self, record: RunRecord) -> AsyncRunHandle:
        """The handle of the run with this record."""
        return self.wrap(self._blocking.handle(record))

    def wrap(self, run: RunHandle) -> AsyncRunHandle:
        """A run of a `Client`, for use in this event loop."""
        return AsyncRunHandle(self, run)

    @copies_arguments
    async def retry(
        self,
        run: str | RunHandle | AsyncRunHandle,
        arguments: Mapping[str, Any] | None = None,
        **options: Unpack[RetryOptions],
    ) -> AsyncRunHandle:
        """Run incomplete and changed tasks of a run again, as a new run; as `RunHandle.retry`."""
        handle = await self.run(run) if isinstance(run, str) else self.wrap(run) if isinstance(run, RunHandle) else run
        return await handle.retry(arguments, **options)

    @copies_arguments
    async def plan_retry(
        self,
        run: str | RunHandle | AsyncRunHandle | RunRecord,
        arguments: Mapping[str, Any] | None = None,
        **options: Any,
    ) -> AsyncRetryPlan:
        """The tasks that a retry of the run would run again; as `Client.plan_retry`."""
        given = run._blocking if isinstance(run, AsyncRunHandle) else run
        return AsyncRetryPlan(self, await self.perform(partial(self._blocking.plan_retry, given, arguments, **options)))

    async def on(
        self,
        when: str | Sequence[str],
        call: "Callable[[Notice], object] | None" = None,
        /,
        **options: "Unpack[AlertOptions]",
    ) -> "Alert":
        """Report runs that end or wait; as `Client.on`. `call` runs in this event loop, and may be async. The result
        can be used in `async with`."""
        loop = asyncio.get_running_loop()

        async def notify(notice: "Notice") -> None:
            assert call is not None
            if inspect.isawaitable(result := call(notice)):
                await result

        def notify_in_loop(notice: "Notice") -> None:
            asyncio.run_coroutine_threadsafe(notify(notice), loop).result()

        alert = await self.perform(
            partial(self._blocking.on, when, notify_in_loop if callable(call) else call, **options)
        )
        self._alerts = (*(each for each in self._alerts if each.is_active), alert)
        return alert

    async def events(self) -> AsyncIterator[JobEvent]:
        """The events of all runs from now on, without end."""
        async with aclosing(self.listen(MeshSubscription)) as updates:
            async for update in updates:
                if isinstance(update, JobEvent):
                    yield update

    async def listen(
        self,
        subscribe: Callable[[Mesh], Subscription] | None = None,
        timeout_s: float | None = None,
        *,
        start: Any = None,
    ) -> AsyncGenerator[RunUpdate, None]:
        """The updates of the subscription that `subscribe` returns. It lives in the loop of this client until the
        generator is closed. `start` is the former name of `subscribe`.

        Raises:
            TimeoutError: there is no end after this number of seconds.
        """
        if subscribe is None:
            warnings.warn("AsyncClient.listen(start=) is deprecated; use subscribe=", DeprecationWarning, stacklevel=2)
            subscribe = start
        loop = self.connections.loop()
        until = None if timeout_s is None else asyncio.get_running_loop().time() + timeout_s
        subscription, is_done = subscribe(cast(Mesh, loop)), False
        try:
            while not is_done:
                async with asyncio.timeout_at(until):
                    updates, is_done = await asyncio.wrap_future(loop.step(subscription))
                for update in updates:
                    yield update
        finally:
            loop.unsubscribe(subscription)

    async def ended(self, run: RunId) -> RunRecord:
        """The record of a run, once it has ended.

        Raises:
            NotFound: there is no such run, or no longer.
        """
        return await asyncio.wrap_future(self.connections.loop().wait(run))

    # --- the thread ---

    @property
    def connections(self) -> Connections:
        """As `Client.connections`. Their methods block, so call them by `perform`."""
        return self._blocking.connections

    @property
    def mesh(self) -> Mesh:
        """A connection for requests from any thread: `await client.perform(client.mesh.nodes)`."""
        return self.connections.shared

    async def perform(self, act: Callable[[], T]) -> T:
        """The result of a function that may block. It is called in the thread of this client."""
        if self._thread is None:
            raise RuntimeError(_NOT_OPEN)
        context = contextvars.copy_context()  # A run belongs to the caller's current span.
        return await asyncio.get_running_loop().run_in_executor(self._thread, context.run, act)

    _perform = perform

    @property
    def _client(self) -> Self:
        return self

    @property
    def _blocking(self) -> Client:
        if self._opened is None:
            raise RuntimeError(_NOT_OPEN)
        return self._opened


class AsyncPageClient(AsyncClient):
    """What `AsyncClient(address)` returns: the client of a page; see `PageClient`."""

    def __init__(
        self,
        address: str | Config | None = None,
        connect: str | None = None,
        *,
        config: str | Config | None = None,
        token: str = "",
        certificate: str | PathLike[str] | None = None,
    ) -> None:
        self._open_client = partial(PageClient, config or address, connect, token=token, certificate=certificate)

    def _ipython_display_(self) -> None:
        print(repr(self))

    async def runs(  # type: ignore[override]  # As in `PageClient`.
        self, *, is_open: bool | None = None, **filters: str | int | None
    ) -> list[dict[str, Any]]:
        """The newest runs; as `PageClient.runs`."""
        return await self.perform(partial(cast(PageClient, self._blocking).runs, is_open=is_open, **filters))

    async def nodes(self) -> list[dict[str, Any]]:  # type: ignore[override]
        """The nodes of the mesh; as `PageClient.nodes`."""
        return await self.perform(cast(PageClient, self._blocking).nodes)

    def wrap(self, run: RunHandle) -> AsyncRunHandle:
        """A run of a `PageClient`, for use in this event loop."""
        return AsyncPageRun(self, run)

    async def _start_calls(self) -> None:
        """A page makes no calls."""
