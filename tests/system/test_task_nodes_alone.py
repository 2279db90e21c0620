"""`meshflow node --queues task` on each host, then `meshflow submit`: no node needs the queues `workflow` and `dag`."""

import json
from contextlib import ExitStack

import pytest

from meshflow.protocol.records import State
from meshflow.testing.lab.nodes import LabMesh
from tests.skips import needs_program
from tests.store.mongod import run_command, running_mongod
from tests.system.real_mesh import eventually, finish, printed

pytestmark = pytest.mark.system

with_each_store = pytest.mark.parametrize("store", ["embedded", pytest.param("mongodb", marks=needs_program("mongod"))])

GATED = """
import os, time
from meshflow import task, workflow

@task
def wait(gate):
    open(gate + ".reached", "w").close()
    while not os.path.exists(gate):
        time.sleep(0.02)
    return 42

@workflow
def gated(gate: str):
    return wait(gate)
"""

READER = """
from meshflow import task, workflow

@task
def read(name):
    return name.upper()

@workflow
def reader(name: str):
    return read(name)
"""


@with_each_store
def test_one_node_runs_submissions_schedules_and_watches(mesh, tmp_path, store):
    with ExitStack() as servers:
        if store == "mongodb":
            port, _ = servers.enter_context(running_mongod(tmp_path / "mongod"))
            run_command(port, "ping")
            mesh.environment["MESHFLOW_STORE__URL"] = f"mongodb://127.0.0.1:{port}/lab"
        mesh.start("only", ["task"])
        mesh.await_ready()
        done, client = mesh.cli("submit", "simple"), mesh.client()
        assert (done.returncode, "warning" in done.stderr) == (0, False)
        run = client.run(done.stdout.strip())
        assert (finish(run), printed(run)[-1]) == (State.COMPLETED, "The value is: 5")

        def first_run(workflow):
            return client.handle(eventually(lambda: client.runs(workflow=workflow), f"{workflow} has a run")[-1])

        assert mesh.cli("schedule", "add", "* * * * * *", "sequence").returncode == 0
        scheduled = first_run("sequence")
        assert mesh.cli("schedule", "pause", "sequence").returncode == 0
        assert finish(scheduled) is State.COMPLETED

        (mesh.work / "raw").mkdir()
        added = mesh.cli("schedule", "watch", "raw/$name.txt", mesh.write("reader.py", READER), "--quiet-for", "0.1s")
        assert added.returncode == 0, added.stderr
        mesh.write("raw/a.txt", "a")
        assert first_run("reader").result() == "A"


def test_dedicated_nodes_have_precedence_and_a_named_queue_waits_for_its_node(mesh):
    mesh.start("worker", ["task"])
    mesh.await_ready()
    done = mesh.cli("submit", "simple", "--queue", "night")
    assert "needs queue 'night', which no node serves; start one: meshflow node --queues night" in done.stderr
    named = mesh.client().run(done.stdout.strip())
    assert (finish(mesh.submit("simple")), mesh.owner(named)) == (State.COMPLETED, "")

    mesh.start("manager", ["workflow", "dag", "night"])
    mesh.await_ready("manager")
    mesh.await_nodes(2)
    runs = [named, *(mesh.submit("simple") for _ in range(6))]
    assert {(finish(run), mesh.owner(run)) for run in runs} == {(State.COMPLETED, "manager")}

    run = mesh.submit(mesh.write("gated.py", GATED), {"gate": str(mesh.work / "gate")})
    eventually((mesh.work / "gate.reached").exists, "the task runs")
    mesh.kill("manager")
    mesh.write("gate", "")
    assert (run.result(), mesh.owner(run)) == (42, "worker")


@with_each_store
def test_three_hosts_finish_a_run_whose_manager_is_killed(lab, three_hosts, tmp_path, store):
    first, second, _ = three_hosts

    def meshflow(host, *words):
        return host.run(host.python, "-P", "-m", "meshflow", *words).strip()

    def owner(run):
        return json.loads(meshflow(first, "status", run, "-o", "json"))["owner"]

    with ExitStack() as stack:
        options = ["--queues", "task", "--slots", "1"]
        if store == "mongodb":
            words = f"mongod --bind_ip {first.ip} --nounixsocket --logpath log --dbpath .".split()
            stack.callback(stack.enter_context(first.start(*words)).kill)
            first.run(first.python, "-c", f"import pymongo; pymongo.MongoClient('{first.ip}').admin.command('ping')")
            options += ["--store", f"mongodb://{first.ip}/lab"]
        mesh = stack.enter_context(LabMesh(lab))
        nodes = {host.name: mesh.add_node(host, *options) for host in three_hosts}
        mesh.start()
        mesh.await_members()
        assert "The value is: 5" in meshflow(second, "submit", "simple", "--follow")

        (tmp_path / "gated.py").write_text(GATED)

        def submit_to_another_host():
            run = meshflow(second, "submit", tmp_path / "gated.py", f"gate={tmp_path}/gate")
            manager = eventually(lambda: owner(run), "the run has an owner")
            return manager != first.name and (run, manager)

        run, manager = eventually(submit_to_another_host, "a host without the store manages a run")
        eventually((tmp_path / "gate.reached").exists, "the task runs")
        nodes[manager].kill()
        (tmp_path / "gate").touch()
        assert meshflow(first, "result", run) == "42"
        assert owner(run) != manager
