"""Kernels and programs that would import the project's own package from the snapshot."""

import json
import os
import shutil
import subprocess
import sys
from importlib import import_module
from pathlib import Path

import pytest

from meshflow.dependencies import states
from meshflow.dependencies.file_events import record_command
from meshflow.dependencies.notebook_cells import Cell
from meshflow.dependencies.package_imports import importing_package
from meshflow.dependencies.recording import Recording
from meshflow.models import task_notes
from meshflow.notebooks.module_path import KernelPath
from meshflow.packing.local_packages import with_local_packages
from meshflow.protocol.environment import REQUIREMENTS, Environment
from meshflow.protocol.outcomes import Topic
from meshflow.sources import importer
from meshflow.sources.snapshot import Snapshot
from tests.patience import PATIENCE_S
from tests.volumes.test_editable_packages import COPY, environment_with
from tests.volumes.test_project_environments import SITE
from tests.volumes.test_project_scripts import CELL, NOTEBOOK, write

PACKAGE = """
from importlib.resources import files
from pathlib import Path

TOP = Path(__file__).resolve().parents[1]

def total():
    return int(files("ownlab").joinpath("ga" + "in").read_text()) * len([*TOP.glob("*.csv")])
"""
FLOW = """
import subprocess, sys
from meshflow import NotebookTask, task, workflow

@task(outputs=["program"])
def program():
    subprocess.run([sys.executable, "-c", "import ownlab; print(ownlab.total())"], stdout=open("program", "w"))

@workflow(cache=True)
def flow():
    {step}
"""


@pytest.fixture
def top(tmp_path: Path) -> Path:
    cell = CELL | {"source": "import ownlab\nwith open('total', 'w') as file: print(ownlab.total(), file=file)"}
    notebook = json.dumps(NOTEBOOK | {"cells": [cell]})
    write(tmp_path / "top", {"ownlab/__init__.py": PACKAGE, "ownlab/gain": "1", "a.csv": "", "n.ipynb": notebook})
    return tmp_path / "top"


def printed_by_run(top: Path, step: str) -> str:
    write(top, {"flow.py": FLOW.format(step=step)})
    command = [sys.executable, "-m", "meshflow", "run", "flow.py"]
    return subprocess.check_output(command, cwd=top, stderr=subprocess.STDOUT, text=True, timeout=PATIENCE_S)


@pytest.mark.system
def test_a_kernel_finds_the_project_and_depends_on_the_data_of_its_package(top: Path) -> None:
    pytest.importorskip("nbclient")
    for gain in ("1", "22"):
        write(top, {"ownlab/gain": gain})
        printed = printed_by_run(top, "NotebookTask('n', 'n.ipynb', outputs=['total'])()")
        assert (top / "total").read_text() == f"{gain}\n"
        assert f"steps may find files through __file__ in {top}/ownlab" in printed


@pytest.mark.system
def test_a_program_of_a_task_that_imports_the_copy_is_noted_and_not_kept(top: Path) -> None:
    for _ in range(2):
        assert COPY in printed_by_run(top, "program()")


