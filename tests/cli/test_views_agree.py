"""All views of a run say the same, and what they say is true."""

import io
import json
import re
import shlex
import time
from collections.abc import Iterator
from dataclasses import replace

import pytest
from starlette.testclient import TestClient

from meshflow.cli.progress import Progress
from meshflow.cli.terminal import wrap_line
from meshflow.cli.top_screen import _run_cells
from meshflow.client.client import Client
from meshflow.config.config import Config
from meshflow.core.run.counts import Counts
from meshflow.core.run.dagrun import DagRun
from meshflow.ids import dag_run_id
from meshflow.protocol import wire
from meshflow.protocol.graph import DagDefinition, DagSpec, Edge, TaskSpec
from meshflow.protocol.records import (
    Claimed,
    DagEnded,
    DagStarted,
    Entry,
    RunEnded,
    State,
    TaskEnded,
    TasksQueued,
    TaskStarted,
    Value,
)
from meshflow.protocol.requests import Append, CreateRun, LoadRun, UpdateRun, WriteOutput
from meshflow.session.runs.explanation import Explainer
from meshflow.session.runs.notebook import RunRenderer
from meshflow.session.runs.summary import Summaries
from meshflow.views.run import RunView
from meshflow.web.server import application
from tests.cli.conftest import Run, as_terminal, document
from tests.client.fake_mesh import FakeMesh
from tests.client.run_stories import OWNER, RECORD, RUN, WORKFLOW, batch, printed
from tests.core.builders import ending

FIT = TaskSpec("fit", "task", "d", retries=1, retry_delay_s=600.0, splits=())
SPEC = DagSpec("main_dag", True, "dag", (FIT, TaskSpec("I/I0", "big $(memory)", "d")), (Edge(0, 1),))
NOW = time.time()


def ended(task: int, attempt: int = 1, state: State = State.COMPLETED, at: float = 0.0, **more: object) -> TaskEnded:
    return replace(TaskEnded(task, attempt, state, started_at=NOW + at, ended_at=NOW + at + 1, node="alice"), **more)


SPLIT = [ended(0, at=-9, rows=(Value(),) * 3, labels="scan=S41\nscan=S42\nscan=S43"), TasksQueued((2, 3, 4))]
TWO = [*SPLIT, ended(2, at=-8, ended_at=NOW - 5), ended(3, at=-8)]
FAILED = [*TWO, ended(4, 1, State.FAILED, reason="E: \x1b[31mcold\x1b[0m")]
RETRYING = [*TWO, ended(4, 1, State.FAILED, -8, reason="E: cold", retry=True)]
UNSERVED = [*TWO, ended(4), TasksQueued((1,))]
COMPLETED = [*UNSERVED, ended(1, at=1)]


def store(mesh: FakeMesh, *logs: list[Entry], output: tuple[WriteOutput, ...] = ()) -> None:
    """A run with a dag run for each log, with the records and further entries that its owners would write."""
    record = replace(RECORD, arguments={"sample": "LaB6", "api_token": "hunter2"})
    blobs = {"workflow": wire.encode(WORKFLOW), "dag/main_dag": wire.encode(DagDefinition(SPEC, {"d": b""}))}
    mesh.store.perform([CreateRun(record, blobs), *output])
    own: list[Entry] = [Claimed(OWNER, 1)]
    for number, entries in enumerate(logs, 1):
        name, fold = f"main_dag:{number}", DagRun(SPEC)
        log = [each for entry in entries for each in (entry, *fold.apply(entry).ended)]
        state, reason = ending(fold) if fold.is_done else (State.RUNNING, "")
        dag = replace(record, run=dag_run_id(RUN, name), parent=RUN)
        counts = {"total": fold.counts.total, "done": fold.counts.done}
        last = [RunEnded(state, reason)] * fold.is_done
        own += [DagStarted(name, "main_dag", name), *[DagEnded(name, state, reason)] * fold.is_done]
        append = Append(batch(dag.run, 0, Claimed(OWNER, 1), *log, *last, at=NOW - 9))
        mesh.store.perform([CreateRun(dag, {}), append, UpdateRun(dag.run, 0, state, **counts)])
    mesh.store.perform([Append(batch(RUN, 0, *own, *last, at=NOW - 9)), UpdateRun(RUN, 0, state, reason, **counts)])


