"""Futures of an event loop, with a fake sender of calls."""

import asyncio
import gc
import weakref
from collections.abc import Awaitable, Callable, Sequence
from typing import Any

import pytest

from meshflow.core.caller.call_batches import Call
from meshflow.session.calls.async_calls import AsyncCalls, AsyncCallScope, AsyncFuture, as_completed, gather
from meshflow.session.calls.calls import CallOptions
from meshflow.session.connection import call_results


class FakeSender:
    """Keeps what it is handed."""

    def __init__(self) -> None:
        self.made: list[Sequence[Call]] = []
        self.ended: list[Call] = []
        self.is_closed = False

    def send(self, calls: Sequence[Call], code: bytes) -> None:
        self.made.append(calls)
        if self.is_closed:
            self.close()

    def cancel(self, calls: Sequence[Call]) -> None:
        self.ended += calls

    def close(self) -> None:
        self.is_closed = True
        for calls in self.made:
            for call in calls:
                settle(call, RuntimeError("closed"))

    @property
    def calls(self) -> list[Call]:
        return [call for calls in self.made for call in calls]


def settle(call: Call, outcome: Any) -> None:
    call_results.settle(call, not isinstance(outcome, BaseException), outcome)


Act = Callable[[AsyncCallScope, FakeSender], Awaitable[None]]


def run(act: Act) -> list[dict[str, Any]]:
    """What asyncio complains of in the end."""
    complaints: list[dict[str, Any]] = []

    async def main() -> None:
        loop = asyncio.get_running_loop()
        loop.set_exception_handler(lambda _, context: complaints.append(context))
        sender = FakeSender()
        calls = AsyncCalls(sender)
        await act(AsyncCallScope(calls, CallOptions()), sender)
        calls.close()
        await asyncio.sleep(0)

    asyncio.run(main())
    return complaints


def test_first_call_is_sent_at_once_and_rest_of_loop_iteration_is_batched() -> None:
    async def act(scope: AsyncCallScope, sender: FakeSender) -> None:
        futures = [scope.submit(abs, number) for number in range(300)]
        assert [len(calls) for calls in sender.made] == [1, 128, 128]
        await asyncio.sleep(0)
        assert [len(calls) for calls in sender.made] == [1, 128, 128, 43]
        scope.submit(abs, 1)
        assert len(sender.made) == 5
        for number, call in enumerate(sender.calls):
            settle(call, number)
        assert await gather(futures) == list(range(300))

    assert run(act) == []


def test_batches_hold_one_function_and_keep_order() -> None:
    async def act(scope: AsyncCallScope, sender: FakeSender) -> None:
        for function in (abs, abs, abs, len, len, abs):
            scope.submit(function, ())  # type: ignore[arg-type]
        await asyncio.sleep(0)
        names = [[call.function.name for call in calls] for calls in sender.made]
        assert names == [["abs"], ["abs", "abs"], ["len", "len"], ["abs"]]

    run(act)


def test_call_becoming_ready_during_close_fails_as_closed() -> None:
    async def act(scope: AsyncCallScope, sender: FakeSender) -> None:
        argument = asyncio.get_running_loop().create_future()
        future = scope.submit(abs, argument)
        loop, close = asyncio.get_running_loop(), sender.close

        def close_slowly() -> None:
            sender.close = close  # type: ignore[method-assign]
            close()
            loop.call_soon_threadsafe(argument.set_result, 1)
            asyncio.run_coroutine_threadsafe(asyncio.wait([future]), loop).result()

        sender.close = close_slowly  # type: ignore[method-assign]
        await asyncio.to_thread(scope._calls.close)
        assert str(future.exception()) == "closed"

    assert run(act) == []


def test_submit_on_closed_client_raises_and_pending_calls_fail() -> None:
    async def act(scope: AsyncCallScope, sender: FakeSender) -> None:
        first, second = scope.submit(abs, 1), scope.submit(abs, 2)
        scope._calls.close()
        with pytest.raises(RuntimeError, match="closed"):
            scope.submit(abs, 3)
        for future in (first, second):
            with pytest.raises(RuntimeError, match="closed"):
                await future

    assert run(act) == []


def test_gather_raises_first_error_at_once_without_logging_later_ones() -> None:
    async def act(scope: AsyncCallScope, sender: FakeSender) -> None:
        long, bad, worse = (scope.submit(abs, number) for number in range(3))
        gathering = asyncio.ensure_future(gather([long, bad, worse]))
        await asyncio.sleep(0)
        settle(sender.calls[1], ValueError("bad"))
        with pytest.raises(ValueError, match=r"bad\ngathered at index 1 of 3 calls: abs\(1\)$"):
            await gathering
        assert not long.done()
        settle(sender.calls[2], ValueError("worse"))
        settle(sender.calls[0], 7)
        assert await long == 7

    assert run(act) == []


