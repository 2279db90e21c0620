"""Single situations with a host that half works. `test_faults.py` plays many at random."""

from collections import Counter

import pytest

from meshflow.ids import NodeId
from meshflow.protocol.events import RunClaimed
from meshflow.protocol.member import NO_DISK, NO_LINK, SLOW_INPUT, STARVED, Member, keeper_name
from meshflow.protocol.noted_adapter import (
    as_noted,
)
from meshflow.protocol.outcome_adapter import read_outcome
from meshflow.protocol.outcomes import Note, Topic
from meshflow.protocol.records import State, Stop, TaskEnded
from meshflow.testing.sim.checks import alive_in_view, check_all, log_of
from meshflow.testing.sim.cluster import Cluster
from meshflow.testing.sim.programs import Program, define, workflow
from meshflow.testing.sim.workloads import flat
from meshflow.views.hindrances import hindered

NO_FOLDER = "FileNotFoundError: [Errno 2] No such file or directory: '/data/a.h5'"


def raised(text):
    """As a node of version 0.3.0 reports an error."""
    return read_outcome(TaskEnded(0, 1, State.FAILED, reason=text))


def mesh(count=3):
    cluster = Cluster(1)
    nodes = [cluster.add_node() for _ in range(count)]
    cluster.run(1.0)
    return cluster, nodes


def submit(cluster, count, program, **options):
    tasks = {f"load_{number}": program for number in range(count)}
    dag = define("main", tasks, [], dict.fromkeys(tasks, options))
    return cluster.submit(workflow("study", [dag]), [dag])


def end_of(cluster, run, seconds=120.0):
    assert cluster.run_until_final(seconds)
    return cluster.record(run).state


def starts(cluster):
    return Counter(each.node for each in cluster.world.executions)


def takeovers(cluster):
    return [event for _, _, event in cluster.world.events if isinstance(event, RunClaimed) and event.is_takeover]


def problems(cluster, nodes):
    return [(each.code, each.text) for each in hindered([cluster.status(node) for node in nodes])]


def test_a_host_without_the_data_costs_no_retry_gets_no_more_of_the_work_and_is_named():
    cluster, (*healthy, bad) = mesh()
    cluster.nodes[bad].life.error = raised(NO_FOLDER)
    run = submit(cluster, 3000, Program(0.05))
    assert end_of(cluster, run) is State.COMPLETED
    assert starts(cluster)[bad] < 300
    text = "node n3 on host3 has failed tasks 'load' that others complete, and is avoided"
    text = f"{text}: {NO_FOLDER}"
    assert problems(cluster, [*healthy, bad]) == [("failing_node", text)]
    assert as_noted(Note(Topic.HOSTS, text)) in [
        each for batch in log_of(cluster, f"{run}/main:1") for each in batch.entries
    ]
    cluster.nodes[bad].life.error = None
    for _ in range(8):  # Each node owns one of them, most likely.
        assert end_of(cluster, submit(cluster, 12, Program(0.05))) is State.COMPLETED
    assert problems(cluster, [*healthy, bad]) == []


@pytest.mark.parametrize(
    ("error", "retries", "hosts"), [("ValueError: no", 0, 1), ("ValueError: no", 2, 3), (NO_FOLDER, 0, 2)]
)
def test_a_task_that_fails_anywhere_has_each_attempt_on_another_host_and_blames_none(error, retries, hosts):
    cluster, nodes = mesh()
    for node in nodes:
        cluster.nodes[node].life.error = raised(error)
    assert end_of(cluster, submit(cluster, 1, Program(), retries=retries)) is State.FAILED
    assert ([*starts(cluster).values()], problems(cluster, nodes)) == ([1] * hosts, [])


def test_rows_find_the_only_host_that_has_their_files():
    cluster, (_, *bad) = mesh(4)
    run = submit(cluster, 40, Program(0.05))
    for node in bad:
        cluster.nodes[node].life.error = raised(NO_FOLDER)
    assert end_of(cluster, run) is State.COMPLETED


def test_second_opinion_does_not_hide_the_first_error():
    cluster, nodes = mesh(2)
    errors = NO_FOLDER, "StepFailed: exit code 127; its last lines:\nsh: 1: sortt: not found"
    for node, error in zip(nodes, errors, strict=True):
        cluster.nodes[node].life.error = raised(error)
    run = submit(cluster, 1, Program())
    assert end_of(cluster, run) is State.FAILED
    assert all(text in cluster.record(run).reason for text in (NO_FOLDER, "sortt: not found", "(before, on n"))


@pytest.mark.parametrize(("count", "options"), [(1, {}), (3, {"at_most_once": True})])
def test_there_is_no_second_opinion_on_one_host_or_for_a_task_that_may_run_once(count, options):
    cluster, nodes = mesh(count)
    for node in nodes:
        cluster.nodes[node].life.error = raised(NO_FOLDER)
    assert end_of(cluster, submit(cluster, 1, Program(), **options)) is State.FAILED
    assert starts(cluster).total() == 1


