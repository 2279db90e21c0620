"""Runs that are to start later: not before, soon after, once, and whatever happens to the nodes meanwhile."""

import pytest

from meshflow.ids import RunId
from meshflow.protocol.records import State, Stop
from meshflow.testing.sim.checks import check_all
from meshflow.testing.sim.cluster import WALL_OFFSET_S, Cluster
from meshflow.testing.sim.programs import Program, define, workflow


def mesh(seed: int = 1) -> Cluster:
    """Three nodes that know each other."""
    cluster = Cluster(seed)
    for _ in range(3):
        cluster.add_node()
    cluster.run(3.0)
    return cluster


def submit(cluster: Cluster, in_s: float) -> RunId:
    """Submit a dag of one task, to start so much later."""
    dag = define("main", {"only": Program(0.1)}, [])
    return cluster.submit(workflow("w", [dag]), [dag], in_s)


def starts(cluster: Cluster) -> list[float]:
    """When the task was executed, each time."""
    return [execution.started_at for execution in cluster.world.executions]


@pytest.mark.parametrize("in_s", [0.5, 30.0])
def test_a_run_starts_at_its_time(in_s: float) -> None:
    cluster = mesh()
    due_at = cluster.now + in_s
    run = submit(cluster, in_s)
    assert cluster.run_until_final(in_s + 5.0)
    (started_at,) = starts(cluster)
    assert due_at <= started_at < due_at + 0.2
    assert cluster.record(run).state is State.COMPLETED


@pytest.mark.parametrize("seed", range(10))
def test_delayed_run_starts_once_when_a_node_dies_near_start_time(seed: int) -> None:
    cluster = mesh(seed)
    due_at = cluster.now + 10.0
    runs = [submit(cluster, 10.0) for _ in range(5)]
    cluster.run(9.95 + cluster.rng.random() * 0.1)
    cluster.kill(cluster.rng.choice(cluster.alive()))
    cluster.add_node()
    assert cluster.run_until_final(30.0)
    assert min(starts(cluster)) >= due_at
    assert {cluster.record(run).state for run in runs} == {State.COMPLETED}
    check_all(cluster)


def test_delayed_run_starts_late_if_no_node_was_up_at_start_time() -> None:
    cluster = mesh()
    run = submit(cluster, 10.0)
    for node in cluster.alive():
        cluster.kill(node)
    cluster.run(60.0)
    back_at = cluster.now
    cluster.add_node()
    assert cluster.run_until_final(5.0)
    (started_at,) = starts(cluster)
    assert started_at >= back_at
    assert cluster.record(run).start_at == pytest.approx(back_at - 50.0 + WALL_OFFSET_S)


def test_delayed_run_can_be_cancelled_before_it_starts() -> None:
    cluster = mesh()
    run = submit(cluster, 3600.0)
    cluster.run(5.0)
    cluster.ask_stop(run, Stop.CANCEL)
    assert cluster.run_until_final(5.0)
    assert cluster.record(run).state is State.CANCELLED
    assert starts(cluster) == []
