"""`meshflow chaos` from outside: faults against real processes, and nothing lost or done twice."""

import json
import os
import re
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from meshflow.testing.chaos import sandbox
from meshflow.testing.chaos.faults import SLOW_LINE, apply
from meshflow.testing.chaos.hosts import Host, Hosts, state_of
from meshflow.testing.chaos.schedule import CELLS, HALF_BROKEN, REPLICA_CELLS, Fault
from tests.patience import PATIENCE_S
from tests.skips import LONG, STRESS, needs, needs_program
from tests.system.conftest import MakeMesh
from tests.system.real_mesh import RealMesh, eventually, is_running

pytestmark = pytest.mark.system

PROMISES = ("lost", "doubled", "other")

RUNS_OF_A_ROUND = 10

SHORT_SEED = 2845
"""One whose four rounds are of four faults and three victims, and whose faults last no longer than they must."""


@pytest.fixture
def shell(make_mesh: MakeMesh) -> RealMesh:
    """Folders to call the program in; it makes a mesh of its own."""
    return make_mesh()


def play(shell: RealMesh, seed: int, *arguments: str, timeout: float = 3 * PATIENCE_S) -> list[tuple[str, str]]:
    """The cells of an experiment in which every promise was kept."""
    done = shell.cli("chaos", "--seed", str(seed), "-o", "json", *arguments, timeout=timeout)
    assert done.returncode == 0, done.stdout + done.stderr
    said = json.loads(done.stdout)
    assert said["problems"] == []
    for row in said["items"]:
        assert [row[promise] for promise in PROMISES] == [0, 0, 0]
        assert row["runs"] + row["refused"] == RUNS_OF_A_ROUND * row["rounds"]
    return [(row["fault"], row["victim"]) for row in said["items"]]


def need_sandbox() -> None:
    """Skip where there can be no namespaces."""
    if reason := sandbox.unavailable_reason():
        pytest.skip(needs("namespaces", reason))


def need_real_disks() -> None:
    """Skip where hosts can have no file systems of their own."""
    need_sandbox()
    if not Path("/dev/loop-control").exists():
        pytest.skip("this machine has no loop devices")


@STRESS
def test_kill_partition_full_disk_and_store_outage_lose_nothing(shell: RealMesh) -> None:
    """A short matrix: four faults, three victims."""
    need_sandbox()
    faults = ("disk-full", "store-outage", "kill", "one-way")
    victims = ("store", "worker", "owner")
    options = [*(f"--fault={each}" for each in faults), *(f"--victim={each}" for each in victims)]
    assert play(shell, SHORT_SEED, *options, "--rounds", "4") == [
        ("disk-full", "store"),
        ("store-outage", "store"),
        ("kill", "worker"),
        ("one-way", "owner"),
    ]


@LONG
@pytest.mark.parametrize("fault", CELLS)
def test_every_fault_on_every_victim_loses_nothing(shell: RealMesh, fault: Fault) -> None:
    """The long matrix."""
    need_sandbox()
    played = play(shell, 1, f"--fault={fault.value}")
    assert sorted(played) == sorted((fault.value, victim.value) for victim in CELLS[fault])


def lose_hosts(shell: RealMesh, *arguments: str, timeout: float) -> list[dict]:
    """The rows of an experiment with a replicated store in which every promise was kept."""
    need_sandbox()
    done = shell.cli("chaos", "--store", "replicated", "-o", "json", *arguments, timeout=timeout)
    assert done.returncode == 0, done.stdout + done.stderr
    rows = json.loads(done.stdout)["items"]
    for row in rows:
        assert (row["refused"], len(row["pauses_s"]), len(row["repairs_s"])) == (0, row["rounds"], row["rounds"])
    return rows


@STRESS
@needs_program("mongod")
@pytest.mark.exclusive
def test_runs_go_on_when_the_host_of_the_primary_goes_silent_and_returns_empty(shell: RealMesh) -> None:
    (row,) = lose_hosts(shell, "--fault=wipe", "--victim=primary", timeout=3 * PATIENCE_S)
    assert row["pauses_s"][0] > 1, "an election takes longer, so the measure has missed it"


@LONG
@needs_program("mongod")
@pytest.mark.parametrize("fault", REPLICA_CELLS)
@pytest.mark.exclusive
def test_any_host_with_a_replica_may_be_lost_in_any_way(shell: RealMesh, fault: Fault) -> None:
    rows = lose_hosts(shell, f"--fault={fault.value}", "--rounds=4", timeout=6 * PATIENCE_S)
    assert sorted(row["victim"] for row in rows) == ["primary", "secondary"]


IN_CI = (Fault.DEAF, Fault.HANGING_DISK)
"""One fault of the network and one of the disk."""


@needs_program("mkfs.ext4")
@pytest.mark.parametrize("store", ["embedded", pytest.param("replicated", marks=[LONG, needs_program("mongod")])])
@pytest.mark.parametrize("fault", [pytest.param(each, marks=STRESS if each in IN_CI else LONG) for each in HALF_BROKEN])
@pytest.mark.exclusive
def test_a_host_that_half_works_harms_nobody_else(shell: RealMesh, fault: Fault, store: str) -> None:
    need_real_disks()
    done = shell.cli("chaos", "--half-broken", "--fault", fault.value, "--store", store, timeout=6 * PATIENCE_S)
    assert done.returncode == 0, done.stdout + done.stderr