@pytest.fixture
def client(mesh: FakeMesh) -> Iterator[Client]:
    with Client(Config(), mesh=mesh.connect()) as made:
        yield made


@pytest.fixture
def api(client: Client) -> TestClient:
    return TestClient(application(client), base_url="http://127.0.0.1:8420/api/v1/")


@pytest.mark.parametrize(
    ("log", "state", "done", "reason", "of_fit"),
    [
        (FAILED, "failed", 2, "task 'fit[2]' failed: E: cold (scan=S43)", "failed"),
        (RETRYING, "waiting", 2, "task 'fit[2]' (scan=S43) waits for its next attempt", "queued"),
        (UNSERVED, "waiting", 3, "task 'I/I0' waits: no node serves queue 'big $(memory)'", "completed"),
        (COMPLETED, "completed", 4, "", "completed"),
    ],
)
def test_all_views_have_the_same_state_reason_and_counts(
    run: Run,
    mesh: FakeMesh,
    client: Client,
    api: TestClient,
    log: list[Entry],
    state: str,
    done: int,
    reason: str,
    of_fit: str,
) -> None:
    store(mesh, log)
    handle, [listed], detail = client.run(RUN), api.get("runs").json()["items"], api.get(f"runs/{RUN}").json()
    [row] = [line for line in run("status").stdout.splitlines() if line.startswith(RUN)]
    top = " ".join(_run_cells(listed, (listed["now"] or {}).get("text") or listed["reason"] or ""))
    for text in (row, run("status", RUN).stdout, top):
        assert (state in text, f"{done}/4" in text, reason in text, "hunter2" in text) == (True, True, True, False), (
            text
        )
    assert ("sample=LaB6" in row, "sample=LaB6" in top) == (True, True)
    cell = RunRenderer(handle)()
    assert (cell.title.endswith(f": {state}>"), str(cell.bars[0])) == (True, f"simple: {done}/4 tasks done")
    assert all(note in run("explain", RUN).stdout for note in cell.notes)
    [of_status] = document(run("status", "-o", "json"))["runs"]["items"]
    for content in (listed, detail, of_status, document(run("status", RUN, "-o", "json"))):
        assert (content["counts"]["done"], content["counts"]["total"]) == (done, 4)
        assert (content["now"] or content)["state"] == state
        assert reason in (content["now"]["text"] if content["now"] else content["reason"] or "")
        assert "hunter2" not in json.dumps(content)
    assert reason in run("explain", RUN).stdout
    why = Explainer(view := handle.view(), client.nodes, first_poll_s=0.0).reason
    assert f"{done}/4 done" in Progress(view, io.StringIO(), io.StringIO(), started_at=0.0, explain=why).summary(1.0)

    boxes = api.get(f"runs/{RUN}/graph").json()["items"][0]["boxes"]
    assert (boxes[0]["state"], boxes[0]["count"], sum(detail["dags"][0]["states"].values())) == (of_fit, 3, 4)
    assert api.get(f"runs/{RUN}/tasks").json()["items"][0]["state"] == view.tasks[0].state.value == of_fit
    assert re.search(rf"\n  fit +{of_fit} ", run("status", RUN).stdout)
    for form in ("text", "svg", "mermaid", "dot"):
        assert of_fit in run("graph", RUN, "-f", form).stdout
    assert re.findall(r"^fit\S* \S+", run("timeline", RUN).stdout, re.MULTILINE).count("fit[1] scan=S42") == 1
    assert {each["id"]: each["attempts"] for each in api.get(f"runs/{RUN}/slots").json()["by_task"]}["fit"] == 3


