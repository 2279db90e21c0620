"""`meshflow doctor` on real nodes. Each finding is caused for real; `tests/core/test_findings.py` has the rules."""

import json
import os
import shlex
import shutil
import signal
import socket
import subprocess
import sys
from collections.abc import Callable, Iterator
from configparser import ConfigParser
from pathlib import Path
from typing import Any

import pytest

from meshflow.machines.pools import put_pool
from meshflow.network.key_files import create_key_file
from meshflow.network.mesh_key import make_key
from meshflow.protocol.pools import JobTemplate, Pace, Pool
from meshflow.testing.lab.hosts import Lab
from meshflow.testing.lab.nodes import free_port
from tests.patience import PATIENCE_S
from tests.skips import LONG, STRESS, needs, needs_program
from tests.system.conftest import MakeMesh
from tests.system.network_disk import network_disk
from tests.system.real_mesh import PACKAGE, RealMesh, eventually
from tests.system.sshd import running_hosts

pytestmark = pytest.mark.system

Host = Callable[..., RealMesh]
A, B, C = (f"10.213.77.{number}" for number in (1, 2, 3))
ADDRESSES = {"a": A, "b": B, "c": C}
CLOCK_AHEAD = ("FAKETIME=+90", "DONT_FAKE_MONOTONIC=1", "FAKETIME_FORCE_MONOTONIC_FIX=0")
"""With that fix, a thread does not get the interpreter's lock from a busy one, and the node seems dead."""

BUSY = """
import pathlib, time
from meshflow import task, workflow

@task
def hold():
    pathlib.Path("{folder}/started").touch()
    time.sleep(600)

@workflow
def busy():
    hold()
"""

USER = """
from meshflow.models import Dag
from meshflow.tasks import PythonTask, ShellTask
from meshflow.volumes import Volume

def use(data, store, signal, context):
    import labtools

dag = Dag("user")
write = ShellTask("write", "echo 1 > out.txt", outputs=["out.txt"], volume=Volume("lab", "{folder}"))
dag.define({{write: PythonTask("use", callback=use)}})
"""


def doctor(mesh: RealMesh, *arguments: str) -> dict[str, Any]:
    """The document, with `found`: `{code: all its texts}`."""
    done = mesh.cli("doctor", "-o", "json", *arguments)
    assert done.stdout, done.stderr
    report: dict[str, Any] = json.loads(done.stdout)
    items = report["findings"]["items"]
    assert (done.returncode, done.stderr) == (11 if items else 0, "")
    assert all(each["remedy"] for each in items)
    texts = {each["code"]: "\n".join(f["text"] for f in items if f["code"] == each["code"]) for each in items}
    return report | {"found": texts}


def of_mesh(report: dict[str, Any]) -> dict[str, str]:
    """The findings, without those that only describe the machine of the tests."""
    of_machine = ("tmpdir_in_memory", "state_in_memory", "gpu_driver")
    return {code: text for code, text in report["found"].items() if code not in of_machine}


def files_of(folder: Path) -> set[Path]:
    return set(folder.rglob("*"))


def program(folder: Path, name: str, text: str) -> str:
    """Returns a `PATH` that has this script."""
    folder.mkdir(exist_ok=True)
    (folder / name).write_text(f"#!/bin/sh\n{text}\n")
    (folder / name).chmod(0o755)
    return f"{folder}:{os.environ['PATH']}"


def package(folder: Path, version: str) -> str:
    """Returns a `PYTHONPATH` that has this version of `labtools`."""
    (info := folder / "site-packages" / f"labtools-{version}.dist-info").mkdir(parents=True)
    (info / "METADATA").write_text(f"Name: labtools\nVersion: {version}\n")
    (info / "RECORD").write_text("labtools.py,,\n")
    (info.parent / "labtools.py").touch()
    return f"{PACKAGE}:{info.parent}"


# --- one host ---


def test_healthy_mesh_has_no_finding_and_keeps_no_trace(mesh: RealMesh) -> None:
    (folder := mesh.work / os.fsdecode(b"Latin-1 \xe4\n")).mkdir()
    for name in "ab":
        mesh.start(name, slots=1)
    mesh.await_ready()
    mesh.await_nodes(2)
    report = doctor(mesh, "--folder", str(folder))
    assert (of_mesh(report), report["unchecked"], report["checked"]) == ({}, [], ["node a", "node b"])
    assert (mesh.client().runs(), files_of(mesh.work)) == ([], {folder})


