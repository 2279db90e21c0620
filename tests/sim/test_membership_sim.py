"""Whole meshes that speak membership: how soon they know, how seldom they err, and that they grow together again.

A failure names its seed; `python -m meshflow.testing.sim.membership` with the fault and `--seed` shows the run.
"""

import math
import random
import subprocess
import sys
from collections.abc import Callable, Iterable
from dataclasses import replace

import pytest

from meshflow.core.membership.membership import Membership
from meshflow.core.membership.membership_settings import PRESETS, MembershipSettings
from meshflow.ids import NodeId
from meshflow.protocol.effects import Effect
from meshflow.protocol.member import Member, Status
from meshflow.protocol.messages import (
    Gossip,
    MembershipMessage,
    News,
    Probe,
    ProbeAck,
    ProbeNack,
    ProbeRequest,
    Sync,
    Verdict,
)
from meshflow.protocol.wire import encode_message
from meshflow.testing.sim.membership import (
    Outcome,
    Setup,
    change,
    crash,
    idle,
    join,
    main,
    partition,
    silence,
    sleep,
    slow,
)
from meshflow.testing.sim.membership_mesh import Link, MembershipMesh, message_bytes
from tests.skips import LONG
from tests.source_tree import ROOT

LAN = PRESETS["lan"]

HEALED_S = LAN.revive_interval_s + 2 * LAN.sync_interval_s
"""After so long all views are equal again: one contact to the dead, and two syncs for what was lost on the way."""


def outcomes(experiment: Callable[[Setup], Outcome], setup: Setup, runs: int) -> list[Outcome]:
    """What came of runs with different seeds; none of them with a false death."""
    results = []
    for seed in range(runs):
        outcome = experiment(replace(setup, seed=seed))
        assert outcome.false_death_count == 0, f"seed {seed}: {outcome}"
        results.append(outcome)
    return results


