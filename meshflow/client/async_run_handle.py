"""One workflow run, for programs that run in an event loop. It has all that `RunHandle` has.

Requests run in the thread of the client. Waiting and following take no thread: the loop of the client does them.
"""

import asyncio
import inspect
import threading
import time
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Coroutine, Iterable, Mapping
from concurrent.futures import Future
from contextlib import aclosing, closing, suppress
from functools import partial, wraps
from typing import TYPE_CHECKING, Any, Concatenate, ParamSpec, TypeVar, Unpack, cast
from weakref import WeakSet

from meshflow.client.async_wrappers import AsyncDocument, AsyncWrapper, awaitable
from meshflow.config.durations import Duration, wait_s
from meshflow.errors import MeshflowError
from meshflow.ids import RunId
from meshflow.moved import former_names
from meshflow.protocol.records import RunRecord, State
from meshflow.queue.models import JobEvent
from meshflow.session.calls.argument_copies import copies_arguments
from meshflow.session.connection.mesh import Mesh
from meshflow.session.connection.subscriptions import RunSubscription
from meshflow.session.connection.waiters import OnPending
from meshflow.session.runs.handle import RetryOptions, RetryPlan, RunHandle
from meshflow.session.runs.prefetch import Prefetch
from meshflow.session.runs.unserved_queues import QueueMonitor, check_intervals
from meshflow.views.follower import RunUpdate
from meshflow.views.output import Line
from meshflow.views.references import WaitTimeout
from meshflow.views.run import RunView

if TYPE_CHECKING:
    from meshflow.client.async_client import AsyncClient
    from meshflow.views.rows import Row

P = ParamSpec("P")
T = TypeVar("T")

_PAGE_POLL_S = 0.1, 2.0
"""The pause between two requests to a page about an open run grows from the first to the second value."""

_checking_queues: "WeakSet[AsyncClient]" = WeakSet()
"""The clients whose thread checks the queues of a run. Checks for a thousand runs at once would hold up requests."""


def awaitable_run(
    method: Callable[Concatenate[Any, P], RunHandle],
) -> Callable[Concatenate[Any, P], Coroutine[Any, Any, "AsyncRunHandle"]]:
    """`awaitable` for a method that returns a run, which becomes one of `self._client`."""
    start = awaitable(method)

    @wraps(method)
    async def call(self: Any, /, *arguments: P.args, **keywords: P.kwargs) -> "AsyncRunHandle":
        handle: AsyncRunHandle = self._client.wrap(await start(self, *arguments, **keywords))
        return handle

    vars(call)["__signature__"] = inspect.signature(method).replace(return_annotation="AsyncRunHandle")
    return call


