"""`stop`, `cancel`, and Lightflow's spellings."""

from dataclasses import replace

import pytest

from meshflow.ids import RunId
from meshflow.protocol.records import RunRecord, State, Stop
from meshflow.protocol.requests import LoadRun, UpdateRun
from tests.cli.conftest import Run, document
from tests.client.fake_mesh import FakeMesh
from tests.client.run_stories import RECORD, RUN, creation, whole_run

OTHER = replace(RECORD, run=RunId("1" * 24), created_at=50.0)


def asked(mesh: FakeMesh, run: RunId = RUN) -> Stop:
    record = mesh.store.perform([LoadRun(run)])[0]
    assert isinstance(record, RunRecord)
    return record.stop


@pytest.fixture(autouse=True)
def _stored(mesh: FakeMesh) -> None:
    mesh.store.perform([creation(), creation(OTHER)])


def test_stop_requests_stop_of_named_run_only(run: Run, mesh: FakeMesh) -> None:
    result = run("stop", RUN[:4], "--reason", "enough")
    assert result.stdout == f"{RUN}  simple  is asked to end\n"
    assert (asked(mesh), asked(mesh, OTHER.run)) == (Stop.STOP, Stop.NONE)


def test_cancel_by_workflow_name_cancels_all_its_open_runs(run: Run, mesh: FakeMesh) -> None:
    content = document(run("cancel", "simple", "-o", "json"))
    assert [(each["target"], each["accepted"]) for each in content["items"]] == [("run", True), ("run", True)]
    assert (asked(mesh), asked(mesh, OTHER.run)) == (Stop.CANCEL, Stop.CANCEL)


def test_stop_of_finished_run_reports_it_has_already_ended(run: Run, mesh: FakeMesh) -> None:
    mesh.store.perform([UpdateRun(RUN, 1, State.COMPLETED)])
    assert run("stop", RUN).stdout == f"{RUN}  simple  has ended already\n"


def test_stop_drains_a_node_and_cancel_does_not(run: Run, mesh: FakeMesh) -> None:
    assert "bob  finishes its tasks and leaves" in run("stop", "bob").stdout
    assert mesh.bob.member.is_draining
    assert run("cancel", "alice").exit_code == 4
    assert not mesh.alice.member.is_draining


def test_stop_prefers_node_name_over_run_id_prefix(run: Run, mesh: FakeMesh) -> None:
    run_of_bob = replace(OTHER, run=RunId("bob" + "1" * 21))
    mesh.store.perform([creation(run_of_bob)])
    assert "bob  finishes its tasks and leaves" in run("stop", "bob").stdout
    assert asked(mesh, run_of_bob.run) is Stop.NONE


def test_stop_of_unknown_name_exits_not_found_with_suggestion(run: Run) -> None:
    result = run("stop", "alcie")
    assert result.exit_code == 4
    assert "did you mean 'alice'?" in result.stderr


def test_stop_without_target_is_usage_error(run: Run) -> None:
    assert run("stop").exit_code == 2


# --- Lightflow's spellings ---


def test_workflow_start_is_alias_of_submit(run: Run, mesh: FakeMesh) -> None:
    result = run("workflow", "start", "simple", "-q", "main", "-k")
    assert result.exit_code == 0
    assert len(result.stdout.strip()) == 24
    assert run("workflow", "start", "nope").exit_code == 4


def test_workflow_list_is_alias_of_workflows(run: Run) -> None:
    assert run("workflow", "list").stdout == run("workflows").stdout


def test_workflow_stop_without_names_stops_all(run: Run, mesh: FakeMesh) -> None:
    assert run("workflow", "stop").stdout.count("is asked to end") == 2
    assert (asked(mesh), asked(mesh, OTHER.run)) == (Stop.STOP, Stop.STOP)


def test_workflow_status_shows_open_runs_in_lightflows_columns(run: Run, mesh: FakeMesh) -> None:
    mesh.store.perform([UpdateRun(OTHER.run, 1, State.COMPLETED)])
    lines = run("workflow", "status", "-d").stdout.splitlines()
    assert lines[0].split() == ["Status", "Name", "Start", "Time", "ID", "Job", "Arguments"]
    assert lines[1] == "-" * 138
    assert lines[2].split()[:2] == ["Queued", "simple"]
    assert lines[2].count(RUN) == 2
    assert len(lines) == 3


def test_worker_status_shows_workers(run: Run, mesh: FakeMesh) -> None:
    mesh.alice.owned = (RUN,)
    text = run("worker", "status", "-d").stdout
    assert "Worker: alice\n> pid: 4001\n> queues: workflow, dag\n> concurrency: 2" in text
    assert "> broker: tcp://192.0.2.1:1/default" in text
    assert f"> jobs: [1]\n  simple (workflow) [{RUN}] {RUN} on 4001" in text
    assert "> jobs: [No tasks]" in text
    assert "alice" not in run("worker", "status", "-f", "task").stdout
    assert run("worker", "status", "-f", "gpu").stdout == "No workers are running at the moment.\n"


def test_worker_stop_drains_named_or_all_nodes(run: Run, mesh: FakeMesh) -> None:
    assert run("worker", "stop", "bob").exit_code == 0
    assert (mesh.alice.member.is_draining, mesh.bob.member.is_draining) == (False, True)
    assert run("worker", "stop").exit_code == 0
    assert mesh.alice.member.is_draining


def test_worker_start_starts_node_and_ignores_celery_options(run: Run, monkeypatch: pytest.MonkeyPatch) -> None:
    from meshflow.node.serve import NodeOptions

    served: list[NodeOptions] = []

    def serve(options: NodeOptions) -> int:
        served.append(options)
        return 0

    monkeypatch.setattr("meshflow.node.serve.serve", serve)
    monkeypatch.setattr("meshflow.logger.install", lambda *_: None)
    result = run("worker", "start", "-q", "a,b", "-n", "mine", "-c", "3", "--autoscale=1")
    assert result.exit_code == 0, result.output
    assert (served[0].queues, served[0].name, served[0].slots) == (("a", "b"), "mine", 3)
    assert "--autoscale=1 has no effect" in result.stderr


def test_monitor_prints_events_until_interrupted(run: Run, mesh: FakeMesh) -> None:
    def begin() -> None:
        mesh.store.perform(whole_run()[1:])

    def interrupt() -> None:
        raise KeyboardInterrupt

    mesh.story.extend([begin, lambda: mesh.clock.sleep(2.0), interrupt])
    result = run("monitor", "-d")
    lines = result.stdout.splitlines()
    assert lines[0].split() == ["Status", "Type", "Name", "Duration", "(sec)", "Queue", "Workflow", "ID", "Worker"]
    assert lines[1] == "-" * 136
    assert any(line.split()[:3] == ["succeeded", "task", "put"] and "0.500" in line for line in lines)
    assert result.exit_code == 130
