"""The metrics for Prometheus."""

from collections.abc import Iterator

import pytest
from prometheus_client.parser import text_string_to_metric_families

from meshflow.client.client import Client
from meshflow.config.config import Config
from meshflow.ids import RunId
from meshflow.protocol.records import State
from meshflow.protocol.requests import UpdateRun
from meshflow.protocol.structs import replace
from meshflow.web.metrics import exposition
from tests.client.fake_mesh import FakeMesh
from tests.client.run_stories import RECORD, creation

ODD = 'a "name"\nwith\\signs'


@pytest.fixture
def mesh() -> FakeMesh:
    return FakeMesh()


@pytest.fixture
def client(mesh: FakeMesh) -> Iterator[Client]:
    with Client(Config(), mesh=mesh.connect()) as made:
        yield made


def scraped(client: Client) -> dict[tuple[str, ...], float]:
    """`{(name, *values of its labels): value}`"""
    samples = [
        each for family in text_string_to_metric_families(exposition(client)[0].decode()) for each in family.samples
    ]
    found = {(each.name.removeprefix("meshflow_"), *each.labels.values()): each.value for each in samples}
    assert len(found) == len(samples), "Prometheus refuses a series that comes twice"
    return found


def test_metrics_expose_failed_runs_and_unserved_queues(mesh: FakeMesh, client: Client) -> None:
    failed = replace(RECORD, run=RunId("1" * 24), workflow=ODD, state=State.FAILED, ended_at=1_800_000_123.0)
    done = replace(RECORD, run=RunId("2" * 24), state=State.COMPLETED, started_at=101.0, ended_at=106.0)
    mesh.store.perform([creation(failed), creation(done), creation(replace(RECORD, queue="gpu"))])
    expected = {
        ("store_up",): 1,
        ("recent_runs", "failed", ODD): 1,
        ("last_run_end_timestamp_seconds", "failed", ODD): 1_800_000_123,
        ("last_run_duration_seconds", "simple"): 5,
        ("waiting_jobs", "gpu"): 1,
        ("waiting_jobs", "task"): 0,
        ("queue_nodes", "gpu"): 0,
        ("queue_nodes", "task"): 1,
        ("warnings", "no_node_for_queue"): 1,
    }
    assert expected.items() <= scraped(client).items()


def test_nodes_with_the_same_name_have_series_of_their_own(mesh: FakeMesh, client: Client) -> None:
    mesh.bob.member = replace(mesh.bob.member, name="alice")
    assert sum(key[0] == "slots" for key in scraped(client)) == 2


def test_store_and_mesh_outages_are_exposed_as_metrics(mesh: FakeMesh, client: Client) -> None:
    mesh.alice.store_error = mesh.bob.store_error = "away"
    found = scraped(client)
    assert (found["store_up",], found["store_errors", "bob"], ("open_runs",) in found) == (0, 1, False)
    mesh.alice.is_silent = mesh.bob.is_silent = True
    assert scraped(client) == {("nodes",): 0, ("store_up",): 0}


def test_last_run_metric_survives_many_runs_of_other_workflows(
    mesh: FakeMesh, client: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    def add(workflow: str, *times: int, state: State = State.COMPLETED) -> None:
        common = replace(RECORD, workflow=workflow, state=state)
        records = [replace(common, run=RunId(f"{at:024x}"), created_at=at // 2, ended_at=at) for at in times]
        mesh.store.perform([*map(creation, records)])

    def last(workflow: str) -> float:
        return scraped(client)["last_run_end_timestamp_seconds", "completed", workflow]

    monkeypatch.setattr("meshflow.web.metrics._RECENT_COUNT", 3)
    add("backup", 2)
    add("long", 4, state=State.RUNNING)
    add("tick", 3, *range(5, 20))
    assert last("backup") == 2
    add("backup", 21)
    add("tick", *range(22, 40))
    mesh.store.perform([UpdateRun(RunId(f"{4:024x}"), 1, State.COMPLETED, ended_at=50.0)])
    assert (last("backup"), last("long")) == (21, 50)
