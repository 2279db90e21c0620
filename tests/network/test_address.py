"""Addresses as text, and which one to tell others."""

import socket

import pytest

from meshflow.network import address as module
from meshflow.network.address import (
    Address,
    BadAddress,
    NoAddress,
    advertised_address,
    current_address,
    is_own,
    needs_ipv6,
    parse_address,
    resolve,
)

_ALL = Address("0.0.0.0", 7400)


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("tcp://127.0.0.1:7400", Address("127.0.0.1", 7400)),
        ("node7.example:1", Address("node7.example", 1)),
        ("tcp://[::1]:65535", Address("::1", 65535)),
        ("[2001:db8::7]:7400", Address("2001:db8::7", 7400)),
        ("0.0.0.0:0", Address("0.0.0.0", 0)),
    ],
)
def test_an_address_is_read_with_or_without_the_scheme(text: str, expected: Address) -> None:
    assert parse_address(text) == expected
    assert parse_address(str(expected)) == expected
    assert str(expected).startswith("tcp://")


@pytest.mark.parametrize(
    "text",
    [
        "",
        "host",
        "host:",
        ":7400",
        "host:65536",
        "host:7400x",
        "http://host:80",
        "ipc:///tmp/socket",
        "inproc://zeromq.zap.01",
        "tcp://eth0;192.0.2.1:7400",
        "tcp://*:7400",
        "::1:7400",
        "a b:1",
        "-a:1",
        ".:1",
        "host:1\n",
        "h" * 254 + ":1",
    ],
)
def test_malformed_address_raises_with_expected_format(text: str) -> None:
    with pytest.raises(BadAddress, match="is not the address of a node; expected 'host:port'"):
        parse_address(text)


def test_default_port_applies_only_to_address_without_port() -> None:
    assert parse_address("host", 7400) == Address("host", 7400)
    assert parse_address("host:1", 7400) == Address("host", 1)
    assert parse_address("[::1]", 7400) == parse_address("::1", 7400) == Address("::1", 7400)
    assert parse_address("::", 0) == Address("::", 0)
    with pytest.raises(BadAddress, match="expected 'host' or 'host:port'"):
        parse_address("", 7400)


def test_ipv6_address_without_brackets_raises_with_hint() -> None:
    with pytest.raises(BadAddress, match=r"IPv6 in brackets: '\[::1\]:7400'"):
        parse_address("fd00::1:7400")


def test_names_resolve_to_numbers_and_numbers_to_themselves() -> None:
    assert resolve(Address("localhost", 1)).is_loopback
    assert resolve(parse_address("LocalHost.", 1)).is_loopback
    assert resolve(Address("192.0.2.7", 1)) == Address("192.0.2.7", 1)
    assert resolve(Address("::1", 1)) == Address("::1", 1)
    for name in ("nobody.invalid", "a..b"):
        with pytest.raises(BadAddress, match=f"'{name}' cannot be resolved"):
            resolve(Address(name, 1))


@pytest.mark.parametrize(
    ("host", "expected"), [("127.0.0.1", True), ("127.8.9.1", True), ("::1", True), ("10.0.0.1", False)]
)
def test_is_loopback_recognizes_loopback_addresses(host: str, expected: bool) -> None:
    assert Address(host, 1).is_loopback is expected
    assert not Address("0.0.0.0", 1).is_loopback


def test_node_bound_to_one_interface_advertises_it() -> None:
    assert advertised_address(Address("192.0.2.7", 1), [Address("198.51.100.1", 2)]) == Address("192.0.2.7", 1)


class _Routing:
    """Stands for the system: which of its hosts leads to which target, and which interfaces there are."""

    def __init__(self, routes: dict[str, str], interfaces: list[str]) -> None:
        self.routes = routes
        self.interfaces = interfaces

    def install(self, monkeypatch: pytest.MonkeyPatch) -> None:
        def outgoing(targets: object, family: object) -> list[str]:
            assert hasattr(targets, "__iter__")
            return [self.routes[target] for target in targets if target in self.routes]

        monkeypatch.setattr(module, "_outgoing_hosts", outgoing)
        monkeypatch.setattr(module, "_interface_hosts", lambda family: self.interfaces)


