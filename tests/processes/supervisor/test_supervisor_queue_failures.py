"""Jobs that were given to a task process ahead when that is killed, dies, or lies; stops, timeouts, descriptors."""

import os
import select
import signal
import socket
import stat
import sys
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from meshflow.ids import RunId
from meshflow.processes.ipc.frames import StoreCall, TaskEnded, pack
from meshflow.processes.supervisor.allocation import _MAX_QUEUED
from meshflow.protocol import wire
from meshflow.protocol.outcomes import Cause, Outcome
from meshflow.protocol.records import State
from meshflow.protocol.requests import GetField
from meshflow.system import linux
from tests.descriptors import baseline_descriptor_count, descriptor_count
from tests.processes.queueing import held, hold, let_go, pids_of, stop, tell, turn
from tests.processes.supervisor_bench import PATIENCE_S, SupervisorBench, data_of

# Tasks are called with data, store, signal and context.
Given = Any
MakeBench = Callable[..., SupervisorBench]

LARGE = bytes(range(256)) * 12 * 1024


def parent_of(pid: int) -> int:
    """The process id of its parent."""
    with open(f"/proc/{pid}/stat") as file:
        return int(file.read().rpartition(")")[2].split()[1])


# --- kills and deaths ---


def test_killed_queued_task_fails_without_running_and_others_complete(single: SupervisorBench) -> None:
    holder = held(single)
    first, second, third = [single.start(lambda *_: print("ran")) for _ in range(3)]

    single.supervisor.kill(second, Outcome(Cause.KILLED, "cancelled"), 30.0)

    ended = single.end(second)
    assert (ended.state, ended.reason) == (State.FAILED, "cancelled")
    assert 0 < ended.started_at <= ended.ended_at
    let_go(single, holder)
    for attempt in (holder.attempt, first, third):
        assert single.end(attempt).state is State.COMPLETED
    assert [single.printed(attempt) for attempt in (first, second, third)] == ["ran\n", "", "ran\n"]


@pytest.mark.parametrize("stubbornness", ["obeys", "goes on to its end"])
def test_jobs_queued_behind_killed_task_run_in_another_process(single: SupervisorBench, stubbornness: str) -> None:
    def wait(*_: Given) -> None:
        import threading

        told = threading.Event()
        if stubbornness != "obeys":
            signal.signal(signal.SIGTERM, lambda *_: told.set())
        print(os.getpid())
        told.wait()

    attempt = single.start(wait)
    others = [single.start(tell) for _ in range(5)]
    (pid,) = map(int, single.until_printed(attempt))

    single.supervisor.kill(attempt, Outcome(Cause.KILLED, "cancelled"), 30.0)

    assert pid not in pids_of(single, others)
    assert single.end(attempt).reason == "cancelled"


def test_nothing_new_is_given_to_a_process_whose_task_is_about_to_be_killed(
    single: SupervisorBench, tmp_path: Path
) -> None:
    """The kill hears of the end of the task before, upon which there is room for another in that very process."""
    ready = tmp_path / "ready"
    os.mkfifo(ready)
    listening = os.open(ready, os.O_RDONLY | os.O_NONBLOCK)

    def stubborn(*_: Given) -> None:
        import threading

        told = threading.Event()
        signal.signal(signal.SIGTERM, lambda *_: told.set())
        ready.write_bytes(b"!")
        told.wait()

    assert single.still_works()
    before = single.start(tell)
    attempt = single.start(stubborn)
    others = [single.start(tell) for _ in range(100)]
    assert select.select([listening], [], [], PATIENCE_S)[0]  # The node hears nothing in the meantime.
    os.close(listening)

    single.supervisor.kill(attempt, Outcome(Cause.KILLED, "cancelled"), 30.0)

    assert single.end(before).state is State.COMPLETED
    assert single.end(attempt).reason == "cancelled"
    assert len(set(pids_of(single, others))) == 1


