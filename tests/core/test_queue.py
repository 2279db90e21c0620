"""The order of jobs on a queue, and that removed ones are gone."""

from collections import Counter
from random import Random

import pytest
from hypothesis import given
from hypothesis import strategies as st

from meshflow.core.dispatch.fair_share import FairShare
from meshflow.core.dispatch.queue import JobQueue, Waiting
from meshflow.ids import NO_NODE, NodeId, RunId
from tests.core.builders import ANN, BOB, RUN

HOMES = (NO_NODE, ANN, BOB)


def jobs(count: int) -> list[Waiting]:
    return [Waiting(RUN, number) for number in range(count)]


def pop(queue: JobQueue, taker: NodeId = NO_NODE) -> Waiting | None:
    return next(iter(queue.pop_for([taker])), None)


def test_larger_priority_goes_first_and_ties_go_first_in_first_out() -> None:
    queue = shared({})
    a, b, c, d = jobs(4)
    for job, priority in [(a, 0), (b, 5), (c, 0), (d, 5)]:
        queue.push_tasks(job.run, [job.task], priority)
    assert [pop(queue) for _ in range(5)] == [b, d, a, c, None]


def test_a_job_that_is_queued_already_keeps_its_place() -> None:
    queue = shared({})
    a, b = jobs(2)
    queue.push_tasks(a.run, [a.task], 0)
    queue.push_tasks(b.run, [b.task], 0)
    queue.push_tasks(a.run, [a.task], 9)
    assert len(queue) == 2
    assert [pop(queue), pop(queue), pop(queue)] == [a, b, None]


def test_removed_job_is_not_popped_and_remove_is_idempotent() -> None:
    queue = shared({})
    a, b = jobs(2)
    queue.push_tasks(a.run, [a.task], 0)
    queue.push_tasks(b.run, [b.task], 0)
    queue.remove(a)
    queue.remove(a)
    assert len(queue) == 1
    assert [pop(queue), pop(queue)] == [b, None]


def test_removed_and_repushed_job_is_popped_once_and_last() -> None:
    queue = shared({})
    a, b = jobs(2)
    queue.push_tasks(a.run, [a.task], 0)
    queue.push_tasks(b.run, [b.task], 0)
    queue.remove(a)
    queue.push_tasks(a.run, [a.task], 0)
    assert [pop(queue), pop(queue), pop(queue)] == [b, a, None]


def test_removed_jobs_behind_stuck_job_do_not_leak() -> None:
    queue = shared({})
    stuck, *others = jobs(1001)
    queue.push_tasks(stuck.run, [stuck.task], 1)
    for job in others:
        queue.push_tasks(job.run, [job.task], 0)
        queue.remove(job)
    assert [len(line) for line in queue._lines_of(RUN)] == [1]
    assert [pop(queue), pop(queue)] == [stuck, None]


def test_node_gets_jobs_with_local_inputs_first_then_jobs_without_locality() -> None:
    queue = shared({})
    a, b, c, d = jobs(4)
    for job, home in [(a, ANN), (b, NO_NODE), (c, BOB), (d, ANN)]:
        queue.push_tasks(job.run, [job.task], 0, home)
    assert queue.homes() == {ANN: None, BOB: None}
    assert [pop(queue, BOB), pop(queue, BOB), pop(queue, BOB), pop(queue, ANN), pop(queue, ANN)] == [c, b, a, d, None]
    assert queue.homes() == {}


def test_locality_does_not_starve_a_job() -> None:
    queue = shared({})
    stuck, *others = jobs(100)
    queue.push_tasks(stuck.run, [stuck.task], 0, ANN)
    for job in others:
        queue.push_tasks(job.run, [job.task], 0, BOB)
    assert [pop(queue, BOB) for _ in range(33)][-1] == stuck


ACTIONS = st.tuples(st.sampled_from(["push", "remove", "pop"]), st.integers(0, 9), st.integers(0, 3))


@given(st.lists(ACTIONS), st.randoms(use_true_random=False))
def test_each_job_is_popped_once_by_priority_for_any_locality(history: list[tuple[str, int, int]], rng: Random) -> None:
    queue = shared({})
    there: dict[Waiting, int] = {}
    for action, number, priority in history:
        job = Waiting(RUN, number)
        if action == "push":
            queue.push_tasks(job.run, [job.task], priority, rng.choice(HOMES))
            there.setdefault(job, priority)
        elif action == "remove":
            queue.remove(job)
            there.pop(job, None)
        else:
            found = pop(queue, rng.choice(HOMES))
            assert (found is None) == (not there)
            assert found is None or there.pop(found) >= max(there.values(), default=0)


