"""One workflow run, for programs that run in an event loop. It is built on `RunHandle`."""

import asyncio
from collections.abc import AsyncGenerator, AsyncIterator, Mapping, Sequence
from contextlib import aclosing
from functools import partial
from typing import TYPE_CHECKING, Any

from meshflow.ids import RunId
from meshflow.protocol.records import RunRecord, State
from meshflow.queue.models import JobEvent
from meshflow.session.runs.handle import RunHandle
from meshflow.views.follower import RunUpdate
from meshflow.views.output import Line
from meshflow.views.references import WaitTimeout
from meshflow.views.run import RunView

if TYPE_CHECKING:
    from meshflow.client.async_client import AsyncClient
    from meshflow.session.runs.results import RunFile


class AsyncRunHandle:
    """One workflow run; see `RunHandle`."""

    def __init__(self, client: "AsyncClient", handle: RunHandle) -> None:
        self._client = client
        self._handle = handle

    def __repr__(self) -> str:
        return f"<{type(self).__name__} {self.id} of {self.name!r}>"

    def _ipython_display_(self) -> None:
        """In a notebook: the progress of the run, which is updated in place until its end."""
        from meshflow.session.runs.notebook import show_run

        show_run(self._handle, type(self).__name__)

    @property
    def id(self) -> RunId:
        """The run id: 24 hex digits."""
        return self._handle.id

    @property
    def name(self) -> str:
        """The name of the workflow."""
        return self._handle.name

    async def record(self) -> RunRecord:
        """The current record of the run in the store. It may be slightly older than the run itself."""
        return await self._client.perform(lambda: self._handle.record)

    async def state(self) -> State:
        """The state of the run now."""
        return (await self.record()).state

    async def reason(self) -> str:
        """The reason for the state of the run; empty if none is needed."""
        return (await self.record()).reason

    async def view(self) -> RunView:
        """The current state of the run from its logs, with its dag runs and tasks."""
        return await self._client.perform(self._handle.view)

    async def wait(self, timeout_s: float | None = None) -> State:
        """Wait for the end of the run, and return its final state. None: no time limit.

        Raises:
            WaitTimeout: the time is over; the run continues.
        """
        try:
            async with asyncio.timeout(timeout_s):
                record = await self._client.ended(self.id)
        except TimeoutError:
            raise WaitTimeout(f"run {self.id} did not end within {timeout_s:g} s; it continues") from None
        return record.state

    async def result(self, task: str | None = None, dag: str | None = None) -> Any:
        """The result of a task that has ended, or of the run; as `RunHandle.result`."""
        if task is None:
            await self.wait()
        return await self._client.perform(partial(self._handle.result, task, dag))

    async def files(self) -> "list[RunFile]":
        """The files that the completed steps of the run have made; as `RunHandle.files`."""
        return await self._client.perform(self._handle.files)

    async def results(self, timeout_s: float | None = None, *, return_exceptions: bool = False) -> list[Any]:
        """The results of all calls, for a run that `map_durable` has started; as `RunHandle.results`."""
        await self.wait(timeout_s)
        return await self._client.perform(partial(self._handle.results, return_exceptions=return_exceptions))

    async def events(self, *, follow: bool = True) -> AsyncIterator[JobEvent]:
        """The events of the run and its jobs, from the beginning. With `follow`, until the run ends."""
        if not follow:
            for event in await self._client.perform(lambda: list(self._handle.events(follow=False))):
                yield event
            return
        async with aclosing(self._followed(with_output=False)) as told:
            async for news in told:
                if isinstance(news, JobEvent):
                    yield news

    async def logs(
        self, *, follow: bool = False, task: str | None = None, attempt: int | None = None
    ) -> AsyncIterator[Line]:
        """The output of the tasks, line by line; as `RunHandle.logs`."""
        if not follow:
            for line in await self._client.perform(lambda: list(self._handle.logs(task=task, attempt=attempt))):
                yield line
            return
        async with aclosing(self._followed(with_output=True)) as told:
            async for news in told:
                if isinstance(news, Line) and news.is_of(task, attempt):
                    yield news

    def _followed(self, *, with_output: bool) -> AsyncGenerator[RunUpdate, None]:
        return self._client.listen(lambda mesh: self._handle.follow(with_output=with_output, mesh=mesh))

    async def stop(self, reason: str = "") -> bool:
        """End the run gently; as `RunHandle.stop`."""
        return await self._client.perform(partial(self._handle.stop, reason))

    async def cancel(self, reason: str = "") -> bool:
        """End the run at once; as `RunHandle.cancel`."""
        return await self._client.perform(partial(self._handle.cancel, reason))

    async def pause(self) -> bool:
        """Start no further task; as `RunHandle.pause`."""
        return await self._client.perform(self._handle.pause)

    async def resume(self) -> bool:
        """Let a paused run continue; as `RunHandle.resume`."""
        return await self._client.perform(self._handle.resume)

    async def retry(
        self,
        arguments: Mapping[str, Any] | None = None,
        *,
        same_code: bool = False,
        rerun_at_most_once: bool = False,
        again: str | Sequence[str] = (),
    ) -> "AsyncRunHandle":
        """Run incomplete and changed tasks again, as a new run; as `RunHandle.retry`."""
        retry = partial(
            self._handle.retry, arguments, same_code=same_code, rerun_at_most_once=rerun_at_most_once, again=again
        )
        return AsyncRunHandle(self._client, await self._client.perform(retry))
