"""A remote client whose Python no node has."""

import shlex
from dataclasses import replace
from pathlib import Path

import pytest

import meshflow
from meshflow import ShellTask, task, workflow
from meshflow.errors import UsageError
from meshflow.interpreter.python_version import PYTHON
from meshflow.session.connection.route import Route

FUNCTIONS = workflow(lambda: task(lambda: 1, name="one")(), name="functions")
COMMANDS = workflow(lambda: ShellTask("one", "true")(), name="commands")


@pytest.fixture
def remote(monkeypatch):
    monkeypatch.setattr(Route, "is_remote", True)


def submit(mesh, pythons, flow):
    for node, python in zip(mesh.nodes.values(), pythons, strict=True):
        node.member = replace(node.member, python=python)
    with meshflow.Client(mesh=mesh.connect()) as client:
        try:
            client.submit(flow)
        finally:
            mesh.run_count = len(client.runs())


@pytest.mark.usefixtures("remote")
def test_functions_are_refused_before_the_run_exists(mesh):
    with pytest.raises(UsageError, match=f"sent from Python {PYTHON}, and the nodes have Python 3.9") as refused:
        submit(mesh, ["3.9", "3.9"], FUNCTIONS)
    assert mesh.run_count == 0
    *words, source = shlex.split(refused.value.hint)
    assert ".venv-3.9" in words
    assert (Path(source) / "meshflow").is_dir()


@pytest.mark.usefixtures("remote")
@pytest.mark.parametrize(
    ("pythons", "flow"), [(["3.9", PYTHON], FUNCTIONS), (["3.9", ""], FUNCTIONS), (["3.9", "3.9"], COMMANDS)]
)
def test_work_that_may_run_is_accepted(mesh, pythons, flow):
    submit(mesh, pythons, flow)
    assert mesh.run_count == 1
