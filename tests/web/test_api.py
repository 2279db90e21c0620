"""The JSON API and who may use it."""

import json
from collections.abc import Iterator
from dataclasses import replace

import pytest
from starlette.testclient import TestClient

from meshflow.client.client import Client
from meshflow.config.config import Config
from meshflow.ids import RunId
from meshflow.protocol.outcomes import Note, Topic
from meshflow.protocol.records import State
from meshflow.protocol.requests import UpdateRun
from meshflow.system.users import process_user
from meshflow.web.api import ENDPOINTS, openapi
from meshflow.web.server import PAGE, application, is_local
from tests.client.fake_mesh import FakeMesh
from tests.client.run_stories import OWNER, RECORD, RUN, creation, whole_run

HERE = "http://127.0.0.1:8420"
EVIL = "<script>alert(1)</script>"
OPEN = replace(RECORD, run=RunId("1" * 24), name=EVIL, workflow=EVIL, queue="gpu", created_at=200.0)


@pytest.fixture
def client() -> Iterator[Client]:
    """Of a mesh with a run that has completed, and one that waits."""
    mesh = FakeMesh()
    end = UpdateRun(RUN, 1, State.COMPLETED, owner=OWNER, started_at=101.0, ended_at=106.0, total=2, done=2)
    mesh.store.perform([*whole_run(), end, creation(OPEN)])
    with Client(Config(), mesh=mesh.connect()) as made:
        yield made


@pytest.fixture
def page(client: Client) -> TestClient:
    """The page, as a browser on this computer sees it."""
    return TestClient(application(client), base_url=HERE)


def test_nodes_and_warnings_are_shown_while_the_store_is_away() -> None:
    mesh = FakeMesh()
    mesh.alice.store_error = mesh.bob.store_error = "away"
    with Client(Config(), mesh=mesh.connect()) as client:
        page = TestClient(application(client), base_url=HERE)
        found = page.get("/api/v1/mesh").json()
        assert page.get("/api/v1/queues").status_code == 200
    assert len(found["nodes"]["items"]) == 2
    assert [each["text"] for each in found["warnings"]] == [
        "the store does not answer, and all runs pause until it does: away"
    ]


def test_run_list_includes_wait_reason_of_open_run(page: TestClient) -> None:
    items = page.get("/api/v1/runs").json()["items"]
    assert [(item["name"], item["state"]) for item in items] == [(EVIL, "queued"), ("simple", "completed")]
    assert items[0]["now"]["code"] == "no_node_for_queue"
    assert [item["name"] for item in page.get("/api/v1/runs?state=completed&q=SIMP").json()["items"]] == ["simple"]
    assert page.get("/api/v1/runs?limit=many").status_code == 400


def test_run_list_filters_by_time_and_paginates(page: TestClient) -> None:
    first = page.get("/api/v1/runs?limit=1").json()
    second = page.get(f"/api/v1/runs?limit=1&before={first['older']}").json()
    assert ([item["id"] for item in first["items"] + second["items"]], second["older"]) == ([OPEN.run, RUN], None)
    assert [item["id"] for item in page.get("/api/v1/runs?since=150").json()["items"]] == [OPEN.run]
    assert [item["id"] for item in page.get("/api/v1/runs?state=completed&limit=1").json()["items"]] == [RUN]
    assert page.get("/api/v1/runs?since=nan").status_code == 400


def test_queues_name_the_runs_that_wait_for_them(page: TestClient) -> None:
    [gpu] = [queue for queue in page.get("/api/v1/queues").json()["items"] if queue["id"] == "gpu"]
    assert (gpu["nodes"], [(run["id"], run["count"]) for run in gpu["runs"]]) == ([], [(OPEN.run, 1)])


