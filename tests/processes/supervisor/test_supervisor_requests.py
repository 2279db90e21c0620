"""What running tasks ask: signals to their run, requests to the store, and being told to stop."""

import os
from collections.abc import Callable
from typing import Any
from unittest.mock import ANY

import pytest

from meshflow.models.task_data import MultiTaskData, TaskData
from meshflow.packing import datasets
from meshflow.protocol import wire
from meshflow.protocol.attempts import Attempt
from meshflow.protocol.folders import OPEN_FOLDER
from meshflow.protocol.records import State
from meshflow.protocol.requests import ExtendField, GetField, Pickled, Refused, SetFields
from meshflow.protocol.task_calls import CALL, AwaitCleanups
from meshflow.tasks import ShellTask
from meshflow.tasks.bash_task import BashTask
from tests.processes.supervisor_bench import WORKFLOW, Signal, SupervisorBench, data_of

# Tasks are called with data, store, signal and context.
Given = Any
MakeBench = Callable[..., SupervisorBench]


def asked(bench: SupervisorBench, attempt: Attempt) -> Signal:
    """The next signal of an attempt."""
    bench.until(lambda: any(each.attempt == attempt for each in bench.signals))
    found = next(each for each in bench.signals if each.attempt == attempt)
    bench.signals.remove(found)
    return found


# --- signals ---


def test_start_dag_sends_name_and_data_and_returns_the_name_of_the_run(bench: SupervisorBench) -> None:
    def start(data: Given, _store: Given, signal: Given, _context: Given) -> None:
        data["x"] = 1
        data["name"] = signal.start_dag("sub", data=data)

    attempt = bench.start(start)
    signal = asked(bench, attempt)

    assert (signal.action, signal.arguments) == ("start_dag", {"name": "sub", "digest": ANY})
    assert signal.data is not None
    assert datasets.load_data(signal.data)["x"] == 1
    bench.supervisor.answer(attempt, signal.call, {"dag_name": "sub:1"})
    assert data_of(bench.end(attempt))["name"] == "sub:1"


def test_start_dag_of_a_stopping_workflow_returns_none(bench: SupervisorBench) -> None:
    def start(data: Given, _store: Given, signal: Given, _context: Given) -> None:
        data["name"] = signal.start_dag("sub")

    attempt = bench.start(start)
    signal = asked(bench, attempt)

    assert signal.data is None
    bench.supervisor.answer(attempt, signal.call, {"dag_name": None})
    assert data_of(bench.end(attempt)) == {"name": None}


def test_start_dag_of_an_unknown_dag_raises_in_the_task(bench: SupervisorBench) -> None:
    def start(_data: Given, _store: Given, signal: Given, _context: Given) -> None:
        signal.start_dag("sub")

    attempt = bench.start(start)
    bench.supervisor.answer(attempt, asked(bench, attempt).call, None, "no dag 'sub' in workflow 'flow'")

    assert bench.end(attempt).reason.splitlines()[0] == "DagNameUnknown: no dag 'sub' in workflow 'flow'"


def test_the_timeout_of_a_caller_ends_when_it_only_awaits_the_cleanup_of_its_calls(bench: SupervisorBench) -> None:
    def has_returned(_data: Given, _store: Given, signal: Given, _context: Given) -> None:
        signal._client.ask_owner(CALL, wire.encode(AwaitCleanups()))

    attempt = bench.start(has_returned, timeout_s=600)
    signal = asked(bench, attempt)

    assert bench.supervisor._jobs[attempt].timeout.cancelled()
    bench.supervisor.answer(attempt, signal.call, b"")
    assert bench.end(attempt).state is State.COMPLETED


def test_the_wait_for_a_folder_does_not_count_towards_the_timeout(bench: SupervisorBench) -> None:
    def needs_folder(_data: Given, _store: Given, signal: Given, _context: Given) -> None:
        signal._client.ask_owner(OPEN_FOLDER, b"")
        signal.join_dags()

    attempt = bench.start(needs_folder, timeout_s=600)
    waiting = asked(bench, attempt)
    assignment = bench.supervisor._jobs[attempt]
    assert assignment.timeout is None

    bench.supervisor.answer(attempt, waiting.call, b"")
    asked(bench, attempt)
    assert not assignment.timeout.cancelled()
    assert 0 < assignment.timeout_left_s <= 600


def test_join_dags_waits_for_its_answer(bench: SupervisorBench) -> None:
    def join(data: Given, _store: Given, signal: Given, _context: Given) -> None:
        data["joined"] = signal.join_dags(["sub:1"])

    attempt = bench.start(join)
    signal = asked(bench, attempt)
    assert (signal.action, signal.arguments) == ("join_dags", {"names": ["sub:1"]})

    bench.run(lambda *_: None)
    assert attempt not in bench.ends

    bench.supervisor.answer(attempt, signal.call, {})
    assert data_of(bench.end(attempt)) == {"joined": True}


