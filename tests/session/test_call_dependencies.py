"""Calls whose arguments are futures: when they are handed over, and with what."""

import random
import threading
from collections import deque
from collections.abc import Sequence
from concurrent import futures
from dataclasses import fields
from pathlib import Path
from typing import Any, NamedTuple

import pytest

from meshflow import executor
from meshflow.core.caller.call_batches import Call
from meshflow.errors import PickleFailed
from meshflow.models.job_needs import NeedOptions
from meshflow.pickling.buffers import load
from meshflow.session.calls.calls import CallOptions, Calls, Options, as_completed, gather
from meshflow.session.connection.call_results import CallFailed, settle


class Point(NamedTuple):
    x: object
    y: object


class FakeSender:
    """Keeps the calls that it is to make."""

    def __init__(self) -> None:
        self.made: list[Call] = []

    def send(self, calls: Sequence[Call], code: bytes) -> None:
        self.made += calls

    def cancel(self, calls: Sequence[Call]) -> None:
        for call in calls:
            outcome: Any = call.mark
            outcome.abandon()

    def close(self) -> None:
        for call in self.made:
            settle(call, False, CallFailed("closed"))

    def arguments(self) -> list[Any]:
        """Of the calls that were handed over since the last time."""
        made, self.made = self.made, []
        return [load(call.data) for call in made]  # type: ignore[arg-type]


@pytest.fixture
def sender() -> FakeSender:
    return FakeSender()


@pytest.fixture
def calls(sender: FakeSender) -> Calls:
    return Calls(lambda: sender)


def submit(calls: Calls, *arguments: Any, **keywords: Any) -> futures.Future[Any]:
    return calls.submit(CallOptions(), print, arguments, keywords)


def test_call_is_sent_once_all_nested_futures_resolve(calls: Calls, sender: FakeSender) -> None:
    one, two = futures.Future[int](), futures.Future[int]()
    submit(calls, one, [two, (3, {"key": one})], Point(two, 4), last=two)
    one.set_result(1)
    assert sender.arguments() == []
    two.set_result(2)
    assert sender.arguments() == [((1, [2, (3, {"key": 1})], Point(2, 4)), {"last": 2})]


def test_mutating_argument_after_submit_has_no_effect(calls: Calls, sender: FakeSender) -> None:
    late, values = futures.Future[int](), [1, 2]
    submit(calls, values, late)
    values.append(3)
    late.set_result(0)
    assert sender.arguments() == [(([1, 2], 0), None)]


def test_each_map_row_waits_only_for_its_own_futures(calls: Calls, sender: FakeSender) -> None:
    late = futures.Future[int]()
    made = calls.map(CallOptions(), print, [(1,), (late,), (3,)])
    assert sender.arguments() == [((1,), None), ((3,), None)]
    late.set_result(2)
    assert sender.arguments() == [((2,), None)]
    assert len(made) == 3


@pytest.mark.slow
def test_error_propagates_immediately_through_long_chain_of_calls(calls: Calls, sender: FakeSender) -> None:
    first = futures.Future[int]()
    last = first
    for _ in range(3000):
        last = submit(calls, last, futures.Future())
    first.set_exception(KeyError("first"))
    with pytest.raises(KeyError, match="first"):
        last.result(0)
    assert sender.made == []


def test_cancellation_propagates_to_dependent_calls(calls: Calls) -> None:
    first = futures.Future[int]()
    second = submit(calls, first)
    third = submit(calls, second)
    assert second.cancel()
    assert third.cancelled()
    first.set_result(1)


def test_a_call_that_waits_fails_when_its_client_is_closed(calls: Calls) -> None:
    waiting = submit(calls, futures.Future())
    of_a_call = submit(calls, submit(calls, 1))
    calls.close()
    for future in (waiting, of_a_call):
        with pytest.raises(CallFailed, match="closed"):
            future.result(0)


def test_unpicklable_future_result_fails_dependent_call(calls: Calls) -> None:
    late = futures.Future[Any]()
    waiting = submit(calls, late)
    late.set_result(threading.Lock())
    with pytest.raises(PickleFailed, match="argument 1"):
        waiting.result(0)


def test_unpicklable_argument_next_to_future_raises_at_submit(calls: Calls) -> None:
    with pytest.raises(PickleFailed, match=r"argument 2 \(lock\)"):
        submit(calls, futures.Future(), threading.Lock())


