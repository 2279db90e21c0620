"""How often models are loaded when runs share GPUs, and how long other runs wait for that."""

from dataclasses import replace
from itertools import pairwise

import pytest

from meshflow.core.dispatch.needs_queue import NeedsQueue
from meshflow.core.worker.bookings import Capacity
from meshflow.protocol.records import State
from meshflow.testing.sim.checks import check_all
from meshflow.testing.sim.cluster import Cluster
from meshflow.testing.sim.programs import Options, Program, define, workflow
from tests.sim.test_needs import GB, started, submit

LOAD_S = 1.0
TURN_S = 10 * LOAD_S
BATCH = Program(0.05)
GPU = "gpus=1"


def mesh(gpus: int = 1, others: int = 0, load_s: float = LOAD_S) -> Cluster:
    """One node with GPUs, and `others` that can own runs."""
    cluster = Cluster(1)
    cluster.world.load_s = load_s
    cluster.capacity = Capacity(8 * GB, tuple("abcd"[:gpus]))
    cluster.add_node(slots=4)
    cluster.capacity = Capacity(8 * GB)
    for _ in range(others):
        cluster.add_node(slots=1)
    cluster.run(1.0)
    return cluster


def finish(cluster: Cluster) -> int:
    """Returns the number of loads."""
    assert cluster.run_until_final(300.0)
    assert all(cluster.record(run).state is State.COMPLETED for run in cluster.accepted)
    check_all(cluster)
    return cluster.world.load_count


def order(cluster: Cluster) -> str:
    return "".join([each.name[0] for each in cluster.world.executions])


@pytest.mark.parametrize("others", [0, 4])
@pytest.mark.parametrize("users", [("", "", ""), ("ann", "bob", "ann")])
@pytest.mark.parametrize(("gpus", "run_count"), [(1, 2), (1, 3), (2, 2), (2, 3)])
def test_runs_load_their_models_once_for_each_gpu(
    gpus: int, run_count: int, users: tuple[str, ...], others: int
) -> None:
    cluster = mesh(gpus, others)
    for name, user in zip("abc"[:run_count], users, strict=False):
        submit(cluster, name, BATCH, 30, user, needs=GPU)
    assert finish(cluster) <= gpus * run_count


@pytest.mark.parametrize("others", [0, 4])
def test_two_long_runs_do_not_swap_two_gpus(others: int) -> None:
    cluster = mesh(2, others)
    for name in "ab":
        submit(cluster, name, Program(0.5), 100, needs=GPU)
    assert finish(cluster) <= 4


@pytest.mark.parametrize("second", [GPU, "cpus=2 gpus=1"])
def test_two_stages_load_their_models_once(second: str) -> None:
    cluster = mesh()
    tasks = dict.fromkeys("ab", replace(BATCH, rows=16, is_large=True))
    options: dict[str, Options] = {
        "a": {"splits": (), "follows": (), "needs": GPU},
        "b": {"splits": ("a",), "follows": ("a",), "needs": second},
    }
    dag = define("stages", tasks, [("a", "b")], options)
    cluster.submit(workflow("stages", [dag]), [dag])
    assert finish(cluster) <= 2


def test_a_run_keeps_its_gpu_between_tasks_that_depend_on_each_other() -> None:
    cluster = mesh(others=2)
    for name in "ab":
        steps = [f"{name}{at}" for at in range(20)]
        edges = [(steps[at], steps[at + 1]) for at in range(19)]
        dag = define(name, dict.fromkeys(steps, BATCH), edges, dict.fromkeys(steps, Options(needs=GPU)))
        cluster.submit(workflow(name, [dag]), [dag])
    assert finish(cluster) == 2


def alternating(cluster: Cluster, name: str, between: Program) -> None:
    """Submit a chain in which every second task needs the GPU."""
    steps = [f"{name}{at}" for at in range(30)]
    programs = dict.fromkeys(steps[0::2], BATCH) | dict.fromkeys(steps[1::2], between)
    options = dict.fromkeys(steps[0::2], Options(needs=GPU))
    dag = define(name, programs, [*pairwise(steps)], options)
    cluster.submit(workflow(name, [dag]), [dag])


@pytest.mark.parametrize("others", [0, 2])
def test_a_run_keeps_its_gpu_during_pauses_that_are_shorter_than_a_load(others: int) -> None:
    cluster = mesh(others=others)
    for name in "ab":
        alternating(cluster, name, Program(0.3))
    assert finish(cluster) <= 4


def test_no_gpu_is_idle_during_pauses_that_are_longer_than_a_load() -> None:
    cluster = mesh()
    for name in "ab":
        alternating(cluster, name, Program(3.0))
    assert finish(cluster) == 30


@pytest.mark.parametrize("others", [0, 4])
@pytest.mark.parametrize(("gpus", "needs"), [(1, GPU), (1, "cpus=2 gpus=1"), (2, GPU), (2, "gpus=2")])
def test_a_short_run_gets_its_turn_beside_long_ones(gpus: int, needs: str, others: int) -> None:
    cluster = mesh(gpus, others)
    for name in "ab"[:gpus]:
        submit(cluster, name, Program(0.3), 200, needs=GPU)
        cluster.run(2.0)
    short = submit(cluster, "short", BATCH, 3, needs=needs)
    assert cluster.run(gpus * TURN_S + 2 * LOAD_S, lambda: cluster.record(short).state is State.COMPLETED)


@pytest.mark.parametrize("others", [0, 4])
@pytest.mark.parametrize(("user", "is_first"), [("ann", True), ("bob", False)])
def test_a_higher_priority_of_the_same_user_ends_a_turn(user: str, is_first: bool, others: int) -> None:
    cluster = mesh(others=others)
    submit(cluster, "long", BATCH, 60, "ann", needs=GPU)
    assert cluster.run(3.0, lambda: len(started(cluster, "long")) == 3)
    submit(cluster, "urgent", BATCH, 5, user, needs=GPU, priority=1)
    assert finish(cluster) == (3 if is_first else 2)
    assert ("uuuuu" in order(cluster)[:15]) is is_first


def test_runs_with_cheap_processes_alternate() -> None:
    cluster = mesh(load_s=0.02)
    for name in "ab":
        submit(cluster, name, Program(0.15), 7, needs=GPU)
    finish(cluster)
    assert "aaa" not in order(cluster)
    assert "bbb" not in order(cluster)


def test_no_gpu_waits_for_an_owner_that_names_no_runs(monkeypatch: pytest.MonkeyPatch) -> None:
    """Such as one of an earlier version."""
    monkeypatch.setattr(NeedsQueue, "_with_runs", lambda self, want, needs, node: want)
    cluster = mesh()
    submit(cluster, "a", BATCH, 20, needs=GPU)
    assert cluster.run_until_final(LOAD_S + 20 * 1.5 * BATCH.duration_s + 0.3)
