"""Nodes with a lifetime in the simulator."""

import random
from itertools import pairwise

import pytest

from meshflow.core.lifetime import longest_task_s, needs_after_cut
from meshflow.core.pools import demand_of
from meshflow.ids import NodeId
from meshflow.protocol.client_messages import AskStatus
from meshflow.protocol.job_adapter import read_needs
from meshflow.protocol.needs import NO_NEEDS
from meshflow.protocol.records import Claimed, State, TaskEnded
from meshflow.testing.sim.checks import check_all, log_of
from meshflow.testing.sim.cluster import Cluster
from meshflow.testing.sim.programs import Options, Program, define, workflow
from meshflow.testing.sim.workloads import submit_random


def mesh(seed=1):
    """A login node, which runs no tasks."""
    cluster = Cluster(seed)
    cluster.add_node(("workflow", "dag"))
    return cluster


def guest(cluster, lifetime_s=40, queues=("task",), slots=2):
    return cluster.add_node(queues, slots, lifetime_s=lifetime_s)


def submit(cluster, tasks, edges=(), queue="dag", **options):
    dag = define("main", tasks, edges, dict.fromkeys(tasks, Options(**options)), queue=queue)
    return cluster.submit(workflow("w", [dag]), [dag])


def entries(cluster, run, kind):
    return [each for batch in log_of(cluster, f"{run}/main:1") for each in batch.entries if isinstance(each, kind)]


def nodes_of(cluster, name=""):
    return [each.node for each in cluster.world.executions if each.name.startswith(name)]


def test_a_guest_drains_before_its_end_so_that_short_tasks_run_once():
    cluster = mesh()
    first = guest(cluster)
    submit(cluster, {f"t{number}": Program(2.0) for number in range(44)})
    assert cluster.run(38.0, lambda: first not in cluster.alive())
    assert cluster.now > 30
    guest(cluster)
    assert cluster.run_until_final(20.0)
    assert len(nodes_of(cluster)) == 44


def test_a_cut_task_loses_no_retry_and_waits_for_a_guest_with_more_time():
    cluster = mesh()
    first = guest(cluster)
    cluster.run(25.0)
    run = submit(cluster, {"long": Program(20.0, failures=1)}, retries=1)
    cluster.run(14.0)
    (cut,) = entries(cluster, run, TaskEnded)
    assert (cut.state, cut.retry, cut.needs, first in cluster.alive()) == (State.LOST, True, "duration=25", False)
    guest(cluster, 24)
    cluster.run(2.0)
    longer = guest(cluster, 80)
    assert cluster.run_until_final(45.0)
    assert (cluster.record(run).state, nodes_of(cluster)) == (State.COMPLETED, [first, longer, longer])


def test_a_task_with_resumes_goes_from_guest_to_guest_until_they_are_used_up():
    cluster = mesh()
    run = submit(cluster, {"long": Program(1000.0)}, resumes=11)
    for _ in range(12):
        node = guest(cluster, 10)
        assert cluster.run(9.4, lambda node=node: node not in cluster.alive()), "it is told before the cut"
    assert cluster.run_until_final(5.0)
    *earlier, last = entries(cluster, run, TaskEnded)
    assert [(end.state, end.retry, end.needs) for end in earlier] == [(State.LOST, True, "")] * 11
    assert "resume 11 of 11" in earlier[-1].reason
    assert (last.state, "has used up resumes=11" in cluster.record(run).reason) == (State.FAILED, True)


def waiting(cluster):
    """What pools are told."""
    (login,) = [node for node in cluster.alive() if not cluster.nodes[node].core.membership.me.is_guest]
    (answer,) = cluster.nodes[login].core.handle(NodeId("pool"), AskStatus(1, with_demand=True), cluster.now)
    return {line: count for line, count in demand_of([answer.message]).items() if count}


@pytest.mark.parametrize(
    ("options", "expected"),
    [
        ({}, {("task", NO_NEEDS): 12}),
        ({"needs": "gpus=1"}, {("task", read_needs("cpus=1")): 1, ("task", read_needs("gpus=1")): 11}),
        ({"at_most_once": True}, {("task", NO_NEEDS): 1}),
    ],
)
def test_a_map_of_known_size_counts_with_all_its_rows(options, expected):
    cluster = mesh()
    tasks = {"first": Program(rows=12), "later": Program(rows=12)}
    submit(cluster, tasks, [("first", "later")], splits=(), row_count=12, **options)
    cluster.run(2.0)
    assert waiting(cluster) == expected


def test_a_map_of_a_map_counts_with_the_rows_that_have_ended():
    cluster = mesh()
    guest(cluster)
    options = {"first": Options(splits=()), "next": Options(queue="gpu", splits=("first",), follows=("first",))}
    dag = define("main", dict.fromkeys(options, Program(rows=7)), [("first", "next")], options)
    cluster.submit(workflow("w", [dag]), [dag])
    cluster.run(3.0)
    assert waiting(cluster) == {("gpu", NO_NEEDS): 7}


