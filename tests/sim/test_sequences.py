"""Faults that follow each other; with real nodes: `tests/system/test_fault_sequences.py`."""

import math

import pytest

from meshflow.core.upkeep.node_list import RECONNECT_S
from meshflow.network.limits import TransportSettings
from meshflow.protocol.events import JobRequeued, MemberDied
from meshflow.testing.sim.scenario import Scenario
from meshflow.testing.sim.sequences import SEQUENCE, FaultSequence, Step
from meshflow.testing.sim.tcp import REDIAL_S, STALL_S
from meshflow.testing.sim.workloads import flat
from tests.sim.playing import play
from tests.sim.test_half_broken import mesh
from tests.skips import LONG


def fail_relay(kind, gap_s, stall_s=STALL_S):
    """The link between two hosts heals, and then the third host fails. Returns whether both have stayed members."""
    cluster, (*healthy, _) = mesh()
    steps = [Step("cut-link", 0, 28.0, gap_s, peer=1), Step(kind, 2, 25.0)]
    FaultSequence(cluster, print, is_embedded=True, stall_s=stall_s).run(steps, 4)
    deaths = [(node, event.member.id) for _, node, event in cluster.world.events if isinstance(event, MemberDied)]
    return not any(node in healthy and member in healthy for node, member in deaths)


@pytest.mark.parametrize("kind", ["freeze", "kill", "deaf", "mute"])
def test_no_task_of_a_healthy_host_starts_again_if_the_relay_fails_at_the_heal(kind):
    fail_relay(kind, 0.0)


def test_a_healed_link_works_in_time_only_because_stalled_connections_are_replaced():
    assert fail_relay("freeze", 10.0)
    assert not fail_relay("freeze", 10.0, stall_s=math.inf)


@pytest.mark.parametrize(
    "seeds",
    [
        range(2),
        *(pytest.param(range(first, first + 20), marks=LONG) for first in range(0, 200, 20)),
    ],
)
def test_random_sequences(seeds):
    for seed in seeds:
        play(Scenario(seed, trouble=SEQUENCE))


@pytest.mark.parametrize("seed", [20, 52, 64, 93, 96, 107, 117, 587])
def test_chosen_sequences(seed):
    play(Scenario(seed, trouble=SEQUENCE, callers=0))


@pytest.mark.parametrize("seed", [146, 194])
def test_a_mute_owner_starts_no_task_after_the_takeover(seed):
    play(Scenario(seed, trouble=SEQUENCE))


def test_a_node_that_was_just_cut_off_does_not_take_a_run_that_was_just_claimed():
    play(Scenario(10, nodes=5, trouble=SEQUENCE, callers=0))


@pytest.mark.parametrize("count", [2, 3])
def test_a_single_fault_gets_no_grace_period(count):
    cluster, nodes = mesh(count)
    run = cluster.submit(*flat(2 * count, 30.0))
    cluster.run(5.0)
    cluster.nodes[next(node for node in nodes if node != cluster.owner_of(f"{run}/flat:1"))].pause()
    cluster.run(7.0)
    assert any(isinstance(event, JobRequeued) for _, _, event in cluster.world.events)


def test_a_node_that_returns_and_dies_again_and_again_gets_one_grace_period():
    cluster, nodes = mesh(3)
    run = cluster.submit(*flat(6, 300.0))
    cluster.run(5.0)
    owner = cluster.owner_of(f"{run}/flat:1")
    relay, flapping = (node for node in nodes if node != owner)
    cluster.nodes[relay].pause()
    cluster.run(30.0)

    def events(kind):
        return [event for _, node, event in cluster.world.events if node == owner and isinstance(event, kind)]

    for death_count in (1, 2):
        assert flapping not in {each.node for each in events(JobRequeued)}
        cluster.nodes[flapping].pause()
        while sum(each.member.id == flapping for each in events(MemberDied)) < death_count:
            assert cluster.now < 120.0
            cluster.run(0.5)
        cluster.nodes[flapping].resume()
        cluster.run(2.0)
    assert flapping in {each.node for each in events(JobRequeued)}


def test_the_model_and_the_grace_period_match_the_transport():
    real = TransportSettings()
    assert (real.stall_s, real.connect_timeout_s + real.max_reconnect_s) == (STALL_S, REDIAL_S)
    assert REDIAL_S < RECONNECT_S
