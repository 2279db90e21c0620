"""`up`, `down` and `--connect ssh://` against real servers of ssh; `sshd.py` describes the hosts."""

import json
import os
import pty
import secrets
import select
import shlex
import shutil
import signal
import subprocess
import sys
from collections.abc import Iterator
from configparser import ConfigParser
from contextlib import contextmanager, suppress
from pathlib import Path

import pytest

from meshflow.interpreter.python_version import PYTHON
from tests.patience import PATIENCE_S
from tests.skips import LONG, STRESS, needs_program
from tests.source_tree import ROOT
from tests.system.real_mesh import eventually
from tests.system.sshd import ADDRESSES, PASSWORD, Host, running_hosts

pytestmark = [pytest.mark.system, STRESS]

KEY_NOTE = "note: the mesh key is now on {} too; whoever has it can run code on all nodes"

Hosts = dict[str, Host]

LOGIN = "meshflow --connect ssh://login"

WORK = """
import os, socket, time
from meshflow import task, workflow

@task
def work(size, gate):
    print("working on", socket.gethostname(), flush=True)
    while gate and not os.path.exists(gate):
        time.sleep(0.02)
    return b"x" * size or "done"

@workflow
def job(size: int = 0, gate: str = ""):
    return work(size, gate)
"""


@pytest.fixture(scope="module")
def site(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Hosts]:
    with running_hosts(tmp_path_factory.mktemp("ssh")) as hosts:
        for name in ("lab1", "laptop"):
            (hosts[name].home / "job.py").write_text(WORK)
        yield hosts


@pytest.fixture
def hosts(site: Hosts) -> Iterator[Hosts]:
    """After each test, `down` must leave nothing but the store."""
    yield site
    site["lab1"].run("meshflow down --now")
    assert_clean(site)


def assert_clean(hosts: Hosts) -> None:
    eventually(lambda: [each.processes() for each in hosts.values()] == [{}] * len(hosts), "no process is left")
    for name, host in hosts.items():
        assert [file for file in host.files() if not (name == "lab1" and file.startswith("store.sqlite"))] == []


def states(done: "subprocess.CompletedProcess[str]") -> dict[str, str]:
    return {host: state for host, state, *_ in map(str.split, done.stdout.splitlines())}


def kill_for_good(host: Host) -> None:
    [supervisor] = [pid for pid, line in host.processes().items() if "node_supervisor" in line]
    for pid in (supervisor, node_of(host)):
        os.kill(pid, signal.SIGKILL)


def node_of(host: Host) -> int:
    [pid] = [pid for pid, line in host.processes().items() if "meshflow node" in line]
    return pid


def clients_of_ssh(host: Host) -> list[int]:
    return [pid for pid, line in host.processes().items() if line.startswith("ssh ")]


def submit_gated(host: Host, gate: Path, meshflow: str = "meshflow") -> None:
    host.run(f"{meshflow} submit job.py gate={gate}")
    eventually(lambda: "working" in host.run(f"{meshflow} logs").stdout, "the task runs")


