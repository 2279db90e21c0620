"""What a script has set counts for a command only if it gets there."""

import os
from pathlib import Path

import pytest

from meshflow.containers import ContainerTask
from meshflow.fingerprints.fingerprint import Fingerprints
from meshflow.models.task import BaseTask
from meshflow.notebooks import NotebookTask
from meshflow.tasks import BashTask, PythonTask, ShellTask

SETTINGS = ("warnings", "seed numpy.random", "matplotlib.rcParams font.size", "the top level of a.py (a)")
FOLDER, BACKEND, PATH, PROXY = "the current folder", "variable MPLBACKEND", "variable PATH", "variable https_proxy"
VARIABLES = (BACKEND, PATH, PROXY, "variable JAVA_HOME")
ALL = (*SETTINGS, FOLDER, *VARIABLES)


class Own(ShellTask):
    """It may do anything."""


@pytest.mark.parametrize(
    ("task", "counted"),
    [
        (ShellTask("t", "ls"), {FOLDER, PATH}),
        (ShellTask("t", "ls", cwd="data"), {FOLDER, PATH}),
        (ShellTask("t", "ls", cwd=Path("/data"), env={"PATH": "/bin"}), set()),
        (ShellTask("t", "ls", inputs=["a"], inherit=["MPLBACKEND"]), {PATH, BACKEND}),
        (ShellTask("t", "$java -version", cwd="/"), {PATH, "variable JAVA_HOME"}),
        (ShellTask("t", "ls", callback_init=print), ALL),
        (Own("t", "ls"), ALL),
        (BashTask("t", "ls"), {FOLDER, *VARIABLES}),
        (BashTask("t", "ls", cwd="/", env={}), set()),
        (BashTask("t", "ls", callback_stdout=print), ALL),
        (BashTask("t", os.getcwd), ALL),  # type: ignore[arg-type]
        (ContainerTask("t", "debian", "ls"), {PATH, PROXY}),
        (ContainerTask("t", "tools.sif", "ls"), {PATH, PROXY, FOLDER}),
        (NotebookTask("t", "/a.ipynb"), {FOLDER, *VARIABLES}),
        (NotebookTask("t", "a.ipynb", image="jupyter", workspace="/data"), {PATH, PROXY}),
        (PythonTask("t", print), ALL),
    ],
)
def test_only_what_reaches_a_task_changes_its_fingerprint_or_is_named(task: BaseTask, counted: set[str]) -> None:
    plain = Fingerprints().of(task)
    found = {name: Fingerprints({name: "x"}).of(task) for name in ALL}
    assert {name for name, each in found.items() if each.digest != plain.digest} == {*counted}
    assert {name for name, each in found.items() if name in each.ingredients} == {*counted}
    assert all(each.whole != plain.whole for each in found.values())


@pytest.mark.parametrize("name", ["a later kind of setting", "variable MESHFLOW_REMOVED_VARIABLES"])
def test_what_is_not_known_counts(name: str) -> None:
    task = ShellTask("t", "ls")
    assert Fingerprints({name: "x"}).of(task).digest != Fingerprints().of(task).digest


def test_a_declared_environment_may_hand_on_any_variable() -> None:
    task = ShellTask("t", "ls")
    plain, backend, setting = (Fingerprints(each, lambda _: "lock") for each in ({}, {BACKEND: "x"}, {"warnings": "x"}))
    assert setting.of(task).digest == plain.of(task).digest != backend.of(task).digest


@pytest.mark.parametrize(("command", "is_same"), [("bwa mem", True), ("$python fit.py", False)])
def test_version_of_python_counts_if_it_runs(monkeypatch: pytest.MonkeyPatch, command: str, is_same: bool) -> None:
    before = Fingerprints().of(ShellTask("t", command)).digest
    monkeypatch.setattr("meshflow.fingerprints.fingerprint.PYTHON", "3.99")
    assert (Fingerprints().of(ShellTask("t", command)).digest == before) is is_same