def test_run_exposes_slot_usage_and_paginated_tasks(page: TestClient) -> None:
    slots = page.get(f"/api/v1/runs/{RUN}/slots").json()
    assert sorted(bar["task"] for slot in slots["items"] for bar in slot["bars"]) == ["print", "put"]
    assert sum(each["attempts"] for each in slots["by_node"]) == 2
    assert [each["task"] for each in slots["critical"]] == ["put", "print"]
    assert [each["name"] for each in page.get(f"/api/v1/runs/{RUN}/tasks?offset=1").json()["items"]] == ["print"]


def test_large_run_gives_same_responses_without_events(client: Client, monkeypatch: pytest.MonkeyPatch) -> None:
    def told() -> list[object]:
        page = TestClient(application(client), base_url=HERE)
        return [page.get(f"/api/v1/runs/{RUN}{path}").json() for path in ("", "/slots", "/tasks/main_dag:1/put")]

    with_events = told()
    monkeypatch.setattr("meshflow.web.views._LARGE_RUN_TASKS", 1)
    assert told() == with_events


def test_run_endpoints_return_graph_times_tasks_and_output(page: TestClient) -> None:
    run = page.get(f"/api/v1/runs/{RUN[:6]}").json()
    assert (run["id"], run["explanation"]["code"], run["dags"][0]["states"]) == (RUN, "completed", {"completed": 2})
    [graph] = page.get(f"/api/v1/runs/{RUN}/graph").json()["items"]
    assert ([box["name"] for box in graph["boxes"]], graph["arrows"]) == (["put", "print"], [[0, 1]])
    assert [span["task"] for span in page.get(f"/api/v1/runs/{RUN}/timeline").json()["items"]] == ["put", "print"]
    assert [each["name"] for each in page.get(f"/api/v1/runs/{RUN}/tasks?q=pri").json()["items"]] == ["print"]
    task = page.get(f"/api/v1/runs/{RUN}/tasks/main_dag:1/put").json()
    assert [(each["event"], each["node"]) for each in task["attempts"]] == [("succeeded", "bob")]
    assert [line["text"] for line in page.get(f"/api/v1/runs/{RUN}/logs").json()["items"]] == ["The value is: 5"]


