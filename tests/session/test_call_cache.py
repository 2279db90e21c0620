"""Results of calls that are kept: which calls are made, what is found, and what happens without a store."""

import threading
import time
from collections.abc import Iterator, Sequence
from contextlib import closing
from typing import Any

import pytest

from meshflow.core.caller.call_batches import Call
from meshflow.core.upkeep.result_generations import PERIOD_S, generation, lookup_requests, save_requests
from meshflow.pickling import buffers
from meshflow.pickling.pickler import dumps
from meshflow.protocol.requests import PutBlob
from meshflow.session.calls.calls import CallOptions, Calls, CallScope, PreparedFunction
from meshflow.session.connection.call_cache import MAX_BYTES, CallCache, KeyedCall
from tests.client.asked_store import AskedStore

MAGNITUDE: Any = abs
"""The function that is called, of which types say nothing: the results here are in lists."""


class FakeSender(AskedStore):
    """Looks for calls in the store at once, unless that `is_silent`, and makes the others by itself."""

    def __init__(self) -> None:
        super().__init__()
        self.made: list[tuple[object, ...]] = []
        self.function: Any = abs
        self.cache = CallCache(self.asks, self.call)
        self.is_silent = False

    def send(self, calls: Sequence[Call], code: bytes) -> None:
        if isinstance(calls[0], KeyedCall):
            self.cache.add(calls, code)
            self.turn()
        else:
            self.call(calls, code)

    def turn(self) -> None:
        while self.cache.is_due:
            self.cache.flush(self.now)
            if self.is_silent:
                self.flush_requests()
            else:
                self.answer()

    def call(self, calls: Sequence[Call], code: bytes) -> None:
        for call in calls:
            data = call.data
            future: Any = call.mark
            assert isinstance(data, bytes)
            arguments, _ = buffers.load(data)
            self.made.append(arguments)
            try:
                future.set_result([self.function(*arguments)])
            except ValueError as problem:
                future.set_exception(problem)

    def cancel(self, calls: Sequence[Call]) -> None:
        raise AssertionError("nothing is ended here")

    def close(self) -> None:
        pass


def key_of_magnitude(number: int) -> str:
    """What names the result of that call."""
    call = PreparedFunction(CallOptions(cache=True), MAGNITUDE).call((number,))
    assert isinstance(call, KeyedCall)
    return call.key


@pytest.fixture
def sender() -> FakeSender:
    return FakeSender()


@pytest.fixture
def scope(sender: FakeSender) -> Iterator[CallScope]:
    with closing(Calls(lambda: sender)) as calls:
        yield CallScope(calls, CallOptions(cache=True))


def test_repeated_call_is_served_from_cache(scope: CallScope, sender: FakeSender) -> None:
    first = scope.map(MAGNITUDE, [-1, -2])
    again = scope.map(MAGNITUDE, [-2, -3, -1])
    assert [future.result() for future in first] == [[1], [2]]
    assert [future.result() for future in again] == [[2], [3], [1]]
    assert [future.is_cached for future in [*first, *again]] == [False, False, True, False, True]
    assert sender.made == [(-1,), (-2,), (-3,)]


def test_cache_is_shared_between_clients(sender: FakeSender) -> None:
    for is_cached in (False, True):
        with closing(Calls(lambda: sender)) as calls:
            future = CallScope(calls, CallOptions(cache=True)).submit(MAGNITUDE, -5)
            assert (future.result(), future.is_cached, future.done()) == ([5], is_cached, True)


def test_cache_is_neither_read_nor_written_when_disabled(scope: CallScope, sender: FakeSender) -> None:
    plain = scope.options(cache=False)
    for each in (plain, scope, plain):
        each.submit(MAGNITUDE, -1).result()
    assert len(sender.made) == 3


def test_failed_call_is_not_cached(scope: CallScope, sender: FakeSender) -> None:
    def fail(_: object) -> int:
        raise ValueError("broken")

    sender.function = fail
    for _ in range(2):
        with pytest.raises(ValueError, match="broken"):
            scope.submit(MAGNITUDE, -1).result()
    assert len(sender.made) == 2