@needs_program("tcsh")
@needs_program("fish")
def test_up_starts_what_is_missing_with_any_shell_and_past_failing_hosts(hosts: Hosts) -> None:
    lab1, lab2, lab3, _ = hosts.values()
    logins = lab2.login_count
    first = lab1.run("meshflow up lab1 tcsh@lab2 closed --slots 3 --memory 1GB --bind 10.213.77.1:4700", 1)
    assert states(first) == {"here": "started", "lab1": "running", "tcsh@lab2": "started"}
    assert first.stderr.splitlines() == [
        KEY_NOTE.format("tcsh@lab2"),
        "error: closed: ssh: connect to host 10.213.77.2 port 23: Connection refused",
    ]
    assert lab2.login_count == logins + 1
    pid = node_of(lab2)

    second = lab1.run("meshflow up lab2 fish@lab3")
    assert states(second) == {"here": "running", "lab2": "running", "fish@lab3": "started"}
    assert node_of(lab2) == pid
    nodes = json.loads(lab3.run("meshflow nodes -o json").stdout)["items"]
    assert [(each["name"], each["address"]) for each in nodes] == [
        (name, f"tcp://{ADDRESSES[name]}:4700") for name in ("lab1", "lab2", "lab3")
    ]
    assert nodes[1]["slots"] == 3

    key = lab1.run("meshflow key show --secret").stdout.strip()
    for pid in (pid for host in hosts.values() for pid in host.processes()):
        assert all(key.encode() not in Path(f"/proc/{pid}/{part}").read_bytes() for part in ("cmdline", "environ"))
    copies = [path for path in lab2.home.rglob("*") if path.is_file() and key.encode() in path.read_bytes()]
    assert [path.stat().st_mode & 0o777 for path in copies] == [0o600, 0o600]

    assert states(lab1.run("meshflow down lab3")) == {"fish@lab3": "stopped"}
    assert "working on lab" in lab1.run("meshflow submit job.py --follow").stdout
    assert lab2.files().count("node.log") == 1, "the other node in the shared home keeps its files"


def test_down_lets_tasks_finish_also_if_it_is_interrupted_and_repeated(hosts: Hosts, tmp_path: Path) -> None:
    lab1 = hosts["lab1"]
    lab1.run("meshflow up --queues workflow,dag --bind 10.213.77.1")
    lab1.run("meshflow up lab2")
    submit_gated(lab1, tmp_path / "gate")
    for is_interrupted in (True, False):
        with lab1.start("meshflow", "down") as down:
            assert down.stderr.readline() == "lab2: waiting for running tasks (1); down --now ends them\n"
            if is_interrupted:
                os.kill(next(pid for pid, line in lab1.processes().items() if "meshflow down" in line), signal.SIGINT)
            else:
                (tmp_path / "gate").touch()
            assert down.wait(PATIENCE_S) == (130 if is_interrupted else 0)
    assert_clean(hosts)
    lab1.run("meshflow up --queues workflow,dag")
    assert lab1.run("meshflow result").stdout == "done\n"
    assert lab1.run("meshflow logs").stdout.count("working") == 1


def test_restart_replaces_all_hosts_while_a_run_goes_on(hosts: Hosts, tmp_path: Path) -> None:
    lab1, lab2, lab3, _ = hosts.values()
    lab1.run("meshflow up --queues workflow,dag --bind 10.213.77.1")
    lab1.run("meshflow up lab2 --slots 3 --offers detector=1")
    lab1.run("meshflow up lab3 --queues gpu")

    def nodes() -> list[tuple[object, ...]]:
        items = json.loads(lab3.run("meshflow nodes -o json").stdout)["items"]
        return [
            (each["name"], each["address"], each["slots"], each["queues"]) for each in items if each["state"] == "alive"
        ]

    before, pids = nodes(), [node_of(host) for host in (lab1, lab2, lab3)]
    submit_gated(lab1, tmp_path / "gate")
    with lab1.start("meshflow", "up", "--restart") as restart:
        assert restart.stderr.readline().startswith("node lab2 waits for running tasks (1)")
        (tmp_path / "gate").touch()
        output, errors = restart.communicate(timeout=PATIENCE_S)
    assert (restart.returncode, errors) == (0, "")
    assert [line.split()[:2] for line in output.splitlines()] == [
        [host, "restarted"] for host in ("here", "lab2", "lab3")
    ]
    assert nodes() == before
    assert {node_of(host) for host in (lab1, lab2, lab3)}.isdisjoint(pids)
    assert lab1.run("meshflow result").stdout == "done\n"
    assert lab1.run("meshflow logs").stdout.count("working") == 1

    pid = node_of(lab2)
    failed = lab1.run("meshflow up --restart lab2 lab3 closed --python /bin/false", 1)
    assert "error: lab2: /bin/false of node lab2 has an older MeshFlow, or none; upgrade it" in failed.stderr
    assert node_of(lab2) == pid
    assert states(lab1.run("meshflow up --restart lab3")) == {"lab3": "restarted"}


