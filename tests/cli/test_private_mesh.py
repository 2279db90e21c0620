"""`run` and `demo`: real nodes that leave nothing behind."""

import os
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

import pytest

from meshflow.cli.foreground import private_client
from meshflow.client.private_mesh import NodeDidNotStart, NodePlan, PrivateMesh
from meshflow.config.config import Config
from meshflow.errors import MeshflowError
from meshflow.protocol.requests import ListRuns
from tests.patience import PATIENCE_S
from tests.system.real_mesh import eventually

pytestmark = pytest.mark.system

PACKAGE = str(Path(__file__).parents[2])

FAILING = """
from meshflow.models import Dag
from meshflow.tasks import PythonTask

def fail(data, store, signal, context):
    raise ValueError("boom")

d = Dag("d", queue="special")
d.define({PythonTask(name="t", callback=fail, queue="gpu"): None})
"""

FORKING = """
import os, signal, meshflow

with meshflow.local(1):
    if forked := os.fork():
        print(forked, flush=True)
    signal.pause()
"""


@pytest.fixture
def folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """An empty folder to work in, and another for all that is temporary."""
    temporary = tmp_path / "temporary"
    temporary.mkdir()
    monkeypatch.setenv("TMPDIR", str(temporary))
    monkeypatch.setenv("MESHFLOW_STATE_DIR", str(tmp_path / "state"))
    monkeypatch.setattr(tempfile, "tempdir", None)
    work = tmp_path / "work"
    work.mkdir()
    monkeypatch.chdir(work)
    return temporary


def processes_with(variable: bytes) -> list[int]:
    """Processes that were started with that in their environment."""
    found = []
    for path in Path("/proc").glob("[0-9]*/environ"):
        with suppress(OSError):  # It has ended, or is another user's.
            if variable in path.read_bytes().split(b"\0"):
                found.append(int(path.parent.name))
    return found


def meshflow(*arguments: str) -> "subprocess.CompletedProcess[str]":
    return subprocess.run(
        [sys.executable, "-m", "meshflow", *arguments],
        capture_output=True,
        text=True,
        timeout=PATIENCE_S,
        env={**os.environ, "PYTHONPATH": PACKAGE},
    )


def await_nothing(folder: Path) -> None:
    """Wait until a folder is empty."""
    eventually(lambda: not list(folder.iterdir()), "the folder is empty")


def test_run_prints_workflow_output_and_leaves_no_files(folder: Path) -> None:
    result = meshflow("run", "simple")
    assert result.returncode == 0, result.stderr
    assert "print_task | The value is: 5\n" in result.stdout
    assert "simple completed" in result.stderr
    assert list(folder.iterdir()) == []


def test_run_serves_every_queue_and_its_exit_code_follows_the_run(folder: Path) -> None:
    Path("failing.py").write_text(FAILING)
    result = meshflow("run", "failing.py", "-q", "main")
    assert result.returncode == 3, result.stderr
    assert "boom" in result.stderr
    assert list(folder.iterdir()) == []


