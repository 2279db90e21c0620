"""A node that is told to stop does so: at once if it has nothing to do or is told twice, else when that is done."""

import signal
import subprocess
import time

import pytest

from meshflow.system import process_tree
from tests.system.real_mesh import PATIENCE_S, RealMesh, eventually, finish, is_running, printed

pytestmark = [pytest.mark.system, pytest.mark.unforked]

FORCED = 130

GATED = """
import os, time
from pathlib import Path
from meshflow.models import Dag
from meshflow.tasks import PythonTask

def wait(data, store, signal, context):
    folder = Path(os.environ["MESHFLOW_TEST_FOLDER"])
    with (folder / "pids").open("a", buffering=1) as file:
        print(os.getpid(), file=file)
    while not (folder / "gate").exists():
        time.sleep(0.01)
    print("through the gate")

d = Dag("d")
d.define({PythonTask(name="wait", callback=wait): None})
"""


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGINT])
def test_the_first_signal_waits_for_the_task_and_the_second_does_not(mesh: RealMesh, number: signal.Signals) -> None:
    mesh.start("first", slots=1)
    mesh.await_ready()
    run = mesh.submit(mesh.write("gated.py", GATED))
    pids = mesh.work / "pids"
    eventually(lambda: pids.exists() and pids.read_text().endswith("\n"), "the task runs")
    task = int(pids.read_text())

    mesh.signal("first", number)
    eventually(lambda: [each.state for each in mesh.client().nodes()] == ["draining"], "the node drains")
    assert is_running(task), "it may end"

    mesh.signal("first", number)
    assert mesh.await_exit("first") == FORCED, "it has waited for the task"
    eventually(lambda: not is_running(task), "the task has ended with its node")

    mesh.start("second", slots=1)
    mesh.await_ready("second")
    (mesh.work / "gate").touch()
    assert finish(run).value == "completed", run.reason
    assert printed(run) == ["through the gate"]


@pytest.mark.parametrize("is_server_first", [False, True])
def test_task_reruns_when_all_processes_of_node_get_sigterm(mesh: RealMesh, is_server_first: bool) -> None:
    """As service managers and batch systems do."""
    mesh.start("first", slots=1)
    mesh.await_ready()
    with_package = GATED.replace("import os,", "import yaml, os,").replace('print("through', 'print(yaml, "through')
    run = mesh.submit(mesh.write("gated.py", with_package))
    task = int(eventually(lambda: (mesh.work / "pids").exists() and (mesh.work / "pids").read_text(), "the task runs"))
    node, children = mesh.pid("first"), process_tree.children_by_parent()
    server = [parent for parent, own in children.items() if task in own]
    for pid in (*(server if is_server_first else process_tree.descendants(node, children)), node):
        time.sleep(0.05 * (is_server_first and pid == node))  # The node notices the loss before its own signal.
        process_tree.send_signal(pid, signal.SIGTERM)
    assert mesh.await_exit("first") == 0
    (mesh.work / "gate").touch()
    mesh.start("second", slots=1)
    mesh.await_ready("second")
    assert finish(run).value == "completed", run.reason


def test_idle_node_exits_on_first_signal_despite_unreachable_peer_and_closed_stderr(
    mesh: RealMesh,
) -> None:
    command = [*mesh.command, "node", "--join", "127.0.0.1:1"]  # where nothing listens; it borrows the store from there
    node = subprocess.Popen(command, stderr=subprocess.PIPE, env=mesh.environment, cwd=mesh.work)
    try:
        assert node.stderr is not None
        awaited = {b"ready", b"the store does not answer", b"this node is alone and gets no work"}
        for line in node.stderr:
            awaited -= {words for words in awaited if words in line}
            if not awaited:
                break
        node.stderr.close()
        node.send_signal(signal.SIGINT)
        assert node.wait(PATIENCE_S) == 0
    finally:
        node.kill()
        node.wait()
