"""Schedules under faults: each time has its run, once, whichever nodes are killed or stand still around it."""

import pytest

from meshflow.config.cron import CronCalendar
from meshflow.ids import RunId
from meshflow.protocol.records import Missed, RunRecord, Schedule, State
from meshflow.protocol.requests import ListRuns, RemoveRun
from meshflow.testing.sim.checks import check_all
from meshflow.testing.sim.cluster import WALL_OFFSET_S, Cluster
from meshflow.testing.sim.programs import Program, define, workflow

PERIOD_S = 10
MARGIN_S = 30.0
"""Until what was missed is made up for, and has ended."""


def mesh(seed: int, cron: str = f"*/{PERIOD_S} * * * * *", missed: Missed = Missed.ALL) -> tuple[Cluster, RunId]:
    """Four nodes, and a schedule of a dag of one task; every ten seconds, if nothing else is said."""
    cluster = Cluster(seed, calendar=CronCalendar())
    for _ in range(4):
        cluster.add_node()
    cluster.run(3.0)
    dag = define("main", {"only": Program(0.1)}, [])
    schedule = Schedule(cron, "Europe/Berlin", ("main",), missed)
    return cluster, cluster.schedule(workflow("w", [dag]), [dag], schedule)


def made(cluster: Cluster) -> list[RunRecord]:
    """The runs of the schedule, the first first."""
    (found,) = cluster.world.store.perform([ListRuns(workflows_only=True)])
    assert isinstance(found, tuple)
    return sorted(found, key=lambda record: record.start_at)


def check_each_time_had_its_run(cluster: Cluster, schedule: RunId, count: int) -> None:
    """End the schedule, and see that no time of it has no run, or two."""
    assert cluster.world.store.perform([RemoveRun(schedule)]) == [True]
    assert cluster.run_until_final(MARGIN_S)
    runs = made(cluster)
    starts = [record.start_at for record in runs if record.start_at is not None]
    assert len(runs) >= count
    assert starts == [starts[0] + PERIOD_S * number for number in range(len(runs))]
    assert {record.state for record in runs} == {State.COMPLETED}
    cluster.accepted += [record.run for record in runs]
    check_all(cluster)


def test_idle_mesh_creates_each_scheduled_run_on_time() -> None:
    cluster, schedule = mesh(1)
    cluster.run(58.0)
    check_each_time_had_its_run(cluster, schedule, 5)
    assert all(record.created_at - record.start_at < 0.1 for record in made(cluster) if record.start_at is not None)


@pytest.mark.parametrize("seed", range(20))
def test_each_scheduled_time_gets_one_run_despite_killed_and_paused_nodes(seed: int) -> None:
    cluster, schedule = mesh(seed)
    rng = cluster.rng
    if seed % 2:
        # Nobody knows then whether a run was made, and some are made again.
        cluster.store_faults.reply_loss, cluster.store_faults.stragglers = 0.2, 0.05
    for _ in range(5):
        cluster.run(PERIOD_S - cluster.now % PERIOD_S - 0.3 + rng.random() * 0.6)
        victim = rng.choice(cluster.alive())
        if rng.random() < 0.5:
            cluster.kill(victim)
            cluster.add_node()
        else:
            cluster.nodes[victim].pause()
            cluster.run(rng.random() * 8.0)
            cluster.nodes[victim].resume()
    cluster.store_faults.heal()
    cluster.run(MARGIN_S)
    check_each_time_had_its_run(cluster, schedule, 5)


@pytest.mark.parametrize(
    ("missed", "times"), [(Missed.LATEST, [2200.0]), (Missed.SKIP, []), (Missed.ALL, [1000.0, 1600.0, 2200.0])]
)
def test_times_missed_in_full_outage_follow_catch_up_policy(missed: Missed, times: list[float]) -> None:
    cluster, _ = mesh(1, "*/10 * * * *", missed)
    cluster.run(420.0)
    for node in cluster.alive():
        cluster.kill(node)
    cluster.run(2400.0 - cluster.now)
    cluster.add_node()
    cluster.run(10.0)
    starts = [record.start_at - WALL_OFFSET_S for record in made(cluster) if record.start_at is not None]
    assert starts == [400.0, *times]
    assert {record.state for record in made(cluster)} == {State.COMPLETED}
