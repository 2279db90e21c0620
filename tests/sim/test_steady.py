"""A mesh that is 85 % busy with short and long tasks: no slot stands idle beside a job, the short ones do not wait for
the long ones, and a job costs the same in a mesh of any size. All times are virtual; a round trip takes up to 4 ms."""

import statistics
from dataclasses import replace

import pytest

from meshflow.testing.sim.steady import Load, Outcome, SteadyMesh, Tasks, ideal_starts
from tests.skips import LONG, STRESS

ROUND_TRIP_S = 0.004


@pytest.mark.parametrize(
    ("ready_at", "durations_s", "slots", "started"),
    [
        ([0.0, 0.0, 0.0], [2.0, 1.0, 1.0], 2, [0.0, 0.0, 1.0]),
        ([0.0, 0.5, 3.0], [1.0, 1.0, 1.0], 1, [0.0, 1.0, 3.0]),
        ([1.0, 1.0, 1.0, 1.0], [9.0, 9.0, 1.0, 1.0], 3, [1.0, 1.0, 1.0, 2.0]),
    ],
)
def test_the_omniscient_scheduler_starts_each_job_in_the_slot_that_is_free_first(
    ready_at: list[float], durations_s: list[float], slots: int, started: list[float]
) -> None:
    assert ideal_starts(ready_at, durations_s, slots) == started


def play(nodes: int, owners: int, seconds: float = 2.0, seed: int = 0, slots: int = 4) -> Outcome:
    outcome = SteadyMesh(Load(nodes, slots, owners, seconds=seconds, seed=seed)).play()
    assert len(outcome.jobs) > 0.5 * seconds * nodes * slots * outcome.load.share / outcome.load.tasks.mean_s
    return outcome


@pytest.mark.parametrize(
    ("nodes", "owners", "seconds"),
    [(4, 2, 10.0), (20, 4, 4.0), pytest.param(20, 20, 2.0, marks=LONG), pytest.param(60, 3, 2.0, marks=LONG)],
)
def test_no_job_waits_while_a_slot_is_idle_for_longer_than_two_round_trips(
    nodes: int, owners: int, seconds: float
) -> None:
    """But for one in two hundred: an owner that had to ask twice, or whose job crossed with the withdrawal of its
    credit. Such a one has a round trip more, or credit lay for `linger_s` with who did not need it."""
    idle_s = [job.idle_s for seed in (0, 1, 3) for job in play(nodes, owners, seconds, seed).jobs]
    assert sum(waited_s > 2 * ROUND_TRIP_S for waited_s in idle_s) <= len(idle_s) / 200, sorted(idle_s)[-9:]
    assert max(idle_s) < 4 * ROUND_TRIP_S


@pytest.mark.parametrize(("nodes", "owners", "seconds"), [pytest.param(20, 4, 15.0, marks=LONG), (60, 3, 2.0)])
def test_short_task_latency_is_within_1_5_times_that_of_ideal_scheduler(
    nodes: int, owners: int, seconds: float
) -> None:
    short = [job for seed in range(2) for job in play(nodes, owners, seconds, seed).short]
    mean_s = statistics.mean(job.response_s for job in short)
    assert mean_s < 1.5 * statistics.mean(job.ideal_s for job in short)
    late, best = (
        sorted(seconds)[int(0.99 * len(short))]
        for seconds in ([job.response_s for job in short], [job.ideal_s for job in short])
    )
    assert late < 1.5 * best


@STRESS
def test_messages_per_job_do_not_depend_on_mesh_size() -> None:
    """If owners are as many in proportion, and chance does not fill a small one. One mesh alone may be unlucky."""
    per_job = {}
    for nodes in (40, 80, 200):
        load = Load(nodes, 2, nodes // 20, 0.7, seconds=2.0, tasks=Tasks(short_share=0.8))
        outcomes = [SteadyMesh(replace(load, seed=seed)).play() for seed in range(3)]
        message_count = sum(sum(outcome.messages.values()) for outcome in outcomes)
        per_job[nodes] = message_count / sum(len(outcome.jobs) for outcome in outcomes)
    assert max(per_job.values()) < 6.0, per_job
    assert per_job[200] < 1.15 * per_job[80], per_job
