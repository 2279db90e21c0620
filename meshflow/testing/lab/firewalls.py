"""What keeps connections from reaching a host: a firewall, or a router with NAT. Both need `nft`.

    host == private bridge == in0  router  e0 == switch

A private bridge is beside the switch, so a host behind a router keeps its cable, and can have a `Line` or sleep.
"""

from collections.abc import Iterable

from meshflow.testing.lab.hosts import INTERFACE, Host, Lab

_FIREWALL_TABLE = "inet meshflow_firewall"
_NAT_TABLE = "ip meshflow_nat"
_INNER_INTERFACE = "in0"

_PRIVATE_NETWORKS = "10.214"
"""The third number of a private address is the last number of its router's first address."""

_FIREWALL = """
table {table} {{
    chain input {{
        type filter hook input priority 0;
        {exceptions}
        iifname "{interface}" tcp flags & (syn|ack) == syn drop
    }}
}}
"""

_NAT = """
table {table} {{
    chain published {{
        type nat hook prerouting priority -100;
    }}
    chain outgoing {{
        type nat hook postrouting priority 100;
        oifname "{interface}" masquerade
    }}
}}
"""


def set_firewall(host: Host, open_ports: Iterable[int], *, trusted: Iterable[Host] = ()) -> None:
    """Let only these TCP ports of the host accept connections, except from the trusted hosts. Other attempts get no
    answer. Open connections stay, and the host can still connect to others. This replaces its earlier firewall."""
    exceptions = [f"tcp dport {port} accept" for port in open_ports]
    exceptions += [f"ip saddr {each.ip} accept" for each in trusted]
    table = _FIREWALL.format(table=_FIREWALL_TABLE, exceptions="\n".join(exceptions), interface=INTERFACE)
    _replace_table(host, _FIREWALL_TABLE, table)


def remove_firewall(host: Host) -> None:
    """Let all ports of the host accept connections again."""
    _replace_table(host, _FIREWALL_TABLE, "")


class Router:
    """Makes a host the gateway of a private network. Others see the hosts of that network under the router's address,
    and reach only their published ports."""

    def __init__(self, lab: Lab, host: Host) -> None:
        self._lab = lab
        self.host = host
        self._bridge = f"{host.cable}net"
        self._network = f"{_PRIVATE_NETWORKS}.{host.ip.rpartition('.')[2]}"
        self._gateway = f"{self._network}.1"
        assert host.spaces is not None
        host.configure_switch(
            f"ip link add {self._bridge} up type bridge; "
            f"ip link add {host.cable}in up master {self._bridge} type veth "
            f"peer {_INNER_INTERFACE} netns {host.spaces.pid}"
        )
        host.run("ip", "addr", "add", f"{self._gateway}/24", "dev", _INNER_INTERFACE)
        host.run("ip", "link", "set", _INNER_INTERFACE, "up")
        host.run("sh", "-c", "echo 1 > /proc/sys/net/ipv4/ip_forward")
        _replace_table(host, _NAT_TABLE, _NAT.format(table=_NAT_TABLE, interface=INTERFACE))

    def attach(self, host: Host) -> None:
        """Move a host into the private network, where it gets a new address."""
        host.reconnect(switch_port=host.switch_port, bridge=self._bridge)
        host.gateway = self._gateway
        self._lab.readdress(host, self._network)

    def publish(self, outer_port: int, host: Host, inner_port: int) -> None:
        """Forward a TCP port of the router to a port at the current address of an attached host."""
        rule = f'iifname "{INTERFACE}" tcp dport {outer_port} dnat to {host.ip}:{inner_port}'
        self.host.run("nft", "-f", "-", text=f"add rule {_NAT_TABLE} published {rule}\n")


def _replace_table(host: Host, name: str, table: str) -> None:
    host.run("nft", "-f", "-", text=f"add table {name}\ndelete table {name}\n{table}")
