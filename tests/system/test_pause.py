"""Pausing with real nodes and the command line."""

import json
from collections.abc import Iterator
from contextlib import closing

import pytest

from meshflow.protocol.records import State
from tests.skips import STRESS
from tests.system.real_mesh import RealMesh, eventually, finish, printed

pytestmark = pytest.mark.system

GATED = """
import os, time
from meshflow import task, workflow

@task(timeout=600)
def first():
    print("began")
    while not os.path.exists(os.environ["MESHFLOW_TEST_FOLDER"] + "/gate"):
        time.sleep(0.01)

@task
def second(_):
    print("went on")

@workflow
def gated():
    return second(first())
"""


@STRESS
def test_pause_survives_restart_of_all_nodes_and_shows_in_every_view(mesh: RealMesh) -> None:
    mesh.start("a")
    mesh.await_ready()
    run = mesh.submit(mesh.write("gated.py", GATED))
    eventually(lambda: printed(run), "the first task runs")
    assert mesh.cli("pause", "gated").stdout == f"{run.id}  gated  is paused\n"
    assert "paused since" in mesh.cli("status").stdout
    mesh.write("gate", "")
    eventually(lambda: run.explain("second").code == "paused_run", "the second task is held back")

    mesh.stop("a")
    mesh.start("b")
    mesh.await_ready("b")
    eventually(lambda: mesh.owner(run) == "b", "another node has taken over")
    assert finish(mesh.submit("simple")) is State.COMPLETED
    assert printed(run) == ["began"]
    assert (run.explain().code, run.explain().fix) == ("paused_run", f"meshflow resume {run.id}")
    assert json.loads(mesh.cli("status", run.id, "-o", "json").stdout)["paused_at"] is not None

    assert mesh.cli("resume", run.id).returncode == 0
    assert (finish(run), printed(run)) == (State.COMPLETED, ["began", "went on"])
    assert run.pause() is False


SELF_PAUSING = """
import os, meshflow
from meshflow import task, workflow
from meshflow.models import Dag
from meshflow.tasks import PythonTask

def note(number, context):
    with open(os.environ["MESHFLOW_TEST_FOLDER"] + "/" + context.workflow_id, "a", buffering=1) as file:
        file.write(f"{number}\\n")
        if number == 200:
            with meshflow.Client() as client:
                client.run(context.workflow_id).pause()
            file.write("paused\\n")

@task
def step(number, *, context):
    note(number, context)
    return number + 1
"""

SHAPES = {
    "chain": "@workflow\ndef flow():\n    last = 0\n    for _ in range(400):\n        last = step(last)\n",
    "map": "@workflow\ndef flow():\n    step.map(range(400))\n",
    "pack": "call = lambda data, store, signal, context: note(int(context.task_name), context)\n"
    "flat = Dag('flat')\nflat.define({PythonTask(str(each), call): None for each in range(400)})\n",
}


@pytest.mark.parametrize("shape", SHAPES)
def test_no_task_starts_after_a_task_has_paused_its_own_run(lone_slot: RealMesh, shape: str) -> None:
    run = lone_slot.submit(lone_slot.write(f"{shape}_pause.py", SELF_PAUSING + SHAPES[shape]))
    notes = lone_slot.work / run.id
    eventually(lambda: notes.exists() and "paused" in notes.read_text(), "the task has paused its run")
    eventually(lambda: all(each.state is not State.RUNNING for each in run.view().tasks if not each.instances), "idle")
    assert notes.read_text().split()[-2:] == ["200", "paused"]
    assert (run.resume(), finish(run)) == (True, State.COMPLETED)
    assert sorted(notes.read_text().split()) == sorted([*map(str, range(400)), "paused"])


@pytest.fixture(scope="module")
def lone_slot(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RealMesh]:
    with closing(RealMesh(tmp_path_factory.mktemp("pause") / "mesh")) as mesh:
        mesh.start("owner", ("workflow", "dag"))
        mesh.start("worker", ("task",), 1)
        mesh.await_ready()
        mesh.await_nodes(2)
        yield mesh