_FREEZER = """
import sys, pathlib
from meshflow.testing.chaos.faults import SLOW_LINE, apply
from meshflow.testing.chaos.hosts import Hosts
from meshflow.testing.chaos.schedule import Fault
with Hosts(pathlib.Path(sys.argv[1]), [("only", (), 0)], in_sandbox=True, has_real_disks=True) as hosts:
    fault = apply(Fault.HANGING_DISK, [hosts.store], 0, print)
    print(hosts.store.host.start("touch", "file").pid, flush=True)
    input()
"""


@needs_program("mkfs.ext4")
def test_a_frozen_disk_is_thawed_when_the_experiment_is_killed(tmp_path: Path) -> None:
    need_real_disks()
    pipe = subprocess.PIPE
    with subprocess.Popen([sys.executable, "-c", _FREEZER, tmp_path], stdin=pipe, stdout=pipe) as experiment:
        assert experiment.stdout is not None
        writer = int(experiment.stdout.readline())
        eventually(lambda: _text(Path(f"/proc/{writer}/comm")) == "touch\n" and state_of(writer) == "D", "it hangs")
        experiment.kill()
        eventually(lambda: not is_running(writer), "the writer has ended")


@STRESS
def test_chaos_on_one_host_without_namespaces_loses_nothing(shell: RealMesh) -> None:
    """Without namespaces: the faults of the network are left out, the others are not."""
    assert play(shell, 0, "--here", "--fault", "kill-all", "--fault", "loss") == [("kill-all", "all")]


@STRESS
def test_aborted_chaos_run_reports_reason_and_checks_partial_history(shell: RealMesh, tmp_path: Path) -> None:
    """Its exit code is not that of a broken promise, and runs that it did not wait for are not taken for lost."""
    folder = tmp_path / "kept"
    with subprocess.Popen(
        [*shell.command, "chaos", "--here", "--fault", "none", "--rounds", "9", "--keep", str(folder), "-o", "json"],
        env=shell.environment,
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
    ) as experiment:
        eventually(lambda: "start" in _text(folder / "tasks.jsonl"), "tasks run")
        (client,) = _nodes_with(str(folder), b"meshflow.testing.chaos.submitter")
        os.kill(client, signal.SIGKILL)
        printed, told = experiment.communicate(timeout=PATIENCE_S)
    assert experiment.returncode == 1, told
    said = json.loads(printed)
    assert said["problems"] == []
    assert sum(row["runs"] for row in said["items"]) > 0
    assert re.match(r"the experiment could not run round \d to its end: the client that submits", said["broken_off"])
    assert said["broken_off"] in told


@STRESS
def test_latency_fault_delays_traffic_until_healed(tmp_path: Path) -> None:
    """Both ways, by others as by the experiment, and frames that the kernel has yet to cut up pass, too."""
    need_sandbox()

    def measure() -> int:
        with Hosts(tmp_path, (("store", ("store",), 1), ("far", ("task",), 1)), in_sandbox=True) as hosts:
            far = hosts.all["far"]
            injury = apply(Fault.DELAY, [far], 1, lambda: None)
            assert injury.prove()[0]
            for here, there in ((hosts.store, far), (far, hosts.store)):
                assert SLOW_LINE.round_trip_s <= _send(here, there)
            injury.heal()
            assert not injury.prove()[0], "a proof can fail"
            eventually(lambda: _send(hosts.store, far) < SLOW_LINE.round_trip_s, "it is near again")
        return 0

    assert sandbox.run_inside(measure) == 0


_SERVE = """
import socket
with socket.create_server(("", 7000)) as server:
    print(flush=True)
    peer, _ = server.accept()
    with peer:
        while peer.recv(65536):
            pass
"""

_SEND = """
import socket, sys, time
began = time.monotonic()
with socket.create_connection((sys.argv[1], 7000)) as peer:
    peer.sendall(bytes(200000))
    peer.shutdown(socket.SHUT_WR)
    peer.recv(1)
print(time.monotonic() - began)
"""


def _send(here: Host, there: Host) -> float:
    """How long it takes to send 200 kB from one host to another, until that has it all, in seconds."""
    serve = [*there.prefix, sys.executable, "-c", _SERVE]
    with subprocess.Popen(serve, stdout=subprocess.PIPE) as server:
        assert server.stdout is not None
        server.stdout.readline()
        return float(here.host.run(sys.executable, "-c", _SEND, there.ip))


def test_interrupted_chaos_run_leaves_no_processes(shell: RealMesh, tmp_path: Path) -> None:
    """Neither processes nor networks; what was found so far is kept."""
    folder = tmp_path / "kept"
    experiment = subprocess.Popen(
        [*shell.command, "chaos", "--fault", "pause", "--victim", "worker", "--keep", str(folder)],
        env=shell.environment,
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        start_new_session=True,
    )
    with experiment:
        eventually(lambda: "joined" in _text(folder / "worker2.log"), "the nodes have started")
        nodes = _nodes_with(str(folder))
        assert nodes
        experiment.send_signal(signal.SIGINT)
        assert experiment.wait(PATIENCE_S) == 130, experiment.stderr and experiment.stderr.read()
    for pid in nodes:
        eventually(lambda pid=pid: not is_running(pid), f"process {pid} has ended")  # type: ignore[misc]
    assert (folder / "history.jsonl").exists()


def _text(path: Path) -> str:
    return path.read_text("utf-8") if path.exists() else ""


def _nodes_with(text: str, name: bytes = b"") -> list[int]:
    """The processes whose environment has this text, and whose command has this name."""
    found = []
    for path in Path("/proc").glob("[0-9]*/environ"):
        try:
            if text.encode() in path.read_bytes() and name in (path.parent / "cmdline").read_bytes():
                found.append(int(path.parent.name))
        except OSError:
            continue
    return found