def test_mutating_result_does_not_change_cached_value(scope: CallScope) -> None:
    first = scope.submit(MAGNITUDE, -1)
    first.result().append(99)
    assert scope.submit(MAGNITUDE, -1).result() == [1]


def test_unpicklable_result_is_not_cached(scope: CallScope, sender: FakeSender) -> None:
    sender.function = lambda _: threading.Lock()
    for _ in range(2):
        future = scope.submit(MAGNITUDE, -1)
        assert len(future.result()) == 1
        assert not future.is_cached


def test_result_over_message_limit_is_cached_in_parts(scope: CallScope, sender: FakeSender) -> None:
    sender.function = lambda _: b"x" * (MAX_BYTES + 1)
    for is_cached in (False, True):
        future = scope.submit(MAGNITUDE, -1)
        assert (future.result(), future.is_cached) == ([b"x" * (MAX_BYTES + 1)], is_cached)


def test_large_result_is_returned_even_if_store_rejects_it(scope: CallScope, sender: FakeSender) -> None:
    sender.function = lambda _: bytes(MAX_BYTES + 1)
    sender.refuse = lambda ask: "away" if isinstance(ask.requests[0], PutBlob) else ""
    for _ in range(2):
        future = scope.submit(MAGNITUDE, -1)
        assert (future.result(), future.is_cached) == ([bytes(MAX_BYTES + 1)], False)


def test_call_without_computable_cache_key_is_executed(scope: CallScope) -> None:
    class Odd:
        def __reduce__(self) -> tuple[object, ...]:
            if threading.current_thread() is threading.main_thread() and self.count:
                raise ValueError("not now")
            return (int, ())

        count = 0

    assert scope.submit(MAGNITUDE, Odd()).result() == [0]


def test_corrupt_cache_entry_is_recomputed(scope: CallScope, sender: FakeSender) -> None:
    key = key_of_magnitude(-1)
    sender.store.perform(save_requests(key, b"nonsense", time.time()))
    assert scope.submit(MAGNITUDE, -1).result() == [1]
    assert len(sender.made) == 1


def test_cache_hit_renews_entry_for_another_period(scope: CallScope, sender: FakeSender) -> None:
    key = key_of_magnitude(-1)
    now = time.time()
    sender.store.perform([PutBlob(generation(now - PERIOD_S), key, dumps("before"))])
    assert scope.submit(MAGNITUDE, -1).result() == "before"
    scope.submit(MAGNITUDE, -2).result()
    assert sender.store.perform(lookup_requests(key, now))[0] == dumps("before")


def test_unresponsive_store_is_bypassed_after_one_timeout(scope: CallScope, sender: FakeSender) -> None:
    sender.is_silent = True
    first = scope.submit(MAGNITUDE, -1)
    assert not first.done()
    while not sender.asks.is_idle:
        sender.now = sender.asks.deadline()
        sender.flush_requests()
    assert first.result(0) == [1]
    assert scope.submit(MAGNITUDE, -1).result(0) == [1]
    assert len(sender.made) == 2


def test_cache_writes_are_split_by_message_size_and_backlog_is_bounded(
    scope: CallScope, sender: FakeSender, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("meshflow.session.connection.call_cache._WAITING_BYTES", 25_000)
    sender.cache = CallCache(sender.asks, sender.call, 10_000)
    sender.function = lambda number: bytes(4000)
    scope.map(MAGNITUDE, range(10))
    kept = [ask for ask in sender.asked if any(isinstance(each, PutBlob) for each in ask.requests)]
    assert [len(ask.requests) // 2 for ask in kept] == [2, 2, 2]
    assert not sender.cache.is_saving


def test_calls_with_pending_cache_lookup_complete_on_close(
    scope: CallScope, sender: FakeSender, monkeypatch: pytest.MonkeyPatch
) -> None:
    sender.is_silent = True
    asked = scope.submit(MAGNITUDE, -1)
    monkeypatch.setattr(sender, "turn", lambda: None)
    not_asked = scope.submit(MAGNITUDE, -2)
    sender.cache.close()
    sender.asks.close(sender.now)
    assert (asked.result(0), not_asked.result(0)) == ([1], [2])
