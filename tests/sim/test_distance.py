"""Nodes that only connect outwards, gateways that die, and lines of unequal speeds."""

import random

import pytest

from meshflow.protocol.events import MemberDied
from meshflow.protocol.records import State
from meshflow.testing.sim.cluster import Cluster
from meshflow.testing.sim.distance import DISTANCE, Gateways
from meshflow.testing.sim.network import Line
from meshflow.testing.sim.programs import Program, define, workflow
from meshflow.testing.sim.scenario import Scenario
from tests.sim.playing import play
from tests.skips import LONG


def submit(cluster, count, seconds):
    dags = [define("main", {f"t{number}": Program(seconds) for number in range(count)}, [])]
    return cluster.submit(workflow("study", dags), dags)


def test_a_node_behind_nat_works_and_takes_another_gateway_when_its_own_dies():
    cluster = Cluster(1)
    for _ in range(3):
        cluster.add_node()
    gateways = Gateways(cluster, random.Random(1))
    hidden = gateways.add_node(is_reachable=False)
    cluster.run(10.0)
    first = gateways.uplinks[hidden].gateway
    cluster.kill(first, with_host=True)
    cluster.run(20.0)
    assert gateways.uplinks[hidden].gateway in {*cluster.alive()} - {hidden}
    run = submit(cluster, 30, 5.0)
    assert cluster.run_until_final(60.0)
    assert cluster.record(run).state is State.COMPLETED
    assert hidden in {each.node for each in cluster.world.executions}


def test_a_node_whose_firewall_is_opened_leaves_its_gateway_and_owns_runs():
    cluster = Cluster(1)
    seed = cluster.add_node(queues=["task"])
    gateways = Gateways(cluster, random.Random(1))
    hidden = gateways.add_node(is_reachable=False)
    cluster.network.lines.pop(hidden, None)
    cluster.run(200.0)
    members = cluster.nodes[seed].core.membership.members
    assert members[hidden].is_behind(seed)
    gateways.uplinks[hidden].open()
    cluster.run(5.0)
    assert not members[hidden].via
    run = submit(cluster, 3, 5.0)
    cluster.run(3.0)
    assert cluster.owner_of(run) == hidden
    assert cluster.run_until_final(60.0)
    assert cluster.record(run).state is State.COMPLETED


@pytest.mark.parametrize("seed", range(4))
def test_the_silent_death_of_a_gateway_is_noticed_as_soon_in_a_larger_mesh(seed):
    cluster = Cluster(seed)
    for _ in range(16):
        cluster.add_node()
    gateways = Gateways(cluster, random.Random(seed))
    hidden = gateways.add_node(is_reachable=False)
    cluster.run(10.0)
    first = gateways.uplinks[hidden].gateway
    cluster.kill(first, with_host=True)
    cluster.run(10.0)
    assert gateways.uplinks[hidden].gateway != first


@pytest.mark.parametrize("round_trip_s", [0.04, 0.6])
def test_a_far_node_needs_no_preset_and_owns_no_runs(round_trip_s):
    cluster = Cluster(1)
    near = [cluster.add_node() for _ in range(2)]
    far = cluster.add_node()
    cluster.network.lines[far] = Line(round_trip_s, 2.5e6)
    cluster.run(30.0)
    links = {node: each.link for node, each in cluster.nodes[near[0]].core.membership.members.items() if each.link}
    assert [*links] == [far]
    assert links[far].round_trip_s == pytest.approx(round_trip_s, abs=0.005)
    runs = [submit(cluster, 1, 5.0) for _ in range(30)]
    cluster.run(3.0)
    assert {cluster.owner_of(run) for run in runs} == {*near}
    cluster.run(60.0)
    assert not any(isinstance(event, MemberDied) for _, _, event in cluster.world.events)


@pytest.mark.parametrize(
    "seeds",
    [
        range(3),
        (82, 734, 754, 917, 992),
        *(pytest.param(range(first, first + 20), marks=LONG) for first in range(0, 100, 20)),
    ],
)
def test_random_faults(seeds):
    for seed in seeds:
        play(Scenario(seed, trouble=DISTANCE))