@pytest.mark.parametrize("death", [lambda: os._exit(3), lambda: os.kill(os.getpid(), signal.SIGKILL)])
def test_the_death_of_a_process_fails_the_task_that_ran_and_no_other(
    single: SupervisorBench, death: Callable[[], None]
) -> None:
    attempts = []
    for number in range(30):

        def work(*_: Given, number: int = number) -> None:
            print(number)
            if number % 10 == 5:
                death()

        attempts.append(single.start(work))

    states = [single.end(attempt).state for attempt in attempts]
    assert [number for number, state in enumerate(states) if state is State.FAILED] == [5, 15, 25]
    assert [single.printed(attempt) for attempt in attempts] == [f"{number}\n" for number in range(30)]


def test_a_process_that_dies_before_it_begins_loses_no_job(make_bench: MakeBench) -> None:
    bench = make_bench()
    bench.supervisor.warm(1)
    bench.supervisor.resize(1)
    (pid,) = pids_of(bench, [bench.start(tell)])
    stop(pid)
    attempts = [bench.start(tell) for _ in range(5)]

    os.kill(pid, signal.SIGKILL)

    assert pid not in pids_of(bench, attempts)


def test_a_job_fails_when_three_processes_have_died_before_they_began_it(
    make_bench: MakeBench, monkeypatch: pytest.MonkeyPatch
) -> None:
    bench = make_bench()
    bench.supervisor.resize(1)
    with monkeypatch.context() as broken:
        broken.setattr(sys, "executable", "/bin/false")
        attempts = [bench.start(tell) for _ in range(3)]
        ends = [bench.end(attempt) for attempt in attempts]

    reason = "the task process was lost with the process that starts them, which exited with code 1"
    assert [(ended.state, ended.reason) for ended in ends] == [(State.FAILED, reason)] * 3
    assert bench.still_works()


def test_fork_server_death_fails_only_running_task(single: SupervisorBench) -> None:
    (pid,) = pids_of(single, [single.start(tell)])
    holder = held(single)
    attempts = [single.start(tell) for _ in range(5)]

    os.kill(parent_of(pid), signal.SIGKILL)

    assert single.end(holder.attempt).state is State.FAILED
    assert len(set(pids_of(single, attempts))) == 1


def test_close_reports_each_queued_job_exactly_once(single: SupervisorBench) -> None:
    holder = held(single)
    attempts = [single.start(tell) for _ in range(50)]

    single.close()

    # That each is finished but once is seen by the bench.
    assert {single.ends[attempt].reason for attempt in (holder.attempt, *attempts)} == {"the node was stopped"}


def test_jobs_wait_while_handover_to_process_fails(single: SupervisorBench, monkeypatch: pytest.MonkeyPatch) -> None:
    assert single.still_works()

    def refuse(*_: object) -> None:
        raise OSError(24, "Too many open files")

    single.supervisor.resize(0)
    attempts = [single.start(tell, inputs=[("a", None, {"blob": LARGE[:20_000]})]) for _ in range(100)]
    with monkeypatch.context() as broken:
        broken.setattr(linux, "memfd_create", refuse)
        single.supervisor.resize(1)
    assert {single.end(attempt).state for attempt in attempts} == {State.COMPLETED}


# --- stops and timeouts ---


def test_stop_for_queued_task_is_seen_only_by_that_task(single: SupervisorBench) -> None:
    def probe(data: Given, _store: Given, signal: Given, _context: Given) -> None:
        import select

        data["is told"] = bool(select.select([signal.stop_fileno()], [], [], data["wait_s"])[0])

    holder = held(single)
    attempts = [single.start(probe, inputs=[("a", None, {"wait_s": wait_s})]) for wait_s in (0, PATIENCE_S, 0.05, 0.05)]
    single.supervisor.notify_stopping(attempts[1])
    single.supervisor.recall([attempts[0]])  # The others are given anew, and the notice with them.
    let_go(single, holder)

    told = [data_of(single.end(attempt))["is told"] for attempt in attempts[1:]]
    assert told == [True, False, False]


