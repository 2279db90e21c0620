"""A node in a terminal: Ctrl-C before it is there, and a terminal that is closed."""

import signal
import socket
import subprocess
from collections.abc import Iterator

import pytest

from tests.system.real_mesh import PATIENCE_S, RealMesh, eventually, finish
from tests.system.test_second_signal import GATED

pytestmark = pytest.mark.system


@pytest.fixture(autouse=True)
def in_a_terminal() -> Iterator[None]:
    """Nodes hear of the end of their terminal, also if the tests are run with `nohup`."""
    before = signal.signal(signal.SIGHUP, signal.SIG_DFL)
    yield
    signal.signal(signal.SIGHUP, before)


def test_closed_terminal_drains_node_and_lets_task_finish(mesh: RealMesh) -> None:
    mesh.start("only", slots=1)
    mesh.await_ready()
    run = mesh.submit(mesh.write("gated.py", GATED))
    eventually((mesh.work / "pids").exists, "the task runs")
    for _ in range(2):  # From the kernel, and from the shell.
        mesh.signal("only", signal.SIGHUP)
        eventually(lambda: [each.state for each in mesh.client().nodes()] == ["draining"], "the node drains")
    (mesh.work / "gate").touch()
    assert mesh.await_exit("only") == 0
    mesh.start("next", slots=1)
    mesh.await_ready("next")
    assert finish(run).value == "completed"
    assert (mesh.work / "pids").read_text().count("\n") == 1, "the task ran once"


def test_ctrl_c_ends_node_waiting_for_store_at_startup(mesh: RealMesh) -> None:
    with socket.create_server(("127.0.0.1", 0)) as silent:
        url = (
            f"mongodb://127.0.0.1:{silent.getsockname()[1]}/lab?serverSelectionTimeoutMS=600000&connectTimeoutMS=600000"
        )
        node = subprocess.Popen([*mesh.command, "node", "--store", url], env=mesh.environment, cwd=mesh.work)
        try:
            with silent.accept()[0]:
                node.send_signal(signal.SIGINT)
                assert node.wait(PATIENCE_S) == -signal.SIGINT
        finally:
            node.kill()
            node.wait()
