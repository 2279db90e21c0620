"""A schedule runs its stored code anew at each time."""

import shutil
from datetime import date, datetime
from pathlib import Path
from uuid import uuid4

import pytest

from meshflow import task, workflow
from meshflow.client.client import Client
from meshflow.client.load_task import LOADER, with_loader
from meshflow.client.schedules import Plan
from meshflow.ids import dag_run_id
from meshflow.models.workflow import Workflow
from meshflow.packing.submission import pack
from meshflow.protocol import dependencies
from meshflow.protocol.records import State, TaskEnded
from meshflow.protocol.requests import ReadLog
from meshflow.session.runs.handle import RunHandle
from tests.skips import STRESS
from tests.system.real_mesh import eventually, finish

pytestmark = pytest.mark.system

SCAN = """
import os, time
from pathlib import Path
from meshflow import task, workflow
import beamline
from parts.names import LABEL

TOP = time.time()
beamline.energy = os.environ.get("ENERGY", "unset")
class Own(beamline.Detector): ...
@task
def count(files, called):
    return dict(files=files, times=(TOP, beamline.LOADED, called), words=(*beamline.told(), LABEL, __file__))

@task
def check(found, folder):
    assert not (folder / "broken").exists()
    return found

@workflow
def scan(folder: Path):
    if (folder / "bad").exists():
        raise ValueError("a bad file")
    return check(count(sorted(file.name for file in folder.glob("*.dat")), time.time()), folder)
"""

BEAMLINE = """
import time
LOADED = time.time()
energy = None
class Detector: ...
def told():
    return energy, len(Detector.__subclasses__())
"""


@pytest.fixture
def script(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """A script with modules beside it. The current folder is another one, and contains `raw`."""
    (tmp_path / "raw").mkdir()
    (tmp_path / "code" / "parts").mkdir(parents=True)
    (tmp_path / "code" / "parts" / "names.py").write_text("LABEL = 'first'")
    (tmp_path / "code" / "beamline.py").write_text(BEAMLINE)
    (tmp_path / "code" / "scan.py").write_text(SCAN)
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("ENERGY", "12")
    return tmp_path / "code" / "scan.py"


def next_run(client: Client, plan: Plan) -> RunHandle:
    """Let a paused schedule make a run, and wait for its end."""
    known = {record.run for record in client.runs()}
    client.schedules.resume(plan.id)
    new = eventually(lambda: [each for each in client.runs() if each.run not in known], "the schedule makes a run")
    client.schedules.pause(plan.id)
    finish(run := client.handle(new[0]))
    return run


@STRESS
def test_each_scheduled_run_uses_stored_code_with_current_clock_and_files(client: Client, script: Path) -> None:
    plan = client.schedules.add("* * * * * *", script, {"folder": "raw"}, overlaps=False)
    try:
        client.schedules.pause(plan.id)
        (script.parent / "parts" / "names.py").write_text("LABEL = 'edited'")
        script.write_text("raise SystemExit")
        first = next_run(client, plan).result()
        assert (first["files"], first["words"]) == ([], ("12", 1, "first", str(script)))

        Path("raw/bad").touch()
        failed = next_run(client, plan)
        assert failed.state is State.FAILED
        assert "scan.py, line 23: ValueError: a bad file" in failed.reason
        assert '    raise ValueError("a bad file")' in [line.text for line in failed.logs()]

        Path("raw/bad").rename("raw/a.dat")
        shutil.rmtree(script.parent)
        later = next_run(client, plan).result()
        assert (later["files"], later["words"]) == (["a.dat"], first["words"])
        assert all(before < after for before, after in zip(first["times"], later["times"], strict=True))
        assert failed.retry().result()["files"] == ["a.dat"]
    finally:
        client.schedules.remove(plan.id)


def test_retry_of_scheduled_run_reuses_its_completed_tasks(
    client: Client, script: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    for file in (script, script.with_name("beamline.py")):
        file.write_text(file.read_text().replace("time.time()", "0"))
    Path("raw/broken").touch()
    packed = pack(Workflow.from_name(str(script), arguments={"folder": "raw"}))
    run = client.submit_packed(with_loader(packed, {"ENERGY": "12"}))
    assert finish(run) is State.FAILED
    Path("raw/broken").unlink()
    monkeypatch.chdir("/")
    for same_code in (True, False):
        planned = run.plan_retry(same_code=same_code)
        assert [each.task for each in planned.again] == ["check"]
        assert planned.start().result()["files"] == []


def test_retry_of_scheduled_run_has_the_saved_variables_that_the_shell_lacks(
    client: Client, script: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    Path("raw/broken").touch()
    packed = pack(Workflow.from_name(str(script), arguments={"folder": "raw"}))
    run = client.submit_packed(with_loader(packed, {"ENERGY": "12"}))
    assert finish(run) is State.FAILED
    monkeypatch.delenv("ENERGY")
    assert finish(retried := run.retry()) is State.FAILED
    Path("raw/broken").unlink()
    assert retried.retry().result()["words"][0] == "12"
    monkeypatch.setenv("ENERGY", "13")
    assert run.retry().result()["words"][0] == "13"


def test_loading_a_script_does_not_search_the_folders_of_the_module_path(client: Client, script: Path) -> None:
    packed = pack(Workflow.from_name(str(script), arguments={"folder": "raw"}))
    run = client.submit_packed(with_loader(packed, {}))
    assert finish(run) is State.COMPLETED
    log = client.ask(ReadLog(dag_run_id(run.id, f"{LOADER}:1")))
    (end,) = [entry for batch in log for entry in batch.entries if isinstance(entry, TaskEnded)]
    assert dependencies.decode(end.dependencies).dependencies == ()


def test_scheduled_workflow_function_is_called_for_each_run(client: Client, caplog: pytest.LogCaptureFixture) -> None:
    @task
    def echo(value: object) -> object:
        return value

    @workflow
    def stamp(label: str, day: date = datetime.now()) -> object:  # noqa: B008
        return echo((label, uuid4()))

    packed = with_loader(pack(Workflow.from_function(stamp), {"label": "a"}), {})
    first, second = (client.submit_packed(packed).result() for _ in range(2))
    assert first[0] == second[0] == "a"
    assert first[1] != second[1]
    assert "day stays" in caplog.text


LARGE = """
from meshflow import task, workflow

@workflow
def large():
    return task(lambda data: len(data), name="size")(bytes(3_000_000))
"""


def test_large_data_of_a_scheduled_run_reaches_its_tasks_and_its_retry(client: Client, tmp_path: Path) -> None:
    (script := tmp_path / "large.py").write_text(LARGE)
    plan = client.schedules.add("* * * * * *", script, overlaps=False)
    try:
        records = eventually(lambda: [each for each in client.runs() if each.scheduled_by == plan.id], "it has a run")
    finally:
        client.schedules.remove(plan.id)
    run = client.run(records[0].run)
    assert (finish(run), run.result()) == (State.COMPLETED, 3_000_000)
    again = run.retry(same_code=True, again="size")
    assert (finish(again), again.result()) == (State.COMPLETED, 3_000_000)
