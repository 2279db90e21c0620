"""What do three replicas cost, compared with the embedded store and with one MongoDB server?

Three hosts are addresses of the loopback network, with folders of their own and the nodes of `mesh.py`. So the replicas
share one disk and the same cores, and there is no real network between them.
"""

import os
import shutil
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path
from typing import NamedTuple

from benchmarks.measure import Figure, Report, repeat
from benchmarks.mesh import PLANS, RUNS, WORKFLOWS, runner
from benchmarks.real.usage import memory_bytes
from meshflow.client.client import Client
from meshflow.config.config import EXAMPLES, Config
from meshflow.ids import RunId
from meshflow.network.folder import state_path
from meshflow.network.mesh_key import make_key
from meshflow.protocol.requests import CreateDocument, SetFields
from meshflow.protocol.structs import replace
from meshflow.replication.admin import open_replicated
from meshflow.replication.certificates import certificates
from meshflow.replication.mongod import free_port
from meshflow.session.connection.connect import open_mesh
from meshflow.store.base import Store
from meshflow.store.location import read_location
from meshflow.store.mongo import MongoStore
from meshflow.store.sqlite import SqliteStore
from meshflow.views.nodes import replication_in

_QUESTION = "What do three replicas cost, compared with the embedded store and with one MongoDB server?"

_MESHFLOW = (sys.executable, "-m", "meshflow")
_KEY = make_key()
_WRITES = 100
_IDLE_S = 3.0
_START_S = 180.0


class Setup(NamedTuple):
    """A mesh with one kind of store."""

    client: Client
    store: Store
    """For batches that no node is part of."""
    servers: Sequence[int] = ()
    """The process ids of MongoDB's servers."""


def measure() -> Report:
    """One mesh after the other."""
    if not shutil.which("mongod"):
        return Report(_QUESTION, (), skipped=("MongoDB: mongod is not installed",))
    figures: list[Figure] = []
    for name, start in (("embedded", embedded), ("one server", one_server), ("three replicas", three_replicas)):
        with tempfile.TemporaryDirectory() as folder, start(Path(folder)) as setup:
            figures += [Figure(f"{what}, {name}", unit, values) for what, unit, values in _measure(setup)]
    version = subprocess.run(["mongod", "--version"], capture_output=True, text=True, check=True).stdout.split()[2]
    return Report(_QUESTION, tuple(figures), {"mongod": version.removeprefix("v")})


def _measure(setup: Setup) -> Iterator[tuple[str, str, tuple[float, ...]]]:
    yield "two tasks", "ms", repeat(runner(setup.client, EXAMPLES / "simple.py"), RUNS)
    yield "10,000 tasks", "ms", repeat(runner(setup.client, WORKFLOWS / "many.py"), 3, warm_up=1)
    runs = [RunId(f"{number:024x}") for number in range(_WRITES)]
    setup.store.perform([CreateDocument(run, {}) for run in runs])
    for what, targets in (("one run", runs[:1] * _WRITES), (f"{_WRITES} runs", runs)):
        yield f"{_WRITES} writes to {what}", "ms", repeat(_writer(setup.store, targets), RUNS)
    if setup.servers:
        before = [_cpu_s(pid) for pid in setup.servers]
        time.sleep(_IDLE_S)
        used = [_cpu_s(pid) - spent_s for pid, spent_s in zip(setup.servers, before, strict=True)]
        yield "memory of a server", "MB", tuple(memory_bytes(pid) / 1e6 for pid in setup.servers)
        yield "idle server", "% of a core", tuple(100 * spent_s / _IDLE_S for spent_s in used)


def _writer(store: Store, runs: Sequence[RunId]) -> Callable[[], None]:
    def write() -> None:
        value = time.time()  # A new one, because stores skip a write that changes nothing.
        answers = store.perform([SetFields(run, "data", {f"key{number}": value}) for number, run in enumerate(runs)])
        assert answers == [True] * len(runs), answers

    return write