@given(st.lists(ACTIONS))
def test_queue_matches_sorted_list_model(history: list[tuple[str, int, int]]) -> None:
    queue = shared({})
    model: list[tuple[int, int, Waiting]] = []
    for count, (action, number, priority) in enumerate(history):
        job = Waiting(RUN, number)
        match action:
            case "push":
                queue.push_tasks(job.run, [job.task], priority)
                if job not in [each for _, _, each in model]:
                    model.append((-priority, count, job))
            case "remove":
                queue.remove(job)
                model = [entry for entry in model if entry[2] != job]
            case _:
                model.sort()
                assert pop(queue) == (model.pop(0)[2] if model else None)
        assert len(queue) == len(model)


def test_bulk_pushed_tasks_keep_order_and_priority() -> None:
    queue = shared({})
    other = RunId("other/d:1")
    queue.push_tasks(other, [7], 0)
    queue.push_tasks(RUN, range(10_000), 1)
    queue.push_tasks(RUN, [10_001, 10_000], 1)
    assert (len(queue), sum(job in queue for job in jobs(10_002))) == (10_003, 4096)
    found = [job for _ in range(11) for job in queue.pop_for([ANN, BOB] * 500)]
    assert found == [*jobs(10_000), Waiting(RUN, 10_001), Waiting(RUN, 10_000), Waiting(other, 7)]
    assert len(queue) == 0


def test_removing_a_run_keeps_queued_tasks_of_other_runs() -> None:
    queue = shared({})
    other = RunId("other/d:1")
    queue.push_tasks(RUN, range(10_000), 0)
    queue.push_tasks(other, [1, 2], 0)
    queue.drop_blocks(RUN)
    for job in jobs(10_000):
        queue.remove(job)
    assert len(queue) == 2
    assert queue.pop_for([ANN] * 3) == [Waiting(other, 1), Waiting(other, 2)]


def shared(workflows, loads=None) -> JobQueue:
    """A queue for these dag runs, each with the name of its workflow. `loads` has the slots that they use."""
    shares = FairShare(lambda run: (loads or {}).get(run, {}))
    for run, workflow in workflows.items():
        shares.add(run, workflow)
        shares.invalidate(run)
    return JobQueue(shares, "task")


def test_the_run_with_the_fewest_jobs_on_nodes_gets_the_next_one() -> None:
    other = RunId("other/d:1")
    queue = shared({RUN: "fit", other: "fit"}, {RUN: {"task": 1}, other: {"gpu": 50}})
    queue.push_tasks(RUN, range(100_000), 0)
    queue.push_tasks(other, [1, 2], 0)
    assert [job.run for job in queue.pop_for([ANN])] == [other]
    assert [job.run for job in queue.pop_for([ANN, BOB])] == [RUN, other]


def test_a_workflow_with_many_runs_gets_no_more_slots_than_one_with_a_single_run() -> None:
    runs = {f"sample{number}/d:1": "backlog" for number in range(100)} | {RUN: "quick"}
    queue = shared(runs)
    for run in runs:
        queue.push_tasks(run, range(10), 0)
    given = Counter(job.run for job in queue.pop_for([ANN] * 8))
    assert (given.pop(RUN), [*given.values()]) == (4, [1] * 4)


@pytest.mark.parametrize("workflow", ["fit", "plot"])
def test_tied_runs_alternate_by_time_slice_shared_by_their_dags(workflow) -> None:
    first, second = RunId("other/d:1"), RunId("other/d:2")
    queue, found = shared({first: "fit", second: "fit", RUN: workflow}), []
    for run in (first, second, RUN):
        queue.push_tasks(run, range(9), 0)
    for now in (0.0, 0.01, 1.0, 2.0, 3.0, 4.0):
        found.append(queue.pop_for([ANN], now)[0].run)
        queue._shares.invalidate(found[-1])  # The job has ended.
    assert found == [first, first, RUN, second, RUN, first]


def test_tasks_pushed_to_front_are_popped_once_latest_first() -> None:
    queue = shared({})
    queue.push_tasks(RUN, range(3), 0)
    queue.push_tasks(RUN, [7, 2], 0, is_first=True)
    queue.push_tasks(RUN, [8], 0, is_first=True)
    assert [job.task for job in queue.pop_for([ANN] * 9)] == [8, 7, 2, 0, 1]