@pytest.mark.parametrize(
    "error",
    [
        "MissingFile: no file on volume 'lab' fits 'raw/*.csv': /data/ is empty",
        "MissingFile: there is no file 'raw/a.csv' on volume 'lab' (/data)",
        "StepFailed: the command has ended with exit code 127; its last lines:\nsh: 1: bwa: not found",
    ],
)
def test_a_volume_that_is_not_mounted_or_a_missing_program_needs_no_retries(error):
    cluster, nodes = mesh()
    cluster.nodes[nodes[0]].life.error = raised(error)
    assert end_of(cluster, submit(cluster, 6, Program(0.2))) is State.COMPLETED
    assert starts(cluster)[nodes[0]]


def test_tasks_that_always_fail_at_first_leave_all_hosts_at_work():
    cluster, nodes = mesh()
    assert end_of(cluster, submit(cluster, 90, Program(0.2, failures=1), retries=1)) is State.COMPLETED
    assert min(starts(cluster)[node] for node in nodes) > 40


def test_the_halves_of_a_split_mesh_take_no_runs_from_each_other():
    cluster, nodes = mesh(5)
    for _ in range(6):
        cluster.submit(*flat(1, 40.0))
    cluster.run(1.0)
    cluster.network.cut(nodes[:3], nodes[3:])
    cluster.network.cut(nodes[3:], nodes[:3])
    assert cluster.run_until_final(200.0)
    check_all(cluster)
    assert takeovers(cluster) == []


def test_the_last_node_goes_on_when_the_other_hosts_lose_their_power():
    cluster, nodes = mesh()
    run = cluster.submit(*flat(6, 2.0))
    cluster.run(1.0)
    for node in nodes[1:]:
        cluster.kill(node, with_host=True)
    assert end_of(cluster, run, 30.0) is State.COMPLETED


def test_an_outage_of_the_store_moves_no_task_and_no_run():
    cluster, nodes = mesh()
    run = cluster.submit(*flat(4, 60.0))
    cluster.run(1.0)
    cluster.store_faults.cut_off = dict.fromkeys(nodes)
    cluster.run(20.0)
    assert problems(cluster, nodes) == []
    for node in nodes:
        del cluster.store_faults.cut_off[node]
        cluster.run(1.0)
    assert (end_of(cluster, run), starts(cluster).total(), takeovers(cluster)) == (State.COMPLETED, 4, [])


def test_hours_of_work_outlast_a_short_hitch_of_their_disk():
    cluster, _ = mesh(2)
    run = cluster.submit(*flat(1, 300.0))
    cluster.run(200.0)
    ((attempt, node),) = [(each.attempt, cluster.nodes[each.node].core) for each in cluster.world.executions]
    node.set_stuck({attempt: "hangs"}, "hangs")
    cluster.run(20.0)
    assert starts(cluster).total() == 1
    cluster.run(20.0)
    assert [*starts(cluster).values()] == [1, 1]
    assert end_of(cluster, run, 400.0) is State.COMPLETED


def test_a_cut_link_is_named_once_and_forgotten_when_it_works_again():
    cluster, nodes = mesh()
    cluster.network.cut(nodes[:1], nodes[1:2])
    cluster.network.cut(nodes[1:2], nodes[:1])
    cluster.run(8.0)
    text = "the link between node n1 on host1 and n2 is cut or very slow; their messages go through n3"
    assert problems(cluster, nodes) == [("link_cut", text)]
    cluster.network.heal()
    cluster.run(3.0)
    assert problems(cluster, nodes) == []


def test_a_deaf_node_is_named_with_its_port():
    cluster, nodes = mesh(2)
    cluster.network.cut(nodes, [deaf := cluster.add_node()])
    cluster.run(15.0)
    ((code, text),) = problems(cluster, nodes)
    assert (code, text.startswith("node n3 on host3 sends messages, but"), deaf in text) == ("deaf_node", True, True)


def test_a_node_that_is_stopped_again_and_again_is_named_but_not_one_that_has_slept():
    cluster, nodes = mesh()

    def stop(node, seconds):
        cluster.nodes[node].pause()
        cluster.run(seconds)
        cluster.nodes[node].resume()
        cluster.run(0.02)

    stop(nodes[0], 30.0)
    cluster.run(0.5)
    assert problems(cluster, nodes) == []
    for _ in range(20):
        stop(nodes[2], 0.5)
    ((code, text),) = problems(cluster, nodes[:2])
    assert (code, text.startswith(f"node n3 on host3 {STARVED}")) == ("ailing_node", True)
    cluster.run(12.0)
    assert problems(cluster, nodes) == []


def test_a_node_that_is_late_by_its_own_work_is_not_starved():
    cluster, nodes = mesh()
    for _ in range(20):
        cluster.nodes[nodes[2]].core.membership.loop_was_late(0.4, cluster.now, worked_s=0.4)
        cluster.run(0.5)
    assert problems(cluster, nodes) == []


