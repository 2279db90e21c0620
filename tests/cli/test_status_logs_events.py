"""`status`, `nodes`, `logs`, `events`, `workflows`: what they show."""

import json
import os
import pickle
from dataclasses import replace
from pathlib import Path

import pytest

from meshflow.ids import RunId, dag_run_id
from meshflow.models.task_data import MultiTaskData, TaskData
from meshflow.protocol.attempts import Attempt
from meshflow.protocol.outcomes import Note, Topic
from meshflow.protocol.records import (
    Claimed,
    DagStarted,
    Entry,
    RunRecord,
    State,
    Stop,
    TaskEnded,
    TasksQueued,
    TaskStarted,
    Value,
)
from meshflow.protocol.requests import Append, AskStop, UpdateRun
from meshflow.views.run import RunView
from meshflow.volumes.output_files import OUTPUTS_KEY
from tests.cli.conftest import Run, as_terminal, document
from tests.client.fake_mesh import FakeMesh
from tests.client.run_stories import DAG, OWNER, RECORD, RUN, batch, creation, printed, whole_run

OPEN = replace(RECORD, run=RunId("1" * 24), name="bash", workflow="bash", queue="gpu", created_at=200.0)


@pytest.fixture(autouse=True)
def _stored(mesh: FakeMesh) -> None:
    end = UpdateRun(RUN, 1, State.COMPLETED, owner=OWNER, started_at=101.0, ended_at=106.0, total=2, done=2)
    mesh.store.perform([*whole_run(), end, creation(OPEN)])


def test_status_shows_nodes_runs_and_warnings(run: Run, mesh: FakeMesh) -> None:
    mesh.bob.running = ((Attempt(DAG, 0, 1, 1), "put", 0.5),)
    result = run("status")
    assert result.exit_code == 0
    assert "mesh default: 2 nodes up, 1 of 4 slots busy, 1 runs open" in result.stdout
    assert "alice  alive  workflow,dag  0/2" in result.stdout
    rows = [line.split() for line in result.stdout.splitlines() if line.startswith(("1" * 24, RUN))]
    assert [row[1:3] for row in rows] == [["bash", "queued"], ["simple", "completed"]]
    assert "! 1 run waits on queue 'gpu', which no node serves      meshflow node --queues gpu" in result.stdout


