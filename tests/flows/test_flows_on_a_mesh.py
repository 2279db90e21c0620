"""Flows of flows on a mesh of one node. The numbers are those of the acceptance list, 3.3 of the specification."""

from collections.abc import Iterator
from datetime import UTC, datetime
from pathlib import Path

import pytest

import meshflow
from meshflow.client.client import Client
from meshflow.config.config import Config
from meshflow.errors import NotRetryable
from meshflow.flows import Flow, FlowConfig, FlowRunConfig, ParameterNotInFlowError
from meshflow.flows.flow_results import all_values
from meshflow.flows.flow_task import submit_part
from meshflow.ids import RunId, flow_run_id
from meshflow.protocol.records import RunRecord, State, Stop
from meshflow.protocol.requests import LoadRun
from meshflow.session.connection.connect import open_mesh
from meshflow.system.users import acting_as, process_user
from meshflow.views.references import WaitTimeout
from tests.flows.conftest import Composer, mapped
from tests.flows.store_clients import mesh, mongo_url, mongod, store_client
from tests.patience import PATIENCE_S
from tests.system.conftest import MakeMesh, make_mesh
from tests.system.real_mesh import eventually, local_mesh

__all__ = ["make_mesh", "mesh", "mongo_url", "mongod", "store_client"]

pytestmark = pytest.mark.system


@pytest.fixture(scope="module")
def client() -> Iterator[Client]:
    """That of a mesh with a single slot: a flow that waits for another must not hold it."""
    with local_mesh(1) as client:
        yield client


CHAIN = (
    "acquire",
    mapped("reduce", "image", "acquire", "frame"),
    {
        "name": "check",
        "mapped_parameters": {
            "expected": {"parent_flow_name": "acquire", "parent_task_name": "nothing"},
            "found": {
                "parent_flow_name": "reduce",
                "parent_task_name": "keep",
                "attribute_index": ["image", "outputs", "mean", 0],
            },
        },
    },
)


def test_flows_accept_scheduled_start_time(client: Client, composed: Composer, config: Config) -> None:
    at = datetime(2100, 1, 1, tzinfo=UTC)
    later = FlowRunConfig(scheduled_start_time=at)
    with Client(config, mesh=client.mesh.clone()) as own:
        for flow in (composed("acquire"), Flow("acquire")):
            run = flow.run(client=own, run_config=later)
            assert run.record.start_at == at.timestamp()
            assert run.cancel()
            assert run.wait(PATIENCE_S) is State.CANCELLED


def test_07_09_15_values_are_passed_between_flows(client: Client, composed: Composer) -> None:
    """As they are, also None; or the part of them that is selected."""
    flows = composed(*CHAIN)
    values = flows.run_and_return({"acquire-count": 4}, client=client, timeout_s=PATIENCE_S)
    frame = {"outputs": {"mean": [40, 7]}}
    assert values == {
        "acquire": {"frame": frame, "nothing": None},
        "reduce": {"keep": {"image": frame, "scale": 3}},
        "check": {"judge": [None, 40]},
    }


FAILING = """
from meshflow import task, workflow

@task
def fail(path):
    if not open(path).read():
        raise ValueError("no beam")

@workflow
def failing(path: str):
    fail(path)
"""


def test_12_failed_flow_blocks_only_downstream_flows(
    client: Client, composed: Composer, config: Config, tmp_path: Path
) -> None:
    """And a retry runs it again with what follows it."""
    (tmp_path / "failing.py").write_text(FAILING)
    (tmp_path / "late.py").write_text((tmp_path / "acquire.py").read_text())
    (beam := tmp_path / "beam").touch()
    second = {"attribute_index": ["outputs", "mean", 1]}
    after = {**mapped("acquire", "count", "late", "frame", **second), "after": ["failing"]}
    flows = composed("failing", after, mapped("reduce", "image", "late", "frame"), "late")
    run = flows.run({"failing-path": str(beam)}, client=client)
    assert run.wait(PATIENCE_S) is State.FAILED
    assert "flow 'failing' ended failed" in run.reason
    assert "no beam" in run.reason
    ended = {task.name: task.state for task in run.view().tasks}
    assert ended["reduce"] is ended["late"] is State.COMPLETED
    assert ended["acquire"] is not State.COMPLETED
    assert isinstance(client.ask(LoadRun(flow_run_id(run.id, "late"))), RunRecord)
    assert client.ask(LoadRun(flow_run_id(run.id, "acquire"))) is None

    beam.write_text("on")
    retry = run.retry()
    assert retry.wait(PATIENCE_S) is State.COMPLETED
    assert retry.result("late") == run.result("late")
    frame = {"outputs": {"mean": [70, 7]}}  # of the 7 that a flow of the run before has handed on
    assert all_values(client.run(retry.result("acquire")), "acquire") == {"frame": frame, "nothing": None}


