"""Addresses of nodes: `tcp://host:port`.

People write `host` or `host:port`. Members advertise the complete form, which ZeroMQ needs. Addresses from peers are
checked by `parse_address` too, because ZeroMQ has other transports (inproc, ipc) and further syntax, and peers must not
be able to use these.
"""

import array
import ipaddress
import re
import socket
import struct
import sys
from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from itertools import chain
from pathlib import Path

from meshflow.errors import UsageError
from meshflow.protocol.member import MAX_FURTHER_HOSTS
from meshflow.protocol.structs import Struct

_FORM = re.compile(r"(?:tcp://)?(?:\[([0-9A-Fa-f:.]{2,45})\]|([A-Za-z0-9][A-Za-z0-9_.-]{0,252}))(?::([0-9]{1,5}))?")
_MAX_PORT = 65535

_DOCUMENTATION_HOSTS = ("192.0.2.1", "2001:db8::1")
"""Addresses that are reserved for documentation (RFC 5737, RFC 3849). No host has them, so the route to them is the
default route."""

_SIOCGIFCONF, _SIOCGIFFLAGS = 0x8912, 0x8913
"""Linux: the IPv4 addresses of all interfaces, and the state of one (netdevice(7))."""
_IFF_LOOPBACK, _IFF_RUNNING = 0x8, 0x40
_IFREQ = struct.Struct("16s4x4s16x" if struct.calcsize("P") == 8 else "16s4x4s8x")
"""The name of an interface, and an address."""
_MAX_INTERFACES = 1024


class BadAddress(UsageError):
    """The text is not an address of a node, or the name does not resolve."""


class NoAddress(UsageError):
    """A node listens on all interfaces, but none of them has an address for other nodes."""


class Address(Struct):
    """A TCP address. `str()` is the form that ZeroMQ and members use."""

    host: str
    """A name or a numeric address; IPv6 without brackets."""
    port: int

    def __str__(self) -> str:
        return f"tcp://[{self.host}]:{self.port}" if self.is_ipv6 else f"tcp://{self.host}:{self.port}"

    @property
    def is_ipv6(self) -> bool:
        """Whether the host is a numeric IPv6 address."""
        return ":" in self.host

    @property
    def is_any(self) -> bool:
        """Whether the address means all interfaces of a host. A node can listen on it, but not connect to it."""
        return self.host in ("0.0.0.0", "::")

    @property
    def is_loopback(self) -> bool:
        """Whether only this host can reach it. The address must be numeric."""
        return ipaddress.ip_address(self.host).is_loopback


def parse_address(text: str, default_port: int | None = None) -> Address:
    """Parse an address: `host:port`, `[IPv6]:port` or `tcp://...`. `default_port` is used if the text contains no port.

    Raises:
        BadAddress: the text is not an address.
    """
    is_bare_ipv6 = _is_ipv6(text)
    if is_bare_ipv6 and default_port is not None:
        return Address(text, default_port)
    found = _FORM.fullmatch(text)
    port = default_port if found is None or found[3] is None else int(found[3])
    if found is None or port is None or port > _MAX_PORT:
        expected = "'host:port'" if default_port is None else "'host' or 'host:port'"
        hint = "; IPv6 in brackets: '[::1]:7400'" if is_bare_ipv6 else ""
        raise BadAddress(
            f"{text!r} is not the address of a node; expected {expected}, the port up to {_MAX_PORT}{hint}"
        )
    # In DNS, a complete name may end with a dot. A hosts file does not contain this dot.
    return Address(found[1] or found[2].removesuffix("."), port)


def _is_ipv6(text: str) -> bool:
    try:
        return bool(ipaddress.IPv6Address(text)) and "%" not in text
    except ValueError:
        return False


def resolve(address: Address) -> Address:
    """The same address with a numeric host. IPv4 is preferred.

    Raises:
        BadAddress: the name does not resolve.
    """
    # For a text, Python would load the tables for names that are not ASCII.
    host = address.host.encode() if address.host.isascii() else address.host
    try:
        found = socket.getaddrinfo(host, address.port, type=socket.SOCK_STREAM)
    except (OSError, UnicodeError) as problem:
        raise BadAddress(f"the host name {address.host!r} cannot be resolved: {problem}; check its spelling") from None
    family, _, _, _, target = min(found, key=lambda each: each[0] != socket.AF_INET)
    assert family in (socket.AF_INET, socket.AF_INET6), family
    return Address(str(target[0]), address.port)


def needs_ipv6(address: Address) -> bool:
    """Whether the address can only be reached by IPv6. ZeroMQ resolves names itself, but must be told this before."""
    try:
        return resolve(address).is_ipv6
    except BadAddress:
        return False


def is_own(host: str) -> bool:
    """Whether this numeric address currently belongs to this host."""
    with socket.socket(socket.AF_INET6 if ":" in host else socket.AF_INET, socket.SOCK_DGRAM) as probe:
        try:
            probe.bind((host, 0))
        except OSError:
            return False
    return True


