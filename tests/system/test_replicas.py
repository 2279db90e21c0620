"""`meshflow store`, with real servers. A host is an address of the loopback network, with folders of its own."""

import json
import os
import shutil
import signal
import subprocess
import time
from collections.abc import Iterator
from contextlib import closing, suppress
from pathlib import Path

import pymongo
import pytest

from meshflow.network.mesh_key import make_key
from meshflow.protocol.records import State
from meshflow.replication.admin import Admin
from meshflow.replication.certificates import Certificates, certificates
from meshflow.testing.lab.nodes import free_port
from meshflow.views.nodes import replication_in
from tests.skips import STRESS, needs_program
from tests.system.real_mesh import DEFAULT_QUEUES, RealMesh, eventually, finish

pytestmark = pytest.mark.system

needs_mongod = needs_program("mongod")

COUNTING = """
import os, time
from pathlib import Path
from meshflow.models import Dag
from meshflow.tasks import PythonTask

def count(data, store, signal, context):
    '''Adds numbers until a file appears, and notes each that the store has answered.'''
    folder = Path(store.get("folder"))
    while not (folder / "enough").exists():
        number = f"{os.getpid()}-{time.time_ns()}"
        store.push("numbers", number)
        with open(folder / "answered", "a") as file:
            print(number, file=file)
        time.sleep(0.02)

dag = Dag("main")
dag.define({PythonTask("count", count): None})
"""


class Lab:
    """Hosts by their names."""

    def __init__(self, folder: Path) -> None:
        self.folder, self.hosts, self.addresses = folder, {}, {}
        self._key, self._port = make_key().text(), free_port()

    def start(self, name: str, number: int, *join: str, **environment: str) -> RealMesh:
        if name not in self.hosts:
            key = self.folder / f"{name}.key"
            self.hosts[name] = RealMesh(self.folder / name, environment={"MESHFLOW_KEY_FILE": str(key), **environment})
            key.touch(0o600)
            key.write_text(self._key)
        self.addresses[name] = f"127.0.28.{number}:{self._port}"
        seeds = [word for other in join for word in ("--join", self.addresses[other])]
        self.hosts[name].start(name, DEFAULT_QUEUES, 1, "--bind", self.addresses[name], *seeds)
        self.hosts[name].await_ready(name)
        return self.hosts[name]

    def lose(self, name: str) -> None:
        """Kill the node and the server of a host."""
        with suppress(OSError, ValueError):
            os.kill(self.server(name), signal.SIGKILL)
        self.hosts[name].kill(name)

    def server(self, name: str) -> int:
        return int((self.state(name) / "replica" / "data" / "mongod.lock").read_text())

    def state(self, name: str) -> Path:
        return self.hosts[name].folder / "state" / "default"

    def store(self, name: str, *arguments: str) -> str:
        done = self.hosts[name].cli("store", *arguments, timeout=120)
        assert done.returncode == 0, done.stderr
        return done.stdout

    def status(self, name: str) -> dict:
        return json.loads(self.hosts[name].cli("status", "-o", "json").stdout)

    def await_voters(self, asked: str, *names: str) -> str:
        """Wait until just these hosts have current replicas with votes. Returns the primary."""
        wanted = {self.addresses[name].partition(":")[0]: name for name in names}

        def look():
            replicas = replication_in(self.hosts[asked].client().nodes())
            found = {each.address.partition(":")[0]: each for each in (replicas.replicas if replicas else ())}
            is_whole = all(each.has_vote and each.state.value in ("primary", "current") for each in found.values())
            primary = [wanted.get(host) for host, each in found.items() if each.state.value == "primary"]
            return is_whole and found.keys() == wanted.keys() and primary and primary[0]

        return eventually(look, f"replicas on {names}", 150)


class Counter:
    """A run that writes to the store all the time."""

    def __init__(self, lab: Lab, host: str) -> None:
        self._folder = lab.folder
        script = lab.hosts[host].write("counting.py", COUNTING)
        self.id = lab.hosts[host].submit(script, {"folder": str(lab.folder)}, keep_data=True).id
        self.await_progress()

    def answered(self) -> list[str]:
        with suppress(FileNotFoundError):
            return (self._folder / "answered").read_text().split()
        return []

    def await_progress(self) -> None:
        before = len(self.answered())
        eventually(lambda: len(self.answered()) > before + 3, "the store answers", 90)

    def check(self, host: RealMesh) -> None:
        """End the run. Nothing that was answered is missing, and nothing is there twice."""
        self.await_progress()
        (self._folder / "enough").touch()
        run = host.connect().run(self.id)
        assert finish(run) is State.COMPLETED
        stored = run.store.get("numbers")
        run.session.close()
        assert len(stored) == len({*stored})
        assert {*self.answered()} <= {*stored}


@pytest.fixture
def lab(tmp_path: Path) -> Iterator[Lab]:
    yield (lab := Lab(tmp_path))
    for name, host in lab.hosts.items():
        with suppress(OSError, ValueError):
            if str(tmp_path) in Path(f"/proc/{lab.server(name)}/cmdline").read_text():
                os.kill(lab.server(name), signal.SIGKILL)
        host.close()
        print(host.logs())


def replicated(lab: Lab, names: str) -> tuple[Counter, str]:
    for number, name in enumerate(names, 1):
        lab.start(name, number, *(["a"] if number > 1 else []))
    counter = Counter(lab, "a")
    assert "1 run" in lab.store("a", "replicate")
    return counter, lab.await_voters("a", *names)


