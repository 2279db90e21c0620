"""Runs share the slots, and a run holds few large values at a time. All times are virtual."""

import pytest

from meshflow.protocol.graph import DagDefinition
from meshflow.protocol.records import State
from meshflow.protocol.structs import replace
from meshflow.testing.sim.checks import check_all
from meshflow.testing.sim.programs import Options, Program, define, workflow
from meshflow.testing.sim.scenario import Scenario
from meshflow.testing.sim.workloads import chain, flat
from tests.sim.playing import play
from tests.sim.test_quality import mesh
from tests.skips import LONG

COUNT = 30
FRAME = Program(0.03, is_large=True)


@pytest.mark.parametrize("nodes", [1, 3])
@pytest.mark.parametrize("duration_s", [0.004, 0.2])
def test_a_small_run_does_not_wait_for_a_large_one(nodes: int, duration_s: float) -> None:
    cluster = mesh(nodes)
    large = cluster.submit(*flat(5000, duration_s))
    cluster.run(0.5)
    small = [cluster.submit(*chain(2, 0.03)) for _ in range(4)]
    cluster.run(2.0, lambda: all(cluster.record(run).state is State.COMPLETED for run in small))
    assert [cluster.record(run).state for run in (large, *small)] == [State.RUNNING, *[State.COMPLETED] * 4]


def submit(cluster, name, count, duration_s, priority=0, **options):
    tasks = {f"t{number}": Program(duration_s) for number in range(count)}
    dag = define("main", tasks, [], dict.fromkeys(tasks, options))
    dag = replace(dag, spec=replace(dag.spec, priority=priority))
    return cluster.submit(workflow(name, [dag]), [dag])


@pytest.mark.parametrize("nodes", [1, 3])
@pytest.mark.parametrize("options", [{}, {"needs": "cpus=2"}, {"at_most_once": True}])
@pytest.mark.parametrize(("name", "priority"), [("quick", 0), ("backlog", 1)])
def test_another_workflow_or_a_higher_priority_does_not_wait_for_many_small_runs(nodes, options, name, priority):
    cluster = mesh(nodes)
    for _ in range(40 * nodes):
        submit(cluster, "backlog", 1, 1.0, **options)
    cluster.run(0.5)
    quick = submit(cluster, name, 1, 0.01, priority, **options)
    cluster.run(2.0)
    assert cluster.record(quick).state is State.COMPLETED


def test_a_higher_priority_takes_the_slots_from_the_runs_of_other_owners():
    cluster = mesh(3)
    for _ in range(12):
        submit(cluster, "backlog", 50, 1.0)
    cluster.run(0.5)
    urgent = submit(cluster, "urgent", 200, 1.0, priority=1)
    cluster.run(3.0)
    running = [attempt.run for node in cluster.nodes for attempt, _, _ in cluster.status(node).running]
    assert set(running) == {f"{urgent}/main:1"}


def test_run_of_short_tasks_is_not_starved_by_run_of_long_tasks() -> None:
    cluster = mesh(1)
    cluster.submit(*flat(100, 2.0))
    cluster.run(0.5)
    short = cluster.submit(*flat(100, 0.03))
    cluster.run(7.0)
    assert cluster.record(short).state is State.COMPLETED


def maps(edges: str) -> DagDefinition:
    pairs = [(edge[0], edge[1]) for edge in edges.split()]
    tasks = {name: Program(0.03, rows=COUNT, is_large=name != "c") for name in sorted(set(edges) - {" "})}
    options: dict[str, Options] = {}
    for name in tasks:
        parents = tuple(parent for parent, child in pairs if child == name)
        options[name] = {"splits": parents, "follows": parents}
    return define("frames", tasks, pairs, options)


def loops(edges: str) -> DagDefinition:
    names = sorted(set(edges) - {" "})
    tasks = {f"{name}{at}": Program(0.03) if name == "c" else FRAME for name in names for at in range(COUNT)}
    return define(
        "frames", tasks, [(f"{edge[0]}{at}", f"{edge[1]}{at}") for edge in edges.split() for at in range(COUNT)]
    )


@pytest.mark.parametrize("dag", [make(edges) for make in (maps, loops) for edges in ("ab bc", "ac bc")])
def test_few_large_values_are_held_per_slot_even_after_short_tasks(dag: DagDefinition) -> None:
    cluster = mesh(1)
    cluster.submit(*flat(300, 0.0001))
    assert cluster.run_until_final(5.0)
    run, most = cluster.submit(workflow("frames", [dag]), [dag]), 0
    while not cluster.record(run).state.is_final:
        cluster.run(0.02)
        most = max(most, sum(map(len, cluster.world.shelves.values())))
    check_all(cluster)
    assert 0 < most <= 12


@pytest.mark.parametrize(
    "seeds", [range(3), *(pytest.param(range(first, first + 9), marks=LONG) for first in range(3, 300, 9))]
)
def test_invariants_hold_for_maps_of_maps_and_their_retries(seeds: range) -> None:
    for seed in seeds:
        play(Scenario(seed, trouble=("usual", "rough", "none")[seed % 3], retry=True, streams=True))


def test_a_retry_may_stop_before_it_has_recomputed_the_lost_input_of_a_kept_task() -> None:
    play(Scenario(199, trouble="rough", retry=True, streams=True))


@pytest.mark.parametrize("nodes", [1, 3])
@pytest.mark.parametrize(("high", "low"), [("cpus=2", ""), ("", "cpus=1"), ("cpus=2", "cpus=1")])
def test_priority_holds_between_tasks_with_and_without_needs(nodes, high, low):
    cluster = mesh(nodes)
    for number in range(12):
        submit(cluster, "backlog", 50, 0.5 + number / 23, -5, needs=low)
    cluster.run(1.7)
    urgent = submit(cluster, "urgent", 200, 1.0, 5, needs=high)
    cluster.run(2.0)
    before = len(cluster.world.executions)
    cluster.run(8.0)
    started = [each.attempt.run for each in cluster.world.executions[before:]]
    assert started.count(f"{urgent}/main:1") > 0.9 * len(started)
