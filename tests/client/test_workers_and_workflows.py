"""Lightflow's functions `meshflow.workers.*` and `meshflow.workflows.*`, and its event classes."""

import os
from dataclasses import replace
from datetime import UTC, datetime
from pathlib import Path
from types import SimpleNamespace

import pytest

from meshflow import workers, workflows
from meshflow.client.client import Client
from meshflow.config.config import Config
from meshflow.errors import (
    EventTypeUnknown,
    JobEventTypeUnsupported,
    StoreUnavailable,
    WorkerEventTypeUnsupported,
    WorkflowDefinitionError,
)
from meshflow.ids import NodeId
from meshflow.models.exceptions import JobStatInvalid
from meshflow.network.folder import runtime_folder
from meshflow.protocol.attempts import Attempt
from meshflow.protocol.records import RunRecord, State
from meshflow.protocol.requests import CreateRun, UpdateRun
from meshflow.queue import JobEventName, JobStatus, JobType
from meshflow.queue.event import create_event_model, event_stream
from meshflow.queue.models import BrokerStats, JobStats, JobStoppedEvent, JobSucceededEvent, QueueStats, WorkerStats
from meshflow.session.connection.mesh import Mesh, NoMesh
from meshflow.views.references import NotFound
from tests.client.fake_mesh import FakeMesh
from tests.client.run_stories import DAG, RECORD, RUN, whole_run
from tests.client.run_stories import creation as stored


@pytest.fixture
def config(mesh: FakeMesh, monkeypatch: pytest.MonkeyPatch) -> Config:
    """A configuration whose mesh is the fake one."""

    def open_fake(*_: object) -> Mesh:
        return mesh.connect()

    monkeypatch.setattr("meshflow.session.connection.connect.open_mesh", open_fake)
    return Config()


def test_workers_are_listed_in_lightflows_form(config: Config) -> None:
    alice, bob = workers.list_workers(config)
    assert alice.to_dict() == {
        "name": "alice",
        "broker": {"hostname": "192.0.2.1", "port": 1, "transport": "tcp", "virtual_host": "default"},
        "pid": 4001,
        "process_pids": [11, 12],
        "concurrency": 2,
        "job_count": 7,
        "queues": [
            {"name": "workflow", "routing_key": "workflow"},
            {"name": "dag", "routing_key": "dag"},
        ],
    }
    assert bob.name == "bob"
    assert [worker.name for worker in workers.list_workers(config, filter_by_queues=["gpu", "task"])] == ["bob"]
    assert workers.list_workers(config, filter_by_queues="gpu") == []


def test_named_workers_are_drained(config: Config, mesh: FakeMesh) -> None:
    workers.stop_worker(config, worker_ids="bob")
    assert (mesh.alice.member.is_draining, mesh.bob.member.is_draining) == (False, True)
    with pytest.raises(NotFound, match="carol"):
        workers.stop_worker(config, worker_ids=["carol", "alice"])
    assert mesh.alice.member.is_draining


def test_without_names_all_workers_are_drained(config: Config, mesh: FakeMesh) -> None:
    workers.stop_worker(config)
    assert mesh.alice.member.is_draining
    assert mesh.bob.member.is_draining


def test_node_options_default_to_config_unless_overridden() -> None:
    config = Config()
    config.load_from_dict({"node": {"queues": ["gpu"], "slots": 3}, "mesh": {"preset": "wan"}})
    options = workers.node_options(config, queues=(), slots=None, name="mine")
    assert (options.queues, options.slots, options.name, options.preset) == (("gpu",), 3, "mine", "wan")
    assert workers.node_options(config, queues=("a",), slots=1).queues == ("a",)


def test_celery_arguments_are_ignored_with_a_warning(config: Config, monkeypatch: pytest.MonkeyPatch) -> None:
    served: list[object] = []

    def serve(options: object) -> int:
        served.append(options)
        return 0

    monkeypatch.setattr("meshflow.node.serve.serve", serve)
    with pytest.warns(UserWarning, match="celery_args has no effect"):
        workers.start_worker(["task"], config, celery_args=["-c", "4"])
    assert len(served) == 1