@LONG
@needs_program("mongod")
def test_restart_keeps_a_replicated_store_whole(tmp_path: Path) -> None:
    with running_hosts(tmp_path) as hosts:
        lab1, lab2, *_ = hosts.values()
        (lab2.home / ".bash_profile").write_text(f"export PATH={shlex.quote(os.environ['PATH'])}\n")
        (lab1.home / "job.py").write_text(WORK)
        lab1.run("meshflow up lab2 lab3")
        lab1.run("meshflow store replicate")
        eventually(lambda: lab1.run("meshflow status -o json").stdout.count('"has_vote": true') == 2, "two replicas")
        lab1.run("meshflow submit job.py --wait")
        assert [*states(lab1.run("meshflow up --restart", timeout_s=300)).values()] == ["restarted"] * 3
        assert lab1.run("meshflow result").stdout == "done\n"
        lab1.run("meshflow submit job.py --wait")


def test_up_and_down_after_nodes_have_died_and_with_a_host_away(hosts: Hosts) -> None:
    lab1, lab2, *_ = hosts.values()
    lab1.run("meshflow up --queues workflow,dag --bind 10.213.77.1")
    lab1.run("meshflow up lab2 lab3")
    other_session = f"env MESHFLOW_RUNTIME_DIR={lab1.folder}/other meshflow"
    assert states(lab1.run(f"{other_session} up")) == dict.fromkeys(("here", "lab2", "lab3"), "running")
    assert "lab2" in lab1.run(f"{other_session} nodes").stdout
    crashed = node_of(lab2)
    os.kill(crashed, signal.SIGKILL)
    eventually(
        lambda: {pid for pid, line in lab2.processes().items() if "meshflow node" in line} - {crashed}, "a restart"
    )
    assert states(lab1.run("meshflow up lab2"))["lab2"] == "running"
    for host in (lab1, lab2):
        kill_for_good(host)
        eventually(lambda host=host: not host.processes(), "its processes end")
    assert lab1.run("meshflow status", 5).stderr.endswith("start the node of lab1 again: meshflow up\n")
    assert "to fix: start the node of lab1 again: meshflow up\n" in lab1.run("meshflow doctor", 11).stdout
    again = lab1.run("meshflow up lab2 lab3")
    assert states(again) == {"here": "started", "lab2": "started", "lab3": "running"}
    assert again.stdout.splitlines()[0].endswith("queues workflow,dag"), "the node here has its earlier options"

    kill_for_good(lab2)
    (lab2.home / ".local/state/meshflow/default/.health.draft").touch()  # As if it was killed while it wrote.
    lab1.machine.run("ip", "route", "add", "unreachable", ADDRESSES["lab3"])
    try:
        away = lab1.run("meshflow down", 1)
    finally:
        lab1.machine.run("ip", "route", "del", "unreachable", ADDRESSES["lab3"])
    assert away.stdout == "lab2  had ended\nhere  stopped\n"
    assert "error: lab3: ssh: connect to host lab3 port 22: No route to host\n  its node, key and log" in away.stderr
    assert lab1.run("meshflow down").stdout == "lab3  stopped\n"
    assert_clean(hosts)


def test_down_dismisses_a_lost_host(hosts: Hosts) -> None:
    lab1, lab2, *_ = hosts.values()
    lab1.run("meshflow up lab2")
    cut_power(lab2)
    eventually(lambda: "lost_node" in lab1.run("meshflow status -o json").stdout, "a warning")
    lab1.run("meshflow down lab2")
    assert "lost_node" not in lab1.run("meshflow status -o json").stdout
    assert "lab2" not in lab1.run("meshflow nodes").stdout  # In `status`, it may be the owner of earlier runs.


def cut_power(*hosts: Host) -> None:
    for host in hosts:
        for pid in host.processes():
            with suppress(ProcessLookupError):
                os.kill(pid, signal.SIGKILL)
        eventually(lambda host=host: not host.processes(), "its processes end")
        shutil.rmtree(host.folder / "tmp/meshflow-0", ignore_errors=True)