def test_in_a_narrow_terminal_ids_are_short(run: Run, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("meshflow.cli.output.terminal_width", lambda: 80)
    shown = run("status").stdout
    assert f"\n{RUN[:8]}  simple" in shown
    assert RUN not in shown


def test_status_shows_task_counts_of_open_run(run: Run, mesh: FakeMesh) -> None:
    dag = replace(OPEN, run=RunId(f"{OPEN.run}/d:1"), parent=OPEN.run)
    mesh.store.perform([creation(dag), UpdateRun(dag.run, 0, State.RUNNING, total=5, done=2)])
    [row] = [line.split() for line in run("status").stdout.splitlines() if line.startswith(OPEN.run)]
    assert "2/5" in row


def test_status_as_json_has_nodes_runs_and_warnings(run: Run) -> None:
    content = document(run("status", "-o", "json"))
    assert [node["name"] for node in content["nodes"]["items"]] == ["alice", "bob"]
    assert [each["state"] for each in content["runs"]["items"]] == ["queued", "completed"]
    assert content["runs"]["items"][1]["owner"] == {"node": "alice", "epoch": 1}
    assert content["waiting"] == {"gpu": 1}
    assert [each["code"] for each in content["warnings"]] == ["no_node_for_queue"]


@pytest.mark.parametrize("reference", [RUN, RUN[:5], "simple"])
def test_status_of_a_run_shows_its_tasks(run: Run, reference: str) -> None:
    result = run("status", reference)
    assert f"{RUN}  simple  completed" in result.stdout
    assert "put       completed  bob    1        task   0.500 s" in result.stdout


def test_status_of_a_run_as_json(run: Run) -> None:
    content = document(run("status", RUN, "-o", "json"))
    [dag] = content["dags"]
    assert (dag["kind"], dag["name"], dag["owner"], dag["state"]) == ("dag", "main_dag:1", "alice", "completed")
    task = dag["tasks"][0]
    assert (task["kind"], task["id"], task["node"], task["duration_s"]) == ("task", f"{DAG}/put", "bob", 0.5)
    assert (task["reason"], task["started_at"]) == (None, "1970-01-01T00:01:43.000Z")


def test_nodes_are_listed(run: Run, mesh: FakeMesh) -> None:
    mesh.bob.is_silent = True
    mesh.alice.store_error = "disk full"
    result = run("nodes")
    assert "bob    silent  task          -/2" in result.stdout
    assert "! alice: disk full" in result.stderr
    items = document(run("nodes", "-o", "json"))["items"]
    assert [(node["name"], node["state"], node["done_count"]) for node in items] == [
        ("alice", "alive", 7),
        ("bob", "silent", None),
    ]


def test_logs_default_to_newest_run(run: Run) -> None:
    assert run("logs").stdout == ""
    assert run("logs", "simple").stdout == "main_dag:1/print | The value is: 5\n"
    assert run("logs", "simple", "-t", "print").stdout == "The value is: 5\n"
    assert run("logs", "simple", "-t", "put").stdout == ""


def test_logs_accept_task_name_qualified_by_dag_run(run: Run) -> None:
    assert run("logs", "simple", "-t", "main_dag:1/print").stdout == "The value is: 5\n"
    assert run("logs", "simple", "-f", "-t", "main_dag:1/print").stdout == "The value is: 5\n"


@pytest.mark.parametrize("more", [[], ["-o", "json"], ["-f"]])
def test_logs_of_unknown_task_exit_not_found_with_suggestion(run: Run, more: list[str]) -> None:
    result = run("logs", "simple", "-t", "prin", *more)
    assert (result.exit_code, result.stdout) == (4, "")
    assert f"run {RUN} has no task 'prin'" in result.stderr
    assert "did you mean 'print'?" in result.stderr


def test_logs_as_json(run: Run) -> None:
    [line] = document(run("logs", RUN, "-o", "json"))["items"]
    assert (line["kind"], line["task"], line["text"], line["stream"]) == ("line", "print", "The value is: 5", "stdout")
    assert line["at"] == "1970-01-01T00:01:44.000Z"


def test_empty_logs_notice_goes_to_stderr_and_is_omitted_for_json(run: Run) -> None:
    result = run("logs", "bash")
    assert (result.stdout, result.stderr) == ("", f"nothing was printed so far by run {OPEN.run} of 'bash'\n")
    assert run("logs", "simple", "-t", "put").stderr == f"nothing was printed by task 'put' in run {RUN} of 'simple'\n"
    assert run("logs", "simple", "-t", "put", "--attempt", "3").stderr.startswith(
        "nothing was printed by attempt 3 of task 'put' in run"
    )
    assert run("logs", "simple").stderr == ""
    assert run("logs", "bash", "-o", "json").stderr == ""


def test_empty_logs_of_failed_run_show_failure_reason(run: Run, mesh: FakeMesh) -> None:
    reason = "task 'a' failed: ValueError: no\nTraceback:\n  ..."
    mesh.store.perform([UpdateRun(OPEN.run, 1, State.FAILED, reason=reason, ended_at=201.0)])
    assert run("logs", "bash").stderr == (
        f"nothing was printed by run {OPEN.run} of 'bash', which failed: task 'a' failed: ValueError: no\n"
        f"  more: meshflow status {OPEN.run}\n"
    )


def test_logs_can_be_followed_to_the_end(run: Run, mesh: FakeMesh) -> None:
    mesh.store.perform([printed("put", "first\n", attempt=2)])
    result = run("logs", RUN, "-f", "-o", "json")
    assert result.exit_code == 0
    assert {json.loads(line)["text"] for line in result.stdout.splitlines()} == {"first", "The value is: 5"}


def test_logs_of_unknown_run_exit_not_found(run: Run) -> None:
    result = run("logs", "zzz")
    assert result.exit_code == 4
    assert "no run starts with 'zzz'" in result.stderr


def test_events_of_a_run_are_in_order(run: Run) -> None:
    lines = run("events", RUN).stdout.splitlines()
    assert "queued     workflow  simple" in lines[0]
    assert "succeeded  workflow  simple on alice in 5.000 s" in lines[-1]
    assert len(run("events", RUN, "-t", "task").stdout.splitlines()) == 6


def test_events_as_json(run: Run) -> None:
    items = document(run("events", RUN, "-o", "json", "-t", "dag"))["items"]
    assert [each["event"] for each in items] == ["queued", "started", "succeeded"]
    assert items[1]["node"] == "alice"
    followed = run("events", RUN, "-f", "-o", "json").stdout.splitlines()
    assert json.loads(followed[-1])["name"] == "simple"


def test_events_without_run_stream_only_new_events(run: Run, mesh: FakeMesh) -> None:
    later = replace(RECORD, run=RunId("3" * 24), created_at=300.0)

    def begin() -> None:
        mesh.store.perform([creation(later)])
        mesh.clock.sleep(2.0)

    def interrupt() -> None:
        raise KeyboardInterrupt

    mesh.story.extend([begin, interrupt])
    result = run("events", "-o", "json")
    assert [json.loads(line)["run"] for line in result.stdout.splitlines()] == [later.run]
    assert result.exit_code == 130


def test_workflows_are_listed_with_their_first_line(run: Run) -> None:
    Path("mine.py").write_text('"""My own.\n\nMore."""\nfrom meshflow.models import Dag\nd = Dag("d", schema={})\n')
    Path("broken.py").write_text("from meshflow.models import Dag\noops\n")
    result = run("workflows")
    assert "mine          My own.\n" in result.stdout
    assert "broken.py, line 2: NameError" in result.stderr
    content = document(run("workflows", "-o", "json"))
    assert len(content["warnings"]) == 1
    mine = next(each for each in content["items"] if each["name"] == "mine")
    assert (mine["kind"], mine["dags"], mine["parameters"]) == ("workflow", ["d"], [])


def test_a_workflow_is_shown_with_its_parameters(run: Run) -> None:
    result = run("workflows", "parameters")
    assert "filepath  str, required" in result.stdout
    content = document(run("workflows", "parameters", "-o", "json"))
    assert content["parameters"][0]["required"] is True
    assert run("workflows", "nope").exit_code == 4


def test_non_json_arguments_are_shown_by_size(run: Run, mesh: FakeMesh) -> None:
    from meshflow.protocol.requests import CreateRun, Pickled

    given = {
        "a": Pickled(b"xyz"),
        "b": b"12",
        "c": Pickled(pickle.dumps(Path("x"))),
        "d": Pickled(pickle.dumps(os.getcwd)),
    }
    odd = RunRecord(RunId("2" * 24), "odd", "odd", "q", created_at=300.0, arguments=given)
    mesh.store.perform([CreateRun(odd, {})])
    arguments = document(run("status", "-o", "json"))["runs"]["items"][0]["arguments"]
    size = len(pickle.dumps(os.getcwd))
    assert arguments == {"a": "<pickled, 3 bytes>", "b": "<2 bytes>", "c": "x", "d": f"<pickled, {size} bytes>"}


def test_explain_shows_wait_reason_and_fix(run: Run) -> None:
    told = run("explain", "bash")
    assert told.stdout.startswith("run of 'bash' waits: no node serves queue 'gpu'")
    assert "\n  to go on: meshflow node --queues gpu\n" in told.stdout
    content = document(run("explain", "bash", "-o", "json"))
    assert (content["kind"], content["id"], content["code"]) == ("explanation", OPEN.run, "no_node_for_queue")
    assert content["fix"] == "meshflow node --queues gpu"


def test_explain_accepts_plain_and_qualified_task_names(run: Run) -> None:
    for name in ("put", "main_dag:1/put"):
        assert run("explain", f"simple/{name}").stdout.startswith("task 'put' has completed  (")
    missing = run("explain", "simple/pot")
    assert missing.exit_code != 0
    assert "did you mean 'put'?" in missing.stderr


def test_status_of_run_shows_wait_reason_of_each_task(run: Run, mesh: FakeMesh) -> None:
    dag = dag_run_id(OPEN.run, "main_dag:1")
    begun = [
        batch(OPEN.run, 0, Claimed(OWNER, 1), DagStarted("main_dag:1", "main_dag", "autostart/main_dag")),
        batch(dag, 0, Claimed(OWNER, 1), TasksQueued((0,))),
    ]
    mesh.store.perform([*map(Append, begun)])
    rows = [" ".join(line.split()) for line in run("status", "bash").stdout.splitlines()]
    assert "put queued task is about to start" in rows
    assert "print waiting gpu waits for 'put'" in rows


def test_logs_accept_run_slash_task_and_show_timestamps_on_request(run: Run) -> None:
    assert run("logs", "simple/print").stdout == "The value is: 5\n"
    assert run("logs", "simple", "--timestamps").stdout.endswith(" bob  main_dag:1/print | The value is: 5\n")


def test_logs_show_why_tasks_failed(run: Run, mesh: FakeMesh) -> None:
    dag = dag_run_id(OPEN.run, "main_dag:1")
    reason = "ValueError: no\nTraceback ...\nValueError: no"
    failed = [
        batch(OPEN.run, 0, Claimed(OWNER, 1), DagStarted("main_dag:1", "main_dag", "autostart/main_dag")),
        batch(dag, 0, Claimed(OWNER, 1), TaskStarted(0, 1, 1, OWNER), TaskEnded(0, 1, State.FAILED, reason=reason)),
    ]
    mesh.store.perform([*map(Append, failed)])
    assert "main_dag:1/put failed on alice at " in run("logs", "bash", "--errors").stdout
    assert run("logs", "bash", "--errors").stdout.endswith("\nTraceback ...\nValueError: no\n")
    assert document(run("logs", "bash", "--errors", "-o", "json"))["items"][0]["reason"] == reason
    assert run("logs", "simple", "--errors").stderr == f"no task of run {RUN} has failed\n"


def test_timeline_lists_tasks_with_node_and_duration(run: Run) -> None:
    rows = [line.split() for line in run("timeline", "simple").stdout.splitlines()]
    assert [(row[0], row[1], row[-2]) for row in rows] == [("put", "bob", "0.500"), ("print", "bob", "0.250")]


def begin(mesh: FakeMesh, *entries: Entry, output: dict[str, str] | None = None) -> None:
    """Start the open run, with these entries in the log of its dag run, and with this output by task."""
    dag = dag_run_id(OPEN.run, "main_dag:1")
    started = batch(OPEN.run, 0, Claimed(OWNER, 1), DagStarted("main_dag:1", "main_dag", "autostart/main_dag"))
    written = [replace(printed(task, text), run=dag) for task, text in (output or {}).items()]
    mesh.store.perform([Append(started), Append(batch(dag, 0, Claimed(OWNER, 1), *entries)), *written])


CRASH = """reading
Fatal Python error: Segmentation fault

Thread 0x01 (most recent call first):
  File "/lab/other.py", line 1 in idle

Current thread 0x02 (most recent call first):
  File "/lab/driver.py", line 5 in read
  File "/lab/scan.py", line 9 in put
  File "/site-packages/meshflow/tasks/python_task.py", line 117 in run
  File "<string>", line 5 in <module>
"""


def test_failed_attempt_shows_node_exit_cause_user_frames_and_last_output(run: Run, mesh: FakeMesh) -> None:
    end = TaskEnded(0, 1, State.FAILED, reason="the task process was killed by SIGSEGV")
    begin(mesh, TaskStarted(0, 1, 1, OWNER), end, output={"put": "early\n" * 20 + CRASH})
    details = [
        "Traceback (most recent call last):",
        'File "/lab/scan.py", line 9 in put',
        'File "/lab/driver.py", line 5 in read',
        "Fatal Python error: Segmentation fault",
        "last output:",
        *["| early"] * 9,
        "| reading",
    ]
    first, *rest = [line.strip() for line in run("explain", "bash/put").stdout.splitlines()]
    assert first.startswith("task 'put' failed on alice: the task process was killed by SIGSEGV")
    assert rest == [*details, f"to debug: meshflow debug {OPEN.run} put"]
    assert [line.strip() for line in run("logs", "bash", "--errors").stdout.splitlines()][1:] == [end.reason, *details]
    assert document(run("explain", "bash/put", "-o", "json"))["last_output"][-1] == "reading"
    assert document(run("logs", "bash", "--errors", "-o", "json"))["items"][0]["last_output"][-1] == "reading"
    assert run("logs", "bash/pot", "--errors").exit_code == 4


def test_logs_name_the_timeout_before_its_stack(run: Run, mesh: FakeMesh) -> None:
    reason = 'ran longer than its timeout of 5 s\nStack (most recent call last):\n  File "scan.py", line 3, in put'
    begin(mesh, TaskStarted(0, 1, 1, OWNER), TaskEnded(0, 1, State.FAILED, reason=reason))
    assert run("logs", "bash", "--errors").stdout.splitlines()[1:] == reason.splitlines()


def test_logs_filter_by_dag_run_and_mapped_task(run: Run, mesh: FakeMesh) -> None:
    split = TaskEnded(0, 1, State.COMPLETED, rows=(Value(),))
    begin(mesh, split, output={"put[0]": "one\n", "print": "two\n"})
    assert run("logs", "bash/put").stdout == "main_dag:1/put[0] | one\n"
    assert len(run("logs", "bash/main_dag:1").stdout.splitlines()) == 2
    assert run("logs", "simple/main_dag:1", "-f").stdout == "main_dag:1/print | The value is: 5\n"


def test_stopping_run_is_shown_as_stopping_with_reason(run: Run, mesh: FakeMesh) -> None:
    begin(mesh, TaskStarted(0, 1, 1, OWNER))
    mesh.store.perform([AskStop(OPEN.run, Stop.STOP, "enough")])
    sentence = "run of 'bash' is stopping, and ends when its running tasks have ended: enough"
    assert document(run("explain", "bash", "-o", "json"))["text"] == sentence
    assert sentence in run("status", "bash").stdout


def test_explain_and_status_report_unreachable_store(run: Run, mesh: FakeMesh) -> None:
    mesh.alice.store_error = mesh.bob.store_error = "disk full"
    sentence = "run 'bash' pauses: the store does not answer: disk full"
    content = document(run("explain", "bash", "-o", "json"))
    assert (content["code"], content["text"]) == ("store_unreachable", sentence)
    assert sentence in run("status", "bash").stderr


def test_status_of_large_run_shows_urgent_tasks_on_terminal_and_all_in_pipe(
    run: Run, mesh: FakeMesh, monkeypatch: pytest.MonkeyPatch
) -> None:
    split = TaskEnded(0, 1, State.COMPLETED, rows=(Value(),) * 60)
    begin(mesh, split, TasksQueued(tuple(range(2, 62))), TaskEnded(61, 1, State.FAILED, reason="E: " + "long " * 30))
    assert run("status", "bash").stdout.count("  put[") == 60
    as_terminal(monkeypatch, 80)
    shown = run("status", "bash").stdout
    assert max(map(len, shown.splitlines())) <= 80
    assert "\n  put[59]   failed " in shown
    assert shown.endswith(f"and 11 more tasks: meshflow status --all {OPEN.run}\n")
    assert run("status", "bash", "--all").stdout.count("\n  put[") == 60


def test_status_of_run_shows_start_time_and_duration(run: Run) -> None:
    second = run("status", "simple").stdout.splitlines()[1]
    assert second.startswith("started ")
    assert second.endswith(", took 5.000 s, 2/2 tasks done")


def test_status_of_a_completed_run_has_its_notes(run: Run, monkeypatch: pytest.MonkeyPatch) -> None:
    assert "note:" not in run("status", "simple").stdout
    monkeypatch.setattr(RunView, "task_notes", (Note(Topic.FAILED_CALLS, "errors"),))
    assert "\nnote: some calls raised errors; " in run("status", "simple").stdout


def test_result_takes_the_task_as_a_second_argument(run: Run) -> None:
    assert run("result", "simple", "pot").stderr == run("result", "simple/pot").stderr


def test_result_prints_task_data_by_key(run: Run, monkeypatch: pytest.MonkeyPatch) -> None:
    data = MultiTaskData(dataset=TaskData({"peak": 7.1, OUTPUTS_KEY: {}}), aliases=["put"])
    monkeypatch.setattr("meshflow.session.runs.handle.RunHandle.result", lambda *_: data)
    assert run("result", "simple", "put").stdout == "peak  7.1\n"
    assert document(run("result", "simple", "put", "-o", "json"))["value"] == {"peak": 7.1}


def test_workflows_skips_broken_links_and_folders(run: Run) -> None:
    Path("old.py").symlink_to("gone")
    Path(".#fit.py").symlink_to("editor@host.123")
    Path("folder.py").mkdir()
    result = run("workflows")
    assert (result.exit_code, result.stderr) == (0, "")
    assert "simple" in result.stdout


@pytest.mark.parametrize("text", ["from meshflow.models import Dag\noops\n", "print('no workflow')\n"])
def test_workflows_does_not_list_an_example_that_a_script_shadows(run: Run, text: str) -> None:
    Path("simple.py").write_text(text)
    assert "simple" not in [each["name"] for each in document(run("workflows", "-o", "json"))["items"]]


def test_workflows_shows_the_parameters_of_a_yaml_file(run: Run) -> None:
    Path("survey.yaml").write_text("name: survey\ncomposing_flows: [{name: parameters}]")
    content = document(run("workflows", "survey.yaml", "-o", "json"))
    assert (content["name"], content["path"]) == ("survey", "survey.yaml")
    assert "parameters-filepath" in [each["name"] for each in content["parameters"]]
    assert "parameters-filepath" in run("workflows", "survey.yaml").stdout


@pytest.mark.parametrize("command", ["graph", "workflows", "register"])
def test_version_of_a_registered_workflow_is_refused_where_only_files_count(run: Run, command: str) -> None:
    result = run(command, "simple@1")
    assert result.exit_code == 4
    assert "names a registered workflow" in result.stderr


def test_script_without_a_workflow_is_submitted_with_a_note(run: Run) -> None:
    Path("empty.py").write_text("")
    assert "note: 'empty' defines no workflow" in run("submit", "empty").stderr
