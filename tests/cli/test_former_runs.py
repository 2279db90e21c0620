"""The runs in the store of a host stay readable after the host has joined a mesh with another store."""

import os
from contextlib import closing
from pathlib import Path

import pytest

from meshflow.ids import RunId
from meshflow.machines import roster
from meshflow.network.folder import state_folder
from meshflow.protocol import wire
from meshflow.protocol.graph import WorkflowSpec
from meshflow.protocol.records import RunRecord, State
from meshflow.protocol.requests import CreateRun
from meshflow.protocol.structs import replace
from meshflow.store.host_file import mark_of
from meshflow.store.location import EMBEDDED_FILE, Location, note_location
from meshflow.store.open import store_name
from meshflow.store.sqlite import SqliteStore
from tests.cli.conftest import document

OLD = RunId("ab" * 12)
NEW = RunId("cd" * 12)
BLOBS = {"workflow": wire.encode(WorkflowSpec("flow", "workflow", (), (), ()))}


def record(run: RunId, folder: Path, at: float) -> RunRecord:
    return RunRecord(run, "flow", "flow", "workflow", state=State.FAILED, created_at=at, folders=(str(folder),))


def use_store(mesh, name: str) -> None:
    for node in mesh.nodes.values():
        node.member = replace(node.member, store=name)


@pytest.fixture
def history(run, mesh, tmp_path, monkeypatch) -> Path:
    """The file with a run of the current folder. The mesh has a later run of another project."""
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))
    path = state_folder("default", os.environ) / EMBEDDED_FILE
    with closing(SqliteStore(path)) as store:
        store.perform([CreateRun(record(OLD, tmp_path, 1.0), BLOBS)])
    mesh.store.perform([CreateRun(record(NEW, tmp_path / "paper", 2.0), BLOBS)])
    use_store(mesh, "sqlite://other/store.sqlite")
    return path


@pytest.mark.parametrize("reference", ["@last", "flow", OLD, OLD[:6]])
def test_earlier_run_is_read(run, history, reference):
    result = run("status", reference, "-o", "json")
    assert document(result)["id"] == OLD
    assert "before it joined" in result.stderr


def test_later_run_of_project_in_mesh_wins(run, mesh, history, tmp_path):
    later = RunId("ef" * 12)
    mesh.store.perform([CreateRun(record(later, tmp_path, 3.0), BLOBS)])
    assert document(run("status", "@last", "-o", "json"))["id"] == later


def test_runs_lists_both_stores(run, history):
    assert [each["id"] for each in document(run("runs", "-o", "json"))["items"]] == [NEW, OLD]
    assert OLD in run("runs").stdout
    assert OLD not in run("runs", "--limit", "1").stdout


@pytest.mark.parametrize("command", ["retry", "cancel"])
def test_earlier_run_cannot_be_changed_and_no_other_is_taken(run, history, command):
    result = run(command, "@last")
    assert result.exit_code != 0
    assert "before it joined" in result.stderr


def test_store_of_mesh_is_not_listed_twice(run, mesh, history):
    use_store(mesh, store_name("", history))
    assert OLD not in run("runs").stdout


def test_moved_store_is_not_read(run, history):
    note_location(history.parent, Location(1, "set"))
    assert OLD not in run("runs").stdout


def test_survey_tells_whether_host_has_own_runs(history):
    assert roster.survey("default", "/nowhere")["has_own_runs"]
    mark_of(history).write_text("another-host\n")
    assert not roster.survey("default", "/nowhere")["has_own_runs"]