def test_task_counts_of_failed_run_from_older_version_are_recomputed(mesh: FakeMesh) -> None:
    store(mesh, FAILED)
    [record] = mesh.store.perform([LoadRun(RUN)])
    with Client(Config(), mesh=mesh.connect()) as client:
        assert Summaries(client).of_records([replace(record, total=5, done=5)], [])[RUN].counts == Counts(4, 2)


def test_an_attempt_that_was_returned_unstarted_does_not_count(run: Run, mesh: FakeMesh, client: Client) -> None:
    returned = [TaskStarted(4, 1, 1, OWNER), TaskEnded(4, 1, State.QUEUED, retry=True), TaskStarted(4, 2, 1, OWNER)]
    store(mesh, [*TWO, *returned, ended(4, 2, State.FAILED)], output=(printed("fit[2]", "begins\n", attempt=2),))
    handle = client.run(RUN)
    assert handle.view().tasks[-1].attempt == 1
    assert {event.attempt for event in handle.events(follow=False) if event.name == "fit[2]"} <= {0, 1}
    assert [(line.attempt, line.text) for line in handle.logs(task="fit[2]", attempt=1)] == [(1, "begins")]
    assert [line.attempt for line in handle.logs(follow=True)] == [1]
    assert "| begins" in run("explain", f"{RUN}/fit").stdout


def test_critical_path_includes_wait_between_attempts(mesh: FakeMesh, api: TestClient) -> None:
    store(mesh, [*RETRYING, ended(4, 2), ended(1, at=1)])
    assert [*dict.fromkeys(each["task"] for each in api.get(f"runs/{RUN}/slots").json()["critical"])] == [
        "fit[2]",
        "I/I0",
    ]


def test_explain_covers_all_dag_runs_containing_task_name(run: Run, mesh: FakeMesh) -> None:
    store(mesh, COMPLETED, FAILED)
    assert "(scan=S43) of main_dag:2 failed" in run("explain", RUN).stdout
    first, second, *_ = run("explain", f"{RUN}/fit[2]").stdout.splitlines()
    assert first == "task 'fit[2]' is in 2 dag runs: 1 completed, 1 failed"
    assert "of main_dag:2 failed" in second
    assert "of main_dag:1 has completed" in run("explain", f"{RUN}/main_dag:1/fit[2]").stdout


def test_task_names_with_special_characters_resolve_and_fix_is_shell_quoted(
    run: Run, mesh: FakeMesh, client: Client, api: TestClient
) -> None:
    store(mesh, UNSERVED, output=(printed("I/I0", "ratio\n"),))
    for name in ("I/I0", "main_dag:1/I/I0"):
        assert shlex.split(document(run("explain", f"{RUN}/{name}", "-o", "json"))["fix"])[-1] == "big $(memory)"
        assert [line.text for line in client.run(RUN).logs(task=name)] == ["ratio"]
        assert api.get(f"runs/{RUN}/task", params={"task": name}).json()["name"] == "I/I0"


def test_last_output_includes_lines_read_after_crash(mesh: FakeMesh, client: Client) -> None:
    dump = 'Fatal Python error: Aborted\n\nThread 0x01 (most recent call first):\n  File "a.py", line 1 in f\n'
    crash = replace(printed("fit[2]", dump), stream="stderr")
    store(mesh, FAILED, output=(crash, replace(printed("fit[2]", "\x1b[1mreading\x1b[0m S43\n"), at=105.0)))
    reason = client.run(RUN).explain("fit[2]")
    assert (reason.traceback, reason.last_output) == ("Fatal Python error: Aborted", ("reading S43",))


def test_a_notebook_shows_an_explanation_as_sentences(mesh: FakeMesh, client: Client) -> None:
    pretty = pytest.importorskip("IPython.lib.pretty").pretty
    store(mesh, FAILED)
    assert pretty(client.run(RUN).explain()).splitlines() == [
        "run of 'simple' failed: task 'fit[2]' failed: E: cold (scan=S43)",
        "  task 'fit[2]' (scan=S43) failed on alice: E: cold",
        f"  to go on: meshflow retry {RUN}",
    ]


