"""Packs: tasks that a process is given at once and runs one after the other, and what becomes of them."""

import os
import signal
import sys
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from meshflow.models.action import Action
from meshflow.processes.supervisor import split
from meshflow.protocol.attempts import Attempt
from meshflow.protocol.outcomes import Cause, Outcome
from meshflow.protocol.records import State
from meshflow.tasks.python_task import PythonTask
from tests.processes.queueing import held, let_go
from tests.processes.supervisor_bench import PATIENCE_S, SupervisorBench, data_of

# Tasks are called with data, store, signal and context.
Given = Any
MakeBench = Callable[..., SupervisorBench]

COUNT = 12
ODD = 5
"""The one of a pack that does something else."""


def start(bench: SupervisorBench, callback: Callable[..., object], count: int = COUNT) -> list[Attempt]:
    """Start a pack of tasks that are called by their numbers."""
    return bench.start_pack([PythonTask(str(number), callback) for number in range(count)])  # type: ignore[arg-type]


def ends_of(bench: SupervisorBench, attempts: list[Attempt]) -> list[State]:
    """How these have ended. That each does so but once is seen by the bench."""
    return [bench.end(attempt).state for attempt in attempts]


def runs(path: Path) -> list[int]:
    """Which tasks have noted there that they ran, in this order."""
    return [int(line) for line in path.read_text().split()]


@pytest.fixture
def in_peace(monkeypatch: pytest.MonkeyPatch) -> None:
    """No task takes long enough for a pack to be parted, however busy the machine is: its tasks run in their order."""
    monkeypatch.setattr(split, "_LONG_S", PATIENCE_S)


def all_but_odd(state: State) -> list[State]:
    """What becomes of a pack in which only the odd one ends in this way."""
    return [state if place == ODD else State.COMPLETED for place in range(COUNT)]


@pytest.mark.usefixtures("in_peace")
def test_the_tasks_of_a_pack_run_in_order_in_one_process_each_with_its_own_output_and_name(
    single: SupervisorBench,
) -> None:
    def work(data: Given, _store: Given, _signal: Given, context: Given) -> None:
        data["pid"], data["name"] = os.getpid(), context.task_name
        if int(context.task_name) % 3:
            print(context.task_name)
            print("err", context.task_name, file=sys.stderr)

    attempts = start(single, work, 300)

    found = [data_of(single.end(attempt)) for attempt in attempts]
    assert [each["name"] for each in found] == [str(number) for number in range(300)]
    assert len({each["pid"] for each in found}) == 1
    assert list(single.ends) == attempts
    assert [single.printed(each) for each in attempts] == [f"{n}\n" if n % 3 else "" for n in range(300)]
    assert [single.printed(each, "stderr") for each in attempts] == [f"err {n}\n" if n % 3 else "" for n in range(300)]


def test_process_state_is_restored_between_tasks_of_pack(single: SupervisorBench) -> None:
    def work(data: Given, *_: Given) -> None:
        data["found"] = os.getcwd(), os.environ.get("LEFT"), list(sys.path), os.umask(0o77), signal.getitimer(0)[0]
        os.chdir("/")
        os.environ["LEFT"] = "here"
        sys.path.append("/left")
        signal.setitimer(signal.ITIMER_REAL, 3600.0)

    found = [data_of(single.end(attempt))["found"] for attempt in start(single, work)]

    assert found == found[:1] * COUNT


@pytest.mark.usefixtures("in_peace")
def test_each_task_of_pack_gets_answers_to_its_own_signals(single: SupervisorBench) -> None:
    def ask(data: Given, _store: Given, signal: Given, context: Given) -> None:
        if int(context.task_name) % 2:
            data["name"] = signal.start_dag(context.task_name)

    attempts = start(single, ask)
    for number in range(1, COUNT, 2):
        single.until(lambda: single.signals)
        asked = single.signals.pop()
        assert (asked.attempt, asked.arguments["name"]) == (attempts[number], str(number))
        single.supervisor.answer(asked.attempt, asked.call, {"dag_name": f"sub:{number}"})

    assert [data_of(single.end(each)) for each in attempts[1::2]] == [{"name": f"sub:{n}"} for n in range(1, COUNT, 2)]


