"""The thread of a program that calls, without any node: every future is settled, whatever happens."""

import logging
import os
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import CancelledError, Future
from random import Random
from typing import Any

import pytest

from meshflow.core.caller.call_batches import Call, Function
from meshflow.core.caller.lease_supply import SendCalls
from meshflow.core.caller.outcomes import CallResults
from meshflow.ids import RunId, new_node_id
from meshflow.network.limits import TransportSettings
from meshflow.network.mesh_key import make_key
from meshflow.packing.calls import Callee, dump_arguments, dump_function
from meshflow.protocol.requests import WriteOutput
from meshflow.session.calls.calls import Calls
from meshflow.session.calls.future import CallFuture
from meshflow.session.connection import loop
from meshflow.session.connection.call_results import CallFailed
from meshflow.session.connection.loop import ClientLoop
from meshflow.session.connection.route import Route
from tests.patience import PATIENCE_S

ABS = Function("abs", "abs")


def call(number: int = 1) -> tuple[Call, CallFuture[Any]]:
    made = Call(ABS, dump_arguments((number,)))
    future: CallFuture[Any] = CallFuture(made, Calls(list))
    made.mark = future
    return made, future


def no_seeds() -> list[str]:
    return []


@pytest.fixture
def start() -> Iterator[Callable[..., ClientLoop]]:
    """Starts a thread; all are closed after the test."""
    started: list[ClientLoop] = []

    def begin(seeds: Callable[[], list[str]] = no_seeds) -> ClientLoop:
        key = make_key()
        me = new_node_id(Random(os.urandom(8)))  # Its door has a name that others on this host must not have.
        started.append(ClientLoop(me, Route(seeds, lambda: [key]), [], TransportSettings()))
        return started[-1]

    yield begin
    for thread in started:
        thread.close()


def test_calls_that_wait_fail_when_the_client_is_closed(start: Callable[..., ClientLoop]) -> None:
    thread = start()
    made, future = call()
    thread.send([made], b"")
    thread.close()
    with pytest.raises(CallFailed, match="was closed"):
        future.result(PATIENCE_S)


def test_calls_after_close_fail_immediately(start: Callable[..., ClientLoop]) -> None:
    thread = start()
    thread.close()
    made, future = call()
    thread.send([made], b"")
    with pytest.raises(CallFailed, match="was closed"):
        future.result(0.0)
    thread.cancel([made])
    thread.close()


def test_run_waiter_fails_on_client_close_but_not_at_interpreter_exit(
    start: Callable[..., ClientLoop], monkeypatch: pytest.MonkeyPatch
) -> None:
    """A thread that is told would complain on stderr."""
    thread = start()
    told = thread.wait(RunId("0" * 24))
    thread.close()
    with pytest.raises(RuntimeError, match="was closed"):
        told.result(0.0)
    thread = start()
    untold = thread.wait(RunId("0" * 24))
    monkeypatch.setattr(threading.main_thread(), "is_alive", lambda: False)
    thread.close()
    assert not untold.done()


def test_calls_that_wait_are_cancelled(start: Callable[..., ClientLoop]) -> None:
    thread = start()
    made, future = call()
    thread.send([made], b"")
    thread.cancel([made])
    thread.cancel([made])
    with pytest.raises(CancelledError):
        future.result(PATIENCE_S)
    assert future.cancelled()


def test_the_client_may_be_closed_by_the_callback_of_a_future(start: Callable[..., ClientLoop]) -> None:
    thread = start()
    made, future = call()
    told: Future[None] = Future()

    def close(_: object) -> None:
        thread.close()
        told.set_result(None)

    future.add_done_callback(close)
    thread.send([made], b"")
    thread.cancel([made])
    told.result(PATIENCE_S)
    thread._thread.join(PATIENCE_S)
    assert not thread._thread.is_alive()


def test_resubmitting_from_callback_during_shutdown_is_rejected(start: Callable[..., ClientLoop]) -> None:
    """Such as one that submits anew what has failed: it would be called for that, too, and so on."""
    thread = start()
    made, future = call()
    refused: Future[None] = Future()

    def again(_: object) -> None:
        thread.cancel([made])
        with pytest.raises(RuntimeError, match="no further calls"):
            thread.send([call()[0]], b"")
        refused.set_result(None)

    future.add_done_callback(again)
    thread.send([made], b"")
    thread._stop(PATIENCE_S)
    refused.result(0.0)


