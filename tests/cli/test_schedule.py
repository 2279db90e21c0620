"""`schedule`: what it keeps, shows and refuses."""

import time
from dataclasses import replace

import pytest

from meshflow.client.schedules import local_timezone
from meshflow.core.upkeep.schedules import run_for
from meshflow.protocol.catalog import SCHEDULES
from meshflow.protocol.records import Missed, RunRecord, State
from meshflow.protocol.requests import CreateScheduled, GetBlob, GetField
from tests.cli.conftest import Run, document
from tests.client.fake_mesh import FakeMesh


def kept(mesh: FakeMesh) -> list[RunRecord]:
    """The records of all schedules."""
    (found,) = mesh.store.perform([SCHEDULES.all()])
    assert isinstance(found, tuple)
    return list(found)


def add(run: Run, *options: str) -> str:
    """Schedule an example; the id."""
    result = run("schedule", "add", "0 6 * * mon-fri", "simple", "--timezone", "Europe/Berlin", *options)
    assert result.exit_code == 0, result.stderr
    return result.stdout.strip()


def test_schedule_add_stores_options_code_and_arguments(run: Run, mesh: FakeMesh) -> None:
    arguments = ["filepath=/a", "--missed", "all", "--no-overlap", "-q", "main"]
    assert run("schedule", "add", "0 6 * * *", "parameters", *arguments, "-z", "UTC").exit_code == 0
    (record,) = kept(mesh)
    assert record.schedule is not None
    assert (record.schedule.cron, record.schedule.timezone) == ("0 6 * * *", "UTC")
    assert (record.schedule.missed, record.schedule.overlaps, record.queue) == (Missed.ALL, False, "main")
    assert record.epoch == pytest.approx(time.time(), abs=60)
    keys = ["workflow", *(f"dag/{name}" for name in record.schedule.dags)]
    assert len(keys) > 1
    assert all(isinstance(blob, bytes) for blob in mesh.store.perform([GetBlob(record.run, key) for key in keys]))
    assert mesh.store.perform([GetField(record.run, "data", "filepath")]) == [(True, "/a")]


def test_schedule_add_prints_id_and_next_run_time(run: Run, mesh: FakeMesh) -> None:
    result = run("schedule", "add", "0 6 1 7 *", "simple", "-z", "Europe/Berlin")
    assert result.stdout == f"{kept(mesh)[0].run}\n"
    assert "simple will run next at 2" in result.stderr
    assert "-07-01 06:00:00 CEST" in result.stderr


def test_schedule_list_shows_next_time_and_last_run(run: Run, mesh: FakeMesh) -> None:
    assert "there are no schedules" in run("schedule", "list").stderr
    id_ = add(run)
    (record,) = kept(mesh)
    at = record.epoch + 60
    made = replace(record, run=run_for(record.run, at), parent=None, state=State.QUEUED, schedule=None)
    assert mesh.store.perform([CreateScheduled(replace(made, scheduled_by=record.run), record.run, at)]) == [True]
    (item,) = document(run("schedule", "list", "-o", "json"))["items"]
    assert (item["id"], item["last_run"], item["last_state"]) == (id_, made.run, "queued")
    assert (item["missed"], item["overlaps"], item["is_paused"]) == ("latest", True, False)
    shown = run("schedule", "list").stdout
    assert made.run in shown
    assert "0 6 * * mon-fri" in shown
    assert f"by schedule {id_}" in run("status").stdout


def test_schedule_is_paused_resumed_and_removed_by_id_or_workflow(run: Run, mesh: FakeMesh) -> None:
    id_ = add(run)
    assert run("schedule", "pause", "simple").stdout == f"{id_}\n"
    assert "paused" in run("schedule", "list").stdout
    assert run("schedule", "resume", id_[:6]).stdout == f"{id_}\n"
    assert kept(mesh)[0].state is State.COMPLETED
    assert run("schedule", "remove", "simple").stdout == f"{id_}\n"
    assert kept(mesh) == []


