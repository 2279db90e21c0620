"""Commands record, show and select users, and ask before they affect the runs of others."""

import pytest

from meshflow.ids import account_of
from meshflow.protocol.records import State
from meshflow.protocol.requests import ListRuns, UpdateRun
from meshflow.protocol.structs import replace
from meshflow.system.users import acting_as
from tests.cli.conftest import as_terminal, document
from tests.client.run_stories import RECORD, creation

OLD, OWN, OTHER = (digit * 24 for digit in "123")


@pytest.fixture(autouse=True)
def _three_runs(mesh):
    users = {OLD: "", OWN: "ann@laptop", OTHER: "ben@lab2"}
    for run, user in users.items():
        mesh.store.perform([creation(replace(RECORD, run=run, user=user, created_at=float(run[0])))])
    with acting_as("ann@lab1"):
        yield


def records(mesh):
    return {each.run: each for each in mesh.store.perform([ListRuns(workflows_only=True)])[0]}


def test_an_account_may_contain_a_domain() -> None:
    assert account_of("ann@example.org@lab1") == "ann@example.org"


def test_a_script_cancels_any_run_and_all_views_name_both_users(run) -> None:
    assert run("cancel", "@last").exit_code == 0
    for words in (["runs"], ["status"], ["status", OTHER], ["explain"]):
        for output in ("text", "json"):
            shown = run(*words, "-o", output).stdout
            assert "ben@lab2" in shown, words
            assert "ann@lab1" in shown, words
    assert document(run("status", OLD, "-o", "json"))["user"] is None


@pytest.mark.parametrize(
    ("option", "expected"),
    [("--mine", [OWN]), ("--user=ben", [OTHER]), ("--user=ben@lab2", [OTHER]), ("--user=ben@lab1", [])],
)
def test_lists_filter_by_user(run, option, expected) -> None:
    assert [each["id"] for each in document(run("runs", option, "-o", "json"))["items"]] == expected
    assert [each["id"] for each in document(run("status", option, "-o", "json"))["runs"]["items"]] == expected


@pytest.mark.parametrize("command", ["cancel @last", "cancel simple", "stop @last", "pause simple", "workflow stop"])
def test_mine_restricts_a_command(run, mesh, command) -> None:
    assert run(*command.split(), "--mine").exit_code == 0
    assert [each.run for each in records(mesh).values() if each.stopped_by or each.paused_by] == [OWN]


def test_mine_refuses_other_runs_and_nodes_and_an_empty_user_is_an_error(run, mesh) -> None:
    before = records(mesh)
    assert "belongs to ben@lab2" in run("cancel", OTHER, "--mine").stderr
    assert "has no user" in run("cancel", OLD, "--mine").stderr
    assert run("stop", "bob", "--mine").exit_code == 4
    assert run("cancel", "simple", "--user", "").exit_code == 2
    assert records(mesh) == before


@pytest.mark.parametrize(
    "command",
    ["cancel 22 @last", "stop simple", "pause 33", "resume 33", "workflow stop", "stop alice", "worker stop", "down"],
)
def test_a_terminal_asks_and_the_default_changes_nothing(run, mesh, monkeypatch, command) -> None:
    as_terminal(monkeypatch, 100)
    before, result = records(mesh), run(*command.split(), input="\n")
    assert "1 run belongs to ben@lab2: 33333333 (simple)" in result.stderr
    assert (result.exit_code, records(mesh), mesh.alice.member.is_draining) == (1, before, False)


@pytest.mark.parametrize("words", [[OWN], [OLD], [OTHER, "--yes"]])
def test_own_runs_and_old_runs_and_yes_need_no_question(run, mesh, monkeypatch, words) -> None:
    as_terminal(monkeypatch, 100)
    assert run("cancel", *words).stderr == ""
    assert records(mesh)[words[0]].stopped_by == "ann@lab1"


def test_gc_asks_and_counts_only_the_selected_runs(run, mesh, monkeypatch) -> None:
    as_terminal(monkeypatch, 100)
    mesh.store.perform([UpdateRun(each, 1, State.COMPLETED) for each in records(mesh)])
    assert "ben@lab2" in run("gc", "--keep=0", input="n\n").stderr
    assert "removed 0 runs" in run("gc", "--keep=1", "--mine").stdout
    run("gc", "--keep=0", "--mine")
    assert {*records(mesh)} == {OLD, OTHER}
    run("gc", "--keep=0", input="y\n")
    assert not records(mesh)


def test_a_schedule_belongs_to_the_user_who_has_added_it(run, monkeypatch) -> None:
    with acting_as("ben@lab2"):
        run("schedule", "add", "0 6 * * *", "simple", "-z", "UTC")
    as_terminal(monkeypatch, 200)
    assert run("schedule", "remove", "simple", "--mine").exit_code == 4
    assert "belongs to ben@lab2" in run("schedule", "remove", "simple", input="n\n").stderr
    assert "ben@lab2" in run("schedule", "list").stdout
    assert run("schedule", "remove", "simple", "--yes").exit_code == 0