def test_without_mesh_this_host_is_checked_and_nothing_is_made(mesh: RealMesh, tmp_path: Path) -> None:
    mesh.environment["PATH"] = program(tmp_path / "bin", "nvidia-smi", "echo Driver/library version mismatch; exit 18")
    files = files_of(mesh.folder)
    done = mesh.cli("doctor", "--folder", "nowhere")
    assert done.returncode == 11
    assert "nvidia-smi fails: Driver/library version mismatch\n  to fix: repair the driver" in done.stdout
    assert f"this host cannot read {mesh.work}/nowhere: no such file" in done.stdout
    assert "checked this host, without a mesh" in done.stdout
    assert files_of(mesh.folder) == files


@STRESS
def test_modules_that_travel_with_a_run_are_not_missed(mesh: RealMesh) -> None:
    pytest.importorskip("fsspec")
    mesh.start("a")
    mesh.await_ready()
    mesh.write("labtools.py", "__version__ = '1.0'")
    (volume := mesh.work / "volume").mkdir()
    done = mesh.cli("submit", "--wait", str(mesh.write("user.py", USER.format(folder=volume))))
    assert done.returncode == 0, done.stderr
    assert of_mesh(doctor(mesh)) == {}


@STRESS
def test_stores_that_differ_or_fail_and_a_node_that_has_died(mesh: RealMesh) -> None:
    def await_finding(code: str) -> str:
        return eventually(lambda: doctor(mesh)["found"].get(code), f"doctor finds {code}")

    for name in "ab":
        mesh.start(name, ("dag",), 1, "--store", str(mesh.work / f"{name}.sqlite"))
    mesh.await_ready()
    mesh.await_nodes(2)  # Only a node that the mesh has known can be missed.
    assert await_finding("several_stores").startswith("the nodes write to 2 stores")
    mesh.kill("b")
    assert "cannot reach node b" in await_finding("dead_node")
    (mesh.work / "a.sqlite").unlink()
    assert "a.sqlite has gone" in await_finding("store_error")


@STRESS
def test_pools_without_a_node_or_with_a_failing_batch_system(mesh: RealMesh) -> None:
    """`test_slurm.py` has the other findings of pools."""
    mesh.start("a")
    mesh.await_ready()
    template, pace = JobTemplate(60, 60.0, commands=("false", "false", "false")), Pace(30, 10, 60, 60, 4)
    for name, host in (("away", "retired"), ("here", socket.gethostname())):
        put_pool(mesh.client().mesh, Pool(name, f"{name}-", "default", host, str(mesh.work / name), 1, template, pace))
    found = eventually(lambda: "batch_error" in (found := of_mesh(doctor(mesh))) and found, "the trial has failed")
    assert found == {
        "pool_without_node": "pool 'away' starts no jobs, because no node of mesh 'default' is up on retired",
        "batch_error": "pool 'here' tries again later: false ended with exit code 1",
    }


@LONG
def test_node_with_another_python(mesh: RealMesh, tmp_path: Path) -> None:
    names = [f"python3.{minor}" for minor in range(11, 20) if minor != sys.version_info.minor]
    working = (name for name in names if shutil.which(name) and subprocess.run([name, "-V"]).returncode == 0)
    if (python := next(working, None)) is None:
        pytest.skip(needs("another Python"))
    (setup := ConfigParser()).read(PACKAGE / "setup.cfg")
    subprocess.run([python, "-m", "venv", tmp_path / "venv"], check=True)
    subprocess.run(
        [tmp_path / "venv/bin/pip", "-q", "install", *setup["options"]["install_requires"].strip().splitlines()],
        check=True,
    )
    mesh.command[0] = str(tmp_path / "venv/bin/python")
    mesh.start("other")
    mesh.await_ready()
    mesh.command[0] = sys.executable
    assert "node other" in doctor(mesh)["found"]["python_differs"]


# --- several hosts ---


@pytest.fixture
def host(lab: Lab, make_mesh: MakeMesh, tmp_path: Path) -> Host:
    """`host("b", "mount ...")` has that name, and these commands are run on it first. Hosts are made in the
    order of their names."""
    (tmp_path / "tmp").mkdir()

    def make(name: str, setup: str = ":", wrapper: tuple[str, ...] = (), **variables: str) -> RealMesh:
        prefix = [*lab.add_host(name, setup=[setup]).prefix, *wrapper]
        key = tmp_path / "mesh.key"
        mesh = make_mesh(name, prefix=prefix, environment={"MESHFLOW_KEY_FILE": str(key), **variables})
        if not key.exists():
            create_key_file(key, (make_key(),))
        mesh.expect_silence()
        return mesh

    return make