def test_the_explanation_of_a_run_has_its_notes(page: TestClient, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("meshflow.views.run.RunView.task_notes", (Note(Topic.FAILED_CALLS, "errors"),))
    (note,) = page.get(f"/api/v1/runs/{RUN}").json()["explanation"]["because"]
    assert "some calls raised errors" in note["text"]


def test_mesh_and_schedules_endpoints_return_current_state(page: TestClient) -> None:
    mesh = page.get("/api/v1/mesh").json()
    assert [node["name"] for node in mesh["nodes"]["items"]] == ["alice", "bob"]
    assert [each["code"] for each in mesh["warnings"]] == ["no_node_for_queue"]
    assert page.get("/api/v1/schedules").json()["items"] == []


def test_unknown_run_returns_404(page: TestClient) -> None:
    answer = page.get("/api/v1/runs/nix")
    assert (answer.status_code, answer.json()["code"]) == (404, "not_found")


def test_cancel_rejects_cross_site_requests(page: TestClient, client: Client) -> None:
    address = f"/api/v1/runs/{OPEN.run}/cancel"
    assert page.post(address).status_code == 403
    assert page.post(address, headers={"X-MeshFlow": "1", "Origin": "http://evil.example"}).status_code == 403
    assert client.load(OPEN.run).stop.value != "cancel"
    answer = page.post(address, headers={"X-MeshFlow": "1", "Origin": HERE})
    assert (answer.status_code, answer.json()["action"]) == (200, "cancel")
    assert client.load(OPEN.run).stop.value == "cancel"


@pytest.mark.parametrize(
    "body", ["[]", "{", '{"workflow": "-x"}', '{"workflow": 3}', '{"workflow": "a", "arguments": 1}']
)
def test_invalid_submission_returns_400(page: TestClient, body: str) -> None:
    answer = page.post("/api/v1/runs", content=body, headers={"X-MeshFlow": "1"})
    assert (answer.status_code, answer.json()["code"]) == (400, "usage")


def test_overlong_input_returns_400_and_server_error_includes_reason(
    page: TestClient, client: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    assert page.get(f"/api/v1/runs?limit={'9' * 5000}").status_code == 400
    assert page.post("/api/v1/runs", json={"workflow": "x" * 300}, headers={"X-MeshFlow": "1"}).status_code == 400
    monkeypatch.setattr(client, "nodes", lambda: 1 / 0)
    assert "ZeroDivisionError" in page.get("/api/v1/mesh").json()["message"]


def test_unknown_host_header_returns_403(client: Client) -> None:
    assert TestClient(application(client), base_url="http://evil.example").get("/api/v1/mesh").status_code == 403
    named = TestClient(application(client, hosts=["lab1.example"]), base_url="https://lab1.example")
    assert named.get("/api/v1/mesh").status_code == 200


def test_token_is_required_and_remembered_in_cookie(client: Client) -> None:
    address = "https://lab1.example"
    guarded = TestClient(application(client, hosts=["lab1.example"], token="secret"), base_url=address)
    assert guarded.get("/api/v1/mesh").status_code == 403
    assert guarded.get("/api/v1/mesh?token=wrong").status_code == 403
    assert guarded.get("/api/v1/mesh", headers={"Authorization": "Bearer secret"}).status_code == 200
    assert guarded.get("/?token=secret").status_code == 200
    assert guarded.get("/api/v1/mesh").status_code == 200


def test_the_page_runs_its_own_script_only_and_is_small(page: TestClient) -> None:
    answer = page.get("/")
    assert "script-src 'self'" in answer.headers["Content-Security-Policy"]
    assert EVIL not in answer.text
    files = [each for each in PAGE.iterdir() if each.is_file()]
    assert all(page.get(f"/{each.name}").status_code == 200 for each in files)
    assert sum(each.stat().st_size for each in files) < 75_000
    script = (PAGE / "page.js").read_text()
    assert not [name for name in ("innerHTML", "outerHTML", "insertAdjacentHTML", "document.write") if name in script]


def test_openapi_document_lists_all_endpoints(page: TestClient) -> None:
    described = page.get("/api/v1/openapi.json").json()
    assert described == json.loads(json.dumps(openapi()))
    assert sum(len(methods) for methods in described["paths"].values()) == len(ENDPOINTS)


@pytest.mark.parametrize(
    ("host", "expected"),
    [("127.0.0.1", True), ("[::1]", True), ("localhost", True), ("0.0.0.0", False), ("lab1", False)],
)
def test_is_local_recognizes_local_host_names(host: str, expected: bool) -> None:
    assert is_local(host) == expected


def test_metrics_and_healthz_endpoints_respond(page: TestClient) -> None:
    lines = page.get("/metrics").text.splitlines()
    assert {"meshflow_nodes 2.0", "meshflow_open_runs 1.0", 'meshflow_waiting_jobs{queue="gpu"} 1.0'} <= set(lines)
    assert 'meshflow_ended_tasks_total{node="alice"} 7.0' in lines
    assert (page.get("/healthz").status_code, page.get("/healthz").text) == (200, "ok\n")


def test_a_request_acts_as_the_user_that_it_names_or_as_the_dashboard(page: TestClient) -> None:
    path, headers = f"/api/v1/runs/{OPEN.run}", {"X-MeshFlow": "1"}
    assert page.post(f"{path}/stop", headers=headers | {"X-MeshFlow-User": "a%0Ab"}).status_code == 400
    page.post(f"{path}/pause", headers=headers)
    page.post(f"{path}/stop", headers=headers | {"X-MeshFlow-User": "zo%C3%AB@laptop"})
    found = page.get(path).json()
    assert (found["stopped_by"], found["paused_by"]) == ("zoë@laptop", f"{process_user()}/web")
    assert page.get("/api/v1/runs?user=zoë").json()["items"] == []
