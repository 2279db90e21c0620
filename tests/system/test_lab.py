"""The lab itself: what its hosts have of their own, what their cables do, and that nothing of it remains."""

import os
import signal
import subprocess
import sys
import tempfile
from pathlib import Path

import pytest

from meshflow.testing.lab.hosts import Host, Lab
from meshflow.testing.lab.nodes import running_mesh
from meshflow.testing.lab.spaces import LabFailed
from tests.skips import needs_program
from tests.system.real_mesh import eventually, is_running

pytestmark = [pytest.mark.system, pytest.mark.usefixtures("lab")]

_SERVE = """
import socket
with socket.create_server(("", 7000)) as server:
    print(flush=True)
    with server.accept()[0] as peer:
        while peer.recv(1 << 20):
            pass
"""

_SEND = """
import socket, sys, time
began = time.monotonic()
with socket.create_connection((sys.argv[1], 7000)) as peer:
    peer.sendall(bytes(int(sys.argv[2])))
    peer.shutdown(socket.SHUT_WR)
    peer.recv(1)
print(time.monotonic() - began)
"""

_KNOCK = """
import socket, sys
with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as probe:
    try:
        probe.sendto(b"x", (sys.argv[1], 9))
    except PermissionError:
        pass
"""


def send(here: Host, there: Host, size_bytes: int) -> float:
    """The seconds until another host has received so many bytes."""
    with there.start(sys.executable, "-c", _SERVE, stdout=subprocess.PIPE) as server:
        server.stdout.readline()
        return float(here.run(sys.executable, "-c", _SEND, there.name, str(size_bytes)))


def test_hosts_share_no_name_boot_id_home_or_temporary_files(tmp_path: Path) -> None:
    with Lab(tmp_path / "one") as lab, Lab(tmp_path / "two") as other:
        first, second, namesake = lab.add_host("first"), lab.add_host("second"), other.add_host("first")
        files = f"/tmp/mine /dev/shm/mine {first.home}/mine"
        first.run("sh", "-c", f"touch {files}")
        look = f"hostname; pwd; for each in {files}; do test -e $each && echo $each; done; true"
        assert first.run("sh", "-c", look).split() == ["first", str(first.home), *files.split()]
        assert second.run("sh", "-c", look).split() == ["second", str(second.home)]
        assert (namesake.ip, namesake.run("ls", "/dev/shm")) == (first.ip, "")
        assert (first.tmp / "mine").exists()
        assert len({host.run("cat", "/proc/sys/kernel/random/boot_id") for host in (first, second, namesake)}) == 3
        assert first.run("ip", "route").split()[:3] == ["10.213.77.0/24", "dev", "e0"]
        assert len(first.run("ip", "route").splitlines()) == 1, "there is no way out"
        first.wipe()
        assert first.run("sh", "-c", look).split()[2:] == ["/dev/shm/mine"]


def test_hosts_run_a_program_that_is_linked_into_the_temporary_folder(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    with tempfile.TemporaryDirectory(dir="/tmp") as installed:
        (program := Path(installed, "greet")).write_text("#!/bin/sh\necho hello\n")
        program.chmod(0o700)
        (tmp_path / "greet").symlink_to(program)
        monkeypatch.setenv("PATH", f"{tmp_path}:{os.environ['PATH']}")
        with Lab(tmp_path / "linked") as lab:
            assert lab.add_host("only").run("greet") == "hello\n"


def test_a_cable_counts_and_limits_each_direction(lab: Lab) -> None:
    first, second = lab.add_host("first"), lab.add_host("second")
    before = first.traffic(), second.traffic()
    assert send(first, second, 25_000_000) > 0.19
    assert 25e6 < (first.traffic() - before[0]).sent_bytes < 30e6
    assert 25e6 < (second.traffic() - before[1]).received_bytes < 30e6
    assert (second.traffic() - before[1]).sent_bytes < 1e6
    second.limit(receiving="rate 8mbit burst 16kb latency 50ms")
    assert send(first, second, 300_000) > 0.25


@needs_program("nft")
def test_a_host_can_be_deaf_or_mute(lab: Lab) -> None:
    first, second = lab.add_host("first"), lab.add_host("second")
    for direction, sender, receiver in (("input", second, first), ("output", first, second)):
        first.drop(direction)
        sender.run(sys.executable, "-c", _KNOCK, receiver.ip)
        eventually(lambda: any(first.dropped().values()), "a packet is dropped")
        assert list(first.dropped()) == [direction]
    first.drop()
    assert send(first, second, 1)


def test_a_small_disk_fills_up_and_is_seen_inside_the_lab(lab: Lab) -> None:
    host = lab.add_host("small", disk_bytes=1 << 20)
    with pytest.raises(LabFailed, match="No space left"):
        host.run("dd", "if=/dev/zero", "of=/tmp/filler", "bs=1M", "count=2")
    with lab.inside():
        assert (host.tmp / "filler").exists()
    assert not host.tmp.exists()


def test_a_program_on_a_host_without_a_node_uses_the_mesh(tmp_path: Path) -> None:
    program = "import meshflow, socket; print(meshflow.Client().submit(socket.gethostname).result())"
    with running_mesh(tmp_path, [1, 1]) as mesh:
        assert mesh.lab.hosts["program"].run(sys.executable, "-c", program).strip() in ("host1", "host2")


_ABANDON = """
import pathlib, sys
from meshflow.testing.lab.hosts import Lab
host = Lab(pathlib.Path(sys.argv[1])).add_host("only")
detached = host.run("sh", "-c", "setsid sleep 600 >/dev/null 2>&1 & echo $!")
print(host.spaces.pid, detached.strip(), flush=True)
sys.stdin.read()
"""


def test_nothing_remains_when_the_maker_of_a_lab_is_killed(tmp_path: Path) -> None:
    command = [sys.executable, "-c", _ABANDON, tmp_path]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, start_new_session=True) as maker:
        pids = [int(word) for word in maker.stdout.readline().split()]
        assert [is_running(pid) for pid in pids] == [True, True]
        os.killpg(maker.pid, signal.SIGKILL)
    eventually(lambda: not any(map(is_running, pids)), "the processes of the host have ended")
