"""The client for programs that run in an event loop. It has the methods of `Client`, and none of them blocks the loop.

    async with AsyncClient() as client:
        print(await client.submit(math.factorial, 20))
        async for future in client.as_completed(await client.map(fetch, urls)):
            print(future.result())

Invariants:
1. The connection to the mesh belongs to one thread, which performs one request after another. The loop of the client
   (`session/connection/loop.py`) makes calls, waits for runs and follows them, so thousands of these are possible at
   the same time.
2. A run continues if nobody waits for it; a call does not (`session/calls/async_calls.py`).
"""

import asyncio
import contextvars
import inspect
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable, Generator, Iterable, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import aclosing
from datetime import datetime
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any, Literal, ParamSpec, TypeVar, Unpack, cast, overload

from meshflow.client.async_run_handle import AsyncRunHandle
from meshflow.client.client import Client
from meshflow.config.config import Config
from meshflow.ids import RunId
from meshflow.models.workflow import Workflow
from meshflow.models.workflow_function import WorkflowFunction
from meshflow.pickling.kept_value import KeptValue, StandIn
from meshflow.protocol.records import RunRecord
from meshflow.queue.models import JobEvent
from meshflow.session.calls.async_calls import AsyncCallScope, AsyncFuture, Bridge, as_completed, gather
from meshflow.session.calls.calls import CallOptions, Options, program_code
from meshflow.session.connection.mesh import Mesh
from meshflow.session.connection.subscriptions import MeshSubscription, Subscription
from meshflow.sources.program import ProgramCode
from meshflow.views.follower import RunUpdate
from meshflow.views.nodes import NodeReport
from meshflow.views.references import LAST

if TYPE_CHECKING:
    from meshflow.client.alerts import Alert
    from meshflow.core.notices import Notice
    from meshflow.session.connection.loop import ClientLoop

P = ParamSpec("P")
T = TypeVar("T")
K = TypeVar("K")

_NOT_OPEN = "this client is not open: use it in `async with`, or await it"