@former_names(ended_as="record_end")
class AsyncRunHandle(AsyncWrapper[RunHandle]):
    """One workflow run; see `RunHandle`. Its properties that need a request are coroutines here."""

    def __init__(self, client: "AsyncClient", handle: RunHandle) -> None:
        super().__init__(client.perform, handle)
        self._client = client

    def __repr__(self) -> str:
        return f"<{type(self).__name__} {self.id} of {self.name!r}>"

    def _ipython_display_(self) -> None:
        """In a notebook: the progress of the run, which is updated in place until its end."""
        from meshflow.session.runs.notebook import show_run

        show_run(self._blocking, type(self).__name__)

    cancel = awaitable(RunHandle.cancel)
    debug = awaitable(RunHandle.debug)
    explain = awaitable(RunHandle.explain)
    files = awaitable(RunHandle.files)
    pause = awaitable(RunHandle.pause)
    record_end = awaitable(RunHandle.record_end)
    resume = awaitable(RunHandle.resume)
    retry = copies_arguments(awaitable_run(RunHandle.retry))
    send = copies_arguments(awaitable(RunHandle.send))
    stop = awaitable(RunHandle.stop)
    task_names = awaitable(RunHandle.task_names)
    view = awaitable(RunHandle.view)
    waits = awaitable(RunHandle.waits)

    @property
    def session(self) -> "AsyncClient":
        """The client that the run was found or submitted with."""
        return self._client

    @property
    def id(self) -> RunId:
        """The run id: 24 hex digits."""
        return self._blocking.id

    @property
    def name(self) -> str:
        """The name of the workflow."""
        return self._blocking.name

    @property
    def store(self) -> AsyncDocument:
        """The data store of the run; as `RunHandle.store`."""
        return AsyncDocument(self._perform, self._blocking.store)

    async def record(self) -> RunRecord:
        """The current record of the run in the store. It may be a moment older than the run."""
        return await self._perform(lambda: self._blocking.record)

    async def state(self) -> State:
        """The state of the run now."""
        return await self._perform(lambda: self._blocking.state)

    async def reason(self) -> str:
        """The reason for the state of the run; empty if none is needed."""
        return await self._perform(lambda: self._blocking.reason)

    async def notes(self) -> list[str]:
        """What its user should know about an ended run; as `RunHandle.notes`."""
        return await self._perform(lambda: self._blocking.notes)

    async def wait(self, timeout: Duration | None = None, *, timeout_s: Duration | None = None) -> State:
        """Wait for the end of the run, and return its final state; as `RunHandle.wait`.

        Raises:
            WaitTimeout: the time is over; the run continues.
        """
        return await self._wait(wait_s(timeout, timeout_s))

    async def _wait(self, timeout_s: float | None, on_pending: OnPending | None = None) -> State:
        try:
            async with asyncio.timeout(timeout_s):
                return await self._final_state(on_pending)
        except TimeoutError:
            if timeout_s == 0 and (state := await self.state()).is_final:
                return state
            raise _timeout(self.id, timeout_s) from None

    async def _final_state(self, on_pending: OnPending | None) -> State:
        monitoring = asyncio.create_task(self._monitor_queues())
        try:
            record = await asyncio.wrap_future(self._client.connections.loop().wait(self.id, on_pending))
        finally:
            monitoring.cancel()
        self._blocking.record_end(record)
        self._blocking._warn_of_notes()
        return record.state

    async def _monitor_queues(self) -> None:
        with suppress(MeshflowError, RuntimeError):  # The wait itself reports a closed client.
            monitor = QueueMonitor(self._client.mesh, self.id)
            for interval_s in check_intervals():
                await asyncio.sleep(interval_s)
                if self._client not in _checking_queues:
                    _checking_queues.add(self._client)
                    try:
                        await self._perform(self._blocking._serve_own_folders)
                        await self._perform(monitor.check)
                    finally:
                        _checking_queues.discard(self._client)

    async def result(self, task: str | None = None, dag: str | None = None, *, timeout: Duration | None = None) -> Any:
        """The result of a task that has ended, or of the run; as `RunHandle.result`."""
        with closing(Prefetch(self._blocking, task, dag)) as prefetch:
            timeout_s = wait_s(timeout, None)
            until = None if timeout_s is None else time.monotonic() + timeout_s
            if task is None or timeout is not None:
                await self._wait(timeout_s, prefetch.add)
            return await self._perform(partial(self._blocking._load_result, task, dag, prefetch.take, until))

    async def rows(
        self, task: str | None = None, dag: str | None = None, *, timeout: Duration | None = None
    ) -> "list[Row]":
        """Each row of a mapped task, with its input, its state, and its value or error; as `RunHandle.rows`."""
        if task is None or timeout is not None:
            await self.wait(timeout)
        return await self._perform(partial(self._blocking.rows, task, dag))

    async def results(
        self, timeout: Duration | None = None, *, return_exceptions: bool = False, timeout_s: Duration | None = None
    ) -> list[Any]:
        """The results of all calls, for a run that `map_durable` has started; as `RunHandle.results`."""
        await self.wait(timeout, timeout_s=timeout_s)
        return await self._perform(partial(self._blocking.results, return_exceptions=return_exceptions))

    def follow(
        self, *, with_output: bool = True, with_events: bool = True, mesh: Mesh | None = None
    ) -> "AsyncRunSubscription":
        """Follow the run from its beginning; as `RunHandle.follow`. `mesh` is the connection for `catch_up`."""
        loop = cast(Mesh, self._client.connections.loop())  # It knows the names of nodes without requests.
        subscription = self._blocking.follow(with_output=with_output, with_events=with_events, mesh=loop)
        subscription.mesh = mesh or self._client.mesh
        return AsyncRunSubscription(self._client, subscription)

    async def events(self, *, follow: bool = True) -> AsyncIterator[JobEvent]:
        """The events of the run and its jobs, from the beginning. With `follow`, until the run ends."""
        updates = self._updates(with_output=False) if follow else self._read(self._blocking.events, follow=False)
        async with aclosing(updates):
            async for update in updates:
                if isinstance(update, JobEvent):
                    yield update

    async def logs(
        self, *, follow: bool = False, task: str | None = None, attempt: int | None = None, view: RunView | None = None
    ) -> AsyncIterator[Line]:
        """The output of the tasks, line by line; as `RunHandle.logs`."""
        lines = (
            self._new_lines(task, attempt)
            if follow
            else self._read(self._blocking.logs, task=task, attempt=attempt, view=view)
        )
        async with aclosing(lines):
            async for line in lines:
                yield line

    async def flows(self) -> "AsyncIterator[tuple[str, AsyncRunHandle]]":
        """The names and the runs of the started flows of a run of flows."""
        async for name, run in self._read(self._blocking.flows):
            yield name, self._client.wrap(run)

    @copies_arguments
    async def plan_retry(
        self, arguments: Mapping[str, Any] | None = None, **options: Unpack[RetryOptions]
    ) -> "AsyncRetryPlan":
        """The plan of a `retry`; as `RunHandle.plan_retry`."""
        return await self._client.plan_retry(self, arguments, **options)

    async def _read(self, method: Callable[..., Iterable[T]], **keywords: object) -> AsyncGenerator[T, None]:
        for item in await self._perform(lambda: list(method(**keywords))):
            yield item

    async def _new_lines(self, task: str | None, attempt: int | None) -> AsyncGenerator[Line, None]:
        async with aclosing(self._updates(with_output=True)) as updates:
            async for update in updates:
                if isinstance(update, Line) and update.is_of(task, attempt):
                    yield update

    async def _updates(self, *, with_output: bool) -> AsyncGenerator[RunUpdate, None]:
        subscription = self.follow(with_output=with_output)
        async with aclosing(subscription.until_done()) as updates:
            async for update in updates:
                yield update
        await self.record_end(subscription.view)