def start(*meshes: RealMesh, slots: int = 1, **more: tuple[str, ...]) -> None:
    """A node on each host, at port 4700. `more` has further options, by host."""
    for mesh in meshes:
        name = mesh.folder.name
        joining = () if name == "a" else ("--join", f"{A}:4700")
        bind = ("--bind", f"{ADDRESSES[name]}:4700")
        mesh.start(name, ("workflow", "dag", "task"), slots, *bind, *joining, *more.get(name, ()))
        mesh.await_ready(name)


def await_names(mesh: RealMesh, *names: str) -> None:
    def look() -> bool:
        listed = json.loads(mesh.cli("nodes", "-o", "json").stdout or '{"items": []}')["items"]
        return {each["name"] for each in listed if each["state"] == "alive"} >= set(names)

    eventually(look, f"{names} are members")


def drop(mesh: RealMesh, rule: str, packets: str = "tcp flags == syn") -> None:
    """Let the firewall of a host drop new connections, or other packets."""
    text = f"table inet test {{ chain in {{ type filter hook input priority 0; {rule} {packets} drop; }}; }}"
    subprocess.run([*mesh.prefix, "nft", "-f", "-"], input=text, text=True, check=True, timeout=PATIENCE_S)


@STRESS
@needs_program("nft")
def test_ports_are_tried_in_both_directions_while_all_slots_are_busy(host: Host, tmp_path: Path) -> None:
    start(a := host("a"), b := host("b"), c := host("c"))
    await_names(a, "a", "b", "c")
    for name in "abc":
        (folder := tmp_path / f"busy-{name}").mkdir()
        assert a.cli("submit", str(a.write("busy.py", BUSY.format(folder=folder)))).returncode == 0
    eventually(lambda: len(list(tmp_path.glob("busy-*/started"))) == 3, "all slots are busy")
    report = doctor(a, "--folder", str(tmp_path))
    assert (of_mesh(report), report["unchecked"], len(report["checked"])) == ({}, [], 3)

    drop(b, f"ip saddr {C} tcp dport 4700")
    drop(c, "tcp dport != 4700")
    found = of_mesh(doctor(a))
    assert found.keys() == {"port_closed", "value_port_closed"}
    assert found["port_closed"] == f"node c cannot reach node b at {B}:4700 (no answer)"
    assert found["value_port_closed"].startswith("node a and node b cannot fetch large values from node c")


@STRESS
@needs_program("nft")
def test_path_that_drops_large_packets(host: Host) -> None:
    start(a := host("a"), b := host("b"))
    await_names(a, "a", "b")
    drop(b, "tcp sport != 4700 tcp dport != 4700", "meta length gt 1400")
    found = of_mesh(doctor(a))
    assert found.keys() == {"large_packets_lost"}
    assert found["large_packets_lost"].startswith("node b can connect to node a, but")


@STRESS
@pytest.mark.parametrize(
    ("options", "code", "text"),
    [
        (("--advertise", "127.0.0.1"), "loopback_address", "node b on b announces 127.0.0.1:4700"),
        (("--advertise", A), "wrong_address", "reached node a"),
        pytest.param(("--advertise", "b.invalid"), "unknown_name", "announces b.invalid", marks=LONG),
        pytest.param(("--advertise", "10.213.77.9"), "dead_node|port_closed", "at 10.213.77.9:4700", marks=LONG),
    ],
)
def test_wrong_announced_address(host: Host, options: tuple[str, ...], code: str, text: str) -> None:
    start(a := host("a"), b := host("b"), b=options)
    asking = b if code == "wrong_address" else a  # A node ignores one that has its own address.
    found = eventually(lambda: of_mesh(doctor(asking)), "the first node has heard of the second")
    [(found_code, found_text)] = found.items()
    assert found_code in code.split("|")
    assert text in found_text


