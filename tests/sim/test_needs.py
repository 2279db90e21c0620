"""Tasks with needs in the simulator. At each start of a task, it checks that the node is not overbooked."""

import math
from dataclasses import replace

import pytest

from meshflow.core.dispatch import needs_queue
from meshflow.core.worker.bookings import Bookings, Capacity
from meshflow.ids import RunId
from meshflow.protocol.records import State
from meshflow.testing.sim.checks import check_all, check_quiet
from meshflow.testing.sim.cluster import Cluster
from meshflow.testing.sim.programs import Options, Program, define, workflow
from meshflow.testing.sim.scenario import Scenario
from meshflow.testing.sim.violation import Violation
from meshflow.testing.sim.world import Execution
from tests.sim.playing import play

GB = 1 << 30
NODE = Capacity(8 * GB, ("a", "b"), (("detector", 1),))


def mesh(count: int = 1, slots: int = 4, capacity: Capacity = NODE, seed: int = 1) -> Cluster:
    cluster = Cluster(seed)
    cluster.capacity = capacity
    for _ in range(count):
        cluster.add_node(slots=slots)
    cluster.run(0.5)
    return cluster


def submit(cluster: Cluster, name: str, program: Program, count: int = 1, user: str = "", **options: object) -> RunId:
    """Tasks of the same program, whose durations differ a little, so that slots become free one by one."""
    tasks = {f"{name}{at}": replace(program, duration_s=program.duration_s * (1 + at % 7 / 10)) for at in range(count)}
    dag = define(name, tasks, options=dict.fromkeys(tasks, Options(**options)))  # type: ignore[typeddict-item]
    return cluster.submit(workflow(name, [dag]), [dag], user=user)


def started(cluster: Cluster, name: str) -> list[Execution]:
    return [each for each in cluster.world.executions if each.name.startswith(name)]


@pytest.mark.parametrize(
    "scenario",
    [*(Scenario(seed, needs=True) for seed in range(12)), Scenario(3, streams=True, retry=True, needs=True)],
    ids=str,
)
def test_invariants_hold_for_tasks_with_needs_under_faults(scenario: Scenario) -> None:
    play(scenario)


def test_a_node_that_forgets_its_jobs_is_caught(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Bookings, "_free", lambda self, now: self.capacity.amounts(4, now))
    cluster = mesh()
    submit(cluster, "gpu", Program(1.0), 4, needs="gpus=1")
    with pytest.raises(Violation, match=r"overbooked|devices"):
        cluster.run(5.0)


@pytest.mark.parametrize(
    ("small", "small_s", "wide"),
    [
        ("", 1.0, "cpus=4"),
        ("", 0.01, "cpus=4"),
        ("cpus=1", 1.0, "cpus=4"),
        (f"memory={GB}", 1.0, f"memory={8 * GB}"),
        (f"memory={GB} gpus=1", 1.0, f"cpus=4 memory={8 * GB} gpus=2 detector=1"),
    ],
)
def test_a_wide_task_starts_amid_a_stream_of_small_ones(small: str, small_s: float, wide: str) -> None:
    cluster = mesh(2)
    cluster.network.loss = cluster.network.doubles = 0.02
    stream = submit(cluster, "small", Program(small_s), int(160 / small_s), needs=small)
    cluster.run(0.5)
    submit(cluster, "wide", Program(0.1), needs=wide)
    assert cluster.run(16.0, lambda: bool(started(cluster, "wide")))
    assert cluster.record(stream).state is State.RUNNING