@contextmanager
def unreachable(host: Host, *others: Host) -> Iterator[None]:
    routes = [(each, ADDRESSES[host.name]) for each in others]
    for each, address in routes:
        each.machine.run("ip", "route", "add", "unreachable", address)
    try:
        yield
    finally:
        for each, address in routes:
            each.machine.run("ip", "route", "del", "unreachable", address)


def living(host: Host, meshflow: str = "meshflow") -> list[tuple[object, ...]]:
    items = json.loads(host.run(f"{meshflow} nodes -o json").stdout)["items"]
    fields = ("name", "address", "slots", "queues", "has_store")
    return [tuple(each[name] for name in fields) for each in items if each["state"] == "alive"]


def test_any_host_brings_back_the_same_mesh(hosts: Hosts) -> None:
    lab1, lab2, lab3, _ = hosts.values()
    lab1.run("meshflow up lab2 --slots 3")
    lab1.run("meshflow up lab3 --queues gpu")
    before, path = living(lab1), f"PATH={Path(sys.executable).parent}:"
    cron = f"env -i HOME='{lab2.home}' PATH=/usr/bin:/bin TMPDIR={lab2.folder}/tmp {sys.executable} -m meshflow"

    cut_power(lab1, lab2, lab3)
    with unreachable(lab1, lab2, lab3):
        without = lab2.run(f"{cron} up")
    assert states(without) == {"here": "started", "lab3": "started"}
    assert without.stderr.startswith("warning: lab1: ssh: connect to host lab1 port 22: No route to host\n")
    assert states(lab3.run("meshflow up")) == {"here": "running", "lab1": "started", "lab2": "running"}
    assert living(lab3, f"env MESHFLOW_RUNTIME_DIR={lab3.folder}/other meshflow") == before
    assert path in Path(f"/proc/{node_of(lab1)}/environ").read_text()
    assert not [file for file in lab2.files() if file.startswith("store")]

    assert "meshflow down --all" in lab2.run("meshflow down lab1", 1).stderr
    assert states(lab3.run("meshflow down")) == {"here": "stopped"}
    assert states(lab2.run("meshflow down --all")) == {"lab1": "stopped", "here": "stopped"}
    assert_clean(hosts)


@LONG
def test_a_host_that_has_missed_a_change_of_the_key_gets_the_new_one(hosts: Hosts) -> None:
    lab1, lab2, *_ = hosts.values()
    lab1.run("meshflow up lab2")
    cut_power(lab2)
    eventually(lambda: '"dead"' in lab1.run("meshflow nodes -o json").stdout, "lab2 is given up")
    new = lab1.run("meshflow key rotate").stdout.strip()
    cut_power(lab1)
    assert "it now has that of lab1" in lab2.run("meshflow up").stderr
    assert all(
        json.loads(each.run("meshflow key show -o json").stdout)["fingerprints"] == [new] for each in (lab1, lab2)
    )
    with unreachable(lab2, lab1):
        assert states(lab1.run("meshflow down --now --forget")) == {"lab2": "forgotten", "here": "stopped"}
    lab2.run("meshflow down --now")


def test_hosts_are_checked_before_anything_starts(hosts: Hosts, tmp_path: Path) -> None:
    lab1 = hosts["lab1"]
    subprocess.run([sys.executable, "-m", "venv", "--without-pip", tmp_path / "an empty one"], check=True)
    bare = lab1.run(f"meshflow up lab2 --python '{tmp_path}/an empty one/bin/python'", 1)
    assert "an empty one/bin/python has no MeshFlow; name another with --python, or make one with" in bare.stderr
    (tmp_path / "other").write_text(
        f'#!/bin/sh\n[ "$1" = -c ] && "{sys.executable}" "$@" | sed s/{PYTHON}/3.9/\n'  # It claims another version.
    )
    (tmp_path / "other").chmod(0o700)
    other = lab1.run(f"meshflow up lab2 --python {tmp_path}/other", 1)
    assert f"is Python 3.9, but this is Python {PYTHON}" in other.stderr
    assert "Permission denied" in lab1.run("meshflow up guest@lab2", 1).stderr
    assert_clean(hosts)

    failing = lab1.run("meshflow up lab2 --gpus 99", 1)
    assert "lab2: the node has not started: --gpus is 99, but" in failing.stderr
    assert not hosts["lab2"].files()