def current_address(bound: Address, advertised: Sequence[str], seeds: Sequence[Address]) -> str:
    """The current address of a node that is bound to all interfaces and has announced these addresses before. The first
    of them that still exists, or exists again, is kept. Otherwise, it is the one with a route to the seeds, to the
    internet, or to the network of a lost address, in this order. If there is no route, for example without a network,
    it is the last one, because other interfaces, such as those of containers, lead nowhere."""
    lost = []
    for address in advertised:
        if is_own(host := parse_address(address).host):
            return address
        lost.append(host)
    family = socket.AF_INET6 if bound.is_ipv6 else socket.AF_INET
    for host in _outgoing_hosts(chain((each.host for each in seeds), _DOCUMENTATION_HOSTS, lost), family):
        candidate = Address(host, bound.port)
        if not candidate.is_loopback and not candidate.is_any:
            return str(candidate)
    return advertised[-1]


def advertised_address(bound: Address, seeds: Sequence[Address] = ()) -> Address:
    """The address that a node bound to `bound` announces: `bound` itself, or for all interfaces, the address of the one
    with a route to the first reachable of `seeds` (its seeds), else to the internet, else of any interface.

    Raises:
        NoAddress: this host has only loopback.
    """
    if not bound.is_any:
        return bound
    family = socket.AF_INET6 if bound.is_ipv6 else socket.AF_INET
    targets = chain((each.host for each in seeds), _DOCUMENTATION_HOSTS)
    for host in chain(_outgoing_hosts(targets, family), _interface_hosts(family)):
        candidate = Address(host, bound.port)
        if not candidate.is_loopback and not candidate.is_any:
            return candidate
    raise NoAddress(f"a node bound to '{bound}' has no address for others: only loopback is up; name one to advertise")


def further_hosts(main: Address, announced: Sequence[str] = ()) -> tuple[str, ...]:
    """The other addresses at which other hosts may reach a node that listens on all interfaces, and announces `main`.
    Those that are valid only on one link are left out. So are interfaces without a link, unless they were `announced`
    before, because peers need them when the link is back."""
    family = socket.AF_INET6 if main.is_ipv6 else socket.AF_INET
    usable = {*_interface_hosts(family, only_connected=True), *announced} - {main.host}
    hosts = (host for host in _interface_hosts(family) if host in usable and not host.startswith(("127.", "169.254.")))
    return tuple(dict.fromkeys(hosts))[:MAX_FURTHER_HOSTS]


def addresses_to_try(addresses: Sequence[str]) -> list[Address]:
    """The main address of a node, and those of its further ones that are numeric and lead away from this host. Many
    hosts have the same address on a bridge for containers, and a node of this host is reached at its main address.

    Raises:
        BadAddress: the main one is not an address.
    """
    found = [parse_address(addresses[0])]
    own = {*_interface_hosts(socket.AF_INET), *_interface_hosts(socket.AF_INET6)} if addresses[1:] else ()
    for text in addresses[1:]:
        with suppress(BadAddress, ValueError):  # It comes from a peer. A name would need a DNS query.
            address = parse_address(text)
            if address.is_loopback or not (address.is_any or address.host in own):
                found.append(address)
    return list(dict.fromkeys(found))


def valid_addresses(texts: Iterable[str]) -> list[Address]:
    """Those texts from a peer that are addresses."""
    found = []
    for text in texts:
        with suppress(BadAddress):
            found.append(parse_address(text))
    return found


def _outgoing_hosts(targets: Iterable[str], family: socket.AddressFamily) -> Iterator[str]:
    for target in targets:
        try:
            # Connecting a UDP socket sends nothing. It only asks the routing table which local address would be used.
            with socket.socket(family, socket.SOCK_DGRAM) as probe:
                probe.connect((target, 9))
                yield probe.getsockname()[0]
        except (OSError, UnicodeError):
            continue


def _interface_hosts(family: socket.AddressFamily, *, only_connected: bool = False) -> Iterator[str]:
    """The addresses of all interfaces, or of those with a link to a network. Only Linux provides them; on other systems
    the result is empty."""
    if sys.platform != "linux":
        return
    import fcntl  # This module does not exist on every platform.

    with suppress(OSError), socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as probe:
        if family != socket.AF_INET:
            yield from _ipv6_hosts(Path("/proc/net/if_inet6").read_text("ascii"))
            return
        table = array.array("B", bytes(_MAX_INTERFACES * _IFREQ.size))
        request = struct.pack("iP", len(table), table.buffer_info()[0])
        size, _ = struct.unpack("iP", fcntl.ioctl(probe, _SIOCGIFCONF, request))
        for name, host in _IFREQ.iter_unpack(table[:size]):
            flags = _IFF_RUNNING
            if only_connected:
                (flags,) = struct.unpack_from("16xH", fcntl.ioctl(probe, _SIOCGIFFLAGS, _IFREQ.pack(name, b"")))
            if flags & _IFF_RUNNING and not flags & _IFF_LOOPBACK:
                yield socket.inet_ntoa(host)


def _ipv6_hosts(interfaces: str) -> Iterator[str]:
    """The addresses in `interfaces` (if_inet6) that are valid beyond the local link."""
    for digits, _, _, scope, *_ in map(str.split, interfaces.splitlines()):
        if scope == "00":
            yield str(ipaddress.IPv6Address(int(digits, 16)))


def is_loopback(address: str) -> bool:
    """Whether only one host can reach this address. A name is looked up."""
    return resolve(parse_address(address, 0)).is_loopback
