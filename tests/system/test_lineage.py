"""Large values stay with the node that made them: what then becomes of a run when that node dies, leaves, or a task
fails."""

import pytest

from meshflow.protocol.records import State
from meshflow.session.runs.handle import RunHandle
from tests.system.real_mesh import RealMesh, eventually, finish, printed
from tests.system.test_store_outage import executions

pytestmark = pytest.mark.system

FLOW = """
import os, time
from pathlib import Path
from meshflow import task, workflow

def path(name):
    return Path(os.environ["MESHFLOW_TEST_FOLDER"]) / name

def ran(name):
    with path("ran").open("a") as file:
        file.write(name + "\\n")

@task(queue="make")
def make():
    ran("make")
    return b"x" * 3_000_000

@task
def gate():
    until = time.monotonic() + 300
    while not path("open").exists() and time.monotonic() < until:
        time.sleep(0.01)

@task
def use(data, _):
    if path("broken").exists():
        raise RuntimeError("broken")
    print(len(data))
    return data[:1_000_000]

@workflow
def flow():
    use(make(), gate())
"""


@pytest.fixture
def waiting(mesh: RealMesh) -> RunHandle:
    """A run whose large value is with the node `maker`, while `use`, which another node will run, waits for `gate`."""
    mesh.start("main")
    mesh.start("maker", ("make",), 1)
    mesh.await_ready()
    mesh.await_nodes(2)
    run = mesh.submit(mesh.write("flow.py", FLOW))
    eventually(
        lambda: [task.name for task in run.view().tasks if task.state is State.COMPLETED] == ["make"], "it is made"
    )
    return run


def go_on(mesh: RealMesh) -> None:
    """Let `use` run."""
    (mesh.work / "open").touch()


def check(run: RunHandle) -> None:
    """The run completed with the right values, and its result can be read."""
    assert finish(run) is State.COMPLETED, run.reason
    assert printed(run, "use") == ["3000000"]
    assert run.result("use") == b"x" * 1_000_000


def test_value_held_by_node_is_readable_during_run(mesh: RealMesh, waiting: RunHandle) -> None:
    assert waiting.result("make") == b"x" * 3_000_000
    go_on(mesh)
    check(waiting)


def test_value_lost_with_its_node_is_recomputed(mesh: RealMesh, waiting: RunHandle) -> None:
    mesh.kill("maker")
    mesh.start("other", ("make",), 1)
    mesh.await_ready("other")
    go_on(mesh)
    check(waiting)
    assert executions(mesh) == ["make", "make"]


def test_draining_node_saves_its_values_to_store(mesh: RealMesh, waiting: RunHandle) -> None:
    mesh.stop("maker")
    go_on(mesh)
    check(waiting)
    assert executions(mesh) == ["make"]


def test_retry_reuses_values_of_node_that_died_after_run(mesh: RealMesh, waiting: RunHandle) -> None:
    (mesh.work / "broken").touch()
    go_on(mesh)
    assert finish(waiting) is State.FAILED
    mesh.kill("maker")
    (mesh.work / "broken").unlink()
    check(waiting.retry())
    assert executions(mesh) == ["make"]