def test_worker_name_expands_hostname_placeholders(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("socket.gethostname", lambda: "b1.lab.org")
    assert workers.full_name("w%i@%h") == "w0@b1.lab.org"
    assert workers.full_name("%n-%d-100%%-%x%I") == "b1-lab.org-100%-%x"


def test_unreachable_mongodb_error_suggests_removing_store_section(monkeypatch: pytest.MonkeyPatch) -> None:
    def serve(options: object) -> int:
        raise StoreUnavailable("mongodb://localhost cannot be reached")

    monkeypatch.setattr("meshflow.node.serve.serve", serve)
    config = Config()
    config.load_from_dict({"store": {"host": "localhost"}})
    with pytest.raises(StoreUnavailable) as caught:
        workers.start_worker(["task"], config)
    assert "leave out the section 'store'" in caught.value.hint


@pytest.mark.slow
def test_without_nodes_the_functions_answer_from_the_store(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    for folder in ("STATE", "RUNTIME"):
        monkeypatch.setenv(f"MESHFLOW_{folder}_DIR", str(tmp_path / folder))
    config = Config()
    assert (workers.list_workers(config), workflows.list_jobs(config)) == ([], [])
    assert (workers.stop_worker(config, worker_ids="gone"), workflows.stop_workflow(config)) == (None, ([], []))
    run = workflows.start_workflow("simple", config)
    assert [job.id for job in workflows.list_jobs(config, status=2)] == [run]
    assert [job.id for job in workflows.stop_workflow(config)[0]] == [run]
    config.load_from_dict({"mesh": {"timeout_s": 0.1}})
    here = runtime_folder("default", os.environ)
    here.register(NodeId("a" * 16), "slow", "tcp://127.0.0.1:1", 0.0)
    with pytest.raises(NoMesh):
        workers.list_workers(config)
    here.unregister(NodeId("a" * 16))
    config.load_from_dict({"mesh": {"connect": "127.0.0.1:1", "timeout_s": 0.1}})
    with pytest.raises(NoMesh):
        workers.list_workers(config)


def test_a_workflow_is_started_and_stopped_by_name_or_id(config: Config, mesh: FakeMesh, tmp_path: Path) -> None:
    first = workflows.start_workflow("simple", config, queue="main")
    second = workflows.start_workflow("bash", config)
    stopped, failed = workflows.stop_workflow(config, names="simple")
    assert [(job.id, job.name, job.type, job.queue) for job in stopped] == [(first, "simple", "workflow", "main")]
    assert failed == []
    stopped, _ = workflows.stop_workflow(config)
    assert {job.id for job in stopped} == {first, second}
    assert workflows.stop_workflow(config, names=["nobody"]) == ([], [])


def test_empty_workflow_path_lists_no_workflows() -> None:
    config = Config()
    config.load_from_dict({"workflows": []})
    assert workflows.list_workflows(config) == []


def test_workflows_are_listed_by_name(config: Config, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    assert "simple" in [workflow.name for workflow in workflows.list_workflows(config)]
    (tmp_path / "ring.py").write_text(
        "from meshflow.models import Dag\nfrom meshflow.tasks import PythonTask\n"
        "a, b = PythonTask('a'), PythonTask('b')\nd = Dag('d')\nd.define({a: b, b: a})\n"
    )
    with pytest.raises(WorkflowDefinitionError, match="cycle"):
        workflows.list_workflows(config)


def test_running_jobs_are_listed_with_their_worker(config: Config, mesh: FakeMesh) -> None:
    dag = RunRecord(DAG, "main_dag:1", "simple", "dag", parent=RUN, state=State.RUNNING)
    running = replace(RECORD, state=State.RUNNING, started_at=100.0, arguments={"x": 1})
    mesh.store.perform([stored(running), CreateRun(dag, {})])
    mesh.alice.owned = (RUN, DAG)
    mesh.bob.running = ((Attempt(DAG, 0, 1, 1), "put", 0.5),)
    jobs = workflows.list_jobs(config)
    assert [(job.type, job.name, job.worker_name) for job in jobs] == [
        ("workflow", "simple", "alice"),
        ("dag", "main_dag:1", "alice"),
        ("task", "put", "bob"),
    ]
    assert [job.queue for job in jobs] == ["workflow", "dag", "task"]
    assert jobs[0].start_time == datetime.fromtimestamp(100.0, UTC)
    assert (jobs[0].arguments, jobs[1].arguments) == ({"x": 1}, {})
    assert {job.workflow_id for job in jobs} == {RUN}
    assert [job.name for job in workflows.list_jobs(config, filter_by_type=[JobType.Task])] == ["put"]
    assert [job.name for job in workflows.list_jobs(config, filter_by_type=JobType.Dag)] == ["main_dag:1"]
    assert [job.name for job in workflows.list_jobs(config, filter_by_worker="bob")] == ["put"]
    assert workflows.list_jobs(config, status=JobStatus.Registered) == workflows.list_jobs(config, status=7) == []


def test_runs_that_wait_to_be_claimed_are_reserved(config: Config, mesh: FakeMesh) -> None:
    mesh.store.perform([stored()])
    [job] = workflows.list_jobs(config, status=JobStatus.Reserved)
    assert (job.id, job.acknowledged, job.worker_name) == (RUN, False, "")
    mesh.store.perform([UpdateRun(RUN, 1, State.RUNNING)])
    assert workflows.list_jobs(config, status=JobStatus.Reserved) == []


def happen(mesh: FakeMesh) -> None:
    """A whole run, at once."""
    mesh.store.perform(whole_run())


def test_events_streams_new_events_of_all_runs(config: Config, mesh: FakeMesh) -> None:
    mesh.story.append(lambda: happen(mesh))
    assert next(workflows.events(config)).event == JobEventName.Queued


def test_event_stream_filters_by_prefix(client: Client, mesh: FakeMesh) -> None:
    mesh.story.append(lambda: happen(mesh))
    event = next(event_stream(client, filter_by_prefix="task-lightflow-succ"))
    assert (event["type"], event["name"]) == ("task-lightflow-succeeded", "put")


def test_job_stats_accept_lightflow_constructor_arguments() -> None:
    documented = {
        "name": "simple",
        "job_id": "j",
        "job_type": "workflow",
        "queue": "q",
        "workflow_id": "w",
        "start_time": None,
        "arguments": {"x": 1},
        "acknowledged": True,
        "func_name": "f",
        "hostname": "h",
        "worker_name": "n",
        "worker_pid": 7,
        "routing_key": "q",
    }
    job = JobStats(*documented.values())
    assert job == JobStats(**documented)
    assert (job.id, job.type, job.workflow_id, job.queue) == ("j", "workflow", "w", "q")
    assert replace(job, id="k", type="dag") == JobStats(**{**documented, "job_id": "k", "job_type": "dag"})
    with pytest.raises(TypeError, match="no 'job'"):
        JobStats("simple", job="j")


def test_stats_are_parsed_from_celery_dicts() -> None:
    broker = {"hostname": "h", "port": 6379, "transport": "redis", "virtual_host": "0", "more": 1}
    pool = {"processes": [2, 3], "max-concurrency": 2, "writes": {"total": 5}}
    queue = QueueStats.from_celery({"name": "task", "routing_key": "task", "alias": None})
    worker = WorkerStats.from_celery("w", {"broker": broker, "pid": 1, "pool": pool}, [queue])
    assert worker == WorkerStats(
        "w", BrokerStats("h", 6379, "redis", "0"), 1, [2, 3], 2, 5, [QueueStats("task", "task")]
    )
    told = {"id": "j", "acknowledged": True, "type": "f", "hostname": "h", "worker_pid": 4}
    found = SimpleNamespace(info={"name": "simple", "type": "workflow", "workflow_id": "w", "queue": "q"})
    app = SimpleNamespace(AsyncResult=lambda _: found)
    job = JobStats.from_celery("w", {**told, "delivery_info": {"routing_key": "q"}}, app)
    assert (job.name, job.id, job.type, job.workflow_id, job.func_name) == ("simple", "j", "workflow", "w", "f")
    with pytest.raises(JobStatInvalid, match="'id'"):
        JobStats.from_celery("w", {}, app)


def test_event_dicts_convert_to_event_classes() -> None:
    plain: dict[str, object] = {
        "type": "task-lightflow-succeeded",
        "uuid": "u",
        "job_type": "task",
        "queue": "q",
        "hostname": "h",
        "pid": 7,
        "name": "n",
        "workflow_id": "w",
        "time": "2019-01-07T12:00:00",
        "duration": 1.5,
    }
    event = create_event_model(plain)
    assert isinstance(event, JobSucceededEvent)
    assert event.event_time == datetime(2019, 1, 7, 12, tzinfo=UTC)
    assert create_event_model(event.to_event()) == event
    assert isinstance(create_event_model({**plain, "type": "task-lightflow-stopped"}), JobStoppedEvent)


@pytest.mark.parametrize(
    ("kind", "error"),
    [
        ("task-lightflow-flew", JobEventTypeUnsupported),
        ("worker-online", WorkerEventTypeUnsupported),
        ("moon", EventTypeUnknown),
    ],
)
def test_unknown_event_type_is_rejected(kind: str, error: type[Exception]) -> None:
    with pytest.raises(error, match=kind):
        create_event_model({"type": kind})