def test_without_holds_the_wide_task_would_starve(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(needs_queue, "HOLD_S", math.inf)
    cluster = mesh()
    submit(cluster, "small", Program(1.0), 160)
    cluster.run(0.5)
    submit(cluster, "wide", Program(0.1), needs="cpus=4")
    assert not cluster.run(16.0, lambda: bool(started(cluster, "wide")))


def test_plain_tasks_use_the_cores_while_others_wait_for_a_gpu() -> None:
    cluster = mesh(slots=2, capacity=Capacity(GB, ("a",)))
    submit(cluster, "gpu", Program(100.0), 3, needs="gpus=1")
    cluster.run(12.0)
    plain = submit(cluster, "plain", Program(0.5), 10)
    assert cluster.run(8.0, lambda: cluster.record(plain).state is State.COMPLETED)
    assert len(started(cluster, "gpu")) == 1


@pytest.mark.parametrize("slots", [1, 4])
@pytest.mark.parametrize(("first", "second"), [("", "cpus=1"), ("cpus=1", ""), (f"memory={GB}", "cpus=1")])
def test_a_later_run_gets_its_turns_beside_one_with_other_needs(first: str, second: str, slots: int) -> None:
    cluster = mesh(slots=slots)
    submit(cluster, "first", Program(0.1), 500, needs=first)
    cluster.run(0.5)
    later = submit(cluster, "second", Program(0.1), 5 * slots, needs=second)
    assert cluster.run(3.0, lambda: cluster.record(later).state is State.COMPLETED)


@pytest.mark.parametrize(("urgent", "other"), [("", "cpus=1"), ("cpus=1", ""), ("gpus=1", "cpus=1")])
def test_priority_counts_between_tasks_with_other_needs(urgent: str, other: str) -> None:
    cluster = mesh(slots=1)
    submit(cluster, "other", Program(0.5), 20, needs=other)
    cluster.run(0.2)
    run = submit(cluster, "urgent", Program(0.5), 5, needs=urgent, priority=1)
    assert cluster.run(10.0, lambda: cluster.record(run).state is State.COMPLETED)
    assert [each.name[0] for each in cluster.world.executions][:6] == list("ouuuuu")


def test_a_task_with_needs_does_not_wait_behind_jobs_that_were_taken_for_short() -> None:
    cluster = mesh(slots=2)
    submit(cluster, "short", Program(0.00001), 100)
    assert cluster.run_until_final(5.0)
    tasks = {f"slow{at}": Program(0.02 + at * 1e-6) for at in range(1000)}
    cluster.submit(workflow("slow", [dag := define("slow", tasks)]), [dag])
    cluster.run(0.1)
    submit(cluster, "later", Program(), needs="cpus=1")
    assert cluster.run(0.5, lambda: bool(started(cluster, "later")))


@pytest.mark.parametrize("needs", [("cpus=1", "", ""), ("", "cpus=1", ""), ("cpus=1", f"memory={GB}", "gpus=1")])
def test_needs_do_not_let_large_values_pile_up_in_a_chain_of_maps(needs: tuple[str, str, str]) -> None:
    cluster = mesh(slots=2)
    tasks = {name: Program(0.05, rows=60, is_large=name != "c") for name in "abc"}
    options: dict[str, Options] = {
        name: {"splits": parents, "follows": parents, "needs": own}
        for name, parents, own in zip("abc", [(), ("a",), ("b",)], needs, strict=True)
    }
    dag = define("frames", tasks, [("a", "b"), ("b", "c")], options)
    run, counts = cluster.submit(workflow("frames", [dag]), [dag]), [0]

    def has_ended() -> bool:
        counts.append(sum(map(len, cluster.world.shelves.values())))
        return cluster.record(run).state is State.COMPLETED

    assert cluster.run(7.0, has_ended)
    assert 0 < max(counts) <= 10


def test_a_hold_does_not_keep_the_children_of_a_waiting_task_from_starting() -> None:
    cluster = mesh(slots=2)
    parent = Program(7.0, (("start_dag", "sub"), ("join_dags", "mine")))
    dags = [
        define("main", {"parent": parent}, options={"parent": {"needs": f"cpus=2 memory={4 * GB}"}}),
        define("sub", {"child": Program()}, options={"child": {"needs": f"cpus=2 memory={GB}"}}, autostart=False),
    ]
    cluster.submit(workflow("family", dags), dags)
    cluster.run(0.2)
    submit(cluster, "wide", Program(), needs=f"memory={8 * GB}")
    assert cluster.run_until_final(10.0)
    assert [each.name for each in cluster.world.executions] == ["parent", "child", "wide0"]


def test_a_task_waits_in_silence_until_a_node_with_enough_time_joins() -> None:
    cluster = mesh(capacity=Capacity(ends_at=100.0))
    run = submit(cluster, "long", Program(), needs="duration=200")
    cluster.run(20.0)
    assert not cluster.world.executions
    assert not cluster.world.sent["Wanted"]
    node = cluster.add_node(capacity=Capacity(ends_at=1000.0))
    assert cluster.run_until_final(2.0)
    assert cluster.record(run).state is State.COMPLETED
    assert [each.node for each in cluster.world.executions] == [node]
    check_quiet(cluster)


def test_a_node_of_0_1_0_gets_no_task_with_needs() -> None:
    cluster = mesh(0)
    cluster.add_node(queues=("workflow", "dag"))
    old = cluster.nodes[cluster.add_node(queues=("task",))]
    old.input(lambda core: core.membership.update_self(cluster.now, resources=""))
    cluster.run(1.0)
    submit(cluster, "needy", Program(), needs="cpus=1")
    submit(cluster, "plain", Program())
    cluster.run(10.0)
    assert [each.name for each in cluster.world.executions] == ["plain0"]


def test_more_memory_follows_from_the_log_when_the_owner_dies() -> None:
    cluster = mesh(0)
    owner = cluster.add_node(queues=("workflow", "dag"))
    cluster.add_node(queues=("task",))
    cluster.run(0.5)
    submit(cluster, "busy", Program(20.0), needs=f"memory={7 * GB}")
    run = submit(cluster, "hungry", Program(0.1, peak_bytes=2 * GB), needs=f"memory={GB}")
    cluster.run(2.0)
    cluster.kill(owner)
    cluster.add_node(queues=("workflow", "dag"))
    assert cluster.run_until_final(40.0)
    assert cluster.record(run).state is State.COMPLETED
    assert [each.state for each in started(cluster, "hungry")] == [State.FAILED, State.COMPLETED]
    check_all(cluster)


@pytest.mark.parametrize(
    ("memory_gb", "options", "count", "advice"),
    [
        (1024, {}, 4, 'give it memory="256 GB"'),
        (1024, {"retries": 1}, 5, 'give it memory="256 GB"'),
        (1024, {"at_most_once": True}, 1, 'give it memory="32 GB"'),
        (20, {}, 2, "no node has more memory for it"),
    ],
)
def test_memory_is_raised_within_limits(
    monkeypatch: pytest.MonkeyPatch, memory_gb: int, options: dict[str, object], count: int, advice: str
) -> None:
    monkeypatch.setattr("meshflow.testing.sim.tasks._PEAK_SHARE", 0)
    cluster = mesh(capacity=Capacity(memory_gb * GB))
    run = submit(cluster, "hungry", Program(peak_bytes=4096 * GB), needs=f"memory={16 * GB}", **options)
    assert cluster.run_until_final(5.0)
    assert len(cluster.world.executions) == count
    assert cluster.record(run).reason.endswith(advice)


def test_thousands_of_different_needs_cost_a_few_messages_each() -> None:
    cluster = mesh(2)
    tasks = {f"t{at}": Program(0.001) for at in range(1000)}
    dag = define("many", tasks, options={name: {"needs": f"memory={GB + at}"} for at, name in enumerate(tasks)})
    cluster.submit(workflow("many", [dag]), [dag])
    assert cluster.run_until_final(10.0)
    assert cluster.world.sent["Wanted"] + cluster.world.sent["Booked"] < 4 * len(tasks)


@pytest.mark.parametrize("nodes", [1, 3])
@pytest.mark.parametrize(
    ("anns", "bobs"), [("cpus=1", "memory=1"), ("", "cpus=1"), ("cpus=1", ""), ("gpus=1", "gpus=1")]
)
def test_users_share_the_slots_whatever_their_needs_and_priorities(nodes: int, anns: str, bobs: str) -> None:
    cluster = mesh(nodes)
    for run in range(4):
        submit(cluster, f"ann{run}_", Program(1.0), 50, "ann@lab", needs=anns, priority=5)
    submit(cluster, "bob", Program(1.0), 200, "bob@lab", needs=bobs)
    cluster.run(12.0)
    least = 0.25 if anns == bobs and nodes > 1 else 0.35  # An owner names only one user for equal needs.
    assert least < len(started(cluster, "bob")) / len(started(cluster, "")) < 0.65


def test_a_node_that_wakes_up_reserves_nothing_until_it_starts_jobs_again() -> None:
    """Otherwise it would send jobs to itself and return them, possibly in an endless loop."""
    cluster = mesh(slots=2)
    (node,) = cluster.nodes.values()
    cluster.add_node(queues=("other",))
    cluster.run(1.0)
    submit(cluster, "wide", Program(1.0), 8, needs="cpus=2")
    cluster.run(1.5)
    node.pause()
    cluster.run(10.0)
    node.resume()
    assert cluster.run_until_final(30.0)
    assert [each.attempt.attempt for each in started(cluster, "wide")] == [1] * 8
