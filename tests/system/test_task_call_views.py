"""What users see of called tasks, and of `context.progress`."""

import io
import time

import pytest

from meshflow import ShellTask, task, workflow
from meshflow.cli.commands import status
from meshflow.cli.follow import follow_run
from meshflow.cli.stuck_calls import StuckCalls
from meshflow.client.run_diff import diff_runs
from meshflow.core.notices import wait_notice
from meshflow.errors import UsageError, WorkflowError
from meshflow.models.task_context import TaskContext
from meshflow.protocol.outcomes import Cause
from meshflow.protocol.records import State
from meshflow.session.runs.explanation import last_outputs, nodes_of
from meshflow.session.runs.return_values import final_files
from meshflow.session.runs.summary import Summaries
from meshflow.views.graph import draw_run
from meshflow.volumes import Volume
from tests.system.real_mesh import eventually, finish, local_mesh

pytestmark = pytest.mark.system


@task
def fit(x):
    print("fitting", x)
    if x % 3 == 0:
        raise ValueError(f"diverged at {x}")
    return x


@task
def descend(depth, x):
    return descend(depth - 1, x).result() if depth else fit(x).result()


def loop(rounds):
    for x in range(rounds):
        try:
            fit(x).result()
        except ValueError:
            continue


@pytest.fixture(scope="module")
def client():
    with local_mesh(1) as client:
        yield client


@pytest.fixture
def start(client):
    def start(function, **options):
        return client.submit(workflow(name="main")(lambda: task(function, name="parent", **options)()))

    return start


def test_a_loop_with_caught_failures_is_counted_and_grouped(start, monkeypatch, capsys):
    run, printed = start(lambda: (loop(51), descend(2, 1), fit.map([1, 2]))), io.StringIO()
    assert follow_run(run, err=printed) is State.COMPLETED
    assert "Traceback" not in printed.getvalue()
    assert "[58/58]" in printed.getvalue()
    assert "58/58 tasks done (58 ran, 0 kept)" in printed.getvalue()
    (dag,) = run.view().dags.values()
    assert dag.stopping is None
    attempts = [(f"{dag.name}/{each.name}", 1) for each in dag.tasks[1:52]]
    assert last_outputs(run, attempts) == [("", (f"fitting {x}",)) for x in range(51)]
    drawing = draw_run(dag)
    boxes = [(box.name, box.states.total(), box.caught) for box in drawing.boxes]
    assert boxes == [("parent", 1, 0), ("fit", 53, 17), ("descend", 3, 0), ("fit", 1, 0)]
    assert (drawing.arrows, {box.state for box in drawing.boxes}) == ([(0, 1), (0, 2), (2, 3)], {"completed"})
    monkeypatch.setattr(status, "terminal_width", lambda: 200)
    status.show_run(run, "text", "%H")
    shown = capsys.readouterr().out
    assert "36 completed, 17 caught" in shown
    assert "failed" not in shown


def test_only_the_uncaught_failure_explains_the_run(start):
    run = start(lambda: (loop(4), descend(1, 99).result()))
    assert finish(run) is State.FAILED
    origin, caller = run.explain().because
    assert (origin.subject, caller.subject) == ("task 'fit_5' (99)", "task 'parent'")
    assert "in fit" in origin.traceback
    assert "task_caller.py" not in caller.traceback
    assert [each.name for each in run.view().tasks if each.is_caught] == ["fit", "fit_4"]


@pytest.mark.parametrize(
    ("options", "code"), [({"queue": "far"}, "no_node_for_queue"), ({"gpus": 99}, "no_node_with_resource")]
)
def test_a_caller_waits_for_a_call_that_no_node_can_run(client, start, options, code, monkeypatch):
    run = start(lambda: (loop(1), fit(fit.options(**options)(1))))
    eventually(lambda: run.explain().code == code, "the wait")
    reason = run.explain("parent")
    assert reason.text == "waits for its calls 'fit_2', 'fit_3'"
    assert [each.code for each in reason.because] == [code, "upstream_pending"]
    assert [each.busy_slots for each in client.nodes()] == [0]
    assert "fit_2" in wait_notice(run.view(), nodes_of(client.nodes()), time.time() + 60, 1).notice.text
    monkeypatch.setattr("meshflow.cli.stuck_calls._CHECK_S", 0)
    stuck = StuckCalls(client.mesh)
    stuck.check(run.view())
    with pytest.raises(WorkflowError, match="task 'fit_2'"):
        stuck.check(run.view())
    run.cancel()
    finish(run)


def test_the_files_of_each_call_of_a_step_are_listed(start, tmp_path):
    write = ShellTask("write", "echo $n > $n.txt", outputs=["$n.txt"], volume=Volume("lab", tmp_path))
    run = start(lambda: [write(n=1), write(n=2), write.map([{"n": 3}])])
    assert finish(run) is State.COMPLETED, run.reason
    files = {each.task: each.file.key for each in run.files()}
    assert files == {"write": "1.txt", "write_2": "2.txt", "write_3[0]": "3.txt"}
    assert final_files(run, run.view()) == {str(tmp_path / key): False for key in files.values()}


def test_a_diff_pairs_calls_by_their_arguments(client, start):
    runs = [start(lambda: [fit(1), fit(2)]), start(lambda: [fit(4), fit(2), fit(1)])]
    assert [finish(run) for run in runs] == [State.COMPLETED] * 2
    diff = diff_runs(client, *(run.record for run in runs))
    assert [name for name, *_ in (*diff.tasks, *diff.results) if "fit" in name] == ["parent > fit[4]"]


def test_the_last_progress_is_shown_while_the_task_runs(client, start):
    def count(*, context):
        for done in range(29_001):
            context.progress(done, 100_000)
        time.sleep(600)

    run = start(count)
    eventually(lambda: "is at 29,000 of 100,000 (29%)" in run.explain("parent").text, "the progress")
    assert "(29%)" in Summaries(client).of_view(run.view(), client.nodes()).text
    run.cancel()
    finish(run)


def test_a_task_that_reports_progress_is_cached(start):
    for cause in (Cause.NONE, Cause.CACHED):
        assert finish(run := start(lambda *, context: context.progress(1), cache=True)) is State.COMPLETED
        assert run.view().tasks[0].outcome.cause is cause


def test_progress_needs_numbers_but_no_node():
    context = TaskContext("fit", "main:1", "main", "", "")
    context.progress(1)
    with pytest.raises(UsageError, match="takes numbers"):
        context.progress(1, [2])
