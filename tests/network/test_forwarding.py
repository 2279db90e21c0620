"""Messages that pass gateways, between real transports. A hidden node announces an address at which nobody listens."""

from contextlib import closing

import pytest

from meshflow.network.client_connection import ClientConnection
from meshflow.network.forwarding import Envelope
from meshflow.network.mesh_key import make_key
from meshflow.network.problems import WrongKey
from meshflow.protocol.client_messages import AskStatus, Draining
from meshflow.protocol.member import Member
from meshflow.protocol.messages import Probe
from meshflow.protocol.wire import encode_message
from meshflow.testing.lab.nodes import free_port
from tests.network.loopback import KEY, Loopback, node_id, number_of
from tests.patience import PATIENCE_S


class Nodes:
    """Transports that all know the records of each other."""

    def __init__(self, loopback):
        self.loopback = loopback
        self.records = {}
        self.transports = []

    def add(self, gateway=None):
        node = self.loopback.node()
        if gateway is None:
            self.records[node.me] = Member(node.me, node.address)
        else:
            via = self.records[gateway.me].as_gateway
            self.records[node.me] = Member(node.me, f"tcp://127.0.0.1:{free_port()}", via=via)
            node.use_gateway(gateway.me, gateway.address)
        self.transports.append(node)
        for each in self.transports:
            for record in self.records.values():
                if record.id != each.me:
                    each.introduce(record.id, record.address, via=record.via)
        if gateway is not None:
            node.send(gateway.me, Probe(0))
            self.loopback.run(until=lambda: self.loopback.got[gateway.me])
            self.loopback.got[gateway.me].clear()
        return node

    def ask(self, destination, node):
        """The answer of `node` to a client with this destination."""
        client = self.loopback.line(destination)
        client.send(AskStatus(5))
        self.loopback.run(until=lambda: client.receive(0) or (client.me, AskStatus(5)) in self.loopback.got[node.me])
        assert node.send(client.me, Draining(5))
        answers = []
        self.loopback.run(until=lambda: answers.append(client.receive(0)) or answers[-1])
        return answers[-1]


@pytest.fixture
def nodes():
    with closing(Loopback()) as loopback:
        yield Nodes(loopback)


@pytest.fixture
def forest(nodes):
    """Two roots. The first has two children, of which one has a child; the second has one child."""
    first, second = nodes.add(), nodes.add()
    login = nodes.add(first)
    return [first, second, login, nodes.add(first), nodes.add(login), nodes.add(second)]


def test_all_members_reach_each_other_in_order(nodes, forest):
    for number in range(50):
        for sender in forest:
            for receiver in forest:
                assert sender is receiver or sender.send(receiver.me, Probe(number))
    for receiver in forest:
        nodes.loopback.expect(receiver, 50 * (len(forest) - 1))
        for sender in forest:
            got = [number_of(message) for who, message in nodes.loopback.got[receiver.me] if who == sender.me]
            assert got == ([] if sender is receiver else [*range(50)])


def test_a_client_reaches_each_member_by_its_record(nodes, forest):
    for node in forest:
        assert nodes.ask(nodes.records[node.me].destination, node) == Draining(5)


@pytest.mark.parametrize("place", [0, 4])
def test_a_client_reaches_each_member_through_one_node(nodes, forest, place):
    for node in forest:
        assert nodes.ask(nodes.records[node.me].destination_from(forest[place].address), node) == Draining(5)


def test_a_gateway_passes_nothing_on_without_the_key(nodes):
    gateway = nodes.add()
    hidden = nodes.add(gateway)
    stranger = nodes.loopback.line(nodes.records[hidden.me].destination_from(gateway.address), key=make_key())
    stranger.send(AskStatus(1))
    nodes.loopback.run(until=lambda: gateway.counts.refused > 1)
    with pytest.raises(WrongKey):
        stranger.receive(PATIENCE_S)
    assert nodes.loopback.got[hidden.me] == []


def test_a_connection_that_does_not_ask_for_it_is_not_passed_on(nodes):
    gateway, other = nodes.add(), nodes.add()
    hidden = nodes.add(gateway)
    other.forget(hidden.me)
    other.introduce(hidden.me, gateway.address)
    other.send(hidden.me, Probe(1))
    nodes.loopback.run(until=lambda: gateway.counts.bad == 1 or bool(nodes.loopback.got[hidden.me]))
    assert nodes.loopback.got[hidden.me] == []


def test_a_message_in_a_circle_of_gateways_is_dropped(nodes):
    one, two, target = nodes.add(), nodes.add(), nodes.add()
    one.use_gateway(two.me, two.address)
    two.use_gateway(one.me, one.address)
    one.send(target.me, Probe(1))
    nodes.loopback.run(until=lambda: one.counts.bad + two.counts.bad == 1)
    assert nodes.loopback.got[target.me] == []


def test_damaged_envelopes_are_counted_and_dropped(nodes):
    node = nodes.add()
    client = nodes.loopback.line(node.address)
    sound = Envelope(node_id(77), node.me, encode_message(Probe(1)))
    frames = [sound.pack()[:20], sound._replace(origin="?" * 16).pack(), sound._replace(data=sound.pack()).pack()]
    for frame in (*frames, sound.pack()):
        client._send(frame)
    assert nodes.loopback.expect(node) == [Probe(1)]
    assert node.counts.bad == len(frames)


def test_a_member_is_reached_through_its_new_gateway(nodes):
    old, new, sender = nodes.add(), nodes.add(), nodes.add()
    hidden = nodes.add(old)
    sender.send(hidden.me, Probe(1))
    nodes.loopback.expect(hidden)
    nodes.loopback.end(old)
    hidden.use_gateway(new.me, new.address)
    for each in (new, sender):
        each.introduce(hidden.me, nodes.records[hidden.me].address, via=nodes.records[new.me].as_gateway)
    hidden.send(sender.me, Probe(2))
    nodes.loopback.expect(sender)
    sender.send(hidden.me, Probe(3))
    assert nodes.loopback.expect(hidden, 2) == [Probe(1), Probe(3)]


def test_a_client_is_answered_on_the_way_that_it_has_chosen_for_each_node(nodes):
    root = nodes.add()
    login = nodes.add(root)
    job = nodes.add(login)
    ways = [(login, root), (job, login)]
    links = [ClientConnection(node_id(99), KEY, nodes.records[to.me].destination_from(at.address)) for to, at in ways]
    with closing(links[0]), closing(links[1]):
        for link, (node, _) in zip(links, ways, strict=True):
            link.send(AskStatus(1))
            nodes.loopback.expect(node)
        for link, (node, _) in zip(links, ways, strict=True):
            node.send(link.me, Draining(1))
            nodes.loopback.run(until=lambda link=link: link.receive(0) == Draining(1) or root.counts.dropped)
    assert root.counts.dropped == 0
