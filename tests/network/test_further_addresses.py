"""Which addresses a node announces, which of them a peer tries, and which one it keeps."""

import socket
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import pytest

from meshflow.network import address as module
from meshflow.network.address import Address, addresses_to_try, further_hosts, parse_address
from meshflow.network.client_connection import ClientConnection
from meshflow.network.problems import Problem, WrongKey
from meshflow.network.transport import Transport
from meshflow.protocol.member import MAX_FURTHER_HOSTS, Endpoints, Member
from meshflow.protocol.messages import Message, Probe
from tests.network.loopback import KEY, LAST_WORDS, LOOPBACK, OTHER_KEY, SETTINGS, Loopback, node_id


@pytest.fixture
def loopback() -> Iterator[Loopback]:
    with closing(Loopback()) as made:
        yield made


@pytest.fixture
def closed() -> Iterator[str]:
    """An address that refuses connections."""
    with socket.socket() as port:
        port.bind(("127.0.0.1", 0))
        yield str(Address(*port.getsockname()))


@pytest.fixture
def silent() -> Iterator[str]:
    """An address that never answers."""
    with socket.create_server(("127.0.0.1", 0)) as port:
        yield str(Address(*port.getsockname()))


def have_interfaces(monkeypatch: pytest.MonkeyPatch, *hosts: str) -> None:
    monkeypatch.setattr(module, "_interface_hosts", lambda *_, **__: hosts)


def test_a_node_announces_a_few_addresses_that_other_hosts_may_reach(monkeypatch: pytest.MonkeyPatch) -> None:
    have_interfaces(monkeypatch, "127.0.0.1", "192.0.2.1", "169.254.3.3", "10.1.0.1", "10.1.0.1")
    assert further_hosts(Address("192.0.2.1", 1)) == ("10.1.0.1",)
    have_interfaces(monkeypatch, *(f"10.{number}.0.1" for number in range(50)))
    assert len(further_hosts(Address("192.0.2.1", 1))) == MAX_FURTHER_HOSTS


def test_an_address_without_a_link_is_announced_only_if_it_was_before(monkeypatch: pytest.MonkeyPatch) -> None:
    hosts = ["10.1.0.1", "172.17.0.1"]
    monkeypatch.setattr(module, "_interface_hosts", lambda _, only_connected=False: [] if only_connected else hosts)
    assert further_hosts(Address("192.0.2.1", 1), ["10.1.0.1", "10.2.0.1"]) == ("10.1.0.1",)


def test_a_node_that_is_bound_to_one_address_has_no_further_ones(
    loopback: Loopback, monkeypatch: pytest.MonkeyPatch
) -> None:
    have_interfaces(monkeypatch, "192.0.2.1", "10.1.0.1")
    assert loopback.node().further_hosts() == ()


def test_further_addresses_have_the_port_of_the_main_one() -> None:
    plain = Member(node_id(1), "tcp://[fd00::1]:47")
    assert plain.destination == plain.address
    several = Member(node_id(1), plain.address, further_hosts=("fd01::1",) * 100)
    assert several.destination == Endpoints(plain.id, (plain.address, *["tcp://[fd01::1]:47"] * MAX_FURTHER_HOSTS))