def test_signal_methods_send_their_actions_and_return_answers(bench: SupervisorBench) -> None:
    def ask(data: Given, _store: Given, signal: Given, _context: Given) -> None:
        data["seen"] = [
            signal.is_stopped,
            signal.is_completed("sub:1"),
            signal.stop_dag(),
            signal.stop_dag("sub:1"),
            signal.stop_workflow(),
        ]

    attempt = bench.start(ask)
    actions = []
    for answer in ({"is_stopped": True}, {"is_completed": True}, {}, {}, {}):
        signal = asked(bench, attempt)
        actions.append((signal.action, signal.arguments))
        bench.supervisor.answer(attempt, signal.call, answer)

    assert data_of(bench.end(attempt))["seen"] == [True] * 5
    assert actions == [
        ("is_dag_stopped", {"dag_name": "main:1"}),
        ("is_dag_completed", {"name": "sub:1"}),
        ("stop_dag", {"name": "main:1"}),
        ("stop_dag", {"name": "sub:1"}),
        ("stop_workflow", {}),
    ]


def test_threads_of_a_task_ask_at_the_same_time_and_each_gets_its_own_answer(bench: SupervisorBench) -> None:
    def ask(data: Given, _store: Given, signal: Given, _context: Given) -> None:
        from concurrent.futures import ThreadPoolExecutor

        with ThreadPoolExecutor(4) as pool:
            data["ended"] = list(pool.map(signal.is_completed, ["a", "b", "c", "d"]))

    attempt = bench.start(ask)
    signals = [asked(bench, attempt) for _ in range(4)]
    for signal in reversed(signals):
        bench.supervisor.answer(attempt, signal.call, {"is_completed": signal.arguments["name"] in "ab"})

    assert data_of(bench.end(attempt))["ended"] == [True, True, False, False]


def test_threads_of_a_task_start_dags_one_at_a_time(bench: SupervisorBench) -> None:
    def ask(data: Given, _store: Given, signal: Given, _context: Given) -> None:
        from concurrent.futures import ThreadPoolExecutor

        with ThreadPoolExecutor(4) as pool:
            data["names"] = list(pool.map(signal.start_dag, ["a", "b", "c", "d"]))

    attempt = bench.start(ask)
    for _ in range(4):
        signal = asked(bench, attempt)
        assert not [each for each in bench.signals if each.attempt == attempt]
        bench.supervisor.answer(attempt, signal.call, {"dag_name": f"{signal.arguments['name']}:1"})

    assert data_of(bench.end(attempt))["names"] == ["a:1", "b:1", "c:1", "d:1"]


def test_an_answer_to_a_call_that_was_never_made_is_ignored(bench: SupervisorBench) -> None:
    def ask(data: Given, _store: Given, signal: Given, _context: Given) -> None:
        data["is"] = signal.is_stopped

    attempt = bench.start(ask)
    signal = asked(bench, attempt)
    bench.supervisor.answer(attempt, signal.call + 1, "nonsense")
    bench.supervisor.answer(attempt, signal.call, {"is_stopped": False})

    assert data_of(bench.end(attempt)) == {"is": False}


def test_unencodable_answer_raises_request_failed_in_task(bench: SupervisorBench) -> None:
    def ask(_data: Given, _store: Given, signal: Given, _context: Given) -> None:
        signal.join_dags()

    attempt = bench.start(ask)
    bench.supervisor.answer(attempt, asked(bench, attempt).call, object())

    assert bench.end(attempt).reason.startswith("RequestFailed: the answer cannot be handed on")


def test_unencodable_signal_raises_in_task(bench: SupervisorBench) -> None:
    def ask(_data: Given, _store: Given, signal: Given, _context: Given) -> None:
        signal.join_dags([object()])

    assert bench.run(ask).reason.startswith("UsageError: cannot encode")


def test_signal_from_forked_child_raises(bench: SupervisorBench) -> None:
    def fork(data: Given, _store: Given, signal: Given, _context: Given) -> None:
        reader, writer = os.pipe()
        if os.fork() == 0:
            try:
                signal.stop_workflow()
            except BaseException as problem:
                os.write(writer, type(problem).__name__.encode())
            os._exit(0)
        os.wait()
        data["raised"] = os.read(reader, 100).decode()

    assert data_of(bench.run(fork)) == {"raised": "RequestFailed"}