def test_run_with_corrupt_log_does_not_break_run_lists(run: Run, mesh: FakeMesh, api: TestClient) -> None:
    store(mesh, RETRYING)
    mesh.store.perform([Append(batch(dag_run_id(RUN, "main_dag:1"), 1, TasksQueued((99,))))])
    assert [each["id"] for each in api.get("runs").json()["items"]] == [RUN]
    assert RUN in run("status").stdout


@pytest.mark.parametrize(
    ("log", "state"),
    [
        ([*TWO, ended(4, 1, State.STOPPED, reason="bad scan")], "completed"),
        ([*TWO, ended(4, 0, State.STOPPED)], "stopped"),
        ([*SPLIT, *(ended(task, 1, State.STOPPED) for task in (2, 3, 4))], "stopped"),
    ],
)
def test_an_instance_that_stops_itself_does_not_stop_its_mapped_task(
    mesh: FakeMesh, client: Client, api: TestClient, log: list[Entry], state: str
) -> None:
    store(mesh, log)
    handle, [box, _] = client.run(RUN), api.get(f"runs/{RUN}/graph").json()["items"][0]["boxes"]
    assert (handle.view().tasks[0].state.value, box["state"]) == (state, state)
    assert state in str(handle.explain("fit"))


def test_mapped_task_in_retry_is_timed_by_rerun_instances_only() -> None:
    view, dag = RunView(RUN), dag_run_id(RUN, "main_dag:1")
    view.apply(batch(RUN, 0, DagStarted("main_dag:1", "main_dag", "a"), Claimed(OWNER, 1)))
    view.dags["main_dag:1"].define(SPEC)
    view.apply(batch(dag, 0, *TWO, Claimed(OWNER, 1)))
    assert view.tasks[0].started_at is None
    view.apply(batch(dag, 1, ended(4, at=3)))
    assert (view.tasks[0].started_at, view.tasks[0].ended_at) == (NOW + 3, NOW + 4)


NUMBERS = [f"{each}.2345678901234567e-05" for each in range(1, 7)]


@pytest.mark.parametrize("command", ["status RUN", "explain RUN", "logs RUN --errors", "logs RUN", "events RUN"])
def test_output_is_wrapped_to_terminal_width(
    run: Run, mesh: FakeMesh, monkeypatch: pytest.MonkeyPatch, command: str
) -> None:
    error = "ValueError: " + " at ".join(f"chi2={each}" for each in NUMBERS)
    reason = f"{error}\nTraceback (most recent call last):\n  File {'/long' * 20}, line 12345\n{error}"
    store(mesh, [*TWO, ended(4, 1, State.FAILED, reason=reason)], output=(printed("fit[2]", f"\t{error}\n"),))
    words = command.replace("RUN", RUN).split()
    assert error in run(*words).stdout
    as_terminal(monkeypatch, 80)
    shown = run(*words).stdout
    assert [line for line in shown.splitlines() if len(line.expandtabs()) > 80] == []
    assert len({shown.count(each) for each in NUMBERS} | {shown.count("ValueError")}) == 1


def test_commands_and_links_are_not_wrapped() -> None:
    command, link = f"meshflow retry {RUN}", "the page: http://127.0.0.1:8420/?token=" + "ab" * 32
    assert wrap_line(f"after you have fixed the cause, run the other tasks: {command}", 80).endswith(f"\n    {command}")
    assert wrap_line(link, 80) == link


def test_a_timeline_names_dag_runs_and_failed_attempts(run: Run, mesh: FakeMesh) -> None:
    store(mesh, COMPLETED, FAILED)
    ends = {line.split()[0]: line.split()[-1] for line in run("timeline", RUN).stdout.splitlines()}
    assert (ends["main_dag:1/fit[2]"], ends["main_dag:2/fit[2]"]) == ("s", "failed")


def test_graph_accepts_short_run_id_prefix(run: Run, mesh: FakeMesh) -> None:
    store(mesh, FAILED)
    assert "1 failed" in run("graph", RUN[:2]).stdout