@pytest.mark.filterwarnings("ignore::pytest.PytestUnhandledThreadExceptionWarning")
def test_if_the_thread_fails_no_call_hangs(start: Callable[..., ClientLoop], monkeypatch: pytest.MonkeyPatch) -> None:
    thread = start()
    monkeypatch.setattr(thread._caller, "flush", lambda now: 1 / 0)
    made, future = call()
    thread.send([made], b"")
    with pytest.raises(CallFailed):
        future.result(PATIENCE_S)
    late, too_late = call()
    thread._thread.join(PATIENCE_S)
    thread.send([late], b"")
    with pytest.raises(CallFailed):
        too_late.result(0.0)


@pytest.mark.slow
def test_unreachable_mesh_is_logged_once(
    start: Callable[..., ClientLoop], caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(loop, "_WARN_AFTER", 2)
    monkeypatch.setattr(loop, "_STATUS_S", 0.01)
    asked = threading.Semaphore(0)

    def seeds() -> list[str]:
        asked.release()
        return ["127.0.0.1:1"]

    with caplog.at_level(logging.WARNING, "meshflow.calls"):
        thread = start(seeds)
        thread.send([call()[0]], b"")
        for _ in range(20):
            assert asked.acquire(timeout=PATIENCE_S)
    assert len([message for message in caplog.messages if "no node answers" in message]) == 1
    assert len([message for message in caplog.messages if "queue 'task'" in message]) == 1


class Settled:
    """A thread that is closed, so that what it delivers can be seen from here."""

    def __init__(self, thread: ClientLoop) -> None:
        thread.close()
        self.thread = thread

    def deliver(self, ended: CallResults) -> None:
        self.thread._caller.ended.append(ended)
        self.thread._deliver()


@pytest.mark.parametrize(
    "value", [b"", b"\xc1", b"\x90", b"\x91\x05"], ids=["nothing", "no msgpack", "none", "a number"]
)
def test_corrupt_results_fail_only_their_calls(start: Callable[..., ClientLoop], value: bytes) -> None:
    settled = Settled(start())
    made, future = call()
    settled.deliver(CallResults((made,), value))
    with pytest.raises(CallFailed, match="damaged"):
        future.result(0.0)


def test_already_resolved_future_is_not_overwritten(start: Callable[..., ClientLoop]) -> None:
    settled = Settled(start())
    made, future = call(-3)
    future.set_result(7)
    settled.deliver(CallResults((made,), results=tuple(Callee(dump_function(abs)[1]).run([dump_arguments((-3,))]))))
    assert future.result() == 7


def test_call_output_is_forwarded_to_stdout_and_stderr(
    start: Callable[..., ClientLoop], capsys: pytest.CaptureFixture[str]
) -> None:
    settled = Settled(start())
    for stream in ("stdout", "stderr"):
        settled.thread._caller.printed.append(WriteOutput(RunId("r"), "t", 1, stream, 0, stream.encode()))
    settled.thread._deliver()
    settled.thread._deliver()
    assert capsys.readouterr() == ("stdout", "stderr")


def test_call_output_is_dropped_if_stdout_is_none(
    start: Callable[..., ClientLoop], monkeypatch: pytest.MonkeyPatch
) -> None:
    settled = Settled(start())
    monkeypatch.setattr("sys.stdout", None)
    settled.thread._caller.printed.append(WriteOutput(RunId("r"), "t", 1, "stdout", 0, b"x"))
    settled.thread._deliver()
    assert settled.thread._caller.printed == []


def test_failure_to_send_to_lease_drops_lease_and_thread_survives(
    start: Callable[..., ClientLoop], monkeypatch: pytest.MonkeyPatch
) -> None:
    """As when the program has no descriptors left."""
    thread = Settled(start()).thread
    made, _ = call()
    told: list[object] = []

    def refuse(*_: object) -> None:
        raise OSError(24, "Too many open files")

    monkeypatch.setattr(thread._lease_socket, "feed", refuse)
    monkeypatch.setattr(thread._lease_socket, "hang_up", told.append)
    monkeypatch.setattr(thread._caller, "not_sent", lambda feed, problem: told.append(problem))
    thread._perform([SendCalls(5, 1, (made,), b"")])
    assert told == ["[Errno 24] Too many open files", 5]