def test_gather_of_failed_futures_raises_first_without_logging_others() -> None:
    async def act(scope: AsyncCallScope, sender: FakeSender) -> None:
        futures = [scope.submit(abs, number) for number in range(3)]
        await asyncio.sleep(0)
        for number, call in enumerate(sender.calls):
            settle(call, ValueError(number))
        await asyncio.wait(futures)
        with pytest.raises(ValueError, match="0"):
            await gather(futures)
        futures.clear()
        gc.collect()  # Then asyncio complains.

    assert run(act) == []


def test_gather_with_return_exceptions_returns_errors_in_place() -> None:
    async def act(scope: AsyncCallScope, sender: FakeSender) -> None:
        futures = [scope.submit(abs, number) for number in range(3)]
        gathering = asyncio.ensure_future(gather([*futures, futures[0]], return_exceptions=True))
        await asyncio.sleep(0)
        error = ValueError("bad")
        futures[2].cancel()
        settle(sender.calls[1], error)
        settle(sender.calls[0], 5)
        found = await gathering
        assert found[:2] == [5, error]
        assert isinstance(found[2], asyncio.CancelledError)
        assert found[3] == 5

    assert run(act) == []


def test_cancelled_future_cancels_gather_but_not_other_futures() -> None:
    async def act(scope: AsyncCallScope, sender: FakeSender) -> None:
        first, second = (scope.submit(abs, number) for number in range(2))
        gathering = asyncio.ensure_future(gather([first, second]))
        await asyncio.sleep(0)
        first.cancel()
        with pytest.raises(asyncio.CancelledError):
            await gathering
        assert (len(sender.ended), second.done()) == (1, False)

    assert run(act) == []


def test_other_awaitables_are_gathered_too() -> None:
    async def act(scope: AsyncCallScope, sender: FakeSender) -> None:
        future = scope.submit(abs, 1)
        settle(sender.calls[0], 1)
        assert await gather([future, asyncio.sleep(0, 2)]) == [1, 2]
        assert await gather([]) == []
        assert await gather(future) == 1
        assert await gather({"a": future, "b": [future, 3]}) == {"a": 1, "b": [1, 3]}

    assert run(act) == []


def test_as_completed_yields_finished_futures_first_then_in_completion_order() -> None:
    async def act(scope: AsyncCallScope, sender: FakeSender) -> None:
        futures: list[AsyncFuture[int]] = [scope.submit(abs, number) for number in range(4)]
        await asyncio.sleep(0)
        settle(sender.calls[2], 2)
        await futures[2]
        told: list[AsyncFuture[int]] = []
        async for future in as_completed(futures):
            told.append(future)
            if len(told) == 1:
                settle(sender.calls[3], 3)
            if len(told) == 2:
                futures[0].cancel()
                settle(sender.calls[1], 1)
        assert told == [futures[2], futures[3], futures[0], futures[1]]
        with pytest.raises(TimeoutError):
            await anext(as_completed([scope.submit(abs, 5)], 0.0))

    assert run(act) == []


def test_a_result_is_released_with_its_future_without_the_garbage_collector() -> None:
    async def act(scope: AsyncCallScope, sender: FakeSender) -> None:
        future, result = scope.submit(abs, 1), {1}
        reference = weakref.ref(result)
        settle(sender.calls[0], result)
        await gather([future])
        del future, result
        assert reference() is None

    gc.disable()
    try:
        run(act)
    finally:
        gc.enable()


def test_a_dependent_call_is_sent_without_a_turn_of_the_loop() -> None:
    async def act(scope: AsyncCallScope, sender: FakeSender) -> None:
        first = scope.submit(abs, 1)
        scope.submit(abs, first)
        settle(sender.calls[0], 1)
        assert (len(sender.calls), first.done()) == (2, False)

    assert run(act) == []


def test_an_error_that_a_dependent_call_passes_on_causes_no_warning() -> None:
    async def act(scope: AsyncCallScope, sender: FakeSender) -> None:
        last = scope.submit(abs, scope.submit(abs, 1))
        settle(sender.calls[0], ValueError("cold"))
        await asyncio.wait([last])
        assert str(last.exception()) == "cold"
        gc.collect()

    assert run(act) == []


def test_cancelling_a_map_ends_the_calls_that_it_has_sent() -> None:
    async def act(scope: AsyncCallScope, sender: FakeSender) -> None:
        mapping = asyncio.ensure_future(scope.map(abs, range(10**9)))
        await asyncio.sleep(0)
        mapping.cancel()
        await asyncio.wait([mapping])
        assert sender.ended == sender.calls != []

    assert run(act) == []