def test_flow_with_at_most_once_task_is_retried_only_on_request(
    client: Client, composed: Composer, tmp_path: Path
) -> None:
    (tmp_path / "failing.py").write_text(FAILING.replace("@task", "@task(at_most_once=True)"))
    (beam := tmp_path / "beam").touch()
    run = composed("failing").run({"failing-path": str(beam)}, client=client)
    assert run.wait(PATIENCE_S) is State.FAILED
    beam.write_text("on")
    with pytest.raises(NotRetryable, match="flow 'failing' would run again as a whole, and its task 'fail'"):
        run.retry()
    retry = run.retry(rerun_at_most_once=True)
    assert retry.wait(PATIENCE_S) is State.COMPLETED
    beam.write_text("off")
    assert f"failing (fail: {beam} has changed)" in str(retry.plan_retry(rerun_at_most_once=True))


SLOW = """
import time
from pathlib import Path
from meshflow import task, workflow

@task
def meet(folder, me, other):
    print("looks for", other)
    Path(folder, me).touch()
    while not Path(folder, other).exists():
        time.sleep(0.05)
    return me

@workflow
def NAME(folder: str, other: str):
    meet(folder, "NAME", other)
"""


@pytest.fixture
def waiting(tmp_path: Path, config: Config) -> Path:
    """The folder in which the flows `left` and `right` look for each other."""
    for name in ("left", "right"):
        (tmp_path / f"{name}.py").write_text(SLOW.replace("NAME", name))
    return tmp_path


def test_11_flows_without_mappings_run_once_and_at_the_same_time(composed: Composer, waiting: Path) -> None:
    """Each ends only if it meets the other."""
    flows = composed("left", "right")
    given = {"left-folder": str(waiting), "left-other": "right", "right-folder": str(waiting), "right-other": "left"}
    with meshflow.local(2) as client:
        values = flows.run_and_return(given, client=client, task_name="meet", timeout_s=PATIENCE_S)
        assert values == ["left", "right"]
        assert sorted(record.name for record in client.runs()) == ["left", "nightly", "right"]
        assert client.run().record.name == "nightly", "the last run is never part of another"


def test_16_run_is_cancelled_on_timeout_unless_disabled(client: Client, composed: Composer, waiting: Path) -> None:
    """Unless it is to go on."""
    flows = composed("left")
    given = {"left-folder": str(waiting), "left-other": "nobody"}
    for is_cancelled in (True, False):
        with pytest.raises(WaitTimeout, match="was cancelled" if is_cancelled else "it continues"):
            flows.run_and_return(given, client=client, timeout_s=0.5, cancel_on_timeout=is_cancelled)
        run = client.run("nightly")
        if not is_cancelled:
            (waiting / "nobody").touch()
        assert run.wait(PATIENCE_S) is (State.CANCELLED if is_cancelled else State.COMPLETED)


def test_flow_output_is_streamed_while_running(client: Client, composed: Composer, waiting: Path) -> None:
    run = composed("left").run({"left-folder": str(waiting), "left-other": "nobody"}, client=client)
    lines = run.logs(follow=True)
    told = sorted((next(lines), next(lines)), key=lambda line: line.flow)  # Two runs tell of them.
    assert [(line.flow, line.task, line.text) for line in told] == [
        ("", "left", f"flow 'left' is run {flow_run_id(run.id, 'left')}"),
        ("left", "meet", "looks for nobody"),
    ]
    (waiting / "nobody").touch()
    assert list(lines) == []
    assert run.state is State.COMPLETED
    assert sorted(run.logs(), key=lambda line: line.flow) == told
    assert sorted(run.logs(task="left"), key=lambda line: line.flow) == told
    assert list(run.logs(task="meet")) == list(run.logs(task="meet", follow=True)) == told[1:]


@pytest.mark.parametrize("way", ["cancel", "stop"])
def test_stop_and_cancel_propagate_to_flows(client: Client, composed: Composer, waiting: Path, way: str) -> None:
    with acting_as("ann@laptop"):
        run = composed("left").run({"left-folder": str(waiting), "left-other": "nobody"}, client=client)
    eventually((waiting / "left").exists, "the flow runs")
    flow = client.run(flow_run_id(run.id, "left"))
    if way == "cancel":
        run.cancel()
        assert (flow.wait(PATIENCE_S), run.wait(PATIENCE_S)) == (State.CANCELLED, State.CANCELLED)
    else:
        run.stop()
        eventually(lambda: client.load(flow.id).stop is Stop.STOP, "the flow is asked to stop")
        (waiting / "nobody").touch()  # The task that runs is awaited.
        assert (flow.wait(PATIENCE_S), run.wait(PATIENCE_S)) == (State.STOPPED, State.STOPPED)
    assert (flow.record.user, flow.record.stopped_by) == ("ann@laptop", process_user())


