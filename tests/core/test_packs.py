"""Tasks that travel together: what makes a pack, how its owner and its node take it apart again."""

from dataclasses import replace

import pytest

from meshflow.core.run.packs import expand_packs, packs, size_for
from meshflow.protocol.attempts import Attempt
from meshflow.protocol.effects import Emit, Recall
from meshflow.protocol.events import ResultDiscarded
from meshflow.protocol.jobs import Job, PackJob, TaskJob
from meshflow.protocol.messages import Completed, Holding, Report, Reports, Returned, Work
from meshflow.protocol.records import (
    Entry,
    Noted,
    PackEnded,
    PackStarted,
    State,
    TaskEnded,
    TaskStarted,
    Value,
    ValuesLost,
)
from tests.core.builders import ANN, BOB, attempt, dag, ended, finished, task
from tests.core.driven import DrivenDag
from tests.core.working import CODE, Working, begun, job, reports, sent

ALIKE = {"payload": "shared"}


def side_by_side(count: int, **special: object) -> DrivenDag:
    """So many tasks without parents, with the same code."""
    names = [f"t{number}" for number in range(count)]
    driven = DrivenDag(dag(" ".join(names), "", *[task(name, **ALIKE | special) for name in names]))
    driven.begin()
    driven.queued()
    return driven


def pack(*tasks: int, number: int = 1) -> Job:
    """The job for attempts at these tasks."""
    first, *more = tasks
    made = job(attempt(first, number))
    if not more:
        return made
    names = tuple(f"task {each}" for each in more)
    return PackJob(
        attempt=made.attempt,
        name=made.name,
        workflow="w",
        queue="task",
        payload=CODE,
        more=tuple(more),
        more_names=names,
    )


def done(*tasks: int, number: int = 1) -> Completed:
    """What a node reports of them."""
    times = tuple(map(float, tasks)), tuple(each + 0.5 for each in tasks)
    return Completed(attempt(tasks[0], number), tasks, tuple(str(each).encode() for each in tasks), *times)


# --- what makes a pack ---


@pytest.mark.parametrize(
    ("count", "slots", "size"), [(1, 1, 1), (10, 1, 10), (10, 4, 2), (3, 4, 1), (999, 1, 256), (5, 0, 5)]
)
def test_pack_size_spreads_tasks_over_node_slots(count: int, slots: int, size: int) -> None:
    assert size_for(count, slots) == size


def test_only_tasks_of_one_kind_share_a_pack() -> None:
    kinds = "aabbbba"
    assert list(packs(range(7), lambda each: kinds[each], 3)) == [[0, 1], [2, 3, 4], [5], [6]]
    assert list(packs(range(2), lambda each: "a", 1)) == [(0,), (1,)]


@pytest.mark.parametrize("special", [{"timeout_s": 1.0}, {"at_most_once": True}, {"splits": ("t0",)}])
def test_task_needing_own_process_is_not_packed(special: dict[str, object]) -> None:
    driven = side_by_side(3, **special)
    assert all(isinstance(job, TaskJob) for job in driven.owner.make_jobs([0, 1, 2], ANN, 0.0, 32))


def test_tasks_with_large_inputs_are_not_packed() -> None:
    given = ended(0, value=Value(b"", "blob", 10**6))
    driven = DrivenDag(dag("a b c", "a>b a>c", task("b", **ALIKE), task("c", **ALIKE)), given)
    assert [type(job) for job in driven.owner.make_jobs([1, 2], ANN, 0.0, 32)] == [TaskJob, TaskJob]


# --- at the owner ---


def test_a_pack_is_one_job_and_one_entry_and_counts_as_an_attempt_at_each_task() -> None:
    driven = side_by_side(3)
    (made,) = driven.owner.make_jobs([0, 1, 2], ANN, 0.0, 32)
    assert (made.name, made.more, made.more_names) == ("t0", (1, 2), ("t1", "t2"))
    assert driven.write().entries == [PackStarted((0, 1, 2), 1, 1, ANN)]
    assert driven.owner.active.at(ANN) == tuple((each, attempt(each)) for each in range(3))
    assert driven.fold.states == [State.RUNNING] * 3


def test_completed_pack_is_one_log_entry_and_queues_successors() -> None:
    driven = DrivenDag(dag("a b c", "a>c b>c", task("a", **ALIKE), task("b", **ALIKE)))
    driven.begin()
    driven.queued()
    driven.owner.make_jobs([0, 1], ANN, 0.0, 32)
    driven.write()
    assert driven.report(done(0, 1)) == []
    entry = driven.write().entries[0]
    assert entry == PackEnded((0, 1), 1, f"{ANN}'s", (b"0", b"1"), (0.0, 1.0), (0.5, 1.5))
    assert driven.queued() == [2]
    assert [item.value for item in driven.fold.inputs(2)] == [Value(b"0", size_bytes=1), Value(b"1", size_bytes=1)]


def test_pack_report_applies_only_current_attempts_once_each() -> None:
    driven = side_by_side(3)
    driven.owner.make_jobs([0, 1], ANN, 0.0, 32)
    driven.owner.make_jobs([2], BOB, 0.0, 32)
    driven.write()
    late = ResultDiscarded(*attempt(2), ANN)
    assert driven.report(done(1, 2, 1)) == [Emit(late)]
    assert [entry for entry in driven.write().entries if isinstance(entry, PackEnded)] == [
        PackEnded((1,), 1, f"{ANN}'s", (b"1",), (1.0,), (1.5,))
    ]
    assert driven.owner.active.attempts == (attempt(0), attempt(2))