@pytest.mark.parametrize(
    ("routes", "interfaces", "expected"),
    [
        ({"10.0.0.1": "10.0.0.7", "192.0.2.1": "198.51.100.7"}, [], "10.0.0.7"),
        ({"192.0.2.1": "198.51.100.7"}, ["127.0.0.1", "172.17.0.1"], "198.51.100.7"),
        ({"10.0.0.1": "127.0.0.1"}, ["127.0.0.1", "172.17.0.1"], "172.17.0.1"),
    ],
    ids=["the way to a seed", "the default route", "a network without routes"],
)
def test_node_bound_to_all_interfaces_advertises_outgoing_one(
    monkeypatch: pytest.MonkeyPatch, routes: dict[str, str], interfaces: list[str], expected: str
) -> None:
    _Routing(routes, interfaces).install(monkeypatch)
    assert advertised_address(_ALL, [Address("10.0.0.1", 1)]) == Address(expected, 7400)


def test_host_with_only_loopback_raises_no_address(monkeypatch: pytest.MonkeyPatch) -> None:
    _Routing({}, ["127.0.0.1"]).install(monkeypatch)
    with pytest.raises(NoAddress, match=r"bound to 'tcp://0\.0\.0\.0:7400' has no address for others"):
        advertised_address(_ALL)


def test_the_system_can_be_asked_for_routes_and_interfaces() -> None:
    """What comes back depends on the host; loopback is there on all."""
    assert list(module._outgoing_hosts(["127.0.0.1", "nobody.invalid"], socket.AF_INET)) == ["127.0.0.1"]
    assert "127.0.0.1" in list(module._interface_hosts(socket.AF_INET))
    assert "::1" not in list(module._interface_hosts(socket.AF_INET6))


def test_ipv6_addresses_of_a_network_without_routes_are_found() -> None:
    interfaces = (
        "00000000000000000000000000000001 01 80 10 80       lo\n"
        "fe800000000000000000000000000001 02 40 20 80     eth0\n"
        "fd910000000000000000000000000001 02 40 00 80     eth0\n"
    )
    assert list(module._ipv6_hosts(interfaces)) == ["fd91::1"]


def test_ipv6_is_enabled_only_for_name_without_ipv4_address(monkeypatch: pytest.MonkeyPatch) -> None:
    """ZeroMQ looks for IPv4 addresses unless it is told."""
    six, four = (socket.AF_INET6, 1, 6, "", ("::1", 1, 0, 0)), (socket.AF_INET, 1, 6, "", ("127.0.0.1", 1))
    for found, expected in (([six], True), ([six, four], False), ([], False)):

        def look_up(*_: object, found: object = found, **__: object) -> object:
            return found or (_ for _ in ()).throw(socket.gaierror("not known"))

        monkeypatch.setattr(socket, "getaddrinfo", look_up)
        assert needs_ipv6(Address("lab", 1)) is expected


def test_advertised_address_changes_only_when_it_is_gone_and_another_is_routable(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    own, outgoing = {"192.0.2.1", "172.17.0.1"}, ["192.0.2.1"]
    monkeypatch.setattr(module, "is_own", lambda host: host in own)
    monkeypatch.setattr(module, "_outgoing_hosts", lambda *_: iter(outgoing))
    first, second = "tcp://192.0.2.1:7400", "tcp://198.51.100.1:7400"
    assert current_address(_ALL, [first, first], []) == first
    own.discard("192.0.2.1")
    outgoing.clear()
    assert current_address(_ALL, [first, first], []) == first, "there is no network, but that of containers"
    own.add("198.51.100.1")
    outgoing.append("198.51.100.1")
    assert current_address(_ALL, [first, first], []) == second
    own.add("192.0.2.1")
    assert current_address(_ALL, [first, second], []) == first, "it is back"


@pytest.mark.parametrize(
    ("routes", "expected"),
    [
        ({"10.0.0.5": "10.0.0.6"}, "10.0.0.6"),
        ({"10.0.0.5": "10.0.0.6", "192.0.2.1": "10.1.0.6"}, "10.1.0.6"),
        ({}, "10.0.0.5"),
    ],
    ids=["no default route", "the default route comes first", "no network"],
)
def test_lost_address_is_replaced_by_the_new_one_in_its_network(
    monkeypatch: pytest.MonkeyPatch, routes: dict[str, str], expected: str
) -> None:
    """The only peer is behind a tunnel, so the route to it is loopback."""
    _Routing({"127.0.0.1": "127.0.0.1", **routes}, ["172.17.0.1"]).install(monkeypatch)
    monkeypatch.setattr(module, "is_own", lambda _: False)
    assert current_address(_ALL, ["tcp://10.0.0.5:7400"], [Address("127.0.0.1", 1)]) == f"tcp://{expected}:7400"


def test_a_host_knows_its_own_addresses() -> None:
    assert is_own("127.0.0.1")
    assert not is_own("192.0.2.1")
