"""The rules that keep a replica set in repair."""

import math
import random

import pytest

from meshflow.core import replicas as rules
from meshflow.core.replicas import Candidate
from meshflow.protocol.member import NO_STORE, Member, Status
from meshflow.protocol.replicas import Replica, ReplicaOffer, ReplicaState
from meshflow.protocol.structs import replace

PRIMARY, CURRENT, BEHIND, SILENT = ReplicaState


def replica(name, state=CURRENT, *, has_vote=True, silent_s=0.0, host=None):
    return Replica(name, f"{host or name}:1", "", has_vote, state, silent_s)


def offer(name, *, host=None, **more):
    return Candidate(name, f"{host or name}:1", **more)


def offers(names):
    return [offer(name) for name in names]


def votes(replicas):
    return {each.id: each.has_vote for each in replicas}


THREE = [replica("a", PRIMARY), replica("b"), replica("c")]


def test_a_whole_set_is_left_alone_beside_spare_hosts():
    assert rules.next_step(THREE, offers("abcd")) is None


def test_a_newcomer_votes_only_after_it_has_caught_up():
    assert votes(rules.next_step(THREE[:1], offers("ab"))) == {"a": True, "b": False}
    assert rules.next_step([THREE[0], replica("b", BEHIND, has_vote=False)], offers("ab")) is None
    assert rules.next_step([THREE[0], replica("b", has_vote=False)], offers("ab")) == THREE[:2]


def test_another_host_is_preferred_to_a_second_folder_on_one():
    beside = Candidate("b", "a:2")
    assert votes(rules.next_step(THREE[:1], [offer("a"), beside, offer("c")])) == {"a": True, "c": False}


def test_a_new_address_keeps_the_vote():
    changed = rules.next_step([*THREE[:2], replica("c", SILENT)], [*offers("ab"), offer("c", host="x")])
    assert (changed[2].address, changed[2].has_vote) == ("x:1", True)


def test_a_wiped_host_loses_its_place_before_it_gets_a_new_one():
    present = [*offers("ab"), offer("new", host="c")]
    assert rules.next_step([*THREE[:2], replica("c", SILENT)], present) == THREE[:2]
    assert votes(rules.next_step(THREE[:2], present))["new"] is False


def test_a_spare_waits_for_a_host_that_restarts():
    assert rules.next_step([*THREE[:2], replica("c", SILENT, silent_s=rules.LOST_S - 1)], offers("abd")) is None


def test_a_lost_voter_stays_until_its_successor_has_caught_up():
    lost = [*THREE[:2], replica("c", SILENT, silent_s=rules.LOST_S)]
    assert votes(rules.next_step(lost, offers("abd"))) == {"a": True, "b": True, "c": True, "d": False}
    assert rules.next_step([*lost, replica("d", BEHIND, has_vote=False)], offers("abd")) is None
    assert [*votes(rules.next_step([*lost, replica("d", has_vote=False)], offers("abd")))] == ["a", "b", "d"]


def test_a_successor_is_dropped_if_the_lost_host_returns():
    assert rules.next_step([*THREE, replica("d", BEHIND, has_vote=False)], offers("abcd")) == THREE


def test_one_of_two_hosts_that_leaves_gives_up_its_vote_unless_both_leave():
    leaving = offer("b", is_draining=True, is_leaving=True)
    assert votes(rules.next_step(THREE[:2], [offer("a"), leaving])) == {"a": True, "b": False}
    assert rules.next_step(THREE[:2], [offer("a", is_draining=True), leaving]) is None
    assert rules.next_step(THREE, [offer("a"), leaving, offer("c")]) is None


def test_a_drained_host_stays_while_a_draining_node_needs_its_vote():
    def member(name, **more):
        return Member(name, f"tcp://{name}:7", store="s", replica=ReplicaOffer(name, 1, **more), is_draining=True)

    last_two = [*THREE[:2], replica("c", SILENT)]
    assert not rules.may_leave("a", last_two, [member("a", is_leaving=True), member("b")], "s")
    assert rules.may_leave("a", last_two, [member(name, is_leaving=True) for name in "ab"], "s")
    assert rules.may_leave("a", THREE, [member("a", is_leaving=True), member("b")], "s")


def test_addresses_are_forced_by_one_host_of_a_majority_without_a_primary():
    apart, moved = [replica(name, SILENT) for name in "abc"], [offer("b", host="x"), offer("c", host="y")]
    assert [each.address for each in rules.readdressed(apart, moved, "b")] == ["a:1", "x:1", "y:1"]
    assert rules.readdressed(apart, moved, "c") is None
    assert rules.readdressed(apart, moved[:1], "b") is None
    assert rules.readdressed(apart, [*moved, offer("a", admitted=("a",))], "a") is None
    assert rules.readdressed(apart, offers("abc"), "a") is None


def test_only_a_voter_among_two_has_all_writes():
    assert rules.has_all_writes("b", THREE[:2])
    assert not rules.has_all_writes("b", THREE)
    assert not rules.has_all_writes("b", [*THREE[:2], replica("c", has_vote=False)])
    assert not rules.has_all_writes("b", [THREE[0], replica("b", has_vote=False)])


