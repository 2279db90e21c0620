"""Distant hosts in the lab: lines, firewalls, NAT, sleep, new addresses and ssh."""

import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager

import pytest

import meshflow
from meshflow.testing.chaos.hosts import state_of
from meshflow.testing.lab.firewalls import Router, remove_firewall, set_firewall
from meshflow.testing.lab.hosts import Host, Lab
from meshflow.testing.lab.line_model import Quality
from meshflow.testing.lab.lines import Line
from meshflow.testing.lab.spaces import LabFailed
from tests.skips import needs_program
from tests.system.far import SHORT_LINE, FarLab
from tests.system.real_mesh import eventually

pytestmark = pytest.mark.system

_PORT = 7000
_OTHER_PORT = 7001

_SERVE = """
import socket, sys
with socket.create_server(("", int(sys.argv[1]))) as server:
    print(flush=True)
    while True:
        peer, (address, _) = server.accept()
        with peer, peer.makefile("rb") as lines:
            for line in lines:
                peer.sendall(address.encode() + b"\\n")
"""

_ASK = """
import socket, sys
port, count, size_bytes = map(int, sys.argv[2:5])
with socket.create_connection((sys.argv[1], port), float(sys.argv[5])) as peer, peer.makefile() as answers:
    for _ in range(count):
        peer.sendall(bytes(size_bytes) + b"\\n")
        answer = answers.readline()
print(answer.strip())
"""


@contextmanager
def serving(host: Host, port: int = _PORT) -> Iterator[int]:
    """A server that answers each line with the address of its sender. Gives the id of its process."""
    with host.start(sys.executable, "-c", _SERVE, str(port), stdout=subprocess.PIPE) as server:
        try:
            server.stdout.readline()
            yield server.pid
        finally:
            server.kill()


def ask(here: Host, there: str, port: int = _PORT, count: int = 1, size_bytes: int = 0, limit_s: float = 60) -> str:
    """Send requests one after the other. Returns the address that the server has seen."""
    return here.run(sys.executable, "-c", _ASK, there, *map(str, (port, count, size_bytes, limit_s))).strip()


def assert_unreachable(here: Host, there: str, port: int = _PORT) -> None:
    with pytest.raises(LabFailed, match=r"timed out|unreachable|No route"):
        ask(here, there, port, limit_s=0.2)


@pytest.fixture
def server(lab: Lab) -> Iterator[Host]:
    with serving(host := lab.add_host("server")):
        yield host


@pytest.fixture
def laptop(lab: Lab) -> Host:
    return lab.add_host("laptop")


def test_a_line_counts_round_trips_connections_and_bytes(server: Host, laptop: Host) -> None:
    with Line(laptop, SHORT_LINE) as line:
        with line.counted() as count:
            ask(laptop, server.name, count=10)
        assert (count.usage.round_trip_count, count.usage.connection_count) == (1 + 10, 1)
        with line.counted() as count:
            ask(laptop, server.name, size_bytes=1_000_000)
        assert count.usage.round_trip_count == 1 + 1
        assert count.usage.received_bytes < 100_000 < 1_000_000 < count.usage.sent_bytes
        with pytest.raises(LabFailed, match="already has a line"):
            Line(laptop, SHORT_LINE)
    assert ask(laptop, server.name) == laptop.ip, "the cable is back in the switch"


@pytest.mark.parametrize("quality", [Quality(loss_percent=3), Quality(bits_per_s=20e6, queue_s=0.003)])
def test_data_arrives_over_a_line_that_loses_frames(server: Host, laptop: Host, quality: Quality) -> None:
    with Line(laptop, Quality()) as line:
        ask(laptop, server.name, size_bytes=300_000)
        assert line.usage().lost_count == 0
        line.set(quality)
        assert ask(laptop, server.name, size_bytes=300_000) == laptop.ip
        assert line.usage().lost_count > 0


@needs_program("nft")
def test_a_firewall_opens_only_some_ports_except_to_trusted_hosts(lab: Lab, server: Host, laptop: Host) -> None:
    neighbour = lab.add_host("neighbour")
    with serving(server, _OTHER_PORT), serving(laptop):
        set_firewall(server, [_PORT], trusted=[neighbour])
        assert ask(laptop, server.name) == laptop.ip
        assert_unreachable(laptop, server.name, _OTHER_PORT)
        assert ask(neighbour, server.name, _OTHER_PORT) == neighbour.ip
        assert ask(server, laptop.name) == server.ip
        remove_firewall(server)
        assert ask(laptop, server.name, _OTHER_PORT) == laptop.ip


@needs_program("nft")
def test_a_host_behind_nat_is_reached_only_at_published_ports(lab: Lab, server: Host, laptop: Host) -> None:
    router = Router(lab, lab.add_host("router"))
    with Line(laptop, SHORT_LINE) as line, serving(laptop):
        router.attach(laptop)
        assert ask(laptop, server.name) == router.host.ip
        assert line.usage().round_trip_count == 2
        assert_unreachable(server, laptop.name)
        lab.readdress(laptop)
        router.publish(_OTHER_PORT, laptop, _PORT)
        assert ask(server, router.host.name, _OTHER_PORT) == server.ip


def test_a_far_host_sleeps_and_wakes_up_with_a_new_address(lab: Lab, server: Host, laptop: Host) -> None:
    old_ip = laptop.ip
    with Line(laptop, SHORT_LINE) as line, serving(laptop) as pid:
        with laptop.asleep():
            eventually(lambda: state_of(pid) == "T", "the process stands still")
            assert_unreachable(server, laptop.name)
            assert line.usage().connection_count == 0
            lab.readdress(laptop)
        assert ask(laptop, server.name) == laptop.ip != old_ip
        assert ask(server, laptop.name) == server.ip


def test_the_far_laptop_logs_in_and_finds_this_meshflow(far: FarLab) -> None:
    look = "hostname; pwd; python -c 'import meshflow; print(meshflow.__file__)'"
    with far.line.counted() as count:
        said = far.laptop.run("ssh", far.server.name, look)
    assert said.splitlines() == [far.server.name, str(far.server.home), meshflow.__file__]
    assert count.usage.connection_count == 1