@needs_program("mongod")
def test_the_password_of_a_mongodb_reaches_the_hosts_unseen(hosts: Hosts, tmp_path: Path) -> None:
    lab1, lab2, *_ = hosts.values()
    address, password = ADDRESSES["lab1"], secrets.token_hex(8)
    (tmp_path / "user.py").write_text(
        f"import pymongo; pymongo.MongoClient('{address}', timeoutMS={1000 * PATIENCE_S:.0f})"
        f".lab.command('createUser', 'me', pwd='{password}', roles=['readWrite'])"
    )
    options = f"--bind_ip {address} --nounixsocket --logpath {tmp_path}/log --dbpath {tmp_path}"
    with lab1.start("mongod", *options.split()):
        try:
            lab1.run(f"python {tmp_path}/user.py")
            said = [
                lab1.run(
                    f"meshflow up --queues workflow,dag --bind {address} --store mongodb://me:{password}@{address}/lab"
                )
            ]
            said += [lab1.run("meshflow up lab2"), lab1.run("meshflow submit job.py --follow")]
            said += [lab2.run("meshflow nodes -o json"), lab2.run("meshflow doctor", None)]
            assert "working on lab2" in said[2].stdout
            assert [each["has_store"] for each in json.loads(said[3].stdout)["items"]] == [True, True]
            logs = [path.read_text() for host in (lab1, lab2) for path in host.home.rglob("node.log")]
            assert (len(logs), password in repr([logs, lab1.processes(), lab2.processes()])) == (2, False)
            assert not [each for each in said if password in each.stdout + each.stderr]
        finally:
            lab1.run("meshflow down --now", None)
            os.kill(next(pid for pid, line in lab1.processes().items() if line.startswith("mongod")), signal.SIGKILL)


@LONG
@needs_program("mongod")
def test_a_replicated_store_is_explained_while_it_lacks_a_host_and_comes_back(tmp_path: Path) -> None:
    with running_hosts(tmp_path) as hosts:
        lab1, lab2, lab3, _ = hosts.values()
        (lab2.home / ".bash_profile").write_text(f"export PATH={shlex.quote(os.environ['PATH'])}\n")
        lab1.run("meshflow up lab2 lab3")
        lab1.run("meshflow store replicate")
        eventually(lambda: lab1.run("meshflow status -o json").stdout.count('"has_vote": true') == 2, "two replicas")
        cut_power(lab1, lab2, lab3)
        with unreachable(lab2, lab1), unreachable(lab3, lab1):
            assert "the store needs its replicas on lab" in lab1.run("meshflow up").stderr
            assert "the store needs its replicas on lab" in lab1.run("meshflow runs", 1).stderr
        assert "warning" not in lab1.run("meshflow up").stderr
        lab1.run("meshflow runs")
        cut_power(lab1, lab2, lab3)
        assert [*states(lab3.run("meshflow up")).values()] == ["started"] * 3
        lab2.run(f"env -i HOME='{lab2.home}' {sys.executable} -m meshflow store backup nightly")
        lab1.run("meshflow store embed")
        assert lab1.run("meshflow down").stderr == ""


def test_a_mesh_on_loopback_is_refused_with_the_address_to_use(hosts: Hosts) -> None:
    lab1 = hosts["lab1"]
    with lab1.start("meshflow", "node", "--until-eof", stdin=subprocess.PIPE) as node:
        assert node.stdout.readline().startswith("ready")
        assert "meshflow node --bind 10.213.77.1\n" in lab1.run("meshflow up lab2", 2).stderr
        assert lab1.run("meshflow down").stdout == ""
        assert node.poll() is None
        node.communicate()
    (lab1.folder / "tmp/meshflow-0/default/mesh.key").unlink()


