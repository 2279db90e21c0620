"""Membership beside a node whose messages all pass its gateway."""

import random

import pytest

from meshflow.core.membership.gateway_choice import Contact, GatewayChoice, LeaveGateway, UseGateway, connect_back
from meshflow.protocol.client_messages import NodeStatus
from meshflow.protocol.events import MemberDied, MemberSuspected
from meshflow.protocol.member import FIRST_BUILD_WITH_GATEWAYS, Status
from meshflow.protocol.messages import ConnectBack, Sync
from tests.core.membership_builders import (
    ANN,
    BOB,
    CAT,
    DAN,
    ME,
    contacted,
    dead,
    events,
    gossip,
    live,
    machine,
    member,
    sent,
    status_of,
    suspect,
)


def behind(gateway, node, **fields):
    return member(node, incarnation=1, via=member(gateway).as_gateway, **fields)


@pytest.mark.parametrize(
    "claim", [gossip(suspect(CAT, BOB)), gossip(dead(CAT)), Sync(3, (member(CAT, status=Status.DEAD),))]
)
def test_the_verdicts_of_a_node_behind_a_gateway_harm_no_other(claim):
    me = machine(ANN, CAT)
    me.handle(ANN, gossip(behind(ANN, BOB)), 1.0)
    me.handle(BOB, claim, 5.0)
    assert status_of(me, CAT) is Status.ALIVE


def test_its_verdicts_count_for_those_behind_it_and_about_them():
    me = machine(ANN, DAN)
    me.handle(ANN, gossip(behind(ANN, BOB), behind(BOB, CAT)), 1.0)
    me.handle(BOB, gossip(dead(CAT, 1)), 5.0)
    me.update_self(5.0, via=me.members[BOB].as_gateway)
    me.handle(BOB, gossip(dead(DAN)), 5.0)
    assert status_of(me, CAT) is status_of(me, DAN) is Status.DEAD


def test_a_node_whose_line_is_cut_misses_only_its_gateway_and_calls_no_dead_one():
    me = machine(ANN, BOB, CAT, revive_interval_s=5.0)
    me.update_self(0.0, via=member(ANN).as_gateway)
    effects = [effect for _, each in live(me, range(1, 600)) for effect in each]
    assert [each.member.id for each in events(effects) if isinstance(each, MemberDied)] == [ANN]
    assert status_of(me, BOB) is status_of(me, CAT) is Status.ALIVE
    assert contacted(effects) == []


def test_a_member_behind_a_gateway_gets_time_for_a_full_line_but_is_missed_in_the_end():
    me = machine()
    me.handle(BOB, gossip(behind(ME, BOB)), 0.0)
    suspected_at = [at for at, each in live(me, range(1, 100)) if MemberSuspected in map(type, events(each))]
    assert 8 <= suspected_at[0] <= 11
    assert status_of(me, BOB) is Status.DEAD


@pytest.mark.parametrize(("host", "status"), [("one", Status.DEAD), ("other", Status.ALIVE)])
def test_a_private_address_is_taken_over_only_on_the_same_host(host, status):
    me = machine(ANN)
    me.handle(BOB, gossip(behind(ANN, BOB, address="tcp://127.0.0.1:4700", host="one")), 1.0)
    me.handle(CAT, gossip(behind(ANN, CAT, address="tcp://127.0.0.1:4700", host=host)), 1.0)
    assert status_of(me, BOB) is status


class Firewall:
    """The `Connections` of a node."""

    def __init__(self, *, is_tunnel=False):
        self.passed = []
        self.is_tunnel = is_tunnel

    def has_connection_from(self, peer):
        return peer in self.passed

    def is_known_gateway(self, seed):
        return self.is_tunnel

    def gateway_address(self):
        return member(ANN).address


def choose_gateway(firewall, **fields):
    """A node that has taken ANN as its gateway, and its choice."""
    me = machine()
    seed = member(ANN, host="lab", build=FIRST_BUILD_WITH_GATEWAYS)
    me.handle(ANN, gossip(seed, member(BOB, host="site")), 0.0)
    me.update_self(0.0, **fields)
    choice = GatewayChoice(me, [seed.address], firewall, random.Random(1))
    contact = Contact(NodeStatus(0, seed, "", (), {}, (), (seed, me.me), 0, 0.0), seed.address)
    assert any(choice.answered(contact) == [UseGateway(contact)] for _ in range(10))
    me.update_self(0.0, via=seed.as_gateway)
    return me, choice


def test_a_node_leaves_its_gateway_when_that_can_connect_to_it():
    firewall = Firewall()
    _, choice = choose_gateway(firewall)
    asked_at = [at for at in range(1, 400) if sent(choice.tick(), ConnectBack) == [(ANN, ConnectBack())]]
    assert asked_at == [5, 15, 35, 75, 155, 245, 335]
    firewall.passed = [BOB]
    assert LeaveGateway() not in choice.tick()
    firewall.passed = [ANN]
    assert choice.tick() == [LeaveGateway()]


@pytest.mark.parametrize("reason", ["tunnel", "ephemeral", "another gateway"])
def test_a_connection_from_the_gateway_does_not_always_show_that_others_can_connect(reason):
    firewall = Firewall(is_tunnel=reason == "tunnel")
    me, choice = choose_gateway(firewall, lifetime_s=600 if reason == "ephemeral" else 0)
    if reason == "another gateway":
        me.update_self(0.0, via=me.members[BOB].as_gateway)
    firewall.passed = [ANN, BOB]
    assert LeaveGateway() not in choice.tick()


def test_a_gateway_connects_back_to_all_addresses_of_a_member():
    me = machine()
    hidden = behind(ME, BOB, further_hosts=("10.0.0.2",))
    me.handle(BOB, gossip(hidden), 0.0)
    assert contacted(connect_back(me, BOB)) == [*hidden.addresses]
    assert connect_back(me, CAT) == []
