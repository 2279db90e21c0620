"""What a run notes of where its workflow came from, for a retry to take it from there anew."""

import importlib.util
import os
from pathlib import Path

import pytest

from meshflow import task, workflow
from meshflow.models.workflow import Workflow
from meshflow.packing.bundles import PYTHON
from meshflow.packing.submission import Submission, pack
from meshflow.protocol.graph import Submitted

SCRIPT = """
from meshflow import task, workflow

@task
def one(x): return x

@workflow
def scan(size: int = 1):
    one(size)
"""


def test_submission_records_script_path_and_given_arguments(tmp_path: Path) -> None:
    (tmp_path / "beam").mkdir()
    (path := tmp_path / "beam" / "scan.py").write_text(SCRIPT)
    for name, module in ((str(path), "scan"), ("beam.scan", "beam.scan")):
        found = Workflow.from_name(name, directories=[tmp_path])
        assert pack(found, {"size": 2}).spec.submitted == Submitted(
            str(path), "", ("size",), module, PYTHON, loaded_in=os.getcwd()
        )


def came_from(made: Submission) -> Submitted | None:
    """Without the packages that this process has imported, which are those of all tests before."""
    submitted = made.spec.submitted
    return submitted and submitted._replace(installed=())


def test_submission_of_function_records_its_file_and_name(tmp_path: Path) -> None:
    (path := tmp_path / "program.py").write_text(SCRIPT)
    spec = importlib.util.spec_from_file_location("program", path)
    assert spec is not None
    assert spec.loader is not None
    program = importlib.util.module_from_spec(spec)
    spec.loader.exec_module(program)
    made = pack(Workflow.from_function(program.scan))
    assert came_from(made) == Submitted(str(path), "scan", python=PYTHON, loaded_in=os.getcwd())
    found = Workflow.from_name(str(path))
    found.narrow("scan")
    assert list(pack(found, {"size": 1}).dags) == ["scan"]


@pytest.mark.slow
def test_submission_of_interactive_function_records_no_file(monkeypatch: pytest.MonkeyPatch) -> None:
    @task
    def one() -> None: ...

    @workflow
    def scan() -> None:
        one()

    monkeypatch.setitem(scan.function.__globals__, "__file__", "<stdin>")
    assert came_from(pack(Workflow.from_function(scan))) == Submitted("", "scan", python=PYTHON, loaded_in=os.getcwd())
