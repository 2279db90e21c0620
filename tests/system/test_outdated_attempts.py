"""Steps of a node that stands still while the mesh goes on without it. Only the node is stopped, so its step can end,
as on a host that has lost the mesh but not the shared folder."""

import signal
import time

import pytest

from meshflow.protocol.records import State
from meshflow.session.runs.handle import RunHandle
from tests.system.real_mesh import RealMesh, events, eventually, finish

pytestmark = pytest.mark.system

SCRIPT = '''
from meshflow import ShellTask, Volume, temp, workflow

# Only the very first attempt waits.
COMMAND = """set -e
echo $k | tee $made
cd "WORK"
echo $k >> began
if mkdir first 2> /dev/null; then
    while [ ! -e gate ]; do sleep 0.01; done
    touch ended
fi
"""
make = ShellTask("make", COMMAND, OPTIONS)
copy = ShellTask("copy", "cat $made > $copied", inputs=["$made"], outputs={"copied": "copied"})

@workflow(volume=Volume("lab", "WORK/lab"), cache=True)
def flow(k: int = 0):
    copy(make(k=k))
'''

PLAIN = 'outputs={"made": "made"}'


def submit(mesh: RealMesh, options: str, k: int) -> RunHandle:
    (mesh.work / "lab").mkdir(exist_ok=True)
    script = SCRIPT.replace("OPTIONS", options).replace("WORK", str(mesh.work))
    return mesh.submit(mesh.write("flow.py", script), {"k": k})


def begin(mesh: RealMesh, options: str) -> RunHandle:
    """A run whose first step waits."""
    run = submit(mesh, options, 32)
    eventually(lambda: (mesh.work / "first").exists() or run.view().state.is_final, "the step runs")
    assert (mesh.work / "first").exists(), run.reason
    return run


def end_step_and_wake(mesh: RealMesh) -> None:
    (mesh.work / "gate").touch()
    eventually((mesh.work / "ended").exists, "the command ends")
    time.sleep(0.5)  # Time to do harm.
    mesh.signal("stalled", signal.SIGCONT)


def files(mesh: RealMesh) -> dict[str, str]:
    return {path.name: path.read_text().strip() for path in (mesh.work / "lab").iterdir() if path.is_file()}


@pytest.mark.parametrize(
    ("options", "expected"),
    [
        (PLAIN, {"made": "33", "copied": "33"}),
        (f'{PLAIN}, log="log"', {"made": "33", "copied": "33", "log": "33"}),
        ('outputs={"made": temp("made")}', {"copied": "33"}),
    ],
    ids=["output", "log", "temporary"],
)
def test_outdated_attempt_leaves_files_of_later_run(mesh: RealMesh, options: str, expected: dict[str, str]) -> None:
    """The node also has managed the first run, and believes so when it wakes."""
    mesh.expect_silence()
    mesh.start("stalled", slots=1)
    mesh.await_ready()
    run = begin(mesh, options)
    mesh.start("other", slots=1)
    mesh.await_ready("other")
    mesh.await_nodes(2)
    mesh.signal("stalled", signal.SIGSTOP)
    assert finish(run) is State.COMPLETED, run.reason
    assert finish(later := submit(mesh, options, 33)) is State.COMPLETED, later.reason
    eventually(lambda: files(mesh) == expected, "the files are those of the later run")
    end_step_and_wake(mesh)
    mesh.await_nodes(2)
    eventually(lambda: not mesh.running_count(), "the attempt is ended")
    assert files(mesh) == expected
    assert finish(again := submit(mesh, options, 33)) is State.COMPLETED, again.reason
    assert (mesh.work / "began").read_text().split() == ["32", "32", "33"], "the receipt is that of the later run"


def test_attempt_that_nobody_else_has_got_replaces_file_when_its_node_is_back(mesh: RealMesh) -> None:
    mesh.expect_silence()
    mesh.start("driver", ("workflow", "dag"), 1)
    mesh.start("stalled", ("task",), 1)
    mesh.await_ready()
    mesh.await_nodes(2)
    run = begin(mesh, PLAIN)
    mesh.write("lab/made", "31")
    mesh.signal("stalled", signal.SIGSTOP)
    eventually(lambda: any(each.word == "lost" for each in events(run)), "the attempt is lost")
    end_step_and_wake(mesh)
    assert finish(run) is State.COMPLETED, run.reason
    assert files(mesh) == {"made": "32", "copied": "32"}
    assert (mesh.work / "began").read_text().split() == ["32"]
