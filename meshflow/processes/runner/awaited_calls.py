"""Lets coroutines await calls. They are resumed one at a time in the order of the log, so that `asyncio.wait` and
`as_completed` take the same path in a repeated task."""

import asyncio
import heapq
import threading
from collections.abc import Callable
from contextlib import suppress

from meshflow.errors import MeshflowError
from meshflow.packing.calls import Terminated
from meshflow.processes.runner.ended_calls import EndedCalls

_SETTLING_TURNS = 8
"""The turns of the event loop in which a resumed coroutine can reach its next `await`."""


class EndFuture(asyncio.Future[None]):
    """One await of a call."""

    cancels_call = False

    def cancel(self, msg: object = None) -> bool:
        """`asyncio.run` cancels all remaining awaits after its loop has stopped. Their calls go on."""
        if not self.done():
            self.cancels_call = self.get_loop().is_running()
        return super().cancel(msg)


class AwaitedCalls:
    """The awaited calls of one event loop. `delay_before` is that of `Replay`."""

    def __init__(
        self, ends: EndedCalls, loop: asyncio.AbstractEventLoop, delay_before: Callable[[str], float | None] | None
    ) -> None:
        self._delay_before = delay_before
        self._ends, self._loop = ends, loop
        self._futures: dict[str, list[asyncio.Future[None]]] = {}
        self._ranks: list[int] = []
        """A heap with the ranks of the awaited calls that have one."""
        self._seen_count = 0
        self._is_scheduled = self._is_reading = False

    def ended(self, key: str) -> EndFuture:
        """A future that completes after the call has ended."""
        future = EndFuture(loop=self._loop)
        self._futures.setdefault(key, []).append(future)
        if key in self._ends.ranks:
            heapq.heappush(self._ranks, self._ends.ranks[key])
        self._schedule()
        return future

    def is_awaited(self, key: str) -> bool:
        """Whether a coroutine still waits for the call."""
        return not all(future.done() for future in self._futures.get(key, ()))

    def _schedule(self) -> None:
        if self._futures and not self._is_scheduled:
            self._is_scheduled = True
            self._settle(_SETTLING_TURNS)

    def _settle(self, turns: int) -> None:
        if turns:
            self._loop.call_soon(self._settle, turns - 1)
        else:
            self._is_scheduled = False
            self._resume_first()

    def _resume_first(self) -> None:
        ends, count = self._ends, self._ends.count
        for rank in range(self._seen_count, seen_count := len(ends.order)):
            heapq.heappush(self._ranks, rank)
        self._seen_count = seen_count
        while self._ranks and ends.order[self._ranks[0]] not in self._futures:
            heapq.heappop(self._ranks)
        key = ends.order[self._ranks[0]] if self._ranks else ""
        delay_s = None
        if self._delay_before is not None and (self.is_awaited(key) if key else self._futures):
            delay_s = self._delay_before(key)
        if delay_s is not None:
            self._is_scheduled = True
            self._loop.call_later(delay_s, self._settle, _SETTLING_TURNS)
        elif key in ends.by_key:
            self._resume(key)
            self._schedule()
        elif self._futures and not self._is_reading:
            self._is_reading = True
            threading.Thread(target=self._read, args=(count,), name="meshflow-calls", daemon=True).start()

    def _resume(self, key: str) -> None:
        for future in self._futures.pop(key):
            if not future.done():
                future.set_result(None)

    def _read(self, count: int) -> None:
        is_connected = False
        with suppress(MeshflowError, Terminated):
            self._ends.await_more(count)
            is_connected = True
        with suppress(RuntimeError):  # The loop is closed.
            self._loop.call_soon_threadsafe(self._on_read, is_connected)

    def _on_read(self, is_connected: bool) -> None:
        self._is_reading = False
        for key in () if is_connected else [*self._futures]:
            self._resume(key)  # Reading the result raises the error.
        self._schedule()
