"""A future that makes its condition late is a future like any other."""

import threading
from collections.abc import Callable
from concurrent.futures import CancelledError, InvalidStateError, as_completed, wait

import pytest

from meshflow.core.caller.call_batches import Call, Function
from meshflow.errors import PickleFailed
from meshflow.packing.calls import dump_arguments
from meshflow.session.calls.calls import Calls, gather
from meshflow.session.calls.future import CallFuture

PATIENCE_S = 10.0


def future() -> CallFuture[int]:
    return CallFuture(Call(Function("f", "f"), b""), Calls(list))


def test_condition_is_not_created_without_waiter() -> None:
    one = future()
    one.set_result(1)
    assert (one.done(), one.result(), one.exception(), one.running(), one.cancelled()) == (True, 1, None, False, False)
    two = future()
    two.set_result(2)
    assert two.result() == 2
    assert two._lazy_condition is None


@pytest.mark.parametrize("look", [lambda each: None, lambda each: each.done()], ids=["unseen", "seen"])
def test_result_raises_original_exception(look: Callable[[CallFuture[int]], object]) -> None:
    one = future()
    look(one)
    one.set_exception(KeyError("k"))
    with pytest.raises(KeyError):
        one.result()
    assert isinstance(one.exception(), KeyError)


@pytest.mark.parametrize("look", [lambda each: None, lambda each: each.done()], ids=["unseen", "seen"])
def test_future_can_be_resolved_only_once(look: Callable[[CallFuture[int]], object]) -> None:
    one = future()
    look(one)
    one.set_result(1)
    with pytest.raises(InvalidStateError):
        one.set_result(2)
    with pytest.raises(InvalidStateError):
        one.set_exception(KeyError())
    assert one.result() == 1


def test_repeated_cancel_logs_nothing(caplog: pytest.LogCaptureFixture) -> None:
    one = future()
    assert one.cancel()
    assert one.cancel()
    assert one.abandon()
    assert caplog.messages == []


def test_done_callbacks_run_whether_added_before_or_after_completion() -> None:
    one, called = future(), list[str]()
    one.add_done_callback(lambda _: called.append("before"))
    one.set_result(1)
    one.add_done_callback(lambda _: called.append("after"))
    assert called == ["before", "after"]


def test_cancelled_future_stays_cancelled() -> None:
    one = future()
    assert one.cancel()
    assert one.cancel()
    with pytest.raises(InvalidStateError):
        one.set_result(1)
    with pytest.raises(CancelledError):
        one.result()
    assert one.call.is_cancelled


def test_pickling_pending_future_raises_with_hint() -> None:
    with pytest.raises(PickleFailed, match=r"a future among the arguments .* give its result\(\)"):
        dump_arguments((future(),))
    with pytest.raises(PickleFailed, match=r"argument 1 \(set\) .* send its result\(\)"):
        dump_arguments(({future()},))


def test_repr_shows_future_state() -> None:
    waiting, running, done, failed = (future() for _ in range(4))
    running.call.batch = 1
    done.set_result(1)
    failed.set_exception(KeyError("a"))
    told = [repr(each).partition(": ")[2] for each in (waiting, running, done, failed)]
    assert told == ["waits>", "runs, or is about to>", "returned int>", "raised KeyError>"]


def test_running_future_cannot_be_cancelled() -> None:
    one = future()
    one.call.batch = 1
    assert one.running()
    assert not one.cancel()


def test_future_works_with_stdlib_wait_and_as_completed() -> None:
    some = [future() for _ in range(4)]
    some[0].set_result(0)
    timer = threading.Timer(0.01, _end, (some,))
    timer.start()
    assert {each.result() for each in as_completed(some, PATIENCE_S)} == {0, 1, 2, 3}
    assert not wait(some, PATIENCE_S).not_done


def _end(some: list[CallFuture[int]]) -> None:
    for index, each in enumerate(some):
        if index:
            each.set_result(index)


@pytest.mark.slow
def test_waiter_racing_with_completion_does_not_hang() -> None:
    """Two threads, one that waits and one that ends, begin together, again and again."""
    for number in range(2000):
        one, start, got = future(), threading.Barrier(2), list[int]()

        def get(one: CallFuture[int] = one, start: threading.Barrier = start, got: list[int] = got) -> None:
            start.wait(PATIENCE_S)
            got.append(one.result(PATIENCE_S))

        waiter = threading.Thread(target=get)
        waiter.start()
        start.wait(PATIENCE_S)
        one.set_result(number)
        waiter.join(PATIENCE_S)
        assert got == [number]


def test_falsy_exception_is_raised() -> None:
    """As one that is a collection, and empty."""

    class Problems(Exception):
        def __len__(self) -> int:
            return 0

    problems = Problems()
    failed, looked_at = future(), future()
    looked_at.add_done_callback(lambda _: None)
    for each in (failed, looked_at):
        each.set_exception(problems)
        with pytest.raises(Problems):
            each.result()
    assert gather([failed, looked_at], return_exceptions=True) == [problems, problems]
