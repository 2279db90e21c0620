"""Which runs a node has its aide look at, and what it says if it cannot export traces."""

import time

import pytest

from meshflow.ids import RunId
from meshflow.node.monitor import MonitorProcess
from meshflow.node.monitoring import Monitoring
from meshflow.node.notifier import Notices
from meshflow.protocol.member import Member
from meshflow.protocol.structs import replace
from meshflow.version import BUILD
from tests.client.run_stories import DAG, OWNER, RECORD, RUN, WORKER

ME = Member(OWNER, "tcp://127.0.0.1:1", notified_states=("waiting",))
OTHER = Member(WORKER, "tcp://127.0.0.1:2")


def monitoring(notices: Notices) -> Monitoring:
    return Monitoring(notices, "", lambda: ME, lambda: [ME, OTHER])


def test_only_old_workflow_runs_without_another_live_owner_are_monitored(monkeypatch: pytest.MonkeyPatch) -> None:
    orders: list[list[RunId]] = []
    monkeypatch.setattr(MonitorProcess, "submit", lambda _, runs: orders.append(runs))
    node = monitoring(Notices(("waiting",), command="true", longer_than_s=600.0))
    young, later = replace(RECORD, created_at=time.time()), replace(RECORD, start_at=time.time() + 3600)
    node.check_open_runs([young, later, replace(RECORD, owner=WORKER), replace(RECORD, run=DAG, parent=RUN)])
    assert orders == []
    node.check_open_runs([RECORD, replace(RECORD, run=RunId("own"), owner=OWNER)])
    node.close(0.0)
    assert orders == [[RUN, "own"]]


@pytest.mark.parametrize(("states", "expected"), [((), [[RUN]]), (("waiting",), [])])
def test_the_runs_of_an_owner_without_recipients_are_monitored(
    monkeypatch: pytest.MonkeyPatch, states: tuple[str, ...], expected: object
) -> None:
    orders: list[list[RunId]] = []
    monkeypatch.setattr(MonitorProcess, "submit", lambda _, runs: orders.append(runs))
    owner = replace(OTHER, build=BUILD, notified_states=states)
    node = Monitoring(Notices(("waiting",), command="true", longer_than_s=600.0), "", lambda: ME, lambda: [ME, owner])
    node.check_open_runs([replace(RECORD, owner=WORKER)])
    node.close(0.0)
    assert orders == expected


def test_runs_are_not_monitored_without_setting_or_recipients() -> None:
    assert not monitoring(Notices()).wants_runs
    assert not monitoring(Notices(("waiting",), longer_than_s=600.0)).wants_runs


def test_unsupported_otlp_protocol_is_logged(monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture) -> None:
    monkeypatch.setenv("OTEL_EXPORTER_OTLP_ENDPOINT", "http://127.0.0.1:1")
    monkeypatch.setenv("OTEL_EXPORTER_OTLP_PROTOCOL", "grpc")
    monitoring(Notices())
    assert caplog.messages == [
        "this node exports no traces: it speaks http/protobuf, and OTEL_EXPORTER_OTLP_PROTOCOL is 'grpc'"
    ]