@pytest.mark.usefixtures("in_peace")
def test_stop_for_one_task_of_pack_is_seen_only_by_that_task(single: SupervisorBench) -> None:
    def probe(data: Given, _store: Given, signal: Given, context: Given) -> None:
        import select

        if context.task_name == "0":
            signal.join_dags([])
        data["is told"] = bool(
            select.select([signal.stop_fileno()], [], [], PATIENCE_S * (context.task_name == "2"))[0]
        )

    attempts = start(single, probe, 4)
    single.supervisor.notify_stopping(attempts[2])
    single.until(lambda: single.signals)
    let_go(single, single.signals[0])

    assert [data_of(single.end(attempt))["is told"] for attempt in attempts] == [False, False, True, False]


# --- what does not end like the others ---


@pytest.mark.usefixtures("in_peace")
def test_failures_limits_and_large_results_in_pack_are_reported_in_order(single: SupervisorBench) -> None:
    def work(data: Given, _store: Given, _signal: Given, context: Given) -> Action | None:
        match int(context.task_name):
            case 3:
                raise ValueError("no")
            case 5:
                return Action(data, limit=["next"])
            case 7:
                data["large"] = bytes(1_000_000)
            case 9:
                data["medium"] = "x" * 10_000
        return None

    attempts = start(single, work)

    assert ends_of(single, attempts) == [State.FAILED if n == 3 else State.COMPLETED for n in range(COUNT)]
    assert list(single.ends) == attempts
    assert single.ends[attempts[3]].reason.startswith("ValueError: no")
    assert single.ends[attempts[5]].limit == ("next",)
    assert data_of(single.ends[attempts[7]]) == {"large": bytes(1_000_000)}
    assert data_of(single.ends[attempts[9]]) == {"medium": "x" * 10_000}


@pytest.mark.usefixtures("in_peace")
@pytest.mark.parametrize("death", [lambda: os._exit(3), lambda: os.kill(os.getpid(), signal.SIGKILL)])
def test_process_death_in_pack_does_not_rerun_earlier_tasks(
    single: SupervisorBench, death: Callable[[], None], tmp_path: Path
) -> None:
    path = tmp_path / "runs"

    def work(_data: Given, _store: Given, _signal: Given, context: Given) -> None:
        with path.open("a") as file:
            file.write(f"{context.task_name}\n")
        if context.task_name == "5":
            death()

    attempts = start(single, work)

    assert ends_of(single, attempts) == all_but_odd(State.FAILED)
    assert runs(path) == list(range(COUNT))


@pytest.mark.usefixtures("in_peace")
def test_rest_of_pack_moves_to_new_process_after_task_leaves_background_program(single: SupervisorBench) -> None:
    def work(data: Given, _store: Given, _signal: Given, context: Given) -> None:
        import subprocess

        data["pid"] = os.getpid()
        if context.task_name == "5":
            subprocess.Popen(["sleep", "600"])

    pids = [data_of(single.end(attempt))["pid"] for attempt in start(single, work)]

    assert len(set(pids[: ODD + 1])) == 1
    assert pids[ODD] not in pids[ODD + 1 :]


@pytest.mark.usefixtures("in_peace")
def test_task_corrupting_shared_results_fails_and_rest_of_pack_completes(
    single: SupervisorBench,
) -> None:
    def work(_data: Given, _store: Given, _signal: Given, context: Given) -> None:
        if context.task_name == "5":
            from meshflow.processes.runner import runner

            notes = runner.node_link._results  # type: ignore[union-attr]
            notes._buffer[:100] = b"\xff" * 100
            notes._size = 100

    attempts = start(single, work)

    assert ends_of(single, attempts) == all_but_odd(State.FAILED)
    reason = "the task process sent invalid data: no ends of tasks"
    assert single.ends[attempts[ODD]].reason.startswith(reason)
    assert single.still_works()


# --- parting ---


def wait_for(path: Path) -> Callable[..., None]:
    """Tasks that note that they ran, of which the odd one waits until it is let go."""

    def work(data: Given, _store: Given, signal: Given, context: Given) -> None:
        data["pid"] = os.getpid()
        with path.open("a") as file:
            file.write(f"{context.task_name}\n")
        if context.task_name == "5":
            signal.join_dags([])

    return work