def test_a_command_from_cron_finds_the_node_of_a_login(hosts: Hosts) -> None:
    lab1 = hosts["lab1"]
    lab1.run("mkdir -p /run/user/0")
    login = ("env", "XDG_RUNTIME_DIR=/run/user/0", "meshflow", "node", "--until-eof", "--name", "of-login")
    with lab1.start(*login, stdin=subprocess.PIPE) as node:
        assert node.stdout.readline().startswith("ready")
        assert "of-login" in lab1.run("meshflow nodes").stdout
        node.communicate()


def test_passwords_are_asked_for_one_after_the_other(hosts: Hosts, tmp_path: Path) -> None:
    own, terminal = pty.openpty()
    command = ["setsid", "--wait", "--ctty", "meshflow", "up", "guest@lab2", "guest@lab3"]
    with hosts["lab1"].start(*command, stdin=terminal) as up, open(own, "r+b", buffering=0) as screen:
        shown = b""
        for count in (1, 2):
            while shown.lower().count(b"password: ") < count or shown.count(b"Authorized users only") < 2:
                assert select.select([screen], [], [], PATIENCE_S)[0], shown
                shown += screen.read(1000)
            assert shown.count(b"guest@") == count
            screen.write(f"{PASSWORD}\n".encode())
        output, errors = up.communicate(timeout=PATIENCE_S)
    os.close(terminal)
    assert (output.count("started"), errors.strip()) == (3, KEY_NOTE.format("guest@lab2, guest@lab3"))
    assert PASSWORD.encode() not in shown
    assert "Permission denied" in hosts["lab1"].run("meshflow down", 1).stderr, "nobody can be asked"
    (tmp_path / "askpass").write_text(f"#!/bin/sh\necho {PASSWORD}\n")
    (tmp_path / "askpass").chmod(0o700)
    hosts["lab1"].run(f"env SSH_ASKPASS={tmp_path}/askpass SSH_ASKPASS_REQUIRE=force meshflow down")


PROGRAM = """
import asyncio, meshflow
with meshflow.Client(connect="ssh://login") as client:
    assert client.submit("job.py", {"size": 70_000_000}).result() == b"x" * 70_000_000
    print(*client.map_durable(abs, [-1, -2]).results())
    print(*client.gather(client.map(abs, [-3])))
    print("\\n".join(sorted(each.state for each in client.nodes())), flush=True)
print("closed", flush=True)
input()
async def main():
    async with meshflow.AsyncClient(connect="ssh://inner") as client:
        print(await (await client.submit("job.py")).result())
asyncio.run(main())
"""


def test_a_laptop_works_through_one_login_and_keeps_nothing(hosts: Hosts) -> None:
    lab1, laptop = hosts["lab1"], hosts["laptop"]
    assert "no node of the mesh 'default' runs on login" in laptop.run(f"{LOGIN} status", 5).stderr
    lab1.run("meshflow up --queues workflow,dag --bind 10.213.77.1")
    lab1.run("meshflow up lab2")
    logins = lab1.login_count
    assert "working on lab2" in laptop.run(f"{LOGIN} submit job.py --follow").stdout
    with laptop.start("python", "-c", PROGRAM, stdin=subprocess.PIPE) as program:
        lines = [program.stdout.readline() for _ in range(5)]
        assert lines[2:] == ["alive\n", "alive\n", "closed\n"], program.communicate("\n")
        assert (clients_of_ssh(laptop), lab1.login_count) == ([], logins + 2)
        assert program.communicate("\n", PATIENCE_S) == ("done\n", "")
    assert lines[0] == "1 2\n"
    assert lines[1] == "3\n"
    assert laptop.run("env MESHFLOW_CONNECT=ssh://root@login:22 meshflow result").stdout == "done\n"
    for command in ("key rotate", "store backup file"):
        assert "type this there" in laptop.run(f"{LOGIN} {command}", 2).stderr


