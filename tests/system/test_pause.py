"""Pausing with real nodes and the command line."""

import json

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