def test_signal_from_leftover_thread_of_earlier_task_raises(bench: SupervisorBench) -> None:
    def leave(_data: Given, _store: Given, signal: Given, _context: Given) -> None:
        import builtins
        import threading

        def ask_later() -> None:
            started.set()
            resume.wait()
            try:
                signal.stop_workflow()
            except BaseException as problem:
                builtins.left = type(problem).__name__  # type: ignore[attr-defined]
            done.set()

        started, resume, done = threading.Event(), threading.Event(), threading.Event()
        builtins.resume, builtins.done = resume, done  # type: ignore[attr-defined]
        thread = threading.Timer(0.0, ask_later)  # After one of its own the process would not get another task.
        thread.daemon = True
        thread.start()
        started.wait()

    def probe(data: Given, *_: Given) -> None:
        import builtins

        builtins.resume.set()  # type: ignore[attr-defined]
        builtins.done.wait()  # type: ignore[attr-defined]
        data["raised"] = builtins.left  # type: ignore[attr-defined]

    assert bench.run(leave).state is State.COMPLETED
    assert data_of(bench.run(probe)) == {"raised": "RequestFailed"}


def test_signal_still_pending_at_task_end_raises(bench: SupervisorBench) -> None:
    def leave(_data: Given, _store: Given, signal: Given, _context: Given) -> None:
        import builtins
        import threading

        def ask() -> None:
            try:
                signal.join_dags()
            except BaseException as problem:
                builtins.given_up = type(problem).__name__  # type: ignore[attr-defined]

        builtins.asker = threading.Timer(0.0, ask)  # type: ignore[attr-defined]  # As above.
        builtins.asker.daemon = True  # type: ignore[attr-defined]
        builtins.asker.start()  # type: ignore[attr-defined]
        signal.is_stopped  # noqa: B018

    def probe(data: Given, *_: Given) -> None:
        import builtins

        builtins.asker.join()  # type: ignore[attr-defined]
        data["raised"] = builtins.given_up  # type: ignore[attr-defined]

    attempt = bench.start(leave)
    questions = [asked(bench, attempt), asked(bench, attempt)]
    (plain,) = [each for each in questions if each.action == "is_dag_stopped"]
    bench.supervisor.answer(attempt, plain.call, {"is_stopped": False})
    bench.end(attempt)

    assert data_of(bench.run(probe)) == {"raised": "RequestFailed"}


# --- the store ---


def test_store_requests_are_passed_on_and_answered(bench: SupervisorBench) -> None:
    def keep(data: Given, store: Given, *_: Given) -> None:
        store.set("sample.name", "quartz")
        store.push("list", {1, 2})
        data["seen"] = store.get("sample.name"), store.get("missing", "default")

    attempt = bench.start(keep)
    seen = []
    for answer in (True, True, (True, "quartz"), (False, None)):
        bench.until(lambda: bench.requests)
        who, call, request = bench.requests.pop()
        assert who == attempt
        seen.append(request)
        bench.supervisor.answer(attempt, call, answer)

    assert data_of(bench.end(attempt))["seen"] == ("quartz", "default")
    assert seen[0] == SetFields(WORKFLOW, "data", {"sample.name": "quartz"})
    assert isinstance(seen[1], ExtendField)
    assert isinstance(seen[1].values[0], Pickled)
    assert seen[2:] == [GetField(WORKFLOW, "data", "sample.name"), GetField(WORKFLOW, "data", "missing")]


def test_a_step_asks_once_for_a_value_of_the_run(bench: SupervisorBench) -> None:
    attempt = bench.start(ShellTask("t", ["echo $k", "echo $k"], arg="said"))
    bench.until(lambda: bench.requests)
    _, call, request = bench.requests.pop()
    bench.supervisor.answer(attempt, call, (True, 31))

    assert data_of(bench.end(attempt))["said"] == "31\n31"
    assert (request, bench.requests) == (GetField(WORKFLOW, "data", "k"), [])


def test_a_store_that_refuses_or_does_not_answer_raises_in_the_task(bench: SupervisorBench) -> None:
    def keep(data: Given, store: Given, *_: Given) -> None:
        data["raised"] = []
        for _number in range(2):
            try:
                store.set("a.b", 1)
            except Exception as problem:
                data["raised"].append(f"{type(problem).__name__}: {problem}")

    attempt = bench.start(keep)
    for answer, error in ((Refused("'a' is a list"), ""), (None, "the store is away")):
        bench.until(lambda: bench.requests)
        _, call, _ = bench.requests.pop()
        bench.supervisor.answer(attempt, call, answer, error)

    assert data_of(bench.end(attempt))["raised"] == [
        "DataStoreKeyError: the store refused the key 'a.b': 'a' is a list",
        "StoreUnavailable: the store is away",
    ]


def test_store_request_outside_document_fails_task(bench: SupervisorBench) -> None:
    def overreach(_data: Given, store: Given, *_: Given) -> None:
        from meshflow.protocol.requests import RemoveRun

        store._store(RemoveRun(store._run))

    assert bench.run(overreach).reason.startswith("the task process sent invalid data: cannot decode")
    assert not bench.requests


