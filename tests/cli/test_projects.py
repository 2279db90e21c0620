"""`@last` and the names of workflows mean runs of the project in the current folder."""

from pathlib import Path

import pytest

from meshflow import Client
from meshflow.cli.temporary_runs import mark_temporary_run
from meshflow.ids import RunId
from meshflow.protocol import wire
from meshflow.protocol.graph import Placement, WorkflowSpec
from meshflow.protocol.records import RunRecord, State, Stop
from meshflow.protocol.requests import CreateRun, LoadRun, UpdateRun
from meshflow.session.runs import project_runs
from tests.cli.conftest import Run, document
from tests.client.fake_mesh import FakeMesh

FLOW = """
from meshflow import task, workflow

@task
def one():
    return 1

@workflow
def flow():
    one()
"""


@pytest.fixture
def submit(run, tmp_path, monkeypatch):
    """Submits a script from a folder, and stays there. Both paths start at the home folder."""

    def submit(folder: str, script: str = "") -> str:
        path = tmp_path / (script or f"{folder}/flow.py")
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(FLOW)
        enter(tmp_path / folder, monkeypatch)
        result = run("submit", str(path))
        assert result.exit_code == 0, result.stderr
        return result.stdout.strip()

    return submit


def enter(folder: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    folder.mkdir(parents=True, exist_ok=True)
    monkeypatch.chdir(folder)


def meant(run: Run, reference: str = "@last") -> tuple[str, str]:
    result = run("status", reference, "-o", "json")
    return document(result)["id"], result.stderr


@pytest.mark.parametrize("reference", ["@last", "flow"])
@pytest.mark.parametrize("folder", ["thesis", "thesis/workflow", "thesis/data/raw"])
@pytest.mark.parametrize("window", [1, 1000])
def test_reference_stays_in_project(run, submit, tmp_path, monkeypatch, reference, folder, window):
    monkeypatch.setattr(project_runs, "_WINDOWS", (window,))
    submit("thesis", "thesis/workflow/flow.py")
    own = submit("thesis", "thesis/workflow/flow.py")
    submit("thesis2")
    submit("thesis/nested")
    submit("paper")
    enter(tmp_path / folder, monkeypatch)
    assert meant(run, reference) == (own, "")


@pytest.mark.parametrize("window", [1, 1000])
def test_innermost_project_wins(run, submit, tmp_path, monkeypatch, window):
    monkeypatch.setattr(project_runs, "_WINDOWS", (window,))
    own = submit("lab/thesis")
    submit("lab")
    submit("lab")
    submit("paper")
    enter(tmp_path / "lab/thesis/data", monkeypatch)
    assert meant(run) == (own, "")


def test_run_belongs_to_folder_of_its_script_too(run, submit, tmp_path, monkeypatch):
    own = submit("thesis/data", "thesis/flow.py")
    submit("paper")
    enter(tmp_path / "thesis", monkeypatch)
    found, said = meant(run)
    assert found == own
    assert f"{tmp_path}/thesis/data" in said


def test_folder_without_runs_gets_last_run_of_all_and_its_folder(run, submit, tmp_path, monkeypatch):
    submit(".")  # The home folder is not the project of all folders in it.
    last = submit("paper")
    enter(tmp_path / "empty", monkeypatch)
    found, said = meant(run)
    assert found == last
    assert f"{tmp_path}/paper" in said
    assert meant(run, last) == (last, "")


def test_retry_by_id_names_other_project(run, submit, mesh, tmp_path):
    other = submit("paper")
    mesh.store.perform([UpdateRun(other, 0, State.FAILED)])
    submit("thesis")
    assert f"{tmp_path}/paper" in run("retry", other, "--dry-run").stderr


def test_retry_names_the_folder_of_a_run_above_this_one(run, submit, mesh, tmp_path, monkeypatch):
    mesh.store.perform([UpdateRun(submit("thesis"), 0, State.FAILED)])
    assert "another folder" not in run("retry", "--dry-run").stderr
    enter(tmp_path / "thesis/new", monkeypatch)
    assert f"another folder: {tmp_path}/thesis" in run("retry", "--dry-run").stderr


@pytest.fixture
def run_temporarily(run, tmp_path, monkeypatch):
    """Leaves what `meshflow run` leaves in a folder if the settings name a mesh elsewhere, and stays there."""
    monkeypatch.setenv("MESHFLOW_CONNECT", "ssh://lab")
    monkeypatch.setenv("MESHFLOW_STATE_DIR", str(tmp_path / "state"))

    def run_temporarily(folder: str, created_at: float, name: str = "flow") -> None:
        enter(tmp_path / folder, monkeypatch)
        folders = (str(tmp_path / folder),)
        record = RunRecord(RunId("ab" * 12), name, name, "workflow", created_at=created_at, folders=folders)
        mark_temporary_run("default", record)

    return run_temporarily


def created_at(mesh: FakeMesh, run_id: str) -> float:
    return mesh.store.perform([LoadRun(run_id)])[0].created_at


@pytest.mark.parametrize("command", [("retry",), ("retry", "flow"), ("cancel", "@last"), ("debug",)])
def test_run_of_other_project_does_not_stand_in_for_temporary_run(run, submit, run_temporarily, mesh, command):
    other = submit("paper")
    run_temporarily("thesis", created_at(mesh, other) + 1)
    result = run(*command)
    assert (result.exit_code, "was temporary" in result.stderr, other in result.stderr) == (2, True, True)
    assert mesh.store.perform([LoadRun(other)])[0].stop is Stop.NONE
    found, said = meant(run)
    assert (found, "was temporary" in said) == (other, True)
    assert run("cancel", other).exit_code == 0


def test_older_run_of_project_is_taken_for_temporary_run_with_a_note(run, submit, run_temporarily, mesh):
    own = submit("thesis")
    mesh.store.perform([UpdateRun(own, 0, State.FAILED)])
    run_temporarily("thesis", created_at(mesh, own) + 1, "other")
    result = run("retry", "--dry-run")
    assert (result.exit_code, "was temporary" in result.stderr) == (0, True)
    assert meant(run, own) == meant(run, "flow") == (own, "")
    assert not run("--connect", "ssh://lab", "status", "@last").stderr


def test_temporary_run_counts_only_in_its_project_until_the_next_run(run, submit, run_temporarily, mesh):
    own = submit("thesis")
    run_temporarily("paper", created_at(mesh, own) + 1)
    run_temporarily("thesis", created_at(mesh, own) - 1)
    assert meant(run) == (own, "")


def test_cancel_by_name_leaves_other_projects_alone(run, submit, mesh):
    ids = [submit("paper"), submit("thesis"), submit("thesis")]
    result = run("cancel", "flow")
    assert [each.stop for each in mesh.store.perform([*map(LoadRun, ids)])] == [Stop.NONE, Stop.CANCEL, Stop.CANCEL]
    assert ids[0] in result.stderr


@pytest.mark.parametrize("has_placement", [True, False])
def test_run_of_earlier_release_has_a_project(run, submit, mesh: FakeMesh, tmp_path, monkeypatch, has_placement):
    thesis = tmp_path / "thesis"
    script = "/shared/flow.py" if has_placement else f"{thesis}/flow.py"
    old = RunRecord(RunId("ab" * 12), "flow", "flow", "workflow", created_at=1.0, source=script)
    spec = WorkflowSpec("flow", "workflow", (), (), (), placement=Placement(str(thesis)) if has_placement else None)
    mesh.store.perform([CreateRun(old, {"workflow": wire.encode(spec)})])
    submit("paper")
    enter(thesis, monkeypatch)
    assert meant(run) == (old.run, "")


def test_runs_show_projects_if_they_differ(run, submit, tmp_path):
    submit("thesis")
    assert "PROJECT" not in run("runs").stdout
    submit("paper")
    assert "PROJECT" in run("runs").stdout
    items = document(run("runs", "-o", "json"))["items"]
    assert [each["project"] for each in items] == [f"{tmp_path}/paper", f"{tmp_path}/thesis"]


@pytest.mark.parametrize("reference", ["@last", "flow"])
def test_a_client_means_the_same_run_as_a_command(run, mesh, submit, tmp_path, monkeypatch, reference):
    own = submit("thesis")
    newest = submit("paper")
    with Client(mesh=mesh.connect()) as client:
        for folder, expected in (("thesis/data", own), ("empty", newest)):
            enter(tmp_path / folder, monkeypatch)
            assert client.run(reference).id == meant(run, reference)[0] == expected