@LONG
def test_a_result_may_take_longer_than_the_timeout_on_a_slow_line(hosts: Hosts) -> None:
    lab1, laptop = hosts["lab1"], hosts["laptop"]
    lab1.run("meshflow up --bind 10.213.77.1")
    lab1.run("meshflow submit job.py size=4000000 --wait")
    lab1.run("tc qdisc add dev plaptop root tbf rate 10mbit burst 64kb latency 50ms")
    try:
        laptop.run(f"env MESHFLOW_MESH__TIMEOUT_S=2 {LOGIN} result -O value.pkl")
    finally:
        lab1.run("tc qdisc del dev plaptop root")
    assert (laptop.home / "value.pkl").stat().st_size >= 4_000_000


def test_the_page_of_a_laptop_needs_one_login(hosts: Hosts) -> None:
    lab1, laptop = hosts["lab1"], hosts["laptop"]
    lab1.run("meshflow up --bind 10.213.77.1")
    logins = lab1.login_count
    with laptop.start(*LOGIN.split(), "web") as web:
        assert "http://127.0.0.1:8420/" in web.stderr.readline()
        program = "import meshflow; print(meshflow.Client('http://127.0.0.1:8420').submit('job').result())"
        assert laptop.run(f'python -c "{program}"').stdout == "done\n"
        assert lab1.login_count == logins + 1
        os.kill(next(pid for pid, line in laptop.processes().items() if line.endswith(" web ")), signal.SIGKILL)


def test_a_follower_reports_a_broken_connection_and_goes_on(hosts: Hosts, tmp_path: Path) -> None:
    lab1, laptop = hosts["lab1"], hosts["laptop"]
    lab1.run("meshflow up --bind 10.213.77.1")
    with laptop.start(*LOGIN.split(), "submit", "job.py", f"gate={tmp_path}/gate", "--follow") as follower:
        assert any("working" in line for line in follower.stdout)
        laptop.machine.run("ip", "link", "set", "v0", "down")
        try:
            os.kill(*clients_of_ssh(laptop), signal.SIGKILL)
            assert any("the ssh connection has broken" in line for line in follower.stderr)
            (tmp_path / "gate").touch()
        finally:
            laptop.machine.run("ip", "link", "set", "v0", "up")
        assert follower.wait(PATIENCE_S) == 0


@LONG
def test_install_copies_a_checkout_and_the_packages_that_are_here(hosts: Hosts, tmp_path: Path) -> None:
    lab1, lab2, wheels = hosts["lab1"], hosts["lab2"], tmp_path / "wheels"
    (setup := ConfigParser()).read(ROOT / "setup.cfg")
    required = setup["options"]["install_requires"].strip().splitlines()
    subprocess.run([sys.executable, "-m", "venv", tmp_path / "venv"], check=True)
    for words in (["download", "-d", wheels], ["install", "--no-compile", "--no-index", "--find-links", wheels]):
        subprocess.run([tmp_path / "venv/bin/pip", "-q", *words, *required], check=True)
    with (lab2.home / ".bash_profile").open("a") as profile:
        profile.write(f"export PIP_NO_INDEX=1 PIP_FIND_LINKS={wheels} UV_OFFLINE=1 UV_FIND_LINKS={wheels}\n")
    meshflow = f"env PYTHONPATH={ROOT} {tmp_path}/venv/bin/python -m meshflow"
    lab1.run(f"{meshflow} up --queues workflow,dag --bind 10.213.77.1")
    assert "warning" not in lab1.run(f"{meshflow} up lab2 --install", timeout_s=600).stderr
    assert "/up/nodes/lab2/environment/bin/python" in lab2.processes()[node_of(lab2)]
    assert "working on lab2" in lab1.run(f"{meshflow} submit job.py --follow").stdout
    for _ in range(2):
        lab1.run(f"{meshflow} up lab2 --restart --install", timeout_s=600)
    [made] = lab2.home.glob(".local/state/meshflow/default/up/nodes/lab2/installed-*")
    assert lab2.processes()[node_of(lab2)].startswith(f"{made.with_name('environment').resolve()}/bin/python")
    assert "working on lab2" in lab1.run(f"{meshflow} submit job.py --follow").stdout