class AsyncPageRun(AsyncRunHandle):
    """A run, as a page shows it; see `PageRun`."""

    def _ipython_display_(self) -> None:
        print(repr(self))

    async def result(self, task: str | None = None, dag: str | None = None, *, timeout: Duration | None = None) -> Any:
        """As `PageRun.result`."""
        if task is None or timeout is not None:
            await self.wait(timeout)
        return await self._perform(partial(self._blocking.result, task, dag))

    async def _final_state(self, on_pending: OnPending | None) -> State:
        pause_s, longest_s = _PAGE_POLL_S
        while not (state := await self.state()).is_final:
            await asyncio.sleep(pause_s)
            pause_s = min(1.5 * pause_s, longest_s)
        return state

    async def _new_lines(self, task: str | None, attempt: int | None) -> AsyncGenerator[Line, None]:
        """A line may take hours, so the thread that waits for it must not keep the program from ending."""
        lines = self._blocking.logs(follow=True, task=task, attempt=attempt)

        def read(future: Future[Line | None]) -> None:
            if future.set_running_or_notify_cancel():
                try:
                    future.set_result(next(lines, None))
                except Exception as problem:
                    future.set_exception(problem)

        while True:
            future = Future[Line | None]()
            threading.Thread(target=read, args=(future,), name="meshflow-page", daemon=True).start()
            if (line := await asyncio.wrap_future(future)) is None:
                return
            yield line


class AsyncRunSubscription(AsyncWrapper[RunSubscription]):
    """Follows one run; see `RunSubscription`."""

    def __init__(self, client: "AsyncClient", subscription: RunSubscription) -> None:
        super().__init__(client.perform, subscription)
        self._client = client
        self.view = subscription.view
        """The state of the run, as far as it was followed."""
        self.bars = subscription.bars

    catch_up = awaitable(RunSubscription.catch_up)

    @property
    def is_done(self) -> bool:
        """Whether no more updates will come."""
        return self._blocking.is_done

    async def until_done(self, timeout_s: float | None = None) -> AsyncGenerator[RunUpdate, None]:
        """All updates as they arrive, until the end. `timeout_s` None: no time limit.

        Raises:
            WaitTimeout: the time is over.
            NotFound: the run does not exist, or no longer exists.
        """
        try:
            async with aclosing(self._client.listen(lambda _: self._blocking, timeout_s)) as updates:
                async for update in updates:
                    yield update
        except TimeoutError:
            raise _timeout(self.view.run, timeout_s) from None


class AsyncRetryPlan(AsyncWrapper[RetryPlan]):
    """What a retry would do; see `RetryPlan`."""

    def __init__(self, client: "AsyncClient", plan: RetryPlan) -> None:
        super().__init__(client.perform, plan)
        self._client = client
        self.again, self.kept_count, self.doubts = plan.again, plan.kept_count, plan.doubts
        self.note, self.is_same_code, self.other_versions = plan.note, plan.is_same_code, plan.other_versions
        self.notices = plan.notices
        self.document = plan.document

    def __str__(self) -> str:
        return str(self._blocking)

    start = awaitable_run(RetryPlan.start)


def _timeout(run: RunId, timeout_s: float | None) -> WaitTimeout:
    return WaitTimeout(f"run {run} did not end within {timeout_s:g} s; it continues")