def test_a_backup_of_an_open_run_continues_on_another_mesh(lab):
    lab.start("a", 1)
    counter = Counter(lab, "a")
    backup = lab.folder / "lab backup"
    assert "1 run" in lab.store("a", "backup", str(backup))
    lab.lose("a")
    (lab.folder / "answered").unlink()
    (cut := lab.folder / "cut").write_bytes(backup.read_bytes()[:-1])
    refused = lab.start("b", 2).cli("store", "restore", str(cut))
    assert (refused.returncode, lab.status("b")["runs"]["items"]) == (2, [])
    assert "cut short or damaged" in refused.stderr
    assert lab.store("b", "restore", str(backup)) == "restored 1 run\n"
    counter.check(lab.hosts["b"])


def test_without_mongod_nothing_changes(lab):
    host = lab.start("a", 1, PATH="/nowhere")
    refused = host.cli("store", "replicate")
    assert refused.returncode == 2
    assert "mongod is not installed" in refused.stderr
    assert finish(host.submit("simple")) is State.COMPLETED


@needs_mongod
def test_three_hosts_outlive_a_wiped_primary_and_go_back_to_one_file(lab):
    counter, primary = replicated(lab, "abc")
    assert lab.status("b")["replication"]["may_lose_host"]
    other = min({*"abc"} - {primary})
    lab.lose(primary)
    counter.await_progress()
    eventually(lambda: "store_at_risk" in [each["code"] for each in lab.status(other)["warnings"]], "a warning")
    shutil.rmtree(lab.state(primary))
    lab.start(primary, "abc".index(primary) + 1, other)
    lab.await_voters(other, *"abc")
    assert "1 run" in lab.store("c", "backup", str(lab.folder / "backup"))
    assert "1 run" in lab.store("c", "embed")
    counter.check(lab.hosts["c"])
    eventually(lambda: not any((lab.state(name) / "replica").exists() for name in "abc"), "the replicas are given up")
    assert [each["name"] for each in lab.status("a")["nodes"]["items"] if each["has_store"]] == ["c"]


@needs_mongod
@STRESS
def test_two_hosts_go_on_after_an_orderly_stop_and_with_one_command_after_a_crash(lab):
    counter, _ = replicated(lab, "ab")
    lab.lose("a")
    fix = eventually(lambda: [each["fix"] for each in lab.status("b")["warnings"] if "lead" in str(each)], "advice")
    assert fix[0].endswith("meshflow store lead")
    lab.store("b", "lead")
    counter.await_progress()
    lab.start("a", 5, "b")
    assert lab.await_voters("b", "a", "b") == "b"
    lab.lose("a")
    shutil.rmtree(lab.state("a"))
    lab.start("a", 5, "b")
    counter.await_progress()  # Nobody has to lead if the other host is back empty.
    lab.await_voters("b", "a", "b")
    counter.check(lab.hosts["b"])
    lab.hosts["b"].stop("b")
    assert finish(lab.hosts["a"].submit("simple")) is State.COMPLETED


@needs_mongod
@STRESS
def test_all_hosts_come_back_at_other_addresses_after_a_new_key(lab):
    counter, _ = replicated(lab, "abc")
    old = certificates(lab.folder, [make_key()])
    for kept, file in zip(old, ("store-authorities.pem", "store-host.pem"), strict=True):
        shutil.copy(lab.state("a") / file, kept)
    address = lab.status("a")["replication"]["replicas"][0]["address"]
    assert _can_read(address, old.client_options)
    assert not _can_read(address, {})
    assert not _can_read(address, {"tls": True, "tlsInsecure": True})
    assert lab.hosts["a"].cli("key", "rotate").returncode == 0
    eventually(lambda: not _can_read(address, old.client_options | {"tlsAllowInvalidCertificates": True}), "revocation")
    counter.await_progress()
    for name in "abc":
        lab.lose(name)
    for number, name in enumerate("abc", 11):
        lab.start(name, number, *(["a"] if name != "a" else []))
    lab.await_voters("a", *"abc")
    counter.check(lab.hosts["a"])


@needs_mongod
@STRESS
def test_a_silent_primary_holds_up_neither_the_writes_nor_the_changes_of_its_successor(lab):
    _, primary = replicated(lab, "abc")
    files = Certificates(lab.state("a") / "store-authorities.pem", lab.state("a") / "store-host.pem")
    addresses = [each["address"] for each in lab.status("a")["replication"]["replicas"]]
    with pymongo.MongoClient(addresses, heartbeatFrequencyMS=500, connectTimeoutMS=2000, **files.client_options) as db:
        db.test.writes.insert_one({})
        os.kill(lab.server(primary), signal.SIGSTOP)
        db.test.writes.insert_one({})
        began = time.monotonic()
        for _ in range(30):
            db.test.writes.insert_one({})
        assert (time.monotonic() - began) / 30 < 0.2
        with closing(Admin("{}:{}".format(*db.primary), files)) as admin:
            admin.change(view := admin.view(), view.replicas)


@needs_mongod
@STRESS
def test_moves_that_are_killed_leave_the_old_store_in_use(lab):
    host = lab.start("a", 1)
    counter = Counter(lab, "a")
    for command in ("replicate", "embed"):
        stopping = "from meshflow.replication import moves; moves.digest = lambda _: __import__('os')._exit(9)"
        program = [host.command[0], "-c", f"{stopping}; from meshflow.cli import main; main()", "store", command]
        assert subprocess.run(program, env=host.environment, timeout=120, check=False).returncode == 9
        counter.await_progress()
        assert (lab.status("a")["replication"] is None) == (command == "replicate")
        eventually(lambda command=command: host.cli("store", command, timeout=120).returncode == 0, command)
    counter.check(host)


def _can_read(address: str, options: dict) -> bool:
    with pymongo.MongoClient(address, directConnection=True, timeoutMS=1500, **options) as client:
        with suppress(pymongo.errors.PyMongoError):
            return client.meshflow.runs.find_one() is not None
        return False