def test_a_node_does_not_stand_back_for_others_that_cannot_take_its_runs():
    cluster, (login,) = mesh(1)
    workers = [cluster.add_node(("task",)) for _ in range(2)]
    cluster.run(1.0)
    cluster.network.cut(workers, [login])
    cluster.run(15.0)
    assert end_of(cluster, cluster.submit(*flat(2, 0.1)), 15.0) is State.COMPLETED


def test_values_behind_a_slow_link_are_made_again_elsewhere():
    cluster, nodes = mesh()
    tasks = {f"make_{number}": Program(0.1, is_large=True) for number in range(6)} | {"join": Program(0.1)}
    dag = define("main", tasks, [(name, "join") for name in tasks if name != "join"])
    run, cluster.world.copy_s = cluster.submit(workflow("study", [dag]), [dag]), 100.0
    cluster.run(1.0)
    ((attempt, fetcher),) = [(each[0], node) for node in nodes for each in cluster.status(node).running]
    holder = next(node for node in nodes if node != fetcher)
    made_there = starts(cluster)[holder]
    cluster.nodes[holder].core.set_stuck({}, NO_LINK)
    cluster.run(3.0)
    cluster.nodes[fetcher].core.set_stuck({attempt: SLOW_INPUT})
    assert end_of(cluster, run, 2000.0) is State.COMPLETED
    check_all(cluster)
    assert (starts(cluster).total(), starts(cluster)[holder]) == (7 + made_there, made_there)


def test_a_task_leaves_an_ailing_node_also_for_a_host_on_which_it_has_failed():
    cluster, _ = mesh()
    run = submit(cluster, 1, Program(2.0, failures=2), retries=2)
    cluster.run(5.0)
    last = cluster.world.executions[2]
    cluster.nodes[last.node].life.is_hanging = True
    assert (end_of(cluster, run, 15.0), starts(cluster).total()) == (State.COMPLETED, 4)


@pytest.mark.parametrize("at_most_once", [False, True])
def test_a_stopping_run_gives_up_a_stuck_task_unless_it_may_run_only_once(at_most_once):
    cluster, _ = mesh()
    run = submit(cluster, 1, Program(2.0), at_most_once=at_most_once)
    cluster.run(1.0)
    cluster.nodes[cluster.world.executions[0].node].life.is_hanging = True
    cluster.ask_stop(run, Stop.STOP)
    cluster.run_until_final(15.0)
    assert cluster.record(run).state is (State.RUNNING if at_most_once else State.STOPPED)
    assert starts(cluster).total() == 1


@pytest.mark.parametrize("seed", range(3))
def test_a_deaf_owner_of_many_runs_does_not_stay_alive_by_asking_for_their_attempts(seed):
    cluster = Cluster(seed)
    owner = cluster.add_node(queues=("workflow", "dag"))
    workers = [cluster.add_node(queues=("task",), slots=8) for _ in range(2)]
    cluster.run(1.0)
    for _ in range(6):
        cluster.submit(*flat(2, 60.0))
        cluster.run(0.15)
    cluster.network.cut(workers, [owner])
    assert cluster.run(15.0, lambda: owner not in alive_in_view(cluster, workers[0]))


def test_nodes_go_on_working_if_most_of_them_ail():
    cluster, nodes = mesh()
    for node in nodes[:2]:
        cluster.nodes[node].core.set_stuck({}, NO_DISK)
    cluster.run(3.0)
    assert end_of(cluster, submit(cluster, 6, Program(1.0))) is State.COMPLETED
    assert starts(cluster) == dict.fromkeys(nodes, 2)


def test_different_ailments_have_no_common_cause():
    cluster, (well, *ailing) = mesh()
    for node, ailment in zip(ailing, (NO_DISK, NO_LINK), strict=True):
        cluster.nodes[node].core.set_stuck({}, ailment)
    cluster.run(3.0)
    assert end_of(cluster, submit(cluster, 6, Program(1.0))) is State.COMPLETED
    assert starts(cluster) == {well: 6}
    assert all(text.endswith("so others get its work") for _, text in problems(cluster, [well]))


def test_an_ailing_node_gets_the_task_that_fits_no_other():
    cluster, _ = mesh(2)
    wide = cluster.add_node(slots=4)
    cluster.nodes[wide].core.set_stuck({}, NO_DISK)
    cluster.run(3.0)
    submit(cluster, 6, Program(), needs="cpus=2")
    assert end_of(cluster, submit(cluster, 1, Program(), needs="cpus=4"), 5.0) is State.COMPLETED
    assert starts(cluster)[wide] == 1


def test_a_mute_node_does_not_blame_the_others():
    cluster, nodes = mesh()
    cluster.network.cut(nodes[2:], nodes)
    cluster.run(50.0)
    assert problems(cluster, nodes[2:]) == [
        ("node_cut_off", "node n3 on host3 gets messages, but its own reach no other node")
    ]


@pytest.mark.parametrize(("is_keeper", "shown"), [(True, "lab"), (False, "lab-redis")])
def test_only_a_keeper_is_named_after_its_node(is_keeper, shown):
    assert Member(NodeId("1"), "", name=keeper_name("lab"), is_keeper=is_keeper).node_name == shown