@pytest.mark.parametrize(
    ("needs", "ran_s", "expected"),
    [
        ("", 100, ""),
        ("cpus=2", 3600, "cpus=2 duration=7200"),
        ("duration=20000", 3600, "duration=20000"),
        ("", 5 * 3600, f"duration={longest_task_s(8 * 3600)}"),
        ("", 28700, "duration=57400"),
    ],
)
def test_the_time_after_a_cut_fits_a_new_guest_unless_that_was_too_short(needs, ran_s, expected):
    assert needs_after_cut(read_needs(needs), ran_s, 8 * 3600) == (read_needs(expected) or None)


def test_a_guest_owns_no_run_even_on_its_own_queue():
    cluster = mesh()
    guest(cluster, queues=("task", "own"))
    run = submit(cluster, {"t": Program()}, queue="own")
    assert not cluster.run_until_final(6.0)
    permanent = cluster.add_node(("own",))
    assert cluster.run_until_final(6.0)
    assert [each.node for each in entries(cluster, run, Claimed)] == [permanent]


@pytest.mark.parametrize("needs", ["", "cpus=2"])
@pytest.mark.parametrize("is_early", [True, False])
def test_a_guest_gets_an_at_most_once_task_only_with_a_duration(needs, is_early):
    cluster = mesh()
    submit(cluster, {"unknown": Program()}, at_most_once=True, needs=needs)
    submit(cluster, {"known": Program()}, at_most_once=True, needs=f"{needs} duration=5".strip())
    cluster.run(0.0 if is_early else 3.0)
    short = guest(cluster)
    cluster.run(6.0)
    assert (nodes_of(cluster, "known"), nodes_of(cluster, "unknown")) == ([short], [])
    permanent = cluster.add_node(("task",))
    assert cluster.run_until_final(6.0)
    assert nodes_of(cluster, "unknown") == [permanent]


def test_a_trickle_of_tasks_lets_the_youngest_guests_become_idle_and_leave():
    cluster = mesh()
    permanent, oldest = cluster.add_node(("task",), 1), guest(cluster, 1000)
    spare = [guest(cluster, 2000), guest(cluster, 3000)]
    for node in spare:
        cluster.nodes[node].core.lifetime._idle_s = 10.0
    for _ in range(16):
        cluster.run(1.0)
        submit(cluster, {name: Program(0.5) for name in "abc"})
    assert {*nodes_of(cluster)[-24:]} == {permanent, oldest}
    assert not {*spare} & {*cluster.alive()}


@pytest.mark.parametrize(("steps", "step_s", "again"), [(1, 4.0, 0), (1, 1.0, 1), (10, 0.8, 2)])
def test_a_guest_that_is_killed_takes_no_long_work_with_it(steps, step_s, again):
    cluster = mesh()
    first, names = guest(cluster), [*(f"step{number}" for number in range(steps)), "last"]
    cluster.nodes[first].core.lifetime.long_work_s = 3.0
    tasks = dict.fromkeys(names, Program(step_s, is_large=True)) | {"last": Program(2.0)}
    run = submit(cluster, tasks, [*pairwise(names)])
    assert cluster.run(20.0, lambda: bool(nodes_of(cluster, "last")))
    cluster.run(0.2)
    cluster.kill(first)
    guest(cluster)
    assert cluster.run_until_final(25.0)
    assert cluster.record(run).state is State.COMPLETED
    assert len(nodes_of(cluster, "step")) == steps + again


@pytest.mark.parametrize("seed", range(3))
def test_invariants_hold_while_guests_come_and_go(seed):
    cluster, rng = mesh(seed), random.Random(seed)
    cluster.add_node(slots=1)
    cluster.run(0.5)
    submit_random(cluster, rng, 8, 9, 6.0, has_streams=seed % 2 == 0, has_needs=False)
    for _ in range(12):
        node = guest(cluster, rng.randint(1, 3))
        cluster.run(rng.random())
        if rng.random() < 0.3 and node in cluster.alive():
            cluster.kill(node)
    assert cluster.run_until_final(30.0)
    check_all(cluster)


def test_a_guest_with_a_result_that_nobody_takes_leaves_when_the_mesh_stays_away():
    cluster = mesh()
    (login,), lonely = cluster.alive(), guest(cluster, 1000)
    cluster.nodes[lonely].core.lifetime.alone_s = 5.0
    submit(cluster, {"t": Program(30.0)})
    assert cluster.run(5.0, lambda: bool(nodes_of(cluster)))
    cluster.kill(login)
    assert not cluster.run(34.0, lambda: lonely not in cluster.alive())
    assert cluster.run(2.0, lambda: lonely not in cluster.alive())
