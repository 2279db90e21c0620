"""Submitting, watching and ending runs through the Python interface."""

from collections.abc import Callable, Sequence
from dataclasses import replace
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import pytest

from meshflow import task, workflow
from meshflow.client.client import Client
from meshflow.client.resolver import find_workflows, queues_of
from meshflow.config.config import Config
from meshflow.errors import PickleFailed, UsageError, WorkflowArgumentError, WorkflowNotFound
from meshflow.ids import RunId, dag_run_id, flow_run_id
from meshflow.models.workflow import Workflow
from meshflow.packing.calls import dump_function
from meshflow.packing.submission import pack
from meshflow.protocol.client_messages import Watch, Watched
from meshflow.protocol.messages import RunOpen
from meshflow.protocol.records import Batch, RunRecord, State, Stop
from meshflow.protocol.requests import (
    Append,
    GetBlob,
    GetField,
    LoadRun,
    ReadOutput,
    Refused,
    RemoveRun,
    Request,
    UpdateRun,
)
from meshflow.session.calls.calls import CallOptions
from meshflow.session.runs.creation import creation_requests
from meshflow.store.memory import MemoryStore
from meshflow.store.remote import TooLargeForMesh
from meshflow.views.references import NotFound, WaitTimeout
from tests.client.fake_mesh import FakeMesh
from tests.client.run_stories import RECORD, RUN, dag_log, printed, whole_run, workflow_log
from tests.client.run_stories import creation as stored

SCRIPT = '''"""A test workflow."""
from meshflow.models import Dag, Option, Parameters
from meshflow.tasks import PythonTask

parameters = Parameters([Option("count", default=1, type=int)])
first = PythonTask(name="first", queue="special")
dag = Dag("main", schema={first: None})
'''


@pytest.fixture
def script(tmp_path: Path) -> Path:
    path = tmp_path / "counting.py"
    path.write_text(SCRIPT)
    return path


class RefusingStore:
    """Says no to everything."""

    def perform(self, requests: Sequence[Request]) -> list[object]:
        return [Refused("a key is too long") for _ in requests]

    def close(self) -> None:
        pass


def ask(mesh: FakeMesh, request: Request) -> object:
    return mesh.store.perform([request])[0]


# --- submitting ---


def test_a_submitted_run_is_stored_whole_before_submit_returns(mesh: FakeMesh, client: Client, script: Path) -> None:
    run = client.submit(script, {"count": "3"}, queue="main", keep_data=True)
    record = ask(mesh, LoadRun(run.id))
    assert isinstance(record, RunRecord)
    assert (record.name, record.queue, record.state, record.arguments) == (
        "counting",
        "main",
        State.QUEUED,
        {"count": 3},
    )
    assert ask(mesh, GetField(run.id, "data", "count")) == (True, 3)
    assert ask(mesh, GetField(run.id, "meta", "name")) == (True, "counting")
    assert isinstance(ask(mesh, GetBlob(run.id, "workflow")), bytes)
    assert isinstance(ask(mesh, GetBlob(run.id, "dag/main")), bytes)
    assert len(run.id) == 24


def test_submit_notifies_node_of_new_run(mesh: FakeMesh, client: Client) -> None:
    run = client.submit("simple")
    assert mesh.alice.heard[-1] == RunOpen(run.id)


def test_invalid_workflow_raises_before_anything_is_stored(mesh: FakeMesh, client: Client, script: Path) -> None:
    with pytest.raises(WorkflowNotFound, match="did you mean 'simple'"):
        client.submit("simpel")
    with pytest.raises(WorkflowArgumentError, match="'count'"):
        client.submit(script, {"count": "many"})
    assert client.runs() == []


def test_a_loaded_workflow_can_be_submitted(client: Client, script: Path) -> None:
    workflow = Workflow(queue="own")
    workflow.load(str(script))
    assert client.submit(workflow, {"count": 2}).record.queue == "own"


