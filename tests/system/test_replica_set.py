"""A mesh whose store is a real replica set of MongoDB, where the program `mongod` is installed."""

import subprocess
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import pymongo
import pytest

from meshflow.protocol.records import State
from tests.patience import PATIENCE_S
from tests.skips import STRESS, needs_program
from tests.store.mongod import run_command, running_mongod
from tests.system.real_mesh import RealMesh, events, eventually, finish, printed

pytestmark = [pytest.mark.system, needs_program("mongod")]

ALL_WRITES_S = 2 * PATIENCE_S
"""The runs make 480 writes, each of which waits for two servers. On a busy machine, these take minutes."""

PUSHING = """
from meshflow.models import Dag
from meshflow.tasks import PythonTask

def work(data, store, signal, context):
    for number in range(20):
        store.push("pushed", f"{context.task_name}-{number}")
    print(context.task_name)

tasks = [PythonTask(name=f"t{number}", callback=work) for number in range(6)]
d = Dag("d")
d.define(dict(zip(tasks, tasks[1:])))
"""


@pytest.fixture
def servers(tmp_path: Path) -> Iterator[dict[int, subprocess.Popen[bytes]]]:
    """The three members of the replica set `lab`, by their ports."""
    with ExitStack() as opened:
        started = dict(opened.enter_context(running_mongod(tmp_path / name, "--replSet", "lab")) for name in "xyz")
        for port in started:
            run_command(port, "ping")
        members = [{"_id": number, "host": f"127.0.0.1:{port}"} for number, port in enumerate(started)]
        settings = {"electionTimeoutMillis": 2000, "heartbeatIntervalMillis": 500}
        run_command(port, "replSetInitiate", {"_id": "lab", "members": members, "settings": settings})
        yield started


@STRESS
def test_runs_complete_and_write_once_when_primary_is_killed(mesh: RealMesh, servers) -> None:
    """The option with `@` does not change the database."""
    url = f"mongodb://{','.join(f'127.0.0.1:{port}' for port in servers)}/scans?replicaSet=lab&appName=me@lab"
    with pymongo.MongoClient(url) as own:
        eventually(lambda: own.primary and len(own.secondaries) == 2, "the replica set is complete")
        mesh.environment["MESHFLOW_STORE__URL"] = url
        for name in "ab":
            mesh.start(name)
        mesh.await_ready()
        mesh.await_nodes(2)
        runs = [mesh.submit(mesh.write("pushing.py", PUSHING), keep_data=True) for _ in range(4)]
        eventually(lambda: runs[-1].store.get("pushed"), "the last run has begun")

        servers[own.primary[1]].kill()

        names = [f"t{number}" for number in range(6)]
        for run in runs:
            assert finish(run, ALL_WRITES_S) is State.COMPLETED, run.reason
            assert run.store.get("pushed") == [f"{name}-{number}" for name in names for number in range(20)]
            assert printed(run) == names
            assert [event.name for event in events(run) if event.type == "task" and event.word == "succeeded"] == names
        assert "scans" in own.list_database_names()