def test_ambiguous_schedule_reference_is_rejected(run: Run, mesh: FakeMesh) -> None:
    ids = {add(run), add(run)}
    result = run("schedule", "remove", "simple")
    assert result.exit_code == 2
    assert all(id_ in result.stderr for id_ in ids)
    assert len(kept(mesh)) == 2


def test_schedule_is_not_listed_as_run(run: Run, mesh: FakeMesh) -> None:
    assert run("status", add(run)).exit_code == 4
    assert document(run("status", "-o", "json"))["runs"]["items"] == []


@pytest.mark.parametrize(
    ("arguments", "code", "text"),
    [
        (
            ["add", "0", "6", "*", "*", "*", "simple"],
            2,
            "'0' is not a cron expression; its five fields go together in quotes",
        ),
        (["add", "@daily", "simple"], 2, "'@daily' is not a cron expression"),
        (["add", "0 6 * *", "simple"], 2, "'0 6 * *' is not a cron expression (wrong number of fields)"),
        (["add", "0 6 * * *", "simple", "-z", "Berlin"], 2, "there is no time zone 'Berlin'"),
        (["add", "0 0 */8 2 MON#5", "simple", "-z", "UTC"], 2, "names no time within the next fifty years"),
        (["add", "0 6 * * *", "simpel"], 4, "did you mean 'simple'"),
        (["remove", "simple"], 4, "there is no schedule 'simple'"),
    ],
)
def test_bad_input_is_refused_and_changes_nothing(
    run: Run, mesh: FakeMesh, arguments: list[str], code: int, text: str
) -> None:
    result = run("schedule", *arguments)
    assert (result.exit_code, text in result.stderr) == (code, True), result.stderr
    assert kept(mesh) == []


def test_local_timezone_is_read_from_tz_variable(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("TZ", ":Europe/Berlin")
    assert local_timezone() == "Europe/Berlin"


@pytest.mark.parametrize("overlaps", [False, True])
def test_schedule_blocked_by_previous_run_is_explained(
    run: Run, mesh: FakeMesh, monkeypatch: pytest.MonkeyPatch, overlaps: bool
) -> None:
    monkeypatch.setattr(time, "time", lambda: 6030.0)
    id_ = run("schedule", "add", "* * * * *", "simple", "-z", "UTC", *["--no-overlap"][overlaps:]).stdout.strip()
    (record,) = kept(mesh)
    made = replace(record, run=run_for(record.run, 6060), parent=None, state=State.QUEUED, schedule=None)
    mesh.store.perform([CreateScheduled(replace(made, scheduled_by=record.run), record.run, 6060)])
    monkeypatch.setattr(time, "time", lambda: 6100.0)
    assert document(run("explain", id_, "-o", "json"))["code"] == "scheduled_later"
    monkeypatch.setattr(time, "time", lambda: 6200.0)
    told = document(run("explain", id_[:8], "-o", "json"))
    (item,) = document(run("schedule", "list", "-o", "json"))["items"]
    assert item["explanation"].items() <= told.items()
    assert (told["code"] == "limit_reached") is ("limit reached" in run("schedule", "list").stdout) is not overlaps
    if not overlaps:
        assert (told["since"][:19], told["fix"]) == ("1970-01-01T01:42:00", f"meshflow cancel {made.run}")
    run("schedule", "pause", id_)
    assert document(run("explain", id_, "-o", "json"))["fix"] == f"meshflow schedule resume {id_}"
    assert "no run" in run("explain", "unknown").stderr


def test_schedule_masks_password_in_output_but_stores_it(run: Run, mesh: FakeMesh) -> None:
    add(run, "db=db://me:hush@host")
    assert document(run("schedule", "list", "-o", "json"))["items"][0]["arguments"] == {"db": "db://me:***@host"}
    assert kept(mesh)[0].arguments == {"db": "db://me:hush@host"}