@pytest.fixture
def copy(top: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> str:
    """The second root of an active snapshot, which has the package."""
    shutil.copytree(top / "ownlab", tmp_path / "snapshot/1/ownlab")
    monkeypatch.setattr(importer, "active", object.__new__(importer.ActiveSnapshot))
    roots = [str(tmp_path / "snapshot" / number) for number in "01"]
    origin = importer.Origin("name", ("/nowhere", str(top)), ())
    vars(importer.active).update(
        origin=origin, folder=str(tmp_path / "snapshot"), roots=roots, roots_for_commands=[], command_roots=()
    )
    monkeypatch.setattr(task_notes, "pending", {})
    return roots[1]


@pytest.mark.parametrize("cause", ["none", "edit", "other host"])
def test_a_kernel_gets_the_copy_with_a_note_unless_the_original_is_as_submitted(
    top: Path, copy: str, cause: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    write(top, {"ownlab/gain": "50"} if cause == "edit" else {})
    monkeypatch.setattr(states, "is_on_other_host", cause == "other host")
    kernel = KernelPath([sys.executable, "-", Cell("import ownlab")], "/", copy, "")
    with kernel.used():
        assert kernel.path == (str(top) if cause == "none" else copy)
    assert [note.topic for note in task_notes.take()] == ([] if cause == "none" else [Topic.PACKAGE_COPY])


def test_a_kernel_of_another_environment_keeps_its_release(top: Path, copy: str, tmp_path: Path) -> None:
    site = environment_with(top, tmp_path / "env")
    python = str(tmp_path / "env/bin/python")
    command = [python, "-", Cell("import ownlab")]
    assert KernelPath(command, "/", copy, python).path
    write(tmp_path / "env" / SITE, {"ownlab/__init__.py": ""})
    os.unlink(site / "ownlab.pth")
    assert not KernelPath(command, "/", copy, python).path


@pytest.mark.parametrize(("lock", "is_hidden"), [("Own-Lab==0.1", True), ("own_lab @ x.whl", True), ("own==1", False)])
def test_a_release_that_the_editable_version_hides_is_warned_of(
    lock: str, is_hidden: bool, caplog: pytest.LogCaptureFixture
) -> None:
    snapshot = Snapshot("", ("/a", "/b"), {}, (), (), {"1/own_lab-0.2.dist-info/METADATA": "/b"}, imported=())
    with_local_packages(snapshot, importer.Origin("", (), ()), [Environment(REQUIREMENTS, "paper.txt", lock, "")])
    assert ("environment paper.txt installs own_lab, but" in caplog.text) == is_hidden


@pytest.mark.parametrize("user", ["kernel", "program"])
@pytest.mark.parametrize("has_release", [False, True])
def test_a_release_of_another_python_that_the_copy_hides_is_noted(
    top: Path, copy: str, tmp_path: Path, user: str, has_release: bool
) -> None:
    importer.active.roots = [copy]  # As in a flat layout.
    write(Path(copy), {"ownlab/__init__.py": ""})
    write(environment_with(top, tmp_path / "env"), {"ownlab/__init__.py": ""} if has_release else {})
    python = str(tmp_path / "env/bin/python")
    if user == "kernel":
        KernelPath([python, "-", Cell("import ownlab")], "/", copy, python)
    else:
        record_command(Recording(), [python, "-c", "import ownlab"], "/", {}, copy)
    assert [note.topic for note in task_notes.take()] == ([Topic.HIDDEN_RELEASE] if has_release else [])


IMPORTS_IN_TASK = """
from meshflow import task, workflow

@task
def count():
    import ownlab
    print("total", ownlab.total())

@workflow
def flow():
    count()
"""


@pytest.mark.system
def test_a_task_that_imports_a_package_with_data_finds_the_project(top: Path) -> None:
    write(top, {"flow.py": IMPORTS_IN_TASK})
    command = [sys.executable, "-m", "meshflow", "run", "flow.py"]
    printed = subprocess.check_output(command, cwd=top, stderr=subprocess.STDOUT, text=True, timeout=PATIENCE_S)
    assert "total 1" in printed
    assert "note:" not in printed


@pytest.mark.parametrize(
    ("source", "has_note"),
    [
        ("TOP = Path(__file__).parents[1]", True),
        ("OPTIONS = {'raw': [str(Path(__file__).parents[1] / 'raw')]}", True),
        ("def top(): return Path(__file__).parents[1]", True),
        ("GAIN = Path(__file__).parent / 'gain'; TOP = Path(__file__).parents[1]; TOP = Path('/project')", False),
    ],
)
def test_a_module_whose_package_differs_here_has_a_note_if_it_leaves_its_copy(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, source: str, has_note: bool
) -> None:
    files = {"ownlab/__init__.py": f"from pathlib import Path\n{source}", "ownlab/gain": "1"}
    write(tmp_path / "code/0", files)
    write(tmp_path / "project", files | {"ownlab/gain": "2"})
    provider = importer.SnapshotProvider(bytes, Path, importing_package=importing_package)
    monkeypatch.setattr(importer, "provider", provider)
    monkeypatch.setattr(task_notes, "pending", {})
    origin = importer.Origin("code", (str(tmp_path / "project"),), ("ownlab",))
    active = importer.ActiveSnapshot(origin, tmp_path / "code")
    try:
        assert import_module("ownlab").__file__ == str(tmp_path / "code/0/ownlab/__init__.py")
    finally:
        active.deactivate()
    assert [note.topic for note in task_notes.take()] == [Topic.PACKAGE_COPY] * has_note