@pytest.mark.parametrize("seed", range(20))
def test_after_any_faults_single_steps_lead_to_three_current_voters(seed):
    rng, replicas = random.Random(seed), THREE[:1]
    hosts = {name: name for name in "abcd"}
    for number in range(30):
        victim = rng.choice(sorted(hosts.keys() - {"a"}))
        fault, address = rng.choice(["wiped", "moved", "lost"]), hosts.pop(victim)
        hosts[victim if fault == "moved" else f"r{number}"] = address if fault == "wiped" else f"h{number}"
        present = [offer(name, host=host) for name, host in hosts.items()]
        for _ in range(10):
            replicas = [_as_seen(each, hosts) for each in replicas]
            if (changed := rules.next_step(replicas, present)) is None:
                break
            assert len({each.id for each in {*replicas} ^ {*changed}}) == 1
            assert all(each.state is CURRENT for each in changed if each.has_vote and not votes(replicas)[each.id])
            replicas = changed
        assert [(each.has_vote, each.state is not SILENT) for each in replicas] == [(True, True)] * 3


def _as_seen(one, hosts):
    if f"{hosts.get(one.id)}:1" != one.address:
        return replace(one, state=SILENT, silent_s=rules.LOST_S)
    return replace(one, state=PRIMARY if one.id == "a" else CURRENT, silent_s=0.0)


def test_one_of_two_goes_on_by_itself_only_if_the_other_host_is_back_empty():
    two, wiped = [replica("a", SILENT), replica("b")], offer("new", host="a")
    assert rules.is_sole_survivor(two, [wiped, offer("b")], "b")
    assert not rules.is_sole_survivor(two, offers("bc"), "b")
    assert not rules.is_sole_survivor(two, [wiped, *offers("ab")], "b")
    three = [*two, replica("c", SILENT)]
    assert not rules.is_sole_survivor(three, [wiped, offer("other", host="c"), offer("b")], "b")


def test_a_majority_notices_that_a_host_which_was_cut_off_has_taken_its_votes():
    working, stuck = [*THREE[:2], replica("c", SILENT)], [replica("a"), replica("b", SILENT), replica("c", SILENT)]
    after = rules.alone(THREE, "c", "c:1")
    assert rules.usurper(working, after).id == "c"
    assert rules.usurper(stuck, after) is rules.usurper(after, after) is rules.usurper(working, THREE) is None


@pytest.mark.parametrize(
    ("starved", "replicas", "steps_down"),
    [
        ("a", THREE, True),
        ("", THREE, False),
        ("ab", THREE, False),
        ("a", THREE[:2], False),
        ("a", [*THREE[:2], replica("c", BEHIND)], False),
    ],
)
def test_a_starved_primary_makes_room_only_for_a_majority_that_is_well(starved, replicas, steps_down):
    offered = [offer(name, is_starved=name in starved) for name in "abc"]
    assert rules.is_only_starved("a", replicas, offered) is steps_down


def test_a_primary_that_hears_no_other_server_is_replaceable_while_their_nodes_live():
    blocked = [THREE[0], replica("b", SILENT), replica("c", SILENT)]
    assert rules.is_replaceable("a", blocked, offers("abc"))
    assert not rules.is_replaceable("a", blocked, offers("ab"))
    assert not rules.is_replaceable("b", THREE, offers("abc"))


@pytest.mark.parametrize(
    ("replicas", "held_s", "is_clogged"),
    [
        (THREE, 4.0, True),
        (THREE, 1.0, False),
        ([*THREE[:2], replica("c", SILENT, silent_s=0.5)], 4.0, True),
        ([*THREE[:2], replica("c", SILENT, silent_s=20.0)], 4.0, False),
        (THREE[:2], 4.0, False),
    ],
)
def test_a_primary_is_clogged_if_its_writes_reach_neither_of_two_living_replicas(replicas, held_s, is_clogged):
    assert rules.is_clogged("a", replicas, held_s) is is_clogged


@pytest.mark.parametrize(
    ("replicas", "round_trip_s", "is_crawling"),
    [
        (THREE, 0.35, True),
        (THREE, 0.15, False),
        ([THREE[0], replica("b", SILENT, silent_s=9.0), replica("c", SILENT, silent_s=12.0)], math.inf, True),
        ([*THREE[:2], replica("c", SILENT, silent_s=40.0)], 0.35, False),
        (THREE[:2], 0.35, False),
    ],
)
def test_a_primary_is_crawling_if_neither_of_two_living_replicas_answers_quickly(replicas, round_trip_s, is_crawling):
    assert rules.is_crawling("a", replicas, round_trip_s) is is_crawling


@pytest.mark.parametrize(
    ("nodes", "replicas", "is_shut_off"),
    [
        ({}, THREE, True),
        ({"b": {"status": Status.SUSPECT}, "c": {"ailment": NO_STORE}}, THREE, True),
        ({"b": {}}, THREE, False),
        ({}, [*THREE[:2], replica("c", SILENT)], False),
        ({}, THREE[:2], False),
    ],
)
def test_a_primary_is_shut_off_if_the_other_hosts_are_up_and_it_serves_none(nodes, replicas, is_shut_off):
    members = [Member(name, name, replica=ReplicaOffer(name, 1), **more) for name, more in {"a": {}, **nodes}.items()]
    assert rules.is_shut_off("a", replicas, members) is is_shut_off