def test_long_task_does_not_delay_rest_of_its_pack(make_bench: MakeBench, tmp_path: Path) -> None:
    bench, path = make_bench(), tmp_path / "runs"
    attempts = start(bench, wait_for(path))

    others = [attempt for number, attempt in enumerate(attempts) if number != ODD]
    pids = [data_of(bench.end(attempt))["pid"] for attempt in others]
    assert attempts[ODD] not in bench.ends
    let_go(bench, bench.signals[0])

    assert data_of(bench.end(attempts[ODD]))["pid"] not in pids[ODD:]
    assert sorted(runs(path)) == list(range(COUNT))


def test_each_task_of_slow_packs_runs_exactly_once(make_bench: MakeBench, tmp_path: Path) -> None:
    bench, path = make_bench(), tmp_path / "runs"
    bench.supervisor.resize(3)

    def work(_data: Given, _store: Given, _signal: Given, context: Given) -> None:
        import time

        time.sleep(0.002)
        with path.open("a") as file:
            file.write(f"{context.task_name}\n")

    packs = [start(bench, work, 32) for _ in range(6)]

    assert {state for attempts in packs for state in ends_of(bench, attempts)} == {State.COMPLETED}
    assert sorted(runs(path)) == sorted([*range(32)] * 6)


# --- kills and recalls ---


@pytest.mark.usefixtures("in_peace")
@pytest.mark.parametrize("victim", [0, ODD, ODD + 2, COUNT - 1])
def test_kill_fails_only_targeted_task_of_pack(single: SupervisorBench, victim: int, tmp_path: Path) -> None:
    path = tmp_path / "runs"
    attempts = start(single, wait_for(path))
    single.until(lambda: single.signals)

    single.supervisor.kill(attempts[victim], Outcome(Cause.KILLED, "cancelled"), 30.0)
    if victim != ODD:
        let_go(single, single.signals[0])

    states = ends_of(single, attempts)
    is_too_late = victim < ODD
    assert states == [
        State.FAILED if number == victim and not is_too_late else State.COMPLETED for number in range(COUNT)
    ]
    assert sorted(runs(path)) == [number for number in range(COUNT) if number != victim or victim <= ODD]


def test_a_pack_that_waits_is_recalled_as_a_whole_and_one_that_runs_is_not(single: SupervisorBench) -> None:
    def work(_data: Given, _store: Given, signal: Given, context: Given) -> None:
        if context.task_name == "0":
            signal.join_dags([])

    first, second = start(single, work), start(single, work)
    single.until(lambda: single.signals)

    assert single.supervisor.recall([first[0], second[0]]) == second
    let_go(single, single.signals[0])

    assert ends_of(single, first) == [State.COMPLETED] * COUNT
    assert not set(second) & set(single.ends)


@pytest.mark.usefixtures("in_peace")
def test_killed_task_of_queued_pack_never_starts(single: SupervisorBench, tmp_path: Path) -> None:
    path = tmp_path / "runs"

    def work(_data: Given, _store: Given, _signal: Given, context: Given) -> None:
        with path.open("a") as file:
            file.write(f"{context.task_name}\n")

    holder = held(single)
    attempts = start(single, work)

    single.supervisor.kill(attempts[ODD], Outcome(Cause.KILLED, "cancelled"), 30.0)
    let_go(single, holder)

    assert ends_of(single, [holder.attempt, *attempts]) == [State.COMPLETED, *all_but_odd(State.FAILED)]
    assert runs(path) == [number for number in range(COUNT) if number != ODD]


def test_close_finishes_each_task_of_a_pack_that_waits(single: SupervisorBench) -> None:
    held(single)
    attempts = start(single, lambda *_: None)

    single.close()

    assert [single.ends[attempt].state for attempt in attempts] == [State.FAILED] * COUNT


@pytest.mark.usefixtures("in_peace")
def test_close_finishes_a_pack_exactly_once(single: SupervisorBench, tmp_path: Path) -> None:
    attempts = start(single, wait_for(tmp_path / "runs"))
    single.until(lambda: single.signals)

    single.close()

    states = [single.ends[attempt].state for attempt in attempts]
    assert states == [State.COMPLETED] * ODD + [State.FAILED] * (COUNT - ODD)