# --- being told to stop ---


def test_stop_wakes_task_waiting_on_stop_fileno(bench: SupervisorBench) -> None:
    def wait(data: Given, _store: Given, signal: Given, _context: Given) -> None:
        import select

        watched = signal.stop_fileno()
        data["before"] = select.select([watched], [], [], 0)[0] == []
        print("ready")
        data["after"] = select.select([watched], [], [])[0] == [watched]
        data["stays"] = select.select([watched], [], [], 0)[0] == [watched]

    attempt = bench.start(wait)
    bench.until_printed(attempt)
    bench.supervisor.notify_stopping(attempt)
    bench.supervisor.notify_stopping(attempt)

    assert data_of(bench.end(attempt)) == {"before": True, "after": True, "stays": True}


def test_busy_task_sees_stop_by_polling_stop_fileno(bench: SupervisorBench) -> None:
    def compute(data: Given, _store: Given, signal: Given, _context: Given) -> None:
        import select

        print("ready")
        while not select.select([signal.stop_fileno()], [], [], 0)[0]:
            data["rounds"] = sum(range(1000))

    attempt = bench.start(compute)
    bench.until_printed(attempt)
    bench.supervisor.notify_stopping(attempt)

    assert bench.end(attempt).state is State.COMPLETED


def test_the_stop_of_one_task_is_not_seen_by_the_next(bench: SupervisorBench) -> None:
    def probe(data: Given, _store: Given, signal: Given, _context: Given) -> None:
        import select

        signal.is_stopped  # noqa: B018
        data["is told"] = select.select([signal.stop_fileno()], [], [], 0)[0] != []
        data["pid"] = os.getpid()

    seen = []
    for is_notified in (True, False, True, False):
        attempt = bench.start(probe)
        signal = asked(bench, attempt)
        if is_notified:
            bench.supervisor.notify_stopping(attempt)
        bench.supervisor.answer(attempt, signal.call, {"is_stopped": False})
        seen.append(data_of(bench.end(attempt)))

    assert [each["is told"] for each in seen] == [True, False, True, False]
    assert len({each["pid"] for each in seen}) == 1


def test_unread_stop_is_not_seen_by_later_task(bench: SupervisorBench) -> None:
    def deaf(_data: Given, _store: Given, signal: Given, _context: Given) -> None:
        print("ready")
        import sys

        sys.stdin.read()

    def listen(data: Given, _store: Given, signal: Given, _context: Given) -> None:
        import select

        data["is told"] = select.select([signal.stop_fileno()], [], [], 0.05)[0] != []

    attempt = bench.start(deaf)
    bench.supervisor.notify_stopping(attempt)
    bench.end(attempt)

    assert data_of(bench.run(listen)) == {"is told": False}


def test_a_stop_ends_the_command_of_a_bash_task(bench: SupervisorBench) -> None:
    attempt = bench.start(BashTask("sleep", "echo ready; sleep 60"))
    bench.until_printed(attempt)

    bench.supervisor.notify_stopping(attempt)

    assert bench.end(attempt).state is State.STOPPED


def test_initial_data_of_a_sub_dag_survives_the_way_through_two_tasks(bench: SupervisorBench) -> None:
    def start(data: Given, _store: Given, signal: Given, _context: Given) -> None:
        signal.start_dag("sub", data=data)

    def read(data: Given, *_: Given) -> None:
        data["seen"] = data("origin")["x"]

    initial = MultiTaskData(dataset=TaskData({"x": 7}), aliases=["origin"])
    attempt = bench.start(start, initial=initial)
    signal = asked(bench, attempt)
    bench.supervisor.answer(attempt, signal.call, {"dag_name": "sub:1"})
    assert signal.data is not None

    assert data_of(bench.run(read, initial=datasets.load_data(signal.data)))["seen"] == 7


@pytest.mark.parametrize(
    ("done", "total", "shown"),
    [("1", "4", [(1, 4)]), ("1", "inf", [(1, 0)]), ("1", "nan", [(1, 0)]), ("nan", "4", []), ("-inf", "inf", [])],
)
def test_progress_has_only_numbers_that_clients_can_decode(bench: SupervisorBench, done, total, shown) -> None:
    def report(data: Given, store: Given, signal: Given, context: Given) -> None:
        context.progress(float(done), float(total))
        signal.stop_workflow()

    attempt = bench.start(report)
    request = asked(bench, attempt)
    assert [each[1:] for each in bench.supervisor.progress] == shown
    bench.supervisor.answer(attempt, request.call, {})
    assert bench.end(attempt).state is State.COMPLETED