def test_a_run_can_be_submitted_to_start_later(mesh: FakeMesh, client: Client, script: Path) -> None:
    at = datetime(2100, 12, 24, 17, tzinfo=UTC)
    assert client.submit(script, at=at).record.start_at == at.timestamp()
    with pytest.raises(UsageError, match="has passed"):
        client.submit(script, at=at.replace(year=2000))
    assert len(client.runs()) == 1


@pytest.mark.slow
def test_a_decorated_workflow_can_be_submitted(mesh: FakeMesh, client: Client) -> None:
    @workflow
    def counting(count: int) -> None:
        for number in range(count):
            task(abs_of)(number)

    record = client.submit(counting, {"count": "2"}, queue="own", keep_data=True).record
    assert (record.name, record.queue, record.arguments) == ("counting", "own", {"count": 2})
    with pytest.raises(WorkflowArgumentError, match="'count'"):
        client.submit(counting)


def abs_of(number: int) -> int:
    return abs(number)


def test_large_payloads_are_stored_separately_before_run_is_created(
    script: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    workflow = Workflow()
    workflow.load(str(script))
    submission = pack(workflow)
    monkeypatch.setattr("meshflow.session.runs.creation._MAX_INLINE_BYTES", 10)
    _, requests = creation_requests(submission, RUN, 1.0)
    assert [type(request).__name__ for request in requests] == ["PutBlob", "CreateRun"]


def test_queues_of_lists_all_queues_of_workflow(script: Path) -> None:
    workflow = Workflow(queue="main")
    workflow.load(str(script))
    assert queues_of(pack(workflow)) == ("main", "dag", "special")


def test_examples_are_found_from_any_directory(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    found, problems = find_workflows(Config())
    assert "simple" in [workflow.name for workflow, _ in found]
    assert problems == []


def test_listing_workflows_runs_no_script_that_mentions_no_dag(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, script: Path
) -> None:
    monkeypatch.chdir(tmp_path)
    (tmp_path / "manage.py").write_text("raise SystemExit('must not run')")
    (tmp_path / "other.py").write_text("@workflow\ndef of_another_library(): pass")
    (tmp_path / "decorated_too.py").write_text("from meshflow import workflow\n@workflow\ndef nothing(): pass")
    (tmp_path / "broken.py").write_text("from meshflow.models import Dag\noops")
    found, problems = find_workflows(Config())
    assert [workflow.name for workflow, path in found if path.parent == tmp_path] == ["counting", "decorated_too"]
    assert [str(problem).count("broken.py, line 2") for problem in problems] == [1]


# --- finding runs ---


def test_runs_are_listed_newest_first_and_found_by_reference(mesh: FakeMesh, client: Client) -> None:
    mesh.store.perform([stored()])
    assert [record.run for record in client.runs()] == [RUN]
    assert client.run("@last").id == client.run(RUN[:4]).id == client.run("simple").id == client.run(RUN).id == RUN
    with pytest.raises(NotFound):
        client.run("0" * 24)


# --- watching ---


def told_live(mesh: FakeMesh, *, is_pushed: bool) -> None:
    """Have the run happen while the client waits, with or without pushes."""
    begin, end = workflow_log()

    def happen(batch: Batch) -> Callable[[], None]:
        def step() -> None:
            mesh.store.perform([Append(batch)])
            if is_pushed:
                mesh.push(Watched(batch))

        return step

    def print_() -> None:
        mesh.store.perform([printed("print", "The value is: 5\n")])
        if is_pushed:
            mesh.push(Watched(None, (printed("print", "The value is: 5\n"),)))

    mesh.story.extend([happen(begin), *map(happen, dag_log()), print_, happen(end)])


@pytest.mark.parametrize("is_pushed", [True, False])
def test_wait_returns_final_state(mesh: FakeMesh, client: Client, is_pushed: bool) -> None:
    mesh.store.perform([stored()])
    told_live(mesh, is_pushed=is_pushed)
    run = client.run(RUN)
    assert run.wait() is State.COMPLETED
    assert (run.state, run.record.done, run.record.total) == (State.COMPLETED, 2, 2)


def test_wait_subscribes_only_to_workflow_run_log(mesh: FakeMesh, client: Client) -> None:
    mesh.store.perform([stored()])
    told_live(mesh, is_pushed=True)
    run = client.run(RUN)
    run.wait()
    assert [message for message in mesh.alice.heard if isinstance(message, Watch)] == [Watch(RUN, 30.0, False)]
    assert (run.record.started_at, run.record.ended_at) == (101.0, 106.0)


def test_wait_for_removed_run_raises_not_found(mesh: FakeMesh, client: Client) -> None:
    mesh.store.perform([stored()])
    run = client.run(RUN)
    mesh.store.perform([UpdateRun(RUN, 9, State.COMPLETED), RemoveRun(RUN)])
    with pytest.raises(NotFound, match="removed"):
        run.wait()


def test_wait_raises_wait_timeout_after_given_time(mesh: FakeMesh, client: Client) -> None:
    mesh.store.perform([stored()])
    with pytest.raises(WaitTimeout, match="did not end within 3 s"):
        client.run(RUN).wait(3.0)


def test_wait_with_zero_timeout_returns_state_of_finished_run(mesh: FakeMesh, client: Client) -> None:
    mesh.store.perform(whole_run())
    assert client.run(RUN).wait(0.0) is State.COMPLETED


def test_watch_resubscribes_at_next_node_after_connection_loss(mesh: FakeMesh, client: Client) -> None:
    from meshflow.network.problems import ConnectionLost

    mesh.store.perform([stored()])

    def die() -> None:
        mesh.alice.problem = ConnectionLost(mesh.alice.member.address)

    mesh.story.append(die)
    told_live(mesh, is_pushed=True)
    assert client.run(RUN).wait() is State.COMPLETED
    assert any(isinstance(message, Watch) for message in mesh.bob.heard)


def test_follow_resumes_after_all_nodes_die_and_one_restarts(mesh: FakeMesh, client: Client) -> None:
    """Every node dies, and one is started again."""
    mesh.store.perform([stored()])
    following = client.run(RUN).follow()
    mesh.alice.is_silent = mesh.bob.is_silent = True
    while not following.problem:
        following.step(0.5)
    assert "no mesh found" in following.problem or "any more" in following.problem
    mesh.bob.is_silent = False
    mesh.store.perform(whole_run()[1:])
    for _ in range(20):
        following.step(0.5)
    assert following.is_done
    assert following.problem == ""


def test_events_of_finished_run_are_chronological(mesh: FakeMesh, client: Client) -> None:
    mesh.store.perform(whole_run())
    events = list(client.run(RUN).events(follow=False))
    assert [event.word for event in events][:4] == ["queued", "started", "queued", "started"]
    assert events[-1].name == "simple"


def test_logs_can_be_filtered_by_task(mesh: FakeMesh, client: Client) -> None:
    mesh.store.perform([*whole_run(), printed("put", "hello")])
    assert [line.text for line in client.run(RUN).logs()] == ["The value is: 5", "hello"]
    assert [line.text for line in client.run(RUN).logs(task="put")] == ["hello"]
    assert [line.text for line in client.run(RUN).logs(follow=True, task="print")] == ["The value is: 5"]


def test_following_flow_of_flows_does_not_wait_for_orphaned_flow(mesh: FakeMesh, client: Client) -> None:
    """As the process was killed that waited for it."""
    flow = flow_run_id(RUN, "print")
    mesh.store.perform([stored(replace(RECORD, has_parts=True)), *whole_run()[1:]])
    mesh.store.perform([stored(replace(RECORD, run=flow, part_of=RUN))])
    mesh.store.perform([replace(printed("put", "frame 1\n"), run=dag_run_id(flow, "main_dag:1"))])
    assert [line.text for line in client.run(RUN).logs(follow=True)] == ["The value is: 5", "frame 1"]


class SmallMessages(MemoryStore):
    """A store that is reached through messages in which only the output of one task fits."""

    def perform(self, requests: Sequence[Request]) -> list[object]:
        for request in requests:
            if isinstance(request, ReadOutput) and request.task is None:
                raise TooLargeForMesh(request, "too large")
        return super().perform(requests)


def test_output_that_is_too_large_for_a_message_is_read_task_by_task(mesh: FakeMesh, client: Client) -> None:
    mesh.store = SmallMessages()
    mesh.store.perform([*whole_run(), printed("put", "hello\n")])
    assert [line.text for line in client.run(RUN).logs()] == ["hello", "The value is: 5"]
    assert list(client.run(RUN).logs(attempt=2)) == []
    assert list(client.run(RUN).logs(follow=True)) == []
    assert client.run(RUN).wait() is State.COMPLETED


def test_state_is_final_after_following_even_if_record_lags(mesh: FakeMesh, client: Client) -> None:
    mesh.store.perform(whole_run())
    run = client.run(RUN)
    assert client.load(RUN).state is State.QUEUED
    list(run.logs(follow=True))
    assert run.state is State.COMPLETED


def test_the_view_has_dags_tasks_and_nodes(mesh: FakeMesh, client: Client) -> None:
    mesh.store.perform(whole_run())
    view = client.run(RUN).view()
    assert [(task.name, task.state, task.node) for task in view.tasks] == [
        ("put", State.COMPLETED, "bob"),
        ("print", State.COMPLETED, "bob"),
    ]
    assert view.owner == "alice"


def test_events_of_all_runs_skip_past_events(mesh: FakeMesh, client: Client) -> None:
    """What happened before is not told; a run that begins later is, from its beginning."""
    old = RunId("0" * 24)
    mesh.store.perform([stored(RunRecord(old, "old", "old", "workflow", created_at=1.0))])
    events = client.events()

    def begin() -> None:
        mesh.store.perform(whole_run())

    mesh.story.append(begin)
    first = next(events)
    assert (first.word, first.name) == ("queued", "simple")


# --- ending ---


def test_stop_is_written_to_store_and_node_is_notified(mesh: FakeMesh, client: Client) -> None:
    mesh.store.perform([stored()])
    assert client.run(RUN).stop("enough")
    record = client.load(RUN)
    assert (record.stop, record.stop_reason) == (Stop.STOP, "enough")
    assert RunOpen(RUN) in mesh.alice.heard
    assert client.run(RUN).cancel()
    assert client.load(RUN).stop is Stop.CANCEL


def test_a_run_that_has_ended_cannot_be_stopped(mesh: FakeMesh, client: Client) -> None:
    mesh.store.perform([stored(), UpdateRun(RUN, 1, State.COMPLETED)])
    assert not client.run(RUN).stop()


def test_a_node_is_drained_by_its_name(mesh: FakeMesh, client: Client) -> None:
    assert client.stop_node("bob")
    assert mesh.bob.member.is_draining


def test_rejected_submission_raises_with_reason(mesh: FakeMesh, client: Client, script: Path) -> None:
    mesh.store = RefusingStore()
    with pytest.raises(UsageError, match="'counting' cannot be submitted: a key is too long"):
        client.submit(script)


def test_the_document_of_a_run_can_be_read(mesh: FakeMesh, client: Client, script: Path) -> None:
    assert client.submit(script, {"count": 4}).store.get("count") == 4
    assert RECORD.run == RUN


@pytest.mark.parametrize("options", [{"queue": 5}, {"queue": ""}, {"priority": "high"}, {"timeout_s": 0}])
def test_invalid_call_options_are_rejected(options: dict[str, Any]) -> None:
    with pytest.raises(UsageError, match=r"^the call: (queue|priority|timeout) is .*, but must be "):
        CallOptions().changed(options)


def test_pickling_function_that_captures_client_raises_with_hint(client: Client) -> None:
    def nested() -> object:
        return client.runs()

    with pytest.raises(PickleFailed, match=r"nested uses 'client': TypeError: a client .* create one there: meshflow"):
        dump_function(nested)