def p99(of: list[Outcome]) -> float:
    """The 99th percentile of seconds; of fewer than 100 runs, the worst."""
    seconds = sorted(outcome.seconds for outcome in of)
    return seconds[min(len(seconds) - 1, len(seconds) * 99 // 100)]


# --- detection ---


@pytest.mark.parametrize("nodes", [250, pytest.param(1000, marks=LONG)])
def test_large_mesh_detects_all_deaths_without_false_positives(nodes: int) -> None:
    outcome = silence(Setup(nodes, seed=1, victims=10, loss=0.01))
    assert outcome.seconds < 8.0
    assert outcome.false_death_count == 0


@pytest.mark.parametrize(("nodes", "bound_s"), [(2, 3.0), (3, 3.5), (10, 4.0), (30, 5.0)])
def test_silent_node_is_detected_as_dead_in_time(nodes: int, bound_s: float) -> None:
    assert p99(outcomes(silence, Setup(nodes), runs=min(40, 300 // nodes))) < bound_s


def test_silent_node_is_detected_despite_packet_loss() -> None:
    assert p99(outcomes(silence, Setup(10, loss=0.05), runs=40)) < 4.5


@pytest.mark.parametrize(("nodes", "victims"), [(2, 1), (3, 1), (3, 2), (10, 1), (10, 9), (100, 5)])
def test_crashed_process_is_detected_within_a_second(nodes: int, victims: int) -> None:
    assert p99(outcomes(crash, Setup(nodes, victims=victims), runs=min(10, 200 // nodes))) < 1.0


@pytest.mark.parametrize("preset", ["local", "lan"])
def test_crash_during_stall_of_all_other_nodes_is_detected_within_a_second(preset: str) -> None:
    """Although they read its last words, and its answers, after the end of its connections."""
    assert max(each.seconds for each in outcomes(sleep, Setup(4, settings=PRESETS[preset]), runs=60)) < 1.0


def test_node_paused_for_two_seconds_is_not_declared_dead() -> None:
    """Its connections stand, so it has the time that every suspect has."""
    for seed in range(20):
        mesh = MembershipMesh(10, seed=seed)
        mesh.run(3.0 + seed / 20)
        mesh.stall(0, 1.7)
        mesh.run(20.0)
        assert mesh.deaths == [], f"seed {seed}"


def test_long_paused_node_rejoins_quickly_and_declares_no_others_dead() -> None:
    mesh = MembershipMesh(10)
    mesh.run(3.0)
    mesh.stall(0, 60.0)
    mesh.run(62.9)
    assert {death.subject for death in mesh.deaths} == {0}
    assert len(mesh.deaths) == 9
    mesh.run(65.0)
    assert len(mesh.deaths) == 9
    assert mesh.views_agree()


# --- costs ---


def test_idle_mesh_has_no_false_deaths_and_constant_cost_per_node() -> None:
    small, large = idle(Setup(40)), idle(Setup(160))
    assert small.false_death_count == large.false_death_count == 0
    assert large.messages_per_node_s < 1.1 * small.messages_per_node_s < 9.0
    assert large.bytes_per_node_s < 1.1 * small.bytes_per_node_s < 500.0


def test_small_idle_mesh_skips_probes_of_recently_heard_members() -> None:
    """What a node sends when nothing happens is most of what it costs then."""
    assert idle(Setup(2)).messages_per_node_s < 2.0
    assert idle(Setup(3)).messages_per_node_s < 3.0


def test_packet_loss_alone_causes_no_false_deaths() -> None:
    assert idle(Setup(100, loss=0.05)).false_death_count == 0


def test_message_size_estimate_is_close_to_encoded_size() -> None:
    """The estimate counts the frames around a message, which the encoding does not."""
    rng = random.Random(1)
    mesh = MembershipMesh(5)
    members = tuple(mesh.machine(0).alive())
    ids = [member.id for member in members]
    verdict = Verdict(ids[0], 3, Status.SUSPECT, tuple(ids[1:4]), tuple(ids[1:2]))
    messages: list[MembershipMessage] = [
        Probe(1000),
        ProbeAck(1000, News(members[:2])),
        ProbeRequest(1000, ids[0], 0.15),
        ProbeNack(1000),
        Gossip(News(members[:1], (verdict,))),
        Sync(1, members, tuple(rng.getrandbits(61) for _ in range(61))),
    ]
    for message in messages:
        assert 20 <= message_bytes(message) - len(encode_message(message)) <= 50, message


# --- news ---


@pytest.mark.parametrize(("nodes", "runs"), [(5, 60), (9, 60), (30, 20), (100, 3)])
def test_record_change_reaches_all_members_within_a_few_gossip_rounds(nodes: int, runs: int) -> None:
    """Nobody is missed so that it learns by sync, seconds later; most likely that is just below a power of ten."""
    assert max(each.seconds for each in outcomes(change, Setup(nodes), runs)) < 6 * LAN.gossip_interval_s


def test_record_change_of_partitioned_node_does_not_reach_others() -> None:
    """So the test above would fail if views were taken for up to date too easily."""
    mesh = MembershipMesh(5)
    mesh.run(1.0)
    mesh.split([range(1)])
    mesh.change(0)
    mesh.run(3.0)
    assert not mesh.all_know(0)
    assert mesh.all_know(1)


# --- joining and leaving ---


def test_many_nodes_that_start_at_once_with_one_seed_know_each_other_soon() -> None:
    assert p99(outcomes(join, Setup(30, loss=0.02), runs=5)) < 5.0
    assert p99(outcomes(join, Setup(30), runs=10)) < 3.0


def test_leave_reaches_all_members_within_a_second_and_is_not_a_death() -> None:
    mesh = MembershipMesh(50)
    mesh.run(3.0)
    mesh.leave(0)
    mesh.run(4.0)
    assert mesh.views_agree()
    assert mesh.deaths == []


# --- partitions ---


@pytest.mark.parametrize(("nodes", "victims", "runs"), [(2, 1, 20), (3, 1, 20), (10, 1, 8), (10, 5, 8), (50, 20, 1)])
def test_after_a_partition_all_views_become_equal(nodes: int, victims: int, runs: int) -> None:
    """Though each side holds the other for dead, and probes it no more."""
    setup = Setup(nodes, victims=victims, loss=0.01)
    assert p99([partition(replace(setup, seed=seed)) for seed in range(runs)]) < HEALED_S


def test_partition_does_not_heal_if_dead_members_are_never_contacted() -> None:
    """So the tests above would fail if the dead were not contacted."""
    blind = replace(LAN, revive_interval_s=1e9)
    assert partition(Setup(10, victims=5, settings=blind)).seconds == math.inf


def test_seeds_heal_a_partition_that_outlasted_all_tombstones() -> None:
    forgetful = replace(LAN, max_tombstones=0, revive_interval_s=0.5, join_retry_max_s=5.0)
    mesh = MembershipMesh(6, settings=forgetful)
    for number in range(1, 6):
        mesh.join(number, [0])
    mesh.run(1.0)
    mesh.split([range(3)])
    mesh.run(60.0)
    assert all(len(mesh.machine(number).members) == 3 for number in range(6)), "nobody remembers the others"
    mesh.heal()
    mesh.run(75.0)
    assert mesh.views_agree()


@pytest.mark.parametrize("holds", [False, True])
def test_reconnected_node_does_not_get_healthy_members_declared_dead(holds: bool) -> None:
    """While it was away it took others for dead. When it is back, that must not count, even if it arrives then."""
    for seed in range(8):
        mesh = MembershipMesh(10, seed=seed)
        mesh.run(3.0)
        mesh.split([range(1)], holds=holds)
        mesh.run(33.0)
        away = len(mesh.deaths)
        mesh.heal()
        mesh.run(60.0)
        assert [death for death in mesh.deaths[away:] if death.observer != 0] == [], f"seed {seed}"
        assert mesh.views_agree(), f"seed {seed}"


# --- slow nodes, and what keeps them from doing harm ---


def test_lifeguard_reduces_false_deaths_caused_by_slow_nodes() -> None:
    """The paper saw false deaths of healthy members fall more than 50 times."""
    with_it = sum(slow(Setup(32, seed, victims=4), lasts_s=25.0).false_death_count for seed in range(1))
    swim = Setup(32, victims=4, settings=replace(LAN, has_lifeguard=False))
    without_it = sum(slow(replace(swim, seed=seed), lasts_s=25.0).false_death_count for seed in range(1))
    assert without_it > 50 * max(1, with_it), (without_it, with_it)


class Meek(Membership):
    """A broken variant: never hears what is said about itself, and so refutes nothing."""

    def handle(self, sender: NodeId, message: MembershipMessage, now: float) -> list[Effect]:
        """As the original, without verdicts about this node."""
        if isinstance(message, Probe | ProbeAck | ProbeRequest | Gossip):
            verdicts = tuple(verdict for verdict in message.news.verdicts if verdict.id != self.me.id)
            message = replace(message, news=News(message.news.members, verdicts))
        elif isinstance(message, Sync):
            message = replace(message, members=tuple(each for each in message.members if each.id != self.me.id))
        return super().handle(sender, message, now)


def make_meek(me: Member, settings: MembershipSettings, rng: random.Random, known: Iterable[Member]) -> Membership:
    return Meek(me, settings, rng, known)


def pauses(make: type[Membership]) -> MembershipMesh:
    """A mesh whose nodes pause for a second, one after the other: long enough for suspicion, too short for death."""
    mesh = MembershipMesh(10, make=make, link=Link(loss=0.02))
    for number in range(10):
        mesh.run(3.0 + number)
        mesh.stall(number, 1.0)
    mesh.run(30.0)
    return mesh


def test_a_mesh_without_refutation_is_caught() -> None:
    """The same pauses do no harm where nodes refute, and bury the living where they do not."""
    sound = pauses(Membership)
    assert sound.suspected_at, "the pauses were long enough to matter"
    assert sound.deaths == []
    assert pauses(Meek).false_deaths() != []
    assert partition(Setup(10, victims=5, make=make_meek)).seconds == math.inf


# --- replaying ---


def test_a_seed_replays_a_run_under_any_hash_seed() -> None:
    command = [
        sys.executable,
        "-m",
        "meshflow.testing.sim.membership",
        "--nodes",
        "40",
        "--loss",
        "0.05",
        "--victims",
        "3",
    ]
    shown = [
        subprocess.run(
            [*command, "--seed", seed], cwd=ROOT, env={"PYTHONHASHSEED": hashing}, capture_output=True, check=True
        ).stdout
        for seed, hashing in (("7", "1"), ("7", "2"), ("8", "1"))
    ]
    assert shown[0] == shown[1]
    assert shown[0].splitlines()[1].split()[-1] != shown[2].splitlines()[1].split()[-1]


@pytest.mark.parametrize("fault", ["change", "crash", "sleep", "silence", "partition", "slow", "join", "none"])
def test_every_experiment_can_be_run_from_the_command_line(fault: str, capsys: pytest.CaptureFixture[str]) -> None:
    main(["--nodes", "4", "--fault", fault, "--runs", "2"])
    lines = capsys.readouterr().out.splitlines()
    assert len(lines) == 4
    assert lines[-1].startswith("seconds: p50 ")


def test_more_victims_than_nodes_are_refused(capsys: pytest.CaptureFixture[str]) -> None:
    with pytest.raises(SystemExit):
        main(["--nodes", "4", "--victims", "4"])
    assert "--victims is 4; expected at least 0 and fewer than the 4 nodes" in capsys.readouterr().err
