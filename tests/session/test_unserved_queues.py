"""Who waits for a run is told that it waits for a node that is not there."""

from dataclasses import replace

import pytest

from meshflow.client.client import Client
from meshflow.ids import RunId
from meshflow.protocol import wire
from meshflow.protocol.member import PoolOffer
from meshflow.protocol.records import RunRecord, State
from meshflow.protocol.requests import CreateRun
from meshflow.views.references import WaitTimeout
from tests.client.fake_mesh import FakeMesh
from tests.client.run_stories import DAG, DEFINITION, RECORD, RUN

PART = RunId("6" * 24)


def warnings(client: Client, caplog: pytest.LogCaptureFixture) -> list[str]:
    """What is said while somebody waits for a minute."""
    with pytest.raises(WaitTimeout, match="did not end within 60 s"):
        client.run(RUN).wait(60.0)
    return [record.getMessage() for record in caplog.records]


def test_run_on_unserved_queue_warns_once(client: Client, mesh: FakeMesh, caplog: pytest.LogCaptureFixture) -> None:
    mesh.store.perform([CreateRun(replace(RECORD, queue="gpu"), {})])
    assert warnings(client, caplog) == [
        f"run {RUN} waits on queue 'gpu', which no node serves; start one: meshflow node --queues gpu"
    ]


def test_paused_pool_is_named_instead_of_a_node(
    client: Client, mesh: FakeMesh, caplog: pytest.LogCaptureFixture
) -> None:
    mesh.alice.member = replace(mesh.alice.member, pools=(PoolOffer("p", ("gpu",), "", "is paused", is_paused=True),))
    mesh.store.perform([CreateRun(replace(RECORD, queue="gpu"), {})])
    assert warnings(client, caplog) == [
        f"run {RUN} waits on queue 'gpu', whose pool 'p' is paused; see why: meshflow status"
    ]


def test_warning_covers_queues_of_child_flows_but_not_of_other_runs(
    client: Client, mesh: FakeMesh, caplog: pytest.LogCaptureFixture
) -> None:
    """Several queues have jobs that wait; one of them is of a flow that the run has started."""
    dag = RunRecord(RunId(f"{PART}/{DAG.partition('/')[2]}"), "d", "flow", "dag", parent=PART, state=State.RUNNING)
    running = replace(RECORD, state=State.RUNNING, has_parts=True)
    part = replace(RECORD, run=PART, state=State.RUNNING, part_of=RUN)
    blob = {"dag/main_dag": wire.encode(DEFINITION)}
    mesh.store.perform([CreateRun(running, {}), CreateRun(part, blob), CreateRun(dag, {})])
    mesh.alice.waiting = {"gpu": 1, "others": 5, "task": 3}
    assert [each.partition(",")[0] for each in warnings(client, caplog)] == [f"run {RUN} waits on queue 'gpu'"]


def test_a_submission_warns_at_once_and_only_once_if_no_node_serves_its_tasks(client, mesh, caplog):
    mesh.bob.member = replace(mesh.bob.member, queues=("other",))
    client.nodes()
    for _ in range(2):
        client.submit("simple")
    assert caplog.messages == [
        "workflow 'simple' needs queue 'task', which no node serves; start one: meshflow node --queues task"
    ]


def test_a_submission_does_not_warn_of_a_queue_whose_node_has_just_joined(client, mesh, caplog):
    mesh.bob.member = replace(mesh.bob.member, queues=("task", "night"))
    client.submit("simple", queue="night")
    assert caplog.messages == []


def test_the_default_queues_of_runs_need_no_node_of_their_own(client, mesh, caplog):
    mesh.alice.member = replace(mesh.alice.member, queues=("task",))
    client.nodes()
    with pytest.raises(WaitTimeout):
        client.submit("simple").wait(60.0)
    assert caplog.messages == []
