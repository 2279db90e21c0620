"""What a person should know about a mesh."""

import re
from dataclasses import replace

import pytest

from meshflow.ids import NodeId
from meshflow.protocol.member import Member, Status
from meshflow.protocol.records import State
from meshflow.version import OLDEST_BUILD
from meshflow.views.nodes import NodeReport, find_problems, waiting_by_queue
from tests.client.fake_mesh import FakeMesh
from tests.client.run_stories import RECORD


def reports(mesh: FakeMesh) -> list[NodeReport]:
    return mesh.connect().nodes()


def codes(mesh: FakeMesh, *jobs: object) -> list[str]:
    return [trouble.code for trouble in find_problems(reports(mesh), jobs)]  # type: ignore[arg-type]


def test_healthy_mesh_has_no_problems(mesh: FakeMesh) -> None:
    assert codes(mesh, RECORD) == []


def test_unserved_queue_is_reported_with_fix_command(mesh: FakeMesh) -> None:
    mesh.alice.waiting = {"gpu": 3, "task": 1}
    [trouble] = find_problems(reports(mesh), [])
    assert trouble.code == "no_node_for_queue"
    assert trouble.text == "3 tasks wait on queue 'gpu', which no node serves"
    assert trouble.fix == "meshflow node --queues gpu"


def test_a_draining_or_dead_node_serves_nothing(mesh: FakeMesh) -> None:
    mesh.alice.waiting = {"task": 1}
    mesh.bob.member = replace(mesh.bob.member, is_draining=True)
    assert codes(mesh) == ["no_node_for_queue"]
    mesh.bob.member = replace(mesh.bob.member, is_draining=False, status=Status.DEAD)
    assert codes(mesh) == ["no_node_for_queue"]


def test_unclaimed_runs_count_as_waiting_jobs(mesh: FakeMesh) -> None:
    mesh.alice.waiting = {"main": 1, "task": 0}
    running = replace(RECORD, queue="main", state=State.RUNNING)
    waiting = waiting_by_queue(reports(mesh), [replace(RECORD, queue="main"), running])
    assert waiting == {"main": 2}


def test_dependence_on_embedded_store_of_one_host_is_reported(mesh: FakeMesh) -> None:
    mesh.bob.member = replace(mesh.bob.member, host="lab2", store="", has_store=False)
    [trouble] = find_problems(reports(mesh), [])
    assert trouble.code == "one_store_host"
    assert "host lab1 keeps the embedded store of this mesh for lab2" in trouble.text


def test_node_that_lacks_features_is_reported(mesh: FakeMesh) -> None:
    mesh.bob.member = replace(mesh.bob.member, build=OLDEST_BUILD)
    [trouble] = find_problems(reports(mesh), [])
    assert trouble.code == "earlier_build"
    assert re.match(r"node bob has MeshFlow \S+, which lacks features of other nodes", trouble.text)


def test_large_clock_skew_is_reported(mesh: FakeMesh) -> None:
    mesh.alice.wall_at, mesh.bob.wall_at = 1000.0, 1004.0
    assert codes(mesh) == []
    mesh.bob.wall_at = 1090.0
    [trouble] = find_problems(reports(mesh), [])
    assert trouble.code == "clocks_differ"
    assert trouble.text.startswith("the clock of node bob is 90 s ahead of node alice")


def test_nodes_with_different_stores_are_reported(mesh: FakeMesh) -> None:
    mesh.bob.member = replace(mesh.bob.member, store="mongodb://lab9/meshflow")
    assert codes(mesh) == ["several_stores"]


@pytest.mark.parametrize(
    ("host", "store_id", "expected"),
    [("b", "1", []), ("a", "", []), ("b", "", ["several_stores"]), ("a", "2", ["several_stores"])],
)
def test_the_id_of_a_store_counts_before_its_name(
    mesh: FakeMesh, host: str, store_id: str, expected: list[str]
) -> None:
    mesh.alice.member = replace(mesh.alice.member, store="mongodb://a/lab", store_id="1")
    mesh.bob.member = replace(mesh.bob.member, store=f"mongodb://{host}/lab", store_id=store_id)
    assert codes(mesh) == expected


def test_store_error_and_unresponsive_node_are_reported(mesh: FakeMesh) -> None:
    mesh.alice.store_error = "disk full"
    mesh.bob.is_silent = True
    assert codes(mesh) == ["store_error", "silent_node"]


def test_missing_store_host_is_reported() -> None:
    lonely = Member(NodeId("ab" * 8), "tcp://192.0.2.1:1", name="a", host="lab1", has_store=False)
    [first, *_] = find_problems([NodeReport(lonely, None)], [])
    assert "no host that is up keeps" in first.text
    assert "meshflow store restore" in first.fix


@pytest.mark.parametrize(("name", "code"), [("lab1", "store_lost"), ("second", "one_store_host")])
def test_store_is_lost_if_its_node_is_back_without_it(mesh: FakeMesh, name: str, code: str) -> None:
    old = Member(NodeId("old"), "tcp://192.0.2.1:1", 0, Status.DEAD, "lab1", "lab1", store="sqlite://lab1/store")
    new = Member(NodeId("new"), "tcp://192.0.2.1:2", name=name, host="lab1", has_store=False)
    other = replace(new, id=NodeId("other"), name="lab2", host="lab2")
    remembering = replace(reports(mesh)[0].status, member=other, members=(old, new))  # type: ignore[type-var]
    [first, *_] = find_problems([NodeReport(new, None), NodeReport(other, remembering)], [])
    assert first.code == code
    assert "meshflow store restore" in first.fix
