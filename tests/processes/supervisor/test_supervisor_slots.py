"""Several task processes, and how many of them may run: what is queued with one goes to another that is free."""

import time
from collections.abc import Callable

import pytest

from meshflow.processes.supervisor.assignment import Assignment
from meshflow.processes.supervisor.task_process import TaskProcess
from meshflow.protocol.outcomes import Cause, Outcome
from meshflow.protocol.records import State
from tests.processes.queueing import held, hold, let_go, pids_of, tell
from tests.processes.supervisor_bench import SupervisorBench

MakeBench = Callable[..., SupervisorBench]


def test_idle_process_takes_jobs_queued_behind_long_task(make_bench: MakeBench) -> None:
    bench = make_bench()
    bench.supervisor.resize(2)
    holder = held(bench)
    attempts = [bench.start(tell) for _ in range(40)]

    assert len(set(pids_of(bench, attempts))) == 1
    assert holder.attempt not in bench.ends


def test_replacement_of_killed_process_takes_all_queued_jobs(make_bench: MakeBench) -> None:
    bench = make_bench()
    bench.supervisor.resize(2)
    first, second = held(bench), held(bench)
    attempts = [bench.start(tell) for _ in range(8)]

    bench.supervisor.kill(first.attempt, Outcome(Cause.KILLED, "cancelled"), 30.0)

    assert len(set(pids_of(bench, attempts))) == 1
    assert second.attempt not in bench.ends


def test_lent_slot_starts_jobs_queued_behind_waiting_task(single: SupervisorBench) -> None:
    holder = held(single)
    attempts = [single.start(tell) for _ in range(5)]

    single.supervisor.resize(2)

    assert len(set(pids_of(single, attempts))) == 1
    assert holder.attempt not in single.ends


def test_several_lent_slots_start_jobs_queued_behind_each_waiting_task(make_bench: MakeBench) -> None:
    bench = make_bench()
    bench.supervisor.resize(2)
    for _number in range(2):
        held(bench)
    attempts = [bench.start(hold) for _ in range(2)]

    bench.supervisor.resize(4)

    bench.until(lambda: {each.attempt for each in bench.signals} >= set(attempts))


def test_resize_recalls_jobs_only_for_free_slots(make_bench: MakeBench, monkeypatch: pytest.MonkeyPatch) -> None:
    """Each call of a task that waits for others changes the slots; to take back a full queue costs 0.3 ms."""
    bench = make_bench()
    bench.supervisor.resize(3)
    for _number in range(3):
        held(bench)
    for _number in range(9):
        bench.start(hold)
    taken_back: list[int] = []
    recall = TaskProcess.recall

    def noted(process: TaskProcess) -> list[Assignment]:
        recalled = recall(process)
        taken_back.append(len(recalled))
        return recalled

    monkeypatch.setattr(TaskProcess, "recall", noted)

    bench.supervisor.resize(3)
    assert taken_back == []
    bench.supervisor.resize(4)
    assert taken_back == [3]
    bench.until(lambda: len(bench.signals) == 4)
    bench.supervisor.resize(3)
    assert sum(taken_back) == 3 + 8, "those that are too many get nothing more"


def test_shrinking_slots_keeps_running_tasks_and_delays_queued_ones(make_bench: MakeBench) -> None:
    bench = make_bench()
    bench.supervisor.resize(3)
    holders = [held(bench) for _ in range(3)]
    attempts = [bench.start(tell) for _ in range(30)]

    bench.supervisor.resize(1)
    for holder in holders[:2]:
        let_go(bench, holder)
        assert bench.end(holder.attempt).state is State.COMPLETED
    let_go(bench, holders[2])

    assert len(set(pids_of(bench, attempts))) == 1
    last = bench.end(holders[2].attempt)
    assert last.state is State.COMPLETED
    assert all(bench.end(attempt).started_at >= last.ended_at for attempt in attempts)


def test_with_no_slots_nothing_begins_until_there_is_one(single: SupervisorBench) -> None:
    holder = held(single)
    attempts = [single.start(tell) for _ in range(5)]
    single.supervisor.resize(0)
    let_go(single, holder)
    single.end(holder.attempt)
    resized_at = time.time()
    single.supervisor.resize(1)

    assert len(set(pids_of(single, attempts))) == 1
    assert all(single.end(attempt).started_at >= resized_at for attempt in attempts)
