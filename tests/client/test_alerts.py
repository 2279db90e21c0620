"""`Client.on`, and which of several nodes tells of a wait."""

import asyncio
import subprocess
import sys
from datetime import timedelta
from typing import Any

import pytest

from meshflow.client.alerts import RunPoller
from meshflow.client.client import Client
from meshflow.core.notices import Notice
from meshflow.errors import StoreUnavailable, UsageError
from meshflow.ids import RunId
from meshflow.node.notifier import Notices
from meshflow.protocol.records import Claimed, RunRecord, State, TasksQueued
from meshflow.protocol.requests import Append, RemoveRun, UpdateRun
from meshflow.protocol.structs import replace
from meshflow.services.monitor import WaitMonitor
from tests.client.fake_mesh import FakeMesh
from tests.client.run_stories import DAG, RECORD, RUN, WORKER, batch, creation, dag_log, whole_run, workflow_log

UNSERVED = replace(RECORD, queue="gpu")


def numbered(number: int, state: State = State.FAILED, name: str = "simple") -> RunRecord:
    return replace(RECORD, run=RunId(f"{number:024x}"), name=name, workflow=name, state=state, created_at=float(number))


def test_each_run_end_is_reported_once_however_many_end_between_polls(mesh: FakeMesh) -> None:
    old = numbered(1, State.RUNNING)
    mesh.store.perform([creation(old), *(creation(numbered(each)) for each in range(2, 50))])
    outlook = RunPoller(mesh.connect(), Notices())
    assert outlook.ends() == []
    new = [numbered(each) for each in range(50, 200)]
    mesh.store.perform([*map(creation, new), UpdateRun(old.run, 1, State.CANCELLED)])
    assert sorted(notice.run for notice in outlook.ends()) == [old.run, *(each.run for each in new)]
    assert outlook.ends() == []
    mesh.store.perform([RemoveRun(each.run) for each in new])
    assert outlook.ends() == [], "old runs are among the newest again"


def test_run_end_is_reported_after_store_outage(mesh: FakeMesh) -> None:
    outlook = RunPoller(mesh.connect(), Notices())
    mesh.store.perform([creation(numbered(1))])
    mesh.alice.store_error = mesh.bob.store_error = "away"
    with pytest.raises(StoreUnavailable):
        outlook.ends()
    mesh.alice.store_error = mesh.bob.store_error = ""
    assert [notice.state for notice in outlook.ends()] == ["failed"]


def test_long_wait_is_reported_once(mesh: FakeMesh) -> None:
    mesh.store.perform([creation(UNSERVED)])
    outlook = RunPoller(mesh.connect(), Notices(("waiting",), longer_than_s=600.0))
    assert [len(outlook.waits(now)) for now in (700.0, 701.0, 9000.0)] == [0, 1, 0]


def test_wait_is_not_reported_again_after_new_owner_requeues_task(mesh: FakeMesh) -> None:
    mesh.bob.member = replace(mesh.bob.member, queues=("other",))
    mesh.store.perform([creation(), Append(workflow_log()[0]), Append(dag_log()[0])])
    outlook = RunPoller(mesh.connect(), Notices(("waiting",), longer_than_s=600.0))
    assert [notice.code for notice in outlook.waits(703.0)] == ["no_node_for_queue"]
    mesh.store.perform([Append(batch(DAG, 1, Claimed(WORKER, 2), TasksQueued((0,)), at=800.0))])
    assert outlook.waits(9000.0) == []


def test_only_one_node_per_recipient_set_reports_wait(mesh: FakeMesh) -> None:
    mesh.store.perform([creation(UNSERVED)])
    monitors = [WaitMonitor(mesh.connect(), 600.0, recipients) for recipients in ("lab", "lab", "office")]
    assert [len(monitor.run([RUN]).notices) for monitor in monitors * 2] == [1, 0, 1, 0, 0, 0]


def test_client_close_fires_alert_for_end_recorded_only_in_log(mesh: FakeMesh, client: Client) -> None:
    ended: list[Notice] = []
    failed: list[Notice] = []
    other: list[Notice] = []
    taken_back: list[Notice] = []
    client.on("ended", ended.append, workflow="simple")
    client.on(["failed"], failed.append)
    client.on("ended", other.append, workflow="other")
    client.on("ended", taken_back.append).cancel()
    mesh.store.perform(whole_run())
    client.close()
    assert ([str(notice) for notice in ended], failed, other, taken_back) == (["simple completed"], [], [], [])


def test_alert_for_one_run_fires_even_if_run_already_ended(mesh: FakeMesh, client: Client) -> None:
    mesh.store.perform([creation(numbered(1)), creation(numbered(2))])
    told: list[Notice] = []
    with client.on("failed", told.append, run=numbered(1).run) as alert:
        mesh.store.perform([creation(numbered(3))])
    assert ([notice.run for notice in told], alert.is_active) == ([numbered(1).run], False)


def test_failing_alert_callback_is_logged(mesh: FakeMesh, client: Client, caplog: pytest.LogCaptureFixture) -> None:
    with client.on("waiting", lambda notice: 1 / 0, longer_than=timedelta(minutes=10)):
        mesh.store.perform([creation(UNSERVED)])
    assert caplog.messages == [f"the function that tells of run {RUN} has failed: ZeroDivisionError: division by zero"]


@pytest.mark.parametrize(
    ("arguments", "options", "said"),
    [
        (("fails", print), {}, "'when' contains 'fails'; expected failed, "),
        ((print,), {}, "'when' is <built-in function print>; expected a text"),
        (("failed",), {}, "nobody would be told"),
        (("failed", "echo"), {}, "a str cannot be called; name what it is: command="),
        (("failed", asyncio.sleep), {}, "use AsyncClient.on"),
        (("waiting", print), {}, "'longer_than' must say how long"),
        (("waiting", print), {"longer_than": "soon"}, "longer_than is 'soon', but must be a duration"),
        (("failed",), {"webhook": "file:///tmp/x"}, "'webhook' is no address"),
        (("failed",), {"command": ["echo"]}, "'command' is a list; expected a text"),
        (("failed",), {"mail": "me@lab.example"}, "no option 'mail'"),
    ],
)
def test_invalid_alert_arguments_raise_immediately(
    client: Client, arguments: tuple[Any, ...], options: dict[str, Any], said: str
) -> None:
    with pytest.raises(UsageError, match=said):
        client.on(*arguments, **options)


@pytest.mark.slow
def test_tracing_and_alert_modules_are_not_imported_when_unused() -> None:
    program = """\
import sys, meshflow.client.client, meshflow.session.runs.creation
assert not meshflow.session.runs.creation.current_traceparent()
assert "meshflow.node.notifier" not in sys.modules
import meshflow.node.serve, meshflow.processes.runner.fork_server
assert not [name for name in sys.modules if name.startswith(("opentelemetry", "smtplib", "urllib.request"))]
"""
    subprocess.run([sys.executable, "-c", program], check=True, env={"PYTHONPATH": ":".join(sys.path)})


def test_monitor_service_does_not_import_pickler() -> None:
    program = """\
import sys, meshflow.services.monitor
assert not {"meshflow.pickling.pickler", "cloudpickle"} & set(sys.modules)
"""
    subprocess.run([sys.executable, "-c", program], check=True, env={"PYTHONPATH": ":".join(sys.path)})
