"""Every kind of task in a run, in the debugger and in a dry run. All three must agree."""

import json
import os
from typing import NamedTuple

import pytest

from meshflow import dry_run
from meshflow.errors import NoValueSent, WorkflowError
from meshflow.models.task_data import MultiTaskData
from meshflow.protocol.outcome_adapter import read_outcome
from meshflow.protocol.records import State
from meshflow.views.plan import Prospect
from tests.containers.conftest import put_stand_in

SCRIPT = """\
import random
from pathlib import Path
from meshflow import task, wait_for, workflow
from meshflow.models import Action, BaseTask, Dag
from meshflow.tasks import BashTask, ChunkingTask, ContainerTask, FunctionTask, NotebookTask, PythonTask, ShellTask
from meshflow.volumes import Volume, find_files

FILES = dict(inputs=dict(raw="raw/$sample.txt"), outputs=dict(out="out/$sample.txt"), cache=True)

@task
def double(x):
    return 2 * x

@task
async def halve(x):
    return x / 2

@task
def draw():
    return random.random()

@task
def broken(x):
    return 1 / x

@task
def caller():
    return double(double(1)).result() + 1

@task
def asks():
    return wait_for("approval", timeout=5).result()

@task(**FILES)
def shout(raw, out):
    return Path(out).write_text(Path(raw).read_text().upper())

def note(data, store, signal, context):
    data["seen"] = [context.task_name, context.dag_name, signal.is_stopped]

def keep_line(line, data, *others):
    data["line"] = line.strip()

class Own(BaseTask):
    def run(self, data, *others, **keywords):
        data["own"] = self.name
        return Action(data)
"""
FUNCTION = '@workflow(volume=Volume("lab", str(Path(__file__).parent)))\ndef flow():\n    return {}\n'
DAG = 'main = Dag("main")\nmain.define({{{}: None}})\n'
UPPER = '"tr a-z A-Z < $raw > $out"'
SAMPLES = 'find_files("raw/$sample.txt")'
ANY = object()


class Kind(NamedTuple):
    code: str
    task: str
    expected: object = ANY
    """Its result or the class of its error."""
    output: str = ""
    """The content of its file. Such a task has a receipt."""
    planned: str = ""
    """The task that stands for it in a plan, if that is another one."""
    sent: object = None


def wired(call, *fields, **more):
    return Kind(FUNCTION.format(call), *fields, **more)


KINDS = {
    "function": wired("double(4)", "double", 8),
    "coroutine": wired("halve(4)", "halve", 2.0),
    "successor": wired("halve(double(4))", "halve", 4.0, planned="double"),
    "failing function": wired("broken(0)", "broken", ZeroDivisionError),
    "random numbers": wired("draw()", "draw"),
    "instance": wired("double.map([1, 2])", "double[1]", 4),
    "following instance": wired("halve.map(double.map([1, 3]))", "halve[1]", 3.0, planned="double[1]"),
    "caller": wired("caller()", "caller", 5),
    "called task": wired("caller()", "double_2", 4, planned="caller"),
    "wait": wired('wait_for("approval")', "approval", {"dose": 2}, sent={"dose": 2}),
    "wait that times out": wired('wait_for("approval", timeout=5)', "approval", NoValueSent),
    "called wait": wired("asks()", "approval", "go", planned="asks", sent="go"),
    "called wait that times out": wired("asks()", "approval", NoValueSent, planned="asks"),
    "function with files": wired(f"shout.map({SAMPLES})", "shout[0]", output="ABC"),
    "FunctionTask": wired('FunctionTask("add", lambda x: x + 1, arg="sum")(x=1)', "add"),
    "ShellTask": wired(f'ShellTask("up", {UPPER}, **FILES).map({SAMPLES})', "up[0]", output="ABC"),
    "ContainerTask": wired(
        f'ContainerTask("up", image="box", commands={UPPER}, runtime="docker", **FILES)(sample="a")', "up", output="ABC"
    ),
    "NotebookTask": wired('NotebookTask("up", "up.ipynb", **FILES)(sample="a")', "up", output="ABC"),
    "PythonTask": Kind(DAG.format('PythonTask("note", note)'), "note", {"seen": ["note", "main:1", False]}),
    "BashTask": Kind(DAG.format('BashTask("echo", "echo hi", callback_stdout=keep_line)'), "echo", {"line": "hi"}),
    "ChunkingTask without its list": Kind(
        DAG.format('ChunkingTask("chunk", "main", "(?P<match>a)", in_key="files")'), "chunk", WorkflowError
    ),
    "own class": Kind(DAG.format('Own("mine")'), "mine", {"own": "mine"}),
}


@pytest.fixture(autouse=True)
def files(project, tmp_path, monkeypatch):
    (project / "raw").mkdir()
    (project / "raw/a.txt").write_text("abc")
    source = "from pathlib import Path\nPath('out/a.txt').write_text(Path('raw/a.txt').read_text().upper())"
    cell = {"cell_type": "code", "source": source, "metadata": {}, "outputs": [], "execution_count": None}
    (project / "up.ipynb").write_text(json.dumps({"cells": [cell], "metadata": {}, "nbformat": 4, "nbformat_minor": 4}))
    (tmp_path / "bin").mkdir()
    put_stand_in(tmp_path / "bin", "docker")
    monkeypatch.setenv("PATH", str(tmp_path / "bin"), prepend=os.pathsep)
    (tmp_path / "containers").mkdir()
    monkeypatch.setenv("STAND_IN_RECORDS", str(tmp_path / "containers"))


def plain(result):
    return result.default_dataset.data if isinstance(result, MultiTaskData) else result


def prospect_of(kind):
    return next(each.prospect for each in dry_run("flow.py").tasks if each.task == (kind.planned or kind.task))


def attempt_at(kind, mesh):
    return [each for each in mesh.ended if each.name == kind.task][-1]


@pytest.mark.parametrize("kind", KINDS.values(), ids=KINDS)
def test_run_debug_and_dry_run_agree(kind, project, client, mesh, tmp_path):
    (project / "flow.py").write_text(SCRIPT + kind.code)
    assert prospect_of(kind) is Prospect.RUN
    assert not (project / "out").exists()

    run = client.submit("flow.py", keep_data=True)
    if kind.sent is not None:
        run.send("approval", kind.sent)
    mesh.finish(run)
    attempt = attempt_at(kind, mesh)
    if isinstance(kind.expected, type):
        with pytest.raises(kind.expected) as raised:
            run.debug(kind.task)
        assert f"{kind.expected.__name__}: {raised.value}" in read_outcome(attempt.report).summary
        return
    assert attempt.report.state is State.COMPLETED, attempt.report.reason
    assert attempt.has_executed
    result = plain(run.result(kind.task))
    debugged = plain(run.debug(kind.task))
    assert kind.expected is ANY or result == kind.expected
    if not kind.output:
        assert debugged == result
        assert prospect_of(kind) is Prospect.RUN
        return

    written = [project / "out/a.txt", *tmp_path.glob("meshflow-debug-*/work/**/out/a.txt")]
    assert [each.read_text() for each in written] == [kind.output] * 2
    assert prospect_of(kind) is Prospect.KEPT
    mesh.finish(client.submit("flow.py"))
    assert not attempt_at(kind, mesh).has_executed