def test_a_second_interrupt_ends_the_nodes_at_once(folder: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def interrupt(*_: object) -> None:
        raise KeyboardInterrupt

    monkeypatch.setattr("meshflow.client.private_mesh._await_end", interrupt)

    with pytest.raises(KeyboardInterrupt), PrivateMesh(Config(), [NodePlan("a", ("task",), 1)]) as mesh:
        pid = mesh.pid("a")

    assert not Path(f"/proc/{pid}").exists()
    assert list(folder.iterdir()) == []


SETTING_UP = """
import os
from pathlib import Path
from meshflow import task, workflow

os.environ["INSTRUMENT"] = "spectrometer"
os.umask(0o027)
Path("data").mkdir()
os.chdir("data")

@task
def see():
    Path("seen").touch()
    print(os.environ["INSTRUMENT"], oct(Path("seen").stat().st_mode), Path.cwd().name)

@workflow
def setting_up():
    see()
"""


def test_tasks_see_process_settings_made_at_script_import(folder: Path) -> None:
    """The node is started before that."""
    Path("setting_up.py").write_text(SETTING_UP)
    result = meshflow("run", "setting_up.py")
    assert result.returncode == 0, result.stderr
    assert "see | spectrometer 0o100640 data\n" in result.stdout
    assert list(folder.iterdir()) == []


def test_missing_workflow_leaves_no_files_or_processes(folder: Path) -> None:
    result = meshflow("run", "nothing")
    assert result.returncode == 4, result.stderr
    assert list(folder.iterdir()) == []
    until = time.monotonic() + PATIENCE_S
    while left := processes_with(f"TMPDIR={folder}".encode()):
        assert time.monotonic() < until, left
        time.sleep(0.01)


def test_killed_command_leaves_no_files_or_processes(folder: Path) -> None:
    Path("long.py").write_text(FAILING.replace('raise ValueError("boom")', "import time; print(1); time.sleep(600)"))
    command = [sys.executable, "-m", "meshflow", "run", "long.py"]
    with subprocess.Popen(command, stdout=subprocess.PIPE, env={**os.environ, "PYTHONPATH": PACKAGE}) as running:
        assert running.stdout is not None
        assert running.stdout.readline() == b"t | 1\n"
        running.kill()
    await_nothing(folder)


def test_mesh_shuts_down_with_its_program_even_if_forked_child_survives(folder: Path) -> None:
    """Such as one of a pool."""
    command = [sys.executable, "-c", FORKING]
    with subprocess.Popen(command, stdout=subprocess.PIPE, env={**os.environ, "PYTHONPATH": PACKAGE}) as running:
        assert running.stdout is not None
        forked = int(running.stdout.readline())
        running.kill()
        try:
            await_nothing(folder)
        finally:
            os.kill(forked, signal.SIGKILL)


def test_workflow_named_like_stdlib_module_runs(folder: Path) -> None:
    Path("copy.py").write_text(FAILING.replace('raise ValueError("boom")', 'print("fine")'))
    result = meshflow("run", "copy.py")
    assert result.returncode == 0, result.stderr
    assert "t | fine\n" in result.stdout


def test_the_demo_runs_simple_on_three_nodes(folder: Path) -> None:
    result = meshflow("demo")
    assert result.returncode == 0, result.stderr
    assert "print_task | The value is: 5\n" in result.stdout
    assert "alice" in result.stdout
    assert "simple completed" in result.stdout
    assert list(folder.iterdir()) == []


def test_node_startup_failure_is_reported_with_its_last_output(folder: Path) -> None:
    mesh = PrivateMesh(Config(), [NodePlan("a", ())])
    with pytest.raises(NodeDidNotStart, match=r"(?s)node 'a' ended at once.*names no queue"), mesh:
        pass
    assert list(folder.iterdir()) == []


GATED = """
import os
from meshflow import ShellTask, Volume, workflow

HERE = os.getcwd()

@workflow(volume=Volume("lab", HERE), cache=True)
def gated(name: str = "a"):
    wait = "echo waiting; until [ -e $$(echo $gate | tr : /) ]; do sleep 0.05; done; echo 1 > $name"
    ShellTask("step", wait, outputs=["$name"])(gate=f"{HERE}/open".replace("/", ":"))
"""


@contextmanager
def gated_run(awaited: str, *arguments: str) -> Iterator["subprocess.Popen[str]"]:
    """A `meshflow run` that has printed this text."""
    Path("gated.py").write_text(GATED)
    command = [sys.executable, "-m", "meshflow", "run", "gated.py", "--timeout", str(PATIENCE_S), *arguments]
    with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True) as process:
        try:
            assert any(awaited in line for line in process.stdout or ())
            yield process
        finally:
            process.terminate()


def test_second_run_of_the_same_work_waits_and_other_work_gets_a_note(folder: Path) -> None:
    with (
        gated_run("| waiting") as first,
        gated_run("waiting to use its results") as same,
        gated_run("may run twice", "name=b") as other,
    ):
        Path("open").touch()
        assert "(1 ran, 0 kept)" in first.communicate()[0]
        assert "nothing to do" in same.communicate()[0]
        assert "(1 ran, 0 kept)" in other.communicate()[0]


def test_client_waits_for_a_silent_private_node_but_not_for_a_dead_one(
    folder: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    with PrivateMesh(Config(), [NodePlan("a", ("task",), 1)]) as mesh, private_client(mesh, Config()) as client:
        client.mesh.connect()
        client.mesh._timeout_s = 0.3
        monkeypatch.setattr("meshflow.cli.foreground.hint", lambda _: os.kill(mesh.pid("a"), signal.SIGCONT))
        os.kill(mesh.pid("a"), signal.SIGSTOP)
        assert client.ask(ListRuns()) == ()
        os.kill(mesh.pid("a"), signal.SIGKILL)
        with pytest.raises(MeshflowError, match="killed by signal 9"):
            client.ask(ListRuns())
