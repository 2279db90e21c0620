"""What people are told about the replicas of the store."""

import pytest

from meshflow.protocol.client_messages import NodeStatus
from meshflow.protocol.member import Member
from meshflow.protocol.replicas import Replica, ReplicaOffer, ReplicaState
from meshflow.protocol.structs import replace
from meshflow.views.replicas import missing_majority, replication_of

PRIMARY, CURRENT, BEHIND, SILENT = ReplicaState


def replicas(*states, votes=3):
    return tuple(Replica(f"r{at}", f"10.0.0.{at}:1", f"lab{at}", at < votes, each) for at, each in enumerate(states))


def status(number, seen=(), problem="", *, store="replicas:set", host=""):
    is_primary = seen and seen[number].state is PRIMARY
    offer = None if problem else ReplicaOffer(f"r{number}", 1, tuple(each.id for each in seen) if is_primary else ())
    member = Member(f"n{number}", "tcp://h:1", host=host or f"lab{number}", store=store, replica=offer)
    return NodeStatus(0, member, "", (), {}, (), (), 0, 0.0, replicas=seen, replica_problem=problem)


def test_other_stores_have_no_replicas():
    assert replication_of([status(0, store="sqlite://lab0/store")]) is None


def test_a_host_may_be_lost_only_with_three_voters_that_answer():
    assert replication_of([status(0, replicas(PRIMARY, CURRENT, CURRENT))]).may_lose_host
    for seen, fix in (
        (replicas(PRIMARY, CURRENT, SILENT), "start a node on lab2, or on another host with mongod"),
        (replicas(PRIMARY, CURRENT, BEHIND, votes=2), "wait until lab2 has caught up"),
        (replicas(PRIMARY, CURRENT), "start a node on another host with mongod"),
    ):
        found = replication_of([status(0, seen)])
        assert (found.may_lose_host, found.code, found.fix) == (False, "store_at_risk", fix)


def test_no_election_helps_while_half_of_the_voters_are_on_hosts_without_a_node():
    alone = status(0, replicas(CURRENT, SILENT, SILENT))
    assert "needs its replicas on lab1, lab2, where no node is up" in missing_majority(alone)
    assert "on lab1, where" in missing_majority(status(0, replicas(CURRENT, SILENT)))
    assert missing_majority(replace(alone, members=(Member("starting", "tcp://10.0.0.1:4700"),))) == ""
    assert missing_majority(status(0, replicas(CURRENT, SILENT, votes=1))) == ""


def test_the_view_of_the_primary_counts():
    cut_off = status(1, replicas(SILENT, CURRENT, SILENT))
    assert replication_of([cut_off, status(0, replicas(PRIMARY, CURRENT, CURRENT))]).may_lose_host


def test_the_survivor_of_two_is_told_the_command_without_loss():
    assert replication_of([status(1, replicas(SILENT, CURRENT))]).fix.endswith("on lab1: meshflow store lead")
    assert replication_of([status(1, replicas(SILENT, CURRENT, SILENT))]).fix.endswith("lead --accept-loss")


def test_a_host_without_mongod_says_so():
    found = replication_of([status(0, replicas(PRIMARY)), status(1, problem="mongod is not installed")])
    assert found.text.startswith("host lab0 must not be lost")
    assert found.fix == "lab1 keeps no replica: mongod is not installed"


def test_a_living_host_whose_server_is_silent_points_to_the_firewall():
    found = replication_of([status(0, replicas(PRIMARY, SILENT, votes=1)), status(1)])
    assert "open 10.0.0.1:1 in the firewalls" in found.fix


@pytest.mark.parametrize("state", [SILENT, CURRENT])
def test_a_replica_on_a_full_disk_is_named_with_this_cause(state):
    full = replace(status(2), replica_problem="its disk is full; make room")
    found = replication_of([status(0, replicas(PRIMARY, CURRENT, state)), full])
    assert (found.code, found.fix) == ("store_at_risk", "make room")
    assert found.text.startswith("the replica on lab2 does not work: its disk is full; no host")


@pytest.mark.parametrize(("silent_s", "is_named"), [(0.5, False), (5.0, True)])
def test_a_cut_link_between_two_replicas_is_named(silent_s, is_named):
    *heard, last = replicas(PRIMARY, CURRENT, SILENT)
    one_sided = status(1, (*heard, replace(last, silent_s=silent_s)))
    found = replication_of([status(0, replicas(PRIMARY, CURRENT, CURRENT)), one_sided])
    assert (found.text.startswith("the replica on lab1 cannot reach that on lab2"), found.may_lose_host) == (
        is_named,
        not is_named,
    )


def test_hosts_of_one_name_are_told_apart_by_address():
    found = replication_of([status(0, replicas(PRIMARY, CURRENT), host="pc"), status(1, host="pc")])
    assert [each.host for each in found.replicas] == ["10.0.0.0", "10.0.0.1"]