@STRESS
@needs_program("faketime")
def test_clocks_disks_packages_gpus_and_folders(host: Host, tmp_path: Path) -> None:
    pytest.importorskip("fsspec")
    volume, named, small = (tmp_path / name for name in ("volume", "named % folder", "small"))
    for folder in (volume, named, small):
        folder.mkdir()
    listing = tmp_path / "gpus"
    listing.write_text("GPU 0: T4 (UUID: GPU-aa)\nGPU 1: T4 (UUID: GPU-bb)\n")
    path = program(tmp_path / "bin", "nvidia-smi", f"cat {listing}")
    a = host("a", PYTHONPATH=package(tmp_path / "new", "2.0"), PATH=path)
    start(a)
    done = a.cli("submit", "--wait", str(a.write("user.py", USER.format(folder=volume))))
    assert done.returncode == 0, done.stderr
    b = host(
        "b",
        f"mount -t tmpfs -o size=8m,mode=700 none {small}; mount -t tmpfs none {volume}",
        ("env", f"LD_PRELOAD={faketime_library()}", *CLOCK_AHEAD),
        PYTHONPATH=package(tmp_path / "old", "1.4"),
        MESHFLOW_STATE_DIR=str(small),
        TMPDIR=str(small),
    )
    quoted = shlex.quote(str(named))
    start(b, host("c", f"mount -o bind,ro {quoted} {quoted}", PATH=path, CUDA_VISIBLE_DEVICES="0,7", TMPDIR=str(named)))
    await_names(a, "a", "b", "c")
    listing.write_text("GPU 0: T4 (UUID: GPU-aa)\n")
    files = files_of(volume)

    assert "folder_not_shared" not in doctor(a)["found"]  # The mesh serves the volume.
    found = doctor(a, "--folder", str(named), "--folder", str(volume))["found"]
    assert files_of(volume) == files
    assert not files_of(named)
    assert found.pop("clocks_differ").startswith(("the clock of node b is 90 s ahead", "the clock of node b is 89 s"))
    assert found.pop("disk_full").startswith(f"the state folder {small}/default on b has")
    assert f"TMPDIR ({small}) on b is in memory" in found.pop("tmpdir_in_memory")
    assert found.pop("disk_unusable").startswith(f"TMPDIR ({named}) on c cannot be used")
    assert found.pop("packages_differ") == "node b: labtools is 1.4 (elsewhere 2.0)"
    assert found.pop("package_missing") == "labtools is missing on node c, and tasks of user import it"
    assert found.pop("gpu_missing").splitlines() == [
        "node a offers 2 GPUs, but a has only 1 now",
        "CUDA_VISIBLE_DEVICES of node c names 7, which c does not have",
    ]
    assert found.pop("folder_not_shared").endswith(
        "volume is not shared: there is one on node a and node c and one on node b"
    )
    assert found.pop("folder_read_only") == f"node c may not write to {named}, as others may"
    assert of_mesh({"found": found}) == {}


def faketime_library() -> str:
    """The program `faketime` would stay between the test and the node."""
    return subprocess.check_output(["faketime", "-m", "now", "printenv", "LD_PRELOAD"], text=True).strip()


@STRESS
def test_suspended_store_host_is_named_and_the_others_are_checked(host: Host) -> None:
    start(a := host("a"), b := host("b"))
    await_names(b, "a", "b")
    a.signal("a", signal.SIGSTOP)
    report = doctor(b)
    assert f"node a accepts connections at {A}:4700, but does not answer" in report["found"]["silent_node"]
    assert report["checked"] == ["node b"]
    assert {each["name"] for each in report["unchecked"]} == {"node a", "the volumes and packages of recent runs"}


@pytest.fixture
def disk(tmp_path: Path) -> Iterator[tuple[Path, int]]:
    with network_disk(tmp_path) as mounted:
        yield mounted


@STRESS
def test_state_folder_on_network_disk_or_in_memory(mesh: RealMesh, disk: tuple[Path, int]) -> None:
    mesh.environment["MESHFLOW_STATE_DIR"] = str(disk[0])
    assert "is on fuse.sshfs" in doctor(mesh)["found"]["state_on_network"]
    mesh.environment["MESHFLOW_STATE_DIR"] = "/dev/shm/meshflow-not-made"
    assert "its store is lost" in doctor(mesh)["found"]["state_in_memory"]


@LONG
def test_disk_that_hangs_blocks_neither_node_nor_command(mesh: RealMesh, disk: tuple[Path, int]) -> None:
    mesh.start("a")
    mesh.await_ready()
    os.kill(disk[1], signal.SIGSTOP)
    report = doctor(mesh, "--folder", str(disk[0] / "data"))
    assert of_mesh(report) == {"folder_missing": f"node a cannot read {disk[0]}/data: it does not answer within 5 s"}


@LONG
@needs_program("nft")
def test_port_of_replica(host: Host) -> None:
    if shutil.which("mongod") is None:
        pytest.skip(needs("mongod"))
    start(a := host("a"), b := host("b"))
    await_names(a, "a", "b")
    assert a.cli("store", "replicate", timeout=3 * PATIENCE_S).returncode == 0
    eventually(lambda: '"current"' in a.cli("status", "-o", "json").stdout, "the second replica has caught up")
    assert of_mesh(doctor(a)) == {}
    drop(b, f"ip saddr {A} tcp dport 27717")
    assert f"node a cannot reach the replica of the store at {B}:27717" in doctor(a)["found"]["replica_port_closed"]