def test_gather_replaces_futures_with_results_in_nested_structure() -> None:
    one, two, failed = futures.Future[Any](), futures.Future[Any](), futures.Future[Any]()
    one.set_result(1)
    two.set_result([2])
    failed.set_exception(problem := ValueError("no"))
    assert gather(one) == 1
    assert gather({"a": one, "b": [two, {"c": one}], "d": 4}) == {"a": 1, "b": [[2], {"c": 1}], "d": 4}
    assert gather(each for each in [(one, two), one]) == [(1, [2]), 1]
    assert gather({"a": failed}, return_exceptions=True) == {"a": problem}
    assert gather({}) == {}
    with pytest.raises(ValueError, match="no"):
        gather([[one], [failed]])


class Interrupted(futures.Future[int]):
    def result(self, timeout: float | None = None) -> int:
        raise KeyboardInterrupt


def test_interrupting_gather_cancels_calls(calls: Calls) -> None:
    made = [submit(calls, 1), submit(calls, futures.Future())]
    with pytest.raises(KeyboardInterrupt):
        gather([Interrupted(), *made])
    assert [future.cancelled() for future in made] == [True, True]


def test_interrupting_result_iterator_cancels_calls(calls: Calls) -> None:
    done = futures.Future[int]()
    done.set_result(1)
    for give in (as_completed, lambda made: executor._in_order(deque(made), None)):
        made = [submit(calls, 1), submit(calls, futures.Future())]
        given = give([done, *made])
        next(given)
        with pytest.raises(KeyboardInterrupt):
            given.throw(KeyboardInterrupt)
        assert [future.cancelled() for future in made] == [True, True]


def test_typed_options_match_call_options_fields() -> None:
    *plain, last, _home, _environment, _explicit, retry_on, batch_size = [field.name for field in fields(CallOptions)]
    typed = [*NeedOptions.__annotations__, *plain, retry_on, batch_size]
    assert (list(Options.__annotations__), last) == (typed, "resources")


@pytest.mark.parametrize(
    ("arguments", "keywords", "shown"),
    [
        (("S41", 8.05), {}, "S41, 8.05"),
        ((Path("scans/a.h5"),), {"token": "secret"}, "scans/a.h5, token=***"),
        ((Point(1, 2),), {}, "..."),
        (("x" * 5000,), {}, "..."),
    ],
)
@pytest.mark.parametrize("seed", [1, None])
def test_error_of_gather_names_its_call(calls: Calls, sender: FakeSender, arguments, keywords, shown, seed) -> None:
    random.seed(seed)
    good, bad = submit(calls, 1), submit(calls, *arguments, **keywords)
    settle(sender.made[0], True, 1)
    settle(sender.made[1], False, ValueError("no peak"))
    for awaited, place in (([good, bad], "1 of 2"), ([good, good, bad], "2 of 3")):
        with pytest.raises(ValueError, match="no peak") as raised:
            gather(awaited)
        assert raised.value.__notes__ == [f"gathered at index {place} calls: {bad.call.function.name}({shown})"]


def test_error_of_gather_names_its_key_in_a_dictionary(calls: Calls, sender: FakeSender) -> None:
    good, bad = submit(calls, 1), submit(calls, 2)
    settle(sender.made[0], True, 1)
    settle(sender.made[1], False, ValueError("no peak"))
    with pytest.raises(ValueError, match=r"no peak\ngathered at index 1 of 2 calls, at \[S41\]\[1\]: "):
        gather({"S40": [], "S41": [good, bad]})


def test_error_names_the_call_from_which_it_was_passed_on(calls: Calls, sender: FakeSender) -> None:
    bad = submit(calls, "S41")
    last = submit(calls, submit(calls, [bad]))
    settle(sender.made[0], False, ValueError("no peak"))
    with pytest.raises(ValueError, match="no peak") as raised:
        gather([last])
    assert raised.value.__notes__ == [f"raised by {bad.call.function.name}(S41), on which other calls depend"]


def test_gather_raises_the_stop_iteration_of_a_call(calls: Calls, sender: FakeSender) -> None:
    good, bad = submit(calls, 1), submit(calls, 2)
    settle(sender.made[0], True, 1)
    settle(sender.made[1], False, StopIteration())
    with pytest.raises(StopIteration):
        gather([good, bad])
    with pytest.raises(StopIteration) as raised:
        gather([bad])
    assert not raised.value.__notes__


def test_gather_names_the_call_whose_exit_ends_the_program(calls: Calls, sender: FakeSender, caplog) -> None:
    good, bad = submit(calls, 1), submit(calls, 2)
    settle(sender.made[0], True, 1)
    settle(sender.made[1], False, SystemExit(0))
    with pytest.raises(SystemExit):
        gather([good, bad])
    assert "the call at index 1 of 2 has called sys.exit(0)" in caplog.text