def test_flow_starts_once_even_if_node_waiting_for_it_dies(
    make_mesh: MakeMesh, composed: Composer, waiting: Path
) -> None:
    mesh = make_mesh()
    for name, queues in (("home", ("workflow", "dag")), ("first", ("task",)), ("second", ("task",))):
        mesh.start(name, queues, 2)
        mesh.await_ready(name)
    client = mesh.client()
    run = composed("left").run({"left-folder": str(waiting), "left-other": "nobody"}, client=client)
    eventually((waiting / "left").exists, "the flow runs")
    [started] = [event for event in run.events(follow=False) if event.name == "left" and event.word == "started"]
    told = f"flow 'left' is run {flow_run_id(run.id, 'left')}"

    def lines() -> list[str]:
        return [line.text for line in run.logs() if not line.flow]

    eventually(lambda: lines() == [told], "the node that waits has told of it")
    mesh.kill(started.hostname)
    eventually(lambda: lines() == [told, told], "another node waits")
    (waiting / "nobody").touch()
    assert run.wait(PATIENCE_S) is State.COMPLETED
    assert sorted(record.name for record in client.runs()) == ["left", "nightly"]


def test_cancel_reaches_flow_that_no_task_waits_for(store_client: Client, composed: Composer) -> None:
    """As its node has died."""
    run = composed("acquire").run(client=store_client)
    part, other = (
        submit_part(store_client, Flow("acquire").pack(config=store_client.config), RunId(digit * 24), whole)
        for digit, whole in (("1", run.id), ("2", RunId("3" * 24)))
    )
    run.cancel("no beam")
    assert (part.record.stop, part.record.stop_reason, other.record.stop) == (Stop.CANCEL, "no beam", Stop.NONE)


def test_flows_start_in_mesh_named_by_node_option(make_mesh: MakeMesh, composed: Composer) -> None:
    mesh = make_mesh()
    mesh.start("a", ("workflow", "dag", "task"), 1, "--mesh", "lab")
    mesh.await_ready()
    config = Config()
    config.load_from_dict({"mesh": {"name": "lab"}})
    with Client(config, mesh=open_mesh(config.settings, environ=mesh.environment)) as client:
        assert composed("acquire").run({}, client=client).wait(PATIENCE_S) is State.COMPLETED


def test_single_flow_runs_standalone(client: Client, config: Config) -> None:
    acquire = Flow("acquire")
    with Client(config, mesh=client.mesh.clone()) as own:
        assert acquire.run_and_return({"count": "3"}, client=own, task_name="frame") == {"outputs": {"mean": [30, 7]}}
        with pytest.raises(ParameterNotInFlowError):
            acquire.run({"cont": 3}, client=own)


ENVIRONMENT = """
import os
from meshflow.models import Dag
from meshflow.executors import Executor
from meshflow.tasks import PythonTask, ShellTask

def look(data, store, signal, context):
    data["seen"] = os.environ.get("BEAM")

lab = Executor("lab", "subprocess", env={"EXECUTOR": "executor", "TASK": "executor"})
main = Dag("main")
say = ShellTask("say", "echo $$BEAM $$EXECUTOR $$TASK", arg="said", env={"TASK": "task"}, executor=lab)
main.define({say: PythonTask("look", look)})
"""


def test_flow_environment_is_overridden_by_executor_and_task_and_does_not_leak(
    client: Client, config: Config, tmp_path: Path
) -> None:
    """Its executors go before it, its tasks before these; and the next flow does not see it."""
    (tmp_path / "environment.py").write_text(ENVIRONMENT)
    env = dict.fromkeys(("BEAM", "EXECUTOR", "TASK"), "flow")
    with Client(config, mesh=client.mesh.clone()) as own:
        for flow_config, said, seen in (
            (FlowConfig(env=env), "flow executor task", "flow"),
            (FlowConfig(), "executor task", None),
        ):
            flow = Flow("environment", flow_config=flow_config)
            values = flow.run_and_return(client=own, task_name="look", timeout_s=PATIENCE_S)
            assert values == {"said": said, "seen": seen}


BULK = """
from meshflow import task, workflow

@task
def bulk():
    return bytes(3_000_000)

@workflow
def large():
    bulk()
"""


def test_07_large_values_are_passed_between_flows(client: Client, composed: Composer, tmp_path: Path) -> None:
    (tmp_path / "large.py").write_text(BULK)
    flows = composed("large", mapped("reduce", "image", "large", "bulk"))
    assert flows.run_and_return(client=client, task_name="keep", timeout_s=PATIENCE_S)["image"] == bytes(3_000_000)
    [flow] = client.runs(workflow="reduce", limit=1)
    assert len(repr(flow.arguments["image"])) < 300, "who lists runs is not sent all that they were given"
