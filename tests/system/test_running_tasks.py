"""What `explain` shows of a task that runs, and what a timeout keeps of it."""

import json
import re
import socket

import pytest

from meshflow.protocol.records import State
from tests.system.real_mesh import RealMesh, eventually, finish, printed

pytestmark = pytest.mark.system

SCRIPT = """
import ctypes, os, re, sys
from meshflow import task, workflow
from meshflow.tasks import ShellTask

def expose(gate):
    os.mkfifo(gate)
    waiting = (ctypes.c_int * 2)(os.open(gate, os.O_RDONLY | os.O_NONBLOCK), 1)
    print(os.getpid(), flush=True)
    return ctypes.CDLL(None).poll(waiting, 1, -1)  # Any signal would end it with -1.

def backtrack():
    re.match("(a+)+$", "a" * 60 + "b")  # It keeps the interpreter's lock.

@task
def measure(gate):
    frame = b"x" * (200 << 20)
    return expose(gate)

@task(timeout=3)
def parse():
    backtrack()

@workflow
def looked_at(kind: str, gate: str = ""):
    if kind == "map":
        return measure.map([gate])
    if kind == "command":
        program = "def spin():\\n    print('began', flush=True)\\n    while True: pass\\nspin()"
        return ShellTask("align", [[sys.executable, "-c", program]])()
    if kind == "sleep":
        return ShellTask("wait", "sleep 600", timeout=3)()
    if kind == "half":
        return measure.map([gate, "/no/such/folder/gate"])
    return parse()
"""


def test_explain_shows_process_and_stack_without_disturbing_the_task(calm: RealMesh, tmp_path) -> None:
    gate = tmp_path / "gate"
    run = calm.submit(calm.write("looked_at.py", SCRIPT), {"kind": "map", "gate": str(gate)})
    (pid,) = eventually(lambda: printed(run), "the task waits")
    for name in (None, "measure", "measure[0]"):
        (process,) = eventually(lambda name=name: run.explain(name).processes, "the node answers")
        assert (process.task, process.host, process.pid) == ("measure[0]", socket.gethostname(), int(pid))
        assert 200 << 20 < process.memory_bytes < 400 << 20
        assert process.cpus < 0.2
        assert [line.split()[-1] for line in process.stack.splitlines()] == ["last):", "measure", "expose"]
    text = calm.cli("explain", run.id).stdout
    assert f"'measure[0]' is process {pid} on host" in text
    assert 'looked_at.py", line 10, in expose' in text
    assert json.loads(calm.cli("explain", run.id, "-o", "json").stdout)["processes"][0]["pid"] == int(pid)
    gate.write_text("go")
    assert run.result() == [1]
    assert run.explain("measure").processes == ()


def test_explain_shows_the_programs_of_a_command(calm: RealMesh) -> None:
    run = calm.submit(calm.write("looked_at.py", SCRIPT), {"kind": "command"})
    eventually(lambda: printed(run), "the command runs")
    (process,) = eventually(lambda: [each for each in run.explain("align").processes if each.cpus], "it uses a CPU")
    assert [name[:6] for name in process.programs] == ["python"]
    assert [line.split()[-1] for line in process.stack.splitlines()] == ["last):", "<module>", "spin"]
    run.cancel()
    finish(run)


def test_timeout_keeps_the_stack_of_a_task_in_compiled_code(calm: RealMesh) -> None:
    run = calm.submit(calm.write("looked_at.py", SCRIPT), {"kind": "timeout"})
    assert finish(run) is State.FAILED
    reason = run.explain("parse")
    assert reason.text.endswith("ran longer than its timeout of 3 s")
    functions = [line.split()[-1] for line in reason.traceback.splitlines()]
    assert functions == ["last):", "parse", "backtrack", re.match.__name__]


def test_timeout_of_a_command_names_its_programs(calm: RealMesh) -> None:
    run = calm.submit(calm.write("looked_at.py", SCRIPT), {"kind": "sleep"})
    assert finish(run) is State.FAILED
    assert run.explain("wait").traceback == "Its programs: sleep"


def test_run_that_keeps_going_explains_its_failures_so_far(calm: RealMesh, tmp_path) -> None:
    gate = tmp_path / "gate"
    run = calm.client().submit(calm.write("looked_at.py", SCRIPT), {"kind": "half", "gate": str(gate)}, keep_going=True)
    eventually(lambda: printed(run), "one row waits")
    (failed,) = eventually(lambda: [each for each in run.explain().because if each.code == "failed"], "it is told")
    assert "FileNotFoundError" in failed.text
    gate.write_text("go")
    assert finish(run) is State.FAILED


def test_task_whose_node_is_gone_says_so(mesh: RealMesh, tmp_path) -> None:
    mesh.start("owner", ("workflow", "dag"))
    mesh.start("far", ("task",))
    mesh.await_ready()
    run = mesh.submit(mesh.write("looked_at.py", SCRIPT), {"kind": "map", "gate": str(tmp_path / "gate")})
    eventually(lambda: printed(run), "the task runs")
    mesh.kill("far")
    (note,) = eventually(lambda: run.explain("measure[0]").because, "the loss is noticed")
    assert note.text.startswith("its last attempt, on far, has ended: ")
    run.cancel()