def test_pack_report_with_uneven_columns_is_cut_to_shortest() -> None:
    driven = side_by_side(2)
    driven.owner.make_jobs([0, 1], ANN, 0.0, 32)
    driven.write()
    driven.report(replace(done(0, 1), values=(b"0",)))
    assert driven.owner.active.attempts == (attempt(1),)


def test_packed_tasks_of_dead_node_are_requeued_individually() -> None:
    driven = side_by_side(2)
    driven.owner.make_jobs([0, 1], ANN, 0.0, 32)
    driven.write()
    driven.owner.liveness.node_gone(ANN)
    assert driven.queued() == [0, 1]


def test_readers_of_logs_see_an_entry_for_each_task() -> None:
    entries: list[Entry] = [
        PackStarted((3, 4), 2, 1, ANN),
        ValuesLost((1,)),
        PackEnded((3, 4), 2, "ann", (b"x", b""), (1.0, 2.0), (2.0, 3.0)),
        Noted("that is all"),
    ]
    assert list(expand_packs(entries)) == [
        TaskStarted(3, 2, 1, ANN),
        TaskStarted(4, 2, 1, ANN),
        ValuesLost((1,)),
        TaskEnded(3, 2, State.COMPLETED, Value(b"x", size_bytes=1), started_at=1.0, ended_at=2.0, node="ann"),
        TaskEnded(4, 2, State.COMPLETED, Value(b"", size_bytes=0), started_at=2.0, ended_at=3.0, node="ann"),
        Noted("that is all"),
    ]


# --- at the node ---


def taken(working: Working, *jobs: Job, now: float = 0.0) -> list[int]:
    """Have the node get these jobs; the tasks that it starts first."""
    working.worker.work(ANN, Work(jobs, {CODE: b"1"}, 0), now)
    return begun(working.worker.flush(now))


def reported(working: Working, now: float = 1.0) -> list[Report]:
    """What the node has to tell of its attempts."""
    messages = sent(working.worker.flush(now), Reports)
    return [report for message in messages if isinstance(message, Reports) for report in message.reports]


def quick(**settings: int) -> Working:
    """A node that knows its tasks to be short."""
    working = Working(**settings)
    for number in range(100, 120):
        taken(working, job(attempt(number)))
        working.worker.finished(finished(attempt(number), started_at=0.0, ended_at=1e-5), 0.0002)
    working.worker.acknowledged(ANN, attempt(0).run, 10**6)
    return working


def test_pack_starts_as_one_job_and_each_task_ends_once() -> None:
    working = quick(slots=1)
    assert taken(working, pack(0, 1, 2)) == [0]
    assert [held for held, _, _ in working.worker.running] == [attempt(0)]
    working.worker.completed(done(0, 1), 0.01)
    working.worker.completed(done(0, 1), 0.01)
    assert working.worker.running == [(attempt(2), "task 2", 0.0)]
    working.worker.finished(finished(attempt(2)), 0.02)
    assert reported(working) == [done(0, 1), finished(attempt(2))]
    assert working.worker.running == []


def test_pack_is_split_when_tasks_are_slow_on_worker() -> None:
    working = Working(slots=1)
    taken(working, job(attempt(9)))
    working.worker.finished(finished(attempt(9), started_at=0.0, ended_at=0.003), 0.0031)
    working.offer(now=0.004)
    taken(working, pack(0, 1, 2, 3, 4), now=0.004)
    sizes = {held.job.attempt.task: len(held.job.attempts) for _, held in working.worker._held.items()}
    assert sizes == {0: 3, 3: 2}


def test_jobs_behind_long_task_are_returned_only_when_owner_backlog_is_empty() -> None:
    working = quick(slots=1)
    working.offer()
    working.worker.work(ANN, Work((pack(0, 1), pack(2, 3)), {CODE: b"1"}, 7), 0.0)
    assert reported(working, 0.0) + reported(working, 0.1) == []
    working.worker.offered(ANN, 0)
    assert reported(working, 0.1) == [Returned(attempt(2)), Returned(attempt(3))]


def test_drain_returns_unstarted_pack_whole_and_recalls_started_pack_per_task() -> None:
    working = quick(slots=1)
    taken(working, pack(0, 1), pack(2, 3))
    assert working.worker.return_all() == [Recall((attempt(0), attempt(1)))]
    working.worker.returned(attempt(1))
    assert reported(working) == [Returned(attempt(2)), Returned(attempt(3)), Returned(attempt(1))]
    held = working.worker.holding(ANN).message
    assert isinstance(held, Holding)
    assert held.attempts == tuple(attempt(each) for each in (2, 3, 1, 0))


@pytest.mark.parametrize(
    "wrong",
    [
        replace(pack(0, 1), more_names=()),
        pack(0, 0),
        pack(0, 1, 1),
        pack(7, 5),
    ],
)
def test_invalid_pack_is_ignored(wrong: Job) -> None:
    working = quick(slots=2)
    taken(working, job(attempt(5)))
    assert taken(working, wrong) == []


def test_pack_with_missing_code_is_returned() -> None:
    working = Working()
    working.worker.work(ANN, Work((pack(0, 1),), {}, 0), 0.0)
    lacks = [Returned(attempt(each), lacks_code=True) for each in (0, 1)]
    assert sent(working.worker.flush(0.0)) == [reports(*lacks)]


def test_parts_of_a_pack_are_packs() -> None:
    whole = pack(0, 1, 2)
    assert whole.parts(3) == [whole]
    assert whole.parts(2) == [pack(0, 1), pack(2)]
    assert pack(0, 1, 2, 3).parts(2) == [pack(0, 1), pack(2, 3)]
    assert [whole.name_of(each) for each in whole.attempts] == ["task 0", "task 1", "task 2"]
    assert isinstance(whole.attempts[1], Attempt)
