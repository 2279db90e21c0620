"""How tasks are ended: timeouts and kills, and what becomes of all that they had started."""

import os
import signal
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from meshflow.protocol.outcomes import Cause, Outcome
from meshflow.protocol.records import State
from meshflow.system.reaper import run_at_exit
from meshflow.tasks.bash_task import BashTask
from tests.processes.supervisor_bench import SupervisorBench, is_alive

# Tasks are called with data, store, signal and context.
Given = Any
MakeBench = Callable[..., SupervisorBench]


def test_task_over_its_timeout_is_killed(bench: SupervisorBench) -> None:
    def hang(*_: Given) -> None:
        import threading

        threading.Event().wait()

    ended = bench.run(hang, timeout_s=0.05)

    assert (ended.state, ended.reason.splitlines()[0]) == (State.FAILED, "ran longer than its timeout of 0.05 s")
    assert bench.still_works()


def test_a_killed_task_can_clean_up_and_its_output_is_kept(bench: SupervisorBench) -> None:
    def careful(*_: Given) -> None:
        import threading

        try:
            print("ready")
            threading.Event().wait()
        finally:
            print("cleaned up")

    attempt = bench.start(careful)
    bench.until_printed(attempt)
    bench.supervisor.kill(attempt, Outcome(Cause.KILLED, "cancelled"), 30.0)
    bench.supervisor.kill(attempt, Outcome(Cause.KILLED, "again"), 30.0)

    ended = bench.end(attempt)

    assert (ended.state, ended.reason) == (State.FAILED, "cancelled")
    assert bench.printed(attempt).splitlines() == ["ready", "cleaned up"]


@pytest.mark.parametrize("stubbornness", ["except", "handler", "ignore"])
def test_task_that_survives_sigterm_still_fails(bench: SupervisorBench, stubbornness: str) -> None:
    def stubborn(data: Given, *_: Given) -> None:
        import threading

        reported = threading.Event()
        if stubbornness == "handler":
            signal.signal(signal.SIGTERM, lambda *_: reported.set())
        if stubbornness == "ignore":
            signal.signal(signal.SIGTERM, signal.SIG_IGN)
        try:
            print("ready")
            reported.wait()
        except BaseException:
            data["x"] = 1

    attempt = bench.start(stubborn)
    bench.until_printed(attempt)
    bench.supervisor.kill(attempt, Outcome(Cause.KILLED, "cancelled"), 0.1 if stubbornness == "ignore" else 30.0)

    ended = bench.end(attempt)

    assert (ended.state, ended.reason) == (State.FAILED, "cancelled")
    assert bench.still_works()


def test_kill_reaches_all_descendants_in_any_session(bench: SupervisorBench) -> None:
    command = "trap '' TERM; sleep 60 & echo $!; setsid sleep 60 & echo $!; (setsid sleep 60 & echo $!); echo $$; wait"
    attempt = bench.start(BashTask("tree", command))
    pids = [int(line) for line in bench.until_printed(attempt, 4)]
    assert all(map(is_alive, pids))

    bench.supervisor.kill(attempt, Outcome(Cause.KILLED, "cancelled"), 0.1)

    assert bench.end(attempt).reason == "cancelled"
    assert not any(map(is_alive, pids))


def test_children_of_killed_task_get_grace_period(bench: SupervisorBench) -> None:
    def leave_alone(*_: Given) -> None:
        import subprocess
        import threading

        subprocess.Popen(["sh", "-c", "trap 'sleep 0.05; echo tidied; exit' TERM; echo ready; sleep 60 & wait"])
        threading.Event().wait()

    attempt = bench.start(leave_alone)
    bench.until_printed(attempt)

    bench.supervisor.kill(attempt, Outcome(Cause.KILLED, "cancelled"), 30.0)

    bench.end(attempt)
    assert bench.printed(attempt).splitlines() == ["ready", "tidied"]


def test_a_kill_with_no_grace_is_at_once(bench: SupervisorBench) -> None:
    def stubborn(*_: Given) -> None:
        import threading

        signal.signal(signal.SIGTERM, signal.SIG_IGN)
        print("ready")
        threading.Event().wait()

    attempt = bench.start(stubborn)
    bench.until_printed(attempt)

    bench.supervisor.kill(attempt, Outcome(Cause.KILLED, "cancelled"), 0.0)

    assert bench.end(attempt).reason == "cancelled"


def test_a_task_can_be_killed_before_its_process_is_forked(make_bench: MakeBench) -> None:
    bench = make_bench()
    attempt = bench.start(lambda *_: None)

    bench.supervisor.kill(attempt, Outcome(Cause.KILLED, "cancelled"), 30.0)

    assert bench.end(attempt).reason == "cancelled"


def test_kill_stop_and_answer_for_ended_attempt_are_ignored(bench: SupervisorBench) -> None:
    attempt = bench.start(lambda *_: None)
    bench.end(attempt)

    bench.supervisor.kill(attempt, Outcome(Cause.KILLED, "too late"), 0.0)
    bench.supervisor.notify_stopping(attempt)
    bench.supervisor.answer(attempt, 1, None)

    assert bench.still_works()


def test_cleanup_command_finishes_before_killed_task_is_reported(bench: SupervisorBench, tmp_path: Path) -> None:
    """Else the next attempt could begin in the midst of it."""
    done = str(tmp_path / "done")

    def work(*_: Any) -> None:
        with run_at_exit(["sh", "-c", f"sleep 0.2; touch {done}"], 10):
            os.kill(os.getpid(), signal.SIGKILL)

    assert bench.run(work).state is State.FAILED
    assert Path(done).exists()
    assert bench.still_works()


@pytest.mark.parametrize("starter", ["step", "subprocess", "call"])
def test_a_task_ends_by_sigterm_also_if_its_command_gets_the_signal_first(bench: SupervisorBench, starter: str) -> None:
    def command(*_: Given) -> None:
        import pickle
        import subprocess

        from meshflow.packing.calls import _call
        from meshflow.system import process_tree
        from meshflow.system.credentials import Identity
        from meshflow.system.process_group import running

        process_tree.SIGNAL_SPREAD_S = 600.0
        line = "(sleep 0.1; kill $PPID) >/dev/null 2>&1 & kill $$"
        if starter == "subprocess":
            subprocess.run(["sh", "-c", line], check=True)
        elif starter == "call":
            _call(lambda: subprocess.run(["sh", "-c", line], check=True), pickle.dumps(((), {})))
            return
        with running(line, stdin=None, stdout=None, stderr=None, cwd=None, env=None, identity=Identity()) as group:
            group.wait(None)

    assert bench.run(command).reason.endswith("killed by SIGTERM")
