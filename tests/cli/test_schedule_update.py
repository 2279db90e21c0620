"""A schedule whose files were edited is shown as outdated, and `schedule update` gives it the current code."""

from pathlib import Path

import pytest

from meshflow.client.client import Client
from meshflow.config.config import Config
from meshflow.core.upkeep.watches import STATUS
from meshflow.errors import UsageError
from meshflow.protocol import wire
from meshflow.protocol.records import WatchStatus
from meshflow.protocol.requests import CreateRun, GetBlob, GetField, PutBlob, UpdateRun
from meshflow.protocol.structs import replace
from meshflow.services.watcher import Watcher
from tests.cli.conftest import Run, document
from tests.cli.test_schedule import kept
from tests.client.fake_mesh import FakeMesh

FLOW = """
import os
from meshflow import task, workflow

BEAM = os.environ.get("BEAM")

@task
def one(sample):
    return 1

@workflow
def flow(sample: str = "", count: int = 1, mode: str = BEAM + "-old"):
    one(sample)
"""


@pytest.fixture
def script(run: Run, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    monkeypatch.setenv("BEAM", "on")
    (tmp_path / "thesis/raw").mkdir(parents=True)
    monkeypatch.chdir(tmp_path / "thesis")
    path = tmp_path / "thesis/flow.py"
    path.write_text(FLOW)
    return path


def add(run: Run, *words: str) -> str:
    result = run("schedule", *(words or ("add", "0 6 * * *", "./flow.py", "count=5", "-z", "UTC")))
    assert result.exit_code == 0, result.stderr
    return result.stdout.strip()


def edit(script: Path) -> None:
    script.write_text(FLOW.replace("-old", "-newer"))


def outdated(run: Run) -> list[str]:
    (item,) = document(run("schedule", "list", "-o", "json"))["items"]
    return item["outdated_files"]


def test_submit_and_list_show_outdated_schedule(run, script):
    id_ = add(run)
    assert outdated(run) == []
    assert id_ not in run("submit", "./flow.py").stderr
    edit(script)
    assert outdated(run) == [str(script)]
    for result in (run("submit", "./flow.py"), run("schedule", "list")):
        assert f"meshflow schedule update {id_}" in result.stderr


def test_schedule_of_earlier_release_is_outdated_too(run, script, monkeypatch):
    with monkeypatch.context() as patch:
        patch.setattr("meshflow.session.runs.saved_code.SAVED_FILES", "elsewhere")
        add(run)
    assert outdated(run) == []
    edit(script)
    assert outdated(run) == [str(script)]


def test_update_keeps_id_times_arguments_and_variables(run, script, mesh: FakeMesh, monkeypatch):
    id_ = add(run)
    run("schedule", "pause", id_)
    (before,) = kept(mesh)
    edit(script)
    monkeypatch.delenv("BEAM")
    monkeypatch.chdir("raw")
    result = run("schedule", "update")
    assert result.stdout == f"{id_}\n", result.stderr
    (after,) = kept(mesh)
    assert after.snapshot != before.snapshot
    assert after.arguments == {"sample": "", "count": 5, "mode": "on-newer"}
    assert replace(after, snapshot=before.snapshot, arguments=before.arguments, schedule=before.schedule) == before
    assert mesh.store.perform([GetField(id_, "data", "mode")]) == [(True, "on-newer")]
    assert outdated(run) == []


def test_update_without_name_leaves_other_projects_alone(run, script, tmp_path, monkeypatch):
    add(run)
    edit(script)
    monkeypatch.chdir(tmp_path)
    assert run("schedule", "update").stdout == ""
    assert outdated(run)


@pytest.mark.parametrize("text", ["raise ValueError", FLOW.replace("count: int = 1, ", "")], ids=["broken", "argument"])
def test_failed_update_changes_nothing(run, script, mesh, text):
    id_ = add(run)
    before = kept(mesh), mesh.store.perform([GetBlob(id_, "dag/_load")])
    script.write_text(text)
    assert run("schedule", "update", id_).exit_code != 0
    assert (kept(mesh), mesh.store.perform([GetBlob(id_, "dag/_load")])) == before


def test_update_is_refused_by_store_of_earlier_release(run, script, mesh, monkeypatch):
    id_ = add(run)
    edit(script)
    perform = mesh.store.perform

    def without_code(requests):
        return perform([replace(each, code=None) if isinstance(each, UpdateRun) else each for each in requests])

    monkeypatch.setattr(mesh.store, "perform", without_code)
    assert "up --restart" in run("schedule", "update", id_).stderr
    assert outdated(run)


def test_update_is_refused_while_earlier_release_watches(run, script, mesh):
    id_ = add(run, "watch", "raw/$sample.txt", "./flow.py")
    mesh.store.perform([PutBlob(id_, STATUS, wire.encode(WatchStatus("old", kept(mesh)[0].created_at)))])
    assert "up --restart" in run("schedule", "update", id_).stderr


def test_function_must_be_given_again(mesh):
    from meshflow import task, workflow

    def make(default):
        @workflow
        def flow(count: int = default):
            task(abs)(count)

        return flow

    with Client(Config(), mesh=mesh.connect()) as client:
        plan = client.schedules.add("0 6 * * *", make(1), timezone="UTC")
        with pytest.raises(UsageError, match="give the workflow"):
            client.schedules.update(plan.id)
        assert client.schedules.update(plan.id, make(2)).arguments == {"count": 2}


def started(mesh: FakeMesh, watcher: Watcher) -> list:
    for _ in range(3):
        watcher.turn()
    with Client(Config(), mesh=mesh.connect()) as client:
        return client.runs()


def test_running_watch_gets_new_code_and_repeats_no_file(run, script, mesh):
    Path("raw/before.txt").touch()
    id_ = add(run, "watch", "raw/$sample.txt", "./flow.py", "--quiet-for", "0")
    watcher = Watcher(mesh.connect(), id_, "node")
    Path("raw/a.txt").touch()
    (first,) = started(mesh, watcher)
    mesh.store.perform([UpdateRun(first.run, 0, kept(mesh)[0].state)])
    edit(script)
    add(run, "update", id_)
    Path("raw/b.txt").touch()
    second, _ = started(mesh, watcher)
    assert second.arguments == {"sample": "b", "count": 1, "mode": "on-newer"}
    assert second.snapshot == kept(mesh)[0].snapshot
    new, saved = mesh.store.perform([GetBlob(each, "dag/_load") for each in (second.run, id_)])
    assert new == saved
    mesh.store.perform([UpdateRun(second.run, 0, kept(mesh)[0].state)])
    assert len(started(mesh, Watcher(mesh.connect(), id_, "node"))) == 2


@pytest.mark.parametrize("pattern", ["raw/*.txt", "raw/$name.txt"])
def test_watch_without_arguments_starts_one_run_for_all_complete_files(run, script, mesh, pattern):
    id_ = add(run, "watch", pattern, "./flow.py", "--quiet-for", "0")
    for name in "abc":
        Path(f"raw/{name}.txt").touch()
    watcher = Watcher(mesh.connect(), id_, "node")
    (first,) = started(mesh, watcher)
    assert "name" not in first.arguments
    Path("raw/d.txt").touch()
    assert len(started(mesh, watcher)) == 1, "runs over the same files do not overlap"
    mesh.store.perform([UpdateRun(first.run, 0, kept(mesh)[0].state)])
    second, _ = started(mesh, watcher)
    mesh.store.perform([UpdateRun(second.run, 0, kept(mesh)[0].state)])
    assert len(started(mesh, Watcher(mesh.connect(), id_, "node"))) == 2


@pytest.mark.parametrize("pattern", ["raw/$smaple.txt", "raw/$sample.$kind"])
def test_misspelt_placeholder_is_refused(run, script, pattern):
    assert "has no parameter" in run("schedule", "watch", pattern, "./flow.py").stderr


def test_submit_shows_outdated_schedule_if_store_drops_folders(run, script, mesh, monkeypatch):
    perform = mesh.store.perform

    def as_earlier_release(request):
        is_creation = isinstance(request, CreateRun)
        return replace(request, record=replace(request.record, folders=())) if is_creation else request

    monkeypatch.setattr(mesh.store, "perform", lambda requests: perform([*map(as_earlier_release, requests)]))
    id_ = add(run)
    edit(script)
    assert id_ in run("submit", "./flow.py").stderr


@pytest.mark.parametrize("when", [("add", "0 6 * * *"), ("watch", "raw/$sample.txt")], ids=["times", "files"])
def test_edited_parameter_file_outdates_schedule_and_update_reads_it(run, script, mesh, monkeypatch, when):
    (params := script.with_name("conf.yaml")).write_text("count: 2\nmode: file\n")
    id_ = add(run, *when, "./flow.py", "--params", "conf.yaml", "mode=typed")
    params.write_text("count: 2  # A comment changes nothing.\nmode: file\n")
    assert outdated(run) == []
    monkeypatch.chdir("raw")
    for text, count in (("count: 3\nmode: edited\n", 3), ("mode: edited\n", 1), ("count: 4\n", 4)):
        params.write_text(text)
        assert outdated(run) == [str(params)]
        assert run("schedule", "update").stdout == f"{id_}\n"
        assert kept(mesh)[0].arguments.items() >= {"count": count, "mode": "typed"}.items()
        assert mesh.store.perform([GetField(id_, "data", "count")]) == [(True, count)]
        assert outdated(run) == []

    params.write_text("count: [")
    assert outdated(run) == [str(params)]
    assert run("schedule", "update").exit_code != 0
    params.unlink()
    assert outdated(run) == []
    add(run, "update", id_)
    assert kept(mesh)[0].arguments["count"] == 4


def test_a_name_means_the_schedule_of_the_current_project(run, script, tmp_path, monkeypatch):
    first = add(run)
    (tmp_path / "paper").mkdir()
    (tmp_path / "paper/flow.py").write_text(FLOW)
    monkeypatch.chdir(tmp_path / "paper")
    second = add(run)
    removed = run("schedule", "remove", "flow")
    assert (removed.stdout, removed.stderr) == (f"{second}\n", "")
    paused = run("schedule", "pause", "flow")
    assert paused.stdout == f"{first}\n"
    assert f"belongs to the project {script.parent}" in paused.stderr
