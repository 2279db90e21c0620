"""Commands as steps of runs on real nodes, where nodes die and runs are cancelled. The numbers are those of the
acceptance list, 3.3 of the specification."""

import time
from pathlib import Path

import pytest

from meshflow.protocol.records import State
from tests.patience import promised
from tests.system.conftest import MakeMesh
from tests.system.real_mesh import RealMesh, eventually, finish, is_running

pytestmark = pytest.mark.system

CANCELLED_S = 5.0

ENDLESS = '''
from meshflow.models import Dag
from meshflow.tasks import ShellTask

command = """
cd "$$MESHFLOW_TEST_FOLDER"
(while true; do date +%s%N > tick; sleep 0.02; done) &
echo $$$$ $$! > pids.new; mv pids.new pids
wait
"""
d = Dag("d")
d.define({ShellTask("t", [command]): None})
'''

ONCE = """
from meshflow.models import Dag
from meshflow.tasks import ShellTask

command = 'cd "$$MESHFLOW_TEST_FOLDER"; echo $$$$ >> began; while [ ! -e gate ]; do sleep 0.01; done'
d = Dag("d")
d.define({ShellTask("t", [command]): None})
"""


def words(path: Path) -> list[int]:
    return [int(word) for word in path.read_text().split()] if path.exists() else []


def test_29_cancel_kills_command_and_its_child_processes(calm: RealMesh) -> None:
    run = calm.submit(calm.write("endless_step.py", ENDLESS))
    eventually(lambda: words(calm.work / "pids"), "the command runs")
    processes = words(calm.work / "pids")
    asked_at = time.monotonic()
    assert run.cancel("the sample is gone")
    assert finish(run) is State.CANCELLED
    eventually(lambda: not any(map(is_running, processes)), "the processes end")
    assert time.monotonic() - asked_at < promised(CANCELLED_S)
    tick = (calm.work / "tick").read_text()
    assert "the sample is gone" in run.reason
    assert not run.cancel("again")
    assert "the sample is gone" in run.reason
    assert (calm.work / "tick").read_text() == tick


def test_30_step_reruns_on_another_node_after_node_death(make_mesh: MakeMesh) -> None:
    """The step runs again on another node, and the run completes."""
    mesh = make_mesh()
    mesh.start("owner", ["workflow", "dag"])
    mesh.start("first", ["task"])
    mesh.await_ready()
    run = mesh.submit(mesh.write("once.py", ONCE))
    eventually(lambda: words(mesh.work / "began"), "the command runs")
    mesh.start("second", ["task"])
    mesh.await_ready("second")
    mesh.kill("first")
    eventually(lambda: len(words(mesh.work / "began")) == 2, "it runs again")
    assert run.view().state is State.RUNNING
    (mesh.work / "gate").touch()
    assert finish(run) is State.COMPLETED