@pytest.mark.parametrize(
    ("hosts", "tried"),
    [
        ("192.0.2.2 172.17.0.1 10.1.0.2", "192.0.2.2 10.1.0.2"),
        ("192.0.2.1 172.17.0.1", "192.0.2.1"),
        ("192.0.2.2 name.example 0.0.0.0 a;b 10.1.0.2 10.1.0.2", "192.0.2.2 10.1.0.2"),
    ],
)
def test_only_further_addresses_of_other_hosts_are_tried(
    hosts: str, tried: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    have_interfaces(monkeypatch, "192.0.2.1", "172.17.0.1")
    assert [each.host for each in addresses_to_try([f"tcp://{host}:1" for host in hosts.split()])] == tried.split()


@pytest.mark.parametrize("others", [(), (OTHER_KEY,)])
def test_a_node_keeps_the_address_at_which_its_peer_answers(
    loopback: Loopback, closed: str, silent: str, others: tuple[()]
) -> None:
    sender = loopback.adopt(Transport(node_id(99), KEY, LOOPBACK, SETTINGS, others=others))
    wrong, right = loopback.node(), Transport(node_id(98), KEY, LOOPBACK, SETTINGS)
    sender.introduce(right.me, closed, silent, wrong.address, right.address)
    for number in range(3):
        sender.send(right.me, Probe(number))
    loopback.run(until=lambda: wrong.counts.bad)  # The wrong node is the first to be connected.
    assert loopback.expect(loopback.adopt(right), 3) == [Probe(0), Probe(1), Probe(2)]
    assert sender.address_in_use(right.me) == parse_address(right.address)
    assert (loopback.messages(wrong), loopback.lost, sender.problems()) == ([], [], [])


def test_a_message_arrives_once_if_several_addresses_work(loopback: Loopback) -> None:
    sender, peer = loopback.node(), loopback.node()
    sender.introduce(peer.me, peer.address.replace("127.0.0.1", "localhost"), peer.address)
    for number in range(1, 4):
        sender.send(peer.me, Probe(number))
        assert loopback.expect(peer, number)[-1] == Probe(number)
    assert len(loopback.messages(peer)) == 3


def test_a_peer_seems_gone_if_all_its_addresses_refuse_or_its_connection_breaks(
    loopback: Loopback, closed: str
) -> None:
    sender, peer = loopback.node(), loopback.node()
    sender.introduce(node_id(99), closed, closed.replace("127.0.0.1", "127.0.0.2"))
    sender.send(node_id(99), Probe(1))
    loopback.run(until=lambda: loopback.lost)
    sender.introduce(peer.me, closed, peer.address)
    sender.send(peer.me, Probe(1))
    loopback.expect(peer)
    loopback.end(peer)
    loopback.run(until=lambda: len(loopback.lost) > 1)
    assert loopback.lost == [node_id(99), peer.me]


def test_another_key_is_reported_beside_an_address_that_refuses(loopback: Loopback, closed: str) -> None:
    sender, peer = loopback.node(), loopback.node(key=OTHER_KEY)
    sender.introduce(peer.me, closed, peer.address)
    sender.send(peer.me, Probe(1))
    found: list[Problem] = []
    loopback.run(until=lambda: found.extend(sender.problems()) or found)
    assert ([type(each.error) for each in found], loopback.lost) == ([WrongKey], [])


def test_all_addresses_are_tried_again_after_a_break(loopback: Loopback) -> None:
    """The peer is the same node at both, but at first only one of them has its key."""
    sender, first = loopback.node(), loopback.node()
    second = Transport(first.me, OTHER_KEY, LOOPBACK, SETTINGS)
    sender.introduce(first.me, first.address, second.address)
    sender.send(first.me, Probe(1))
    loopback.expect(first)
    second.use_keys([KEY])
    loopback.end(first)
    loopback.adopt(second)
    loopback.run(until=lambda: sender.address_in_use(second.me) == parse_address(second.address))


def test_a_connection_outlasts_changes_of_the_other_addresses(loopback: Loopback, closed: str, silent: str) -> None:
    sender, peer = loopback.node(), loopback.node()
    sender.introduce(peer.me, closed, peer.address)
    sender.send(peer.me, Probe(1))
    loopback.expect(peer)
    for further in ((silent, peer.address), ()):
        sender.introduce(peer.me, closed, *further)
        assert sender.address_in_use(peer.me) == parse_address(peer.address)
    sender.introduce(peer.me, closed, silent)
    assert sender.address_in_use(peer.me) is None


def test_a_goodbye_does_not_wait_for_the_choice(loopback: Loopback) -> None:
    sender, peer = Transport(node_id(99), KEY, LOOPBACK, LAST_WORDS), loopback.node()
    sender.introduce(peer.me, peer.address.replace("127.0.0.1", "localhost"), peer.address)
    sender.send(peer.me, Probe(1))
    with ThreadPoolExecutor() as pool:
        closing_sender = pool.submit(sender.close)
        loopback.run(until=lambda: closing_sender.done() and loopback.messages(peer))
    assert loopback.messages(peer)[0] == Probe(1)


def test_a_client_keeps_the_address_at_which_the_node_answers(loopback: Loopback, closed: str, silent: str) -> None:
    wrong, right = loopback.node(), Transport(node_id(98), KEY, LOOPBACK, SETTINGS)
    ends = Endpoints(right.me, (closed, silent, wrong.address, right.address))
    received: list[Message | None] = []
    with closing(ClientConnection(node_id(99), KEY, ends, SETTINGS)) as client:
        client.send(Probe(1))
        loopback.run(until=lambda: client.receive(0) or wrong.counts.bad)
        loopback.adopt(right)
        loopback.run(until=lambda: client.receive(0) or loopback.messages(right))
        right.send(client.me, Probe(2))
        loopback.run(until=lambda: received.append(client.receive(0)) or received[-1])
        assert (received[-1], client.address, loopback.messages(wrong)) == (Probe(2), right.address, [])
