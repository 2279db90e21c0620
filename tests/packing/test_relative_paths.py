"""A relative path among the arguments means what it meant where it was typed."""

import os
from pathlib import Path, PurePosixPath
from typing import Any

import pytest

from meshflow.flows.shipped_flow import ShippedFlow
from meshflow.models.workflow import Workflow
from meshflow.packing.bundles import Bundle
from meshflow.packing.relative_paths import rebase_for_retry
from meshflow.packing.submission import Submission, pack
from meshflow.protocol.profile import profile_of
from tests.models.conftest import WriteScript

FUNCTION = """
import os
from dataclasses import dataclass
from pathlib import Path, PurePosixPath
from meshflow import task, workflow
{top}
@dataclass(frozen=True)
class Scan:
    folder: Path

@task
def count(value): ...

@workflow
def scan({parameters}):
    print("called in", os.getcwd(), "with", repr(value))
    count(value)
"""

OPTION = """
from pathlib import Path
from meshflow.models import BaseTask, Dag, Option, Parameters
parameters = Parameters([Option("value", type=Path)])
dag = Dag("main", schema={BaseTask("count"): None})
"""


@pytest.fixture
def typed(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """The current folder. It contains `raw`."""
    (tmp_path / "typed" / "raw").mkdir(parents=True)
    monkeypatch.chdir(tmp_path / "typed")
    return tmp_path / "typed"


def loaded(write_script: WriteScript, parameters: str, top: str = "") -> Workflow:
    workflow = Workflow()
    text = FUNCTION.format(parameters=parameters, top=top) if parameters else OPTION
    workflow.load(str(write_script("scripts/scan.py", text)), validate_arguments=False)
    return workflow


def task_folder(submission: Submission) -> str:
    """The folder in which its task starts; empty: that of the node."""
    (dag,) = submission.dags.values()
    return str(Bundle(dag.payloads[dag.spec.tasks[0].payload]).folder)


@pytest.mark.parametrize(
    ("parameters", "arguments"),
    [
        ("value: Path", {"value": "raw"}),
        ("value: Path | None = None", {"value": "not/yet"}),
        ("value: str | Path", {"value": "raw"}),
        ("value: list[Path]", {"value": "/data,raw"}),
        ("value: Scan", {"value": "{folder: raw}"}),
        ("value", {"value": {"dark": (Path("raw"),)}}),
        ("value: Path = Path('raw')", {}),
        ("", {"value": "raw"}),
    ],
)
def test_relative_path_argument_runs_tasks_in_submit_directory(
    write_script: WriteScript, typed: Path, parameters: str, arguments: dict[str, Any]
) -> None:
    workflow = loaded(write_script, parameters)
    submission = pack(workflow, arguments)
    assert task_folder(submission) == str(typed)
    assert submission.spec.submitted is not None
    assert submission.spec.submitted.folder == str(typed)
    assert not any(profile_of(dag.spec.profile).folder for dag in submission.dags.values()), "templates stay the same"
    assert task_folder(ShippedFlow.of(workflow).pack(arguments)) == str(typed)


@pytest.mark.parametrize(
    ("parameters", "value"),
    [("value: Path", "/data"), ("value: str", "raw"), ("value: Path | None", "none"), ("value", PurePosixPath("raw"))],
)
def test_other_arguments_leave_tasks_in_the_folder_of_their_node(
    write_script: WriteScript, typed: Path, parameters: str, value: object
) -> None:
    assert task_folder(pack(loaded(write_script, parameters), {"value": value})) == ""


def test_relative_path_argument_is_not_made_absolute(
    write_script: WriteScript, typed: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    assert pack(loaded(write_script, "value: Path"), {"value": "raw"}).arguments == {"value": "raw"}
    assert "PosixPath('raw')" in capsys.readouterr().out


def test_existing_relative_paths_become_absolute_if_script_changes_directory(
    write_script: WriteScript, typed: Path, capsys: pytest.CaptureFixture[str], caplog: pytest.LogCaptureFixture
) -> None:
    workflow = loaded(write_script, "value: list[Scan]", "os.chdir(Path(__file__).parent)")
    submission = pack(workflow, {"value": "[{folder: raw}, {folder: scan.py}, {folder: new}]"})
    assert task_folder(submission) == str(typed.parent / "scripts")
    assert f"('{typed}/raw')), Scan(folder=PosixPath('scan.py'))" in capsys.readouterr().out
    assert [record.getMessage().split()[3] for record in caplog.records] == ["'new'"]


def test_retry_from_other_directory_resolves_old_and_new_relative_paths(
    write_script: WriteScript, typed: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    workflow = loaded(write_script, "value: Path, out: Path")
    os.chdir(typed.parent)
    given, folder = rebase_for_retry(workflow.parameters, {"value": "raw", "out": "b"}, ["out"], str(typed))
    assert given == {"value": "raw", "out": typed.parent / "b"}
    assert task_folder(pack(workflow, given, base_folder=folder)) == str(typed)
    assert f"called in {typed} " in capsys.readouterr().out
    assert Path.cwd() == typed.parent
    both = {"value": "a", "out": "b"}
    assert rebase_for_retry(workflow.parameters, both, both, str(typed)) == (both, "")
