"""`register`, and what `submit` and `workflows` make of it."""

import textwrap
from pathlib import Path

import pytest

from meshflow.client.client import Client
from meshflow.errors import WorkflowNotFound
from meshflow.protocol.records import RunRecord
from meshflow.protocol.requests import ListRuns
from tests.cli.conftest import Run, document
from tests.client.fake_mesh import FakeMesh

SCRIPT = textwrap.dedent("""
    from meshflow import task, workflow

    @task
    def frame(count):
        return count

    @workflow
    def acquire(count: int = 2):
        frame(count)
""")


def submitted(mesh: FakeMesh) -> RunRecord:
    """The newest run."""
    records = mesh.store.perform([ListRuns(workflows_only=True, limit=1)])[0]
    assert isinstance(records, tuple)
    [record] = records
    assert isinstance(record, RunRecord)
    return record


@pytest.fixture(autouse=True)
def _registered(run: Run) -> None:
    """`acquire` in two versions, and `survey`, of which the files are gone."""
    script = Path("acquire.py")
    for text in (SCRIPT, SCRIPT.replace("= 2", "= 3")):
        script.write_text(text)
        assert run("register", "acquire").exit_code == 0
    flows = Path("survey.yaml")
    flows.write_text("name: survey\ncomposing_flows:\n- name: acquire\n")
    result = run("register", "survey.yaml")
    assert (result.exit_code, result.stdout) == (0, "survey@1\n")
    assert "meshflow submit survey" in result.stderr
    script.unlink()
    flows.unlink()


def test_a_registered_workflow_is_submitted_by_its_name(run: Run, mesh: FakeMesh) -> None:
    assert run("submit", "acquire", "-q", "main").exit_code == 0
    assert (submitted(mesh).arguments, submitted(mesh).queue) == ({"count": 3}, "main")
    assert run("submit", "acquire@1").exit_code == 0
    assert submitted(mesh).arguments == {"count": 2}
    assert run("submit", "survey", "acquire-count=7").exit_code == 0
    assert (submitted(mesh).name, submitted(mesh).arguments) == ("survey", {"acquire-count": 7})


def test_a_registered_workflow_is_scheduled_by_its_name(run: Run, mesh: FakeMesh) -> None:
    assert run("schedule", "add", "0 6 * * *", "survey", "acquire-count=7").exit_code == 0
    (plan,) = document(run("schedule", "list", "-o", "json"))["items"]
    assert (plan["workflow"], plan["arguments"]) == ("survey", {"acquire-count": 7})


def test_local_script_takes_precedence_over_registered_workflow(run: Run, mesh: FakeMesh) -> None:
    Path("acquire.py").write_text(SCRIPT.replace("= 2", "= 4"))
    assert run("submit", "acquire").exit_code == 0
    assert submitted(mesh).arguments == {"count": 4}


@pytest.mark.parametrize(
    ("arguments", "code", "text"),
    [
        (["aquire"], 4, "no flow 'aquire' is registered; did you mean 'acquire'?"),
        (["acquire@3"], 4, "flow 'acquire' has no version 3; its newest are 1, 2"),
        (["acquire", "cont=3"], 8, "no parameter 'cont'; did you mean 'count'?"),
        (["survey", "count=3"], 8, "no parameter 'count'; it has acquire-count"),
    ],
)
def test_invalid_submission_reports_error_and_exit_code(run: Run, arguments: list[str], code: int, text: str) -> None:
    result = run("submit", *arguments)
    assert result.exit_code == code
    assert text in result.stderr


def test_submit_without_mesh_reports_missing_script_and_unreachable_registry(run: Run, mesh: FakeMesh) -> None:
    mesh.nodes.clear()
    result = run("submit", "acquire")
    assert result.exit_code == 4
    assert "there is no workflow 'acquire'" in result.stderr
    assert "whether one is registered cannot be asked: no" in result.stderr


def test_flow_of_flows_is_submitted_from_yaml_file(run: Run, mesh: FakeMesh) -> None:
    Path("acquire.py").write_text(SCRIPT)
    Path("other.yaml").write_text("name: other\ncomposing_flows:\n- name: acquire\n")
    assert run("submit", "other.yaml", "acquire-count=7", "-q", "main").exit_code == 0
    record = submitted(mesh)
    assert (record.name, record.arguments, record.queue) == ("other", {"acquire-count": 7}, "main")
    assert "no parameter 'count'; it has acquire-count" in run("submit", "other.yaml", "count=7").stderr
    assert "'gone.yaml'" in run("submit", "gone.yaml").stderr


def test_client_resolves_registered_names_like_cli(run: Run, mesh: FakeMesh) -> None:
    with Client(mesh=mesh.connect()) as client:
        assert client.submit("acquire", {"count": 5}).record.arguments == {"count": 5}
        assert client.submit("acquire@1", queue="main").record.queue == "main"
        assert client.schedules.add("0 6 * * *", "survey").workflow == "survey"
        with pytest.raises(WorkflowNotFound, match=r"looked in .*; no flow 'aquire' is registered; did you mean"):
            client.submit("aquire")
        with pytest.raises(WorkflowNotFound, match=r"^there is no workflow file './acquire\.py'$"):
            client.submit("./acquire.py")
    assert run("schedule", "add", "0 6 * * *", "acquire").exit_code == 0


def test_workflows_registered_lists_versions_and_parameters(run: Run) -> None:
    rows = [line.split()[:2] for line in run("workflows", "--registered").stdout.splitlines()]
    assert rows == [["NAME", "VERSION"], ["acquire", "1"], ["acquire", "2"], ["survey", "1"]]
    content = document(run("workflows", "--registered", "-o", "json"))
    assert [(each["id"], each["is_composed"]) for each in content["items"]] == [
        *(("acquire@1", False), ("acquire@2", False), ("survey@1", True))
    ]
    assert "acquire-count  int, default 3" in run("workflows", "--registered", "survey").stdout
    [parameter] = document(run("workflows", "--registered", "acquire@1", "-o", "json"))["parameters"]
    assert (parameter["name"], parameter["default"]) == ("count", 2)


def test_unregister_removes_one_or_all_versions(run: Run) -> None:
    assert run("unregister", "acquire@1").stdout == "acquire@1\n"
    assert run("submit", "acquire@1").exit_code == 4
    assert run("submit", "acquire").exit_code == 0
    assert [each["id"] for each in document(run("unregister", "acquire", "-o", "json"))["items"]] == ["acquire@2"]
    result = run("unregister", "acquire")
    assert (result.exit_code, "no flow 'acquire' is registered" in result.stderr) == (4, True)