def test_the_time_in_the_queue_is_not_part_of_a_timeout(
    single: SupervisorBench, monkeypatch: pytest.MonkeyPatch
) -> None:
    clock, late_s = single.loop.time, [0.0]
    monkeypatch.setattr(single.loop, "time", lambda: clock() + late_s[0])
    holder = held(single)
    first, second = single.start(tell, timeout_s=60.0), single.start(hold, timeout_s=60.0)
    late_s[0] += 3600.0
    turn(single)

    let_go(single, holder)
    single.until(lambda: len(single.signals) == 2)
    assert single.end(first).state is State.COMPLETED
    assert second not in single.ends

    late_s[0] += 61.0
    assert single.end(second).reason.startswith("ran longer than its timeout of 60 s")


def test_recalled_job_has_its_timeout_cancelled(single: SupervisorBench, monkeypatch: pytest.MonkeyPatch) -> None:
    clock, late_s = single.loop.time, [0.0]
    monkeypatch.setattr(single.loop, "time", lambda: clock() + late_s[0])
    (pid,) = pids_of(single, [single.start(tell)])
    stop(pid)
    attempt = single.start(tell, timeout_s=60.0)

    single.supervisor.resize(0)
    late_s[0] += 61.0
    turn(single)

    assert attempt not in single.ends
    os.kill(pid, signal.SIGCONT)
    single.supervisor.resize(1)
    assert single.end(attempt).state is State.COMPLETED


# --- hostile tasks ---


def hostile() -> dict[str, Callable[..., None]]:
    """What a task may do with the sockets of its process."""

    def use(kind: int, act: Callable[[socket.socket], object]) -> None:
        for fileno in range(3, 20):
            if os.path.exists(f"/proc/self/fd/{fileno}") and stat.S_ISSOCK(os.fstat(fileno).st_mode):
                with socket.socket(fileno=os.dup(fileno)) as own:
                    if own.type == kind:
                        act(own)

    def garbage() -> None:
        use(socket.SOCK_STREAM, lambda channel: channel.sendall(b"\x00nonsense"))

    def speak_early() -> None:
        end = pack(TaskEnded(1, State.COMPLETED, b"", None, None, 1.0, 2.0, False))
        use(socket.SOCK_STREAM, lambda channel: channel.sendall(end))

    def claim() -> None:
        end = pack(TaskEnded(1, State.COMPLETED, b"", None, None, 1.0, 2.0, False, file_bytes=7))
        use(socket.SOCK_STREAM, lambda channel: channel.sendall(end))

    def flood() -> None:
        data = pack(StoreCall(10**6, 1, wire.encode(GetField(RunId("0" * 24), "data", "x")))) * 100
        while True:
            use(socket.SOCK_STREAM, lambda channel: channel.sendall(data))

    def steal() -> None:
        use(socket.SOCK_SEQPACKET, lambda jobs: [jobs.recv(100_000) for _ in range(2)])

    return {
        "garbage": garbage,
        "speak early": speak_early,
        "flood": flood,
        "steal": steal,
        "claim": claim,
    }


@pytest.mark.parametrize(
    ("harm", "reason"),
    [
        ("garbage", "the task process sent invalid data: not a frame"),
        ("flood", "ran longer than its timeout of 0.5 s"),
    ],
)
def test_misbehaving_task_does_not_affect_queued_jobs(single: SupervisorBench, harm: str, reason: str) -> None:
    do_harm = hostile()[harm]

    def go_wrong(*_: Given) -> None:
        import threading

        print(os.getpid())
        do_harm()
        threading.Event().wait()

    first = single.start(go_wrong, timeout_s=0.5 if harm == "flood" else None)
    attempts = []
    for number in range(40):

        def emit(data: Given, *_: Given, number: int = number) -> None:
            data["pid"] = os.getpid()
            print(number)

        attempts.append(single.start(emit))

    assert single.end(first).reason.startswith(reason)
    assert single.printed(first).strip() not in map(str, pids_of(single, attempts))
    assert [single.printed(attempt) for attempt in attempts] == [f"{number}\n" for number in range(40)]