@LONG
def test_hosts_that_share_their_state_folder_lack_a_replica(host: Host, tmp_path: Path) -> None:
    if shutil.which("mongod") is None:
        pytest.skip(needs("mongod"))
    start(a := host("a"), *(host(name, MESHFLOW_STATE_DIR=str(tmp_path / "shared")) for name in "bc"))
    await_names(a, "a", "b", "c")
    assert a.cli("store", "replicate", timeout=3 * PATIENCE_S).returncode == 0
    assert "seems to use its state folder" in eventually(lambda: doctor(a)["found"].get("no_replica"), "the finding")


def test_node_of_settings_that_does_not_answer_is_a_finding(mesh: RealMesh) -> None:
    address = f"127.0.0.1:{free_port()}"
    report = doctor(mesh, "--connect", address)
    assert address in of_mesh(report)["no_mesh"]
    assert (report["has_mesh"], report["checked"]) == (False, ["this host"])


@STRESS
@needs_program("nft")
def test_named_hosts_are_checked_over_ssh(tmp_path: Path) -> None:
    with running_hosts(tmp_path) as hosts:

        def doctor_on(name: str, arguments: str) -> tuple[dict[str, str], list[str]]:
            done = hosts[name].run(f"meshflow {arguments} -o json", code=None)
            assert done.stdout, done.stderr
            report = json.loads(done.stdout)
            found = {each["code"]: each["text"] for each in report["findings"]["items"]}
            return of_mesh({"found": found}), report["checked"]

        found, checked = doctor_on("lab1", f"doctor lab2 closed --folder {tmp_path}")
        assert (list(found), checked) == (["ssh_fails"], ["host lab2", "this host"])
        assert not [name for each in hosts.values() for name in each.files()]
        found, _ = doctor_on("lab1", "doctor lab2 --python /bin/false")
        assert found == {"no_meshflow": "lab2: /bin/false does not run there"}

        hosts["lab1"].run("meshflow up lab2")
        rules = (
            "table inet test { chain in { type filter hook input priority 0; tcp dport != 22 ct state new reject; }; }"
        )
        hosts["lab3"].run(f"nft '{rules}'")
        found, checked = doctor_on("lab1", "doctor lab2 lab3")
        assert list(found) == ["port_closed"]
        assert "cannot reach host lab3 at 10.213.77.3:" in found["port_closed"]
        assert [name.split()[0] for name in checked] == ["host", "node", "node"]
        found, _ = doctor_on("lab1", "doctor laptop")
        assert (list(found), found["no_route"].split()[:2]) == (["no_route"], ["host", "laptop"])
        found, checked = doctor_on("laptop", "--connect ssh://login doctor")
        assert (found, len(checked)) == ({}, 2)
        eventually(lambda: not hosts["lab3"].processes(), "nothing is left on the host")


@STRESS
def test_marks_go_with_an_interrupted_command_and_with_a_node_that_ends(make_mesh: MakeMesh, tmp_path: Path) -> None:
    """The driver waits for a file, so each check is under way when it is ended."""
    (folder := tmp_path / "data").mkdir()
    (gate := tmp_path / "gate").touch()
    path = program(tmp_path / "bin", "nvidia-smi", f"while [ ! -e {gate} ]; do sleep 0.05; done")
    mesh = make_mesh(environment={"PATH": path})
    mesh.start("a")
    mesh.await_ready()
    for ends_node in (False, True):
        gate.unlink()
        command = [*mesh.command, "doctor", "--folder", str(folder)]
        with subprocess.Popen(command, env=mesh.environment, stdout=subprocess.PIPE, text=True) as process:
            eventually(lambda: files_of(folder), "the folder is marked")
            mesh.stop("a") if ends_node else process.send_signal(signal.SIGINT)
            gate.touch()
            output = process.communicate(timeout=PATIENCE_S)[0]
        assert "not checked: node a: its check has failed" in output if ends_node else process.returncode == 130
        eventually(lambda: not files_of(folder), "the mark is gone", 20)
    assert mesh.log("a").read_text() == ""


@STRESS
def test_other_key_is_a_finding(calm_pair: RealMesh, mesh: RealMesh) -> None:
    address = calm_pair.client().nodes()[0].member.address
    assert of_mesh(doctor(mesh, "--connect", address)).keys() == {"wrong_key"}