def _cpu_s(pid: int) -> float:
    fields = Path(f"/proc/{pid}/stat").read_bytes().rpartition(b")")[2].split()
    return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")


# --- the three stores ---


@contextmanager
def embedded(folder: Path) -> Iterator[Setup]:
    """The first host has the store."""
    with _hosts(folder) as (client, _), closing(SqliteStore(folder / "batches.sqlite")) as store:
        yield Setup(client, store)


@contextmanager
def one_server(folder: Path) -> Iterator[Setup]:
    """All nodes use one server without TLS, which has the cache of a replica."""
    port = free_port("127.0.0.1", 0)
    options = f"--bind_ip 127.0.0.1 --port {port} --nounixsocket --wiredTigerCacheSizeGB 0.25 --logpath log --dbpath ."
    url = f"mongodb://127.0.0.1:{port}/meshflow"
    with (
        _process(["mongod", *options.split()], cwd=folder) as server,
        _hosts(folder, "--store", url) as (client, _),
        closing(MongoStore(url)) as store,
    ):
        yield Setup(client, store, [server.pid])


@contextmanager
def three_replicas(folder: Path) -> Iterator[Setup]:
    """After `meshflow store replicate`."""
    with _hosts(folder) as (client, environments):
        subprocess.run([*_MESHFLOW, "store", "replicate"], env=environments[0], check=True, capture_output=True)
        _await(lambda: (found := replication_in(client.nodes())) is not None and found.may_lose_host)
        states = [state_path("default", each) for each in environments]
        replication = replication_in(client.nodes())
        assert replication is not None
        location = replace(read_location(states[0]), addresses=tuple(each.address for each in replication.replicas))
        with closing(open_replicated(location, certificates(folder, [_KEY]))) as store:
            yield Setup(client, store, [int((each / "replica/data/mongod.lock").read_text()) for each in states])


@contextmanager
def _hosts(folder: Path, *options: str) -> Iterator[tuple[Client, list[dict[str, str]]]]:
    """A client on the first host, and the environments of all."""
    key, port = folder / "mesh.key", free_port("127.0.0.1", 0)
    key.touch(0o600)
    key.write_text(_KEY.text())
    inherited = {name: value for name, value in os.environ.items() if not name.startswith("MESHFLOW_")}
    environments: list[dict[str, str]] = []
    with ExitStack() as stack:
        for number, plan in enumerate(PLANS, 1):
            (home := folder / plan.name).mkdir(0o700)
            own = dict.fromkeys(("XDG_RUNTIME_DIR", "XDG_STATE_HOME", "XDG_CONFIG_HOME"), str(home))
            environments.append(inherited | own | {"MESHFLOW_KEY_FILE": str(key)})
            command = [*_MESHFLOW, "node", "--until-eof", "--quiet", "--queues", ",".join(plan.queues), "--slots", "1"]
            command += ["--bind", f"127.0.29.{number}:{port}", *options]
            command += ["--join", f"127.0.29.1:{port}"] if number > 1 else []
            pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
            node = stack.enter_context(subprocess.Popen(command, env=environments[-1], cwd=home, text=True, **pipes))  # type: ignore[call-overload]
            assert node.stdout.readline().startswith("ready"), f"node {plan.name} has not started"
        config = Config()
        client = stack.enter_context(Client(config, mesh=open_mesh(config.settings, environ=environments[0])))
        _await(lambda: len(client.nodes()) == len(PLANS))
        yield client, environments


@contextmanager
def _process(command: Sequence[str], cwd: Path) -> Iterator[subprocess.Popen[bytes]]:
    with subprocess.Popen(command, cwd=cwd, stdout=subprocess.DEVNULL) as process:
        try:
            yield process
        finally:
            process.kill()


def _await(condition: Callable[[], bool]) -> None:
    give_up_at = time.monotonic() + _START_S
    while not condition():
        assert time.monotonic() < give_up_at, "the mesh is not complete"
        time.sleep(0.2)