class AsyncClient:
    """The connection of one event loop to a mesh. Use it in `async with`, or await it and close it yourself."""

    def __init__(
        self, config: Config | None = None, connect: str | None = None, *, client: Client | None = None
    ) -> None:
        """For the arguments `config` and `connect`, see `Client`. `client` is an existing client whose mesh is used. It
        stays open, and may be used in the meantime."""
        self._config = config
        self._connect = connect
        self._given = client
        self._thread: ThreadPoolExecutor | None = None
        self._client: Client | None = None
        self._bridge: Bridge | None = None
        self._loop: ClientLoop | None = None
        self._alerts: list[Alert] = []

    def __repr__(self) -> str:
        client, bridge = self._client, self._bridge  # The thread of displays may be here while the loop closes them.
        if client is None or bridge is None:
            return f"<{type(self).__name__}: not open>"
        return f"<{type(self).__name__}: {client.told()}; {bridge.told()}>"

    def _ipython_display_(self) -> None:
        """In a notebook: the nodes and the open runs, which are updated in place."""
        from meshflow.session.runs.notebook import show_client

        show_client(self._client, self)

    def __await__(self) -> Generator[Any, None, "AsyncClient"]:
        return self.__aenter__().__await__()

    async def __aenter__(self) -> "AsyncClient":
        self._thread = ThreadPoolExecutor(1, "meshflow-async")
        try:
            self._client, self._loop, program = await self.perform(self._open)
            self._bridge = Bridge(asyncio.get_running_loop(), self._loop, program)
        except BaseException:
            self._thread.shutdown(wait=False)
            raise
        return self

    async def __aexit__(self, *exception: object) -> None:
        await self.close()

    def _open(self) -> "tuple[Client, ClientLoop, ProgramCode]":
        given = self._given
        client = Client(given.config, mesh=given.mesh.clone()) if given else Client(self._config, self._connect)
        return client, client.mesh.start_loop(), program_code(client.mesh.clone)

    async def close(self) -> None:
        """Disconnect from the mesh. Runs continue; calls that have not ended are ended."""
        alerts, self._alerts = self._alerts, []
        for alert in alerts:  # Their functions may still use this client.
            await asyncio.to_thread(alert.close)
        client, bridge, thread = self._client, self._bridge, self._thread
        self._client = self._bridge = self._loop = None
        if client is not None and bridge is not None and thread is not None:
            bridge.hand_over()
            await self.perform(bridge.close)
            await self.perform(client.close)
            self._thread = None
            thread.shutdown(wait=False)

    # --- functions ---

    @property
    def calling(self) -> AsyncCallScope:
        """An object that submits functions without further options."""
        if self._bridge is None:
            raise RuntimeError(_NOT_OPEN)
        return AsyncCallScope(self._bridge, CallOptions())

    def options(self, **changes: Unpack[Options]) -> AsyncCallScope:
        """An object that submits functions with these options, the fields of `calls.CallOptions`."""
        return self.calling.options(**changes)

    @overload
    def submit(  # type: ignore[overload-overlap]  # A decorated workflow can be called too: it counts as workflow.
        self,
        workflow: str | Path | Workflow | WorkflowFunction[...],
        /,
        arguments: Mapping[str, Any] | None = None,
        *,
        queue: str = "workflow",
        keep_data: bool = False,
        at: datetime | None = None,
        warm: bool = False,
    ) -> Awaitable[AsyncRunHandle]: ...

    @overload
    def submit(self, workflow: Callable[P, T], /, *arguments: P.args, **keywords: P.kwargs) -> AsyncFuture[T]: ...

    @overload  # With a future or a kept value as one of the first two arguments. For mypy, the one above matches all.
    def submit(  # type: ignore[overload-cannot-match]
        self, workflow: Callable[..., T], one: StandIn, /, *arguments: Any, **keywords: Any
    ) -> AsyncFuture[T]: ...

    @overload
    def submit(  # type: ignore[overload-cannot-match]
        self, workflow: Callable[..., T], one: Any, two: StandIn, /, *arguments: Any, **keywords: Any
    ) -> AsyncFuture[T]: ...

    def submit(self, workflow: Any, /, *arguments: Any, **keywords: Any) -> Any:
        """Send a workflow or a function to the mesh; see `Client.submit`.

        A workflow is sent when you await this, and the result is the handle of its run. A function is called at once,
        whether or not you await its future.
        """
        if isinstance(workflow, str | Path | Workflow | WorkflowFunction):
            return self._submit_workflow(workflow, *arguments, **keywords)
        return self.calling.submit(workflow, *arguments, **keywords)

    async def _submit_workflow(
        self, workflow: str | Path | Workflow | WorkflowFunction[...], *arguments: Any, **keywords: Any
    ) -> AsyncRunHandle:
        submitted = await self.perform(partial(self._opened.submit, workflow, *arguments, **keywords))
        return AsyncRunHandle(self, submitted)

    async def map(self, function: Callable[..., T], /, *iterables: Iterable[Any]) -> list[AsyncFuture[T]]:
        """Call a function for each element, or for each row of several iterables; the shortest iterable counts. Returns
        the futures of the calls, in order, after all calls were submitted. Other code in the loop can run in the
        meantime."""
        return await self.calling.map(function, *iterables)

    async def map_durable(
        self, function: Callable[..., Any], /, *iterables: Iterable[Any], **options: Any
    ) -> AsyncRunHandle:
        """Call a function for each element as a run, which continues without this client; as `Client.map_durable`."""
        start = partial(self._opened.map_durable, function, *iterables, **options)
        return AsyncRunHandle(self, await self.perform(start))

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
        errors are returned in place of results. For a single future, a dict or nested lists, see `calls.gather`."""
        return await gather(futures, return_exceptions=return_exceptions)

    def as_completed(
        self, futures: Iterable[AsyncFuture[T]], timeout_s: float | None = None
    ) -> AsyncGenerator[AsyncFuture[T], None]:
        """The futures in the order in which they end; as `async_calls.as_completed`."""
        return as_completed(futures, timeout_s)

    async def keep(self, value: T) -> KeptValue[T]:
        """A value for use in many calls; as `Client.keep`."""
        return await self.perform(partial(KeptValue, value))

    def cancel(self, futures: AsyncFuture[Any] | Iterable[AsyncFuture[Any]]) -> None:
        """End one call or several, even if they are running."""
        for future in [futures] if isinstance(futures, AsyncFuture) else futures:
            future.cancel()

    # --- runs and nodes ---

    async def run(self, reference: str = LAST) -> AsyncRunHandle:
        """The run with this reference; as `Client.run`."""
        return AsyncRunHandle(self, await self.perform(partial(self._opened.run, reference)))

    async def retry(
        self,
        run: str | AsyncRunHandle,
        arguments: Mapping[str, Any] | None = None,
        *,
        same_code: bool = False,
        rerun_at_most_once: bool = False,
        again: str | Sequence[str] = (),
    ) -> AsyncRunHandle:
        """Run incomplete and changed tasks of a run again, as a new run; as `RunHandle.retry`."""
        handle = run if isinstance(run, AsyncRunHandle) else await self.run(run)
        return await handle.retry(arguments, same_code=same_code, rerun_at_most_once=rerun_at_most_once, again=again)

    async def runs(
        self, *, is_open: bool | None = None, workflow: str | None = None, limit: int | None = None
    ) -> list[RunRecord]:
        """Workflow runs, newest first; as `Client.runs`."""
        return await self.perform(partial(self._opened.runs, is_open=is_open, workflow=workflow, limit=limit))

    async def on(
        self, when: str | Sequence[str], call: "Callable[[Notice], object] | None" = None, /, **options: Any
    ) -> "Alert":
        """Tell of runs that end or wait; as `Client.on`. `call` runs in this event loop, and may be async."""
        loop = asyncio.get_running_loop()

        async def tell(notice: "Notice") -> None:
            assert call is not None
            if inspect.isawaitable(result := call(notice)):
                await result

        def tell_in_loop(notice: "Notice") -> None:
            asyncio.run_coroutine_threadsafe(tell(notice), loop).result()

        if isinstance(run := options.get("run"), AsyncRunHandle):
            options["run"] = run.id
        alert = await self.perform(partial(self._opened.on, when, tell_in_loop if callable(call) else call, **options))
        self._alerts = [*(each for each in self._alerts if each.is_active), alert]
        return alert

    async def nodes(self) -> list[NodeReport]:
        """The nodes of the mesh, with their current work."""
        return await self.perform(self._opened.nodes)

    async def stop_node(self, reference: str) -> bool:
        """Drain a node; as `Client.stop_node`."""
        return await self.perform(partial(self._opened.stop_node, reference))

    async def events(self) -> AsyncIterator[JobEvent]:
        """The events of all runs from now on, without end."""
        async with aclosing(self.listen(MeshSubscription)) as told:
            async for news in told:
                if isinstance(news, JobEvent):
                    yield news

    async def listen(self, start: Callable[[Mesh], Subscription]) -> AsyncGenerator[RunUpdate, None]:
        """The news from the listeners that `start` returns. They listen in the loop of this client. The generator must
        be closed."""
        loop = self._hosting
        listening, is_done = start(cast(Mesh, loop)), False
        try:
            while not is_done:
                news, is_done = await asyncio.wrap_future(loop.step(listening))
                for each in news:
                    yield each
        finally:
            loop.unsubscribe(listening)

    async def ended(self, run: RunId) -> RunRecord:
        """The record of a run, once it has ended.

        Raises:
            NotFound: there is no such run, or no longer.
        """
        return await asyncio.wrap_future(self._hosting.wait(run))

    @property
    def _hosting(self) -> "ClientLoop":
        if self._loop is None:
            raise RuntimeError(_NOT_OPEN)
        return self._loop

    @property
    def _opened(self) -> Client:
        if self._client is None:
            raise RuntimeError(_NOT_OPEN)
        return self._client

    async def perform(self, act: Callable[[], T]) -> T:
        """The result of a function that uses the connection. The function is called in the thread of this
        connection."""
        if self._thread is None:
            raise RuntimeError(_NOT_OPEN)
        context = contextvars.copy_context()  # A run belongs to the caller's current span.
        return await asyncio.get_running_loop().run_in_executor(self._thread, context.run, act)