@pytest.mark.parametrize(
    ("harm", "problem"), [("garbage", "not a frame"), ("speak early", "a TaskEnded at the wrong time")]
)
def test_invalid_data_from_process_fails_only_jobs_started_before_detection(
    single: SupervisorBench, harm: str, problem: str
) -> None:
    do_harm = hostile()[harm]
    attempts = [single.start(each) for each in (lambda *_: do_harm(), *[lambda *_: print("ran")] * 300)]

    ends = [single.end(attempt) for attempt in attempts[1:]]

    failed = [ended for ended in ends if ended.state is State.FAILED]
    assert len(failed) <= _MAX_QUEUED + 1  # A node that is slow to notice may find them all begun.
    for ended in failed:
        assert ended.reason.startswith(f"the task process sent invalid data: {problem}")
    others = [attempt for attempt, ended in zip(attempts[1:], ends, strict=True) if ended not in failed]
    assert {ended.state for ended in ends if ended not in failed} == {State.COMPLETED}
    assert {single.printed(attempt) for attempt in others} == {"ran\n"}


def test_jobs_stolen_from_queue_by_task_fail_and_the_rest_run(single: SupervisorBench) -> None:
    take_two = hostile()["steal"]

    def steal(*_: Given) -> None:
        take_two()
        os._exit(1)

    attempts = [single.start(each) for each in (steal, *[tell] * 10)]

    ends = [single.end(attempt) for attempt in attempts]
    assert [ended.reason for ended in ends[:3]] == ["the task process exited with code 1"] * 3
    assert {ended.state for ended in ends[3:]} == {State.COMPLETED}


# --- the node itself ---


def test_many_tasks_and_crashes_leave_no_descriptor_behind(make_bench: MakeBench) -> None:
    bench = make_bench(idle_s=0.01)
    bench.supervisor.warm(2)
    bench.supervisor.resize(2)
    assert bench.still_works()
    pool = bench.supervisor._pool

    def is_at_rest() -> bool:
        are_ready = [process.run for process in pool.processes] == ["", ""] and len(bench.supervisor.process_ids) == 2
        return are_ready and not any(capture.is_open for capture in pool._orphan_output)

    bench.until_seen(is_at_rest)
    before = baseline_descriptor_count()
    attempts = []
    for number in range(500):

        def work(*_: Given, number: int = number) -> None:
            if number % 25 == 7:
                os._exit(1)
            if number % 3 == 0:
                print("x" * (number * 100))

        blob = LARGE[:100_000] if number % 5 == 0 else b""
        attempts.append(bench.start(work, inputs=[("a", None, {"blob": blob})]))

    states = [bench.end(attempt).state for attempt in attempts]

    assert states.count(State.FAILED) == 20
    assert bench.still_works()
    bench.files.clear()
    bench.until_seen(is_at_rest)
    assert descriptor_count() <= before


def test_the_node_is_never_blocked_by_a_process_that_takes_nothing(
    make_bench: MakeBench, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Its sockets are full then, in both directions."""
    bench = make_bench()
    bench.supervisor.warm(1)
    bench.supervisor.resize(1)
    (pid,) = pids_of(bench, [bench.start(tell)])
    stop(pid)
    attempts = [bench.start(tell, inputs=[("a", None, {"blob": LARGE[:15_000]})]) for _ in range(100)]
    for _number in range(10_000):
        bench.supervisor.notify_stopping(attempts[0])
    turn(bench)

    recalled = bench.supervisor.recall(attempts[1:])

    assert recalled == attempts[1:]
    os.kill(pid, signal.SIGCONT)
    assert pids_of(bench, attempts[:1]) == [pid]
