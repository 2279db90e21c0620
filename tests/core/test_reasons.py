"""Why runs and tasks are in their states: one reason for each, and the same in every view."""

from dataclasses import replace
from datetime import datetime
from types import SimpleNamespace

import pytest

from meshflow.core.reasons import CODES, Dag, Node, Reason, Stopping, failures, of_run, of_task, of_tasks, sentences
from meshflow.ids import RunId
from meshflow.protocol.outcome_adapter import (
    read_outcome,
)
from meshflow.protocol.outcomes import PLAIN, Cause, Outcome
from meshflow.protocol.records import RunEnded, State
from meshflow.protocol.waits import Mismatch, PassedOver, TaskState, Waits, pack_states
from meshflow.views.run import DagView, RunView, TaskView
from tests.core.builders import dag

IDLE = Node("lab1", ("workflow", "dag", "task"), 2, ())
BUSY = IDLE._replace(running=("fit", "scan"))
NOW = 1000.0


def waiting(reason="", **fields: object) -> TaskView:
    """A task that waits for a slot."""
    return replace(
        TaskView("fit", "task", State.QUEUED, queued_at=900.0, outcome=Outcome(Cause.RAISED, reason)), **fields
    )


@pytest.mark.parametrize(
    ("task", "nodes", "code", "text"),
    [
        (waiting(), [IDLE], "starting", "is about to start"),
        (waiting(), [], "no_node_for_queue", "waits: no node serves queue 'task'"),
        (waiting(queue="gpu"), [IDLE], "no_node_for_queue", "waits: no node serves queue 'gpu'"),
        (
            waiting(),
            [IDLE._replace(is_draining=True)],
            "node_draining",
            "all nodes that serve queue 'task' are draining",
        ),
        (waiting(), [BUSY], "slots_busy", "all 2 for queue 'task' are busy with fit on lab1, scan on lab1"),
        (waiting(), [BUSY, IDLE], "starting", "is about to start"),
        (waiting(reason="RuntimeError: cold\ntrace", next_at=1060.0), [], "retry_backoff", "after: RuntimeError: cold"),
        (waiting(state=State.RUNNING, node="lab2"), [], "running", "runs on lab2"),
        (waiting(state=State.COMPLETED), [], "completed", "has completed"),
        (waiting(state=State.COMPLETED, is_reused=True), [], "reused", "in the run that this one retries"),
        (
            waiting(state=State.SKIPPED, reason="no parent selected it"),
            [],
            "skipped_by_branch",
            "no parent selected it",
        ),
        (waiting(state=State.FAILED, node="lab1", reason="E: x\ny"), [], "failed", "failed on lab1: E: x"),
        (
            waiting(state=State.STOPPED, outcome=Outcome(Cause.RUN_STOPPED, task="a")),
            [],
            "upstream_failed",
            "was stopped",
        ),
        (waiting(state=State.CANCELLED, reason="enough"), [], "ended_early", "was cancelled: enough"),
    ],
)
def test_each_state_of_a_task_has_a_reason(task: TaskView, nodes: list[Node], code: str, text: str) -> None:
    reason = of_task(task, nodes)
    assert (reason.code, reason.subject) == (code, "task 'fit'")
    assert reason.text.endswith(text) or text in reason.text
    assert "\n" not in str(reason)
    assert reason.code in CODES


def test_pending_upstream_reason_is_traced_to_root_cause() -> None:
    tasks = [TaskView(name, "task") for name in "abcde"]
    tasks[0].state = State.COMPLETED
    tasks[1].state, tasks[1].queue = State.QUEUED, "gpu"
    why = Dag(dag("a b c d e", "a>b b>c c>d a>d d>e"), tasks)
    reason = why.why(4, [IDLE])
    assert (reason.code, str(reason)) == ("upstream_pending", "task 'e' waits for task 'b'")
    assert [each.code for each in reason.because] == ["no_node_for_queue"]
    assert reason.because[0].fix == "meshflow node --queues gpu"
    assert why.waits_for(3) == "'c'"
    assert why.why(1, [IDLE]) == reason.because[0]


def test_tasks_with_same_reason_are_grouped() -> None:
    tasks = [waiting(name=f"t{number}", queue="gpu") for number in range(10_000)]
    [reason] = of_tasks([*tasks, TaskView("later")], [IDLE])
    assert reason.subject == "each of 10000 tasks (t0, t1, t2 and 9997 more)"


def a_run(**fields: object) -> RunView:
    """A run of one dag run."""
    view = RunView(RunId("1" * 24))
    view.name, view.queue, view.created_at = "scan", "workflow", 900.0
    for name, value in fields.items():
        setattr(view, name, value)
    return view


def codes(reason: Reason) -> tuple[str, list[str]]:
    """Of the run, and of what is behind it."""
    return reason.code, [each.code for each in reason.because]


def test_each_state_of_a_run_has_a_reason() -> None:
    assert codes(of_run(a_run(), [], NOW)) == ("no_node_for_queue", [])
    assert codes(of_run(a_run(), [BUSY], NOW)) == ("starting", [])  # To drive a run takes no slot.
    assert codes(of_run(a_run(), [IDLE._replace(is_guest=True)], NOW)) == ("no_node_for_queue", [])
    later = of_run(a_run(start_at=5000.0), [], NOW)
    assert (later.code, later.until) == ("scheduled_later", 5000.0)
    assert codes(of_run(a_run(state=State.RUNNING), [IDLE], NOW, "disk full")) == ("store_unreachable", [])
    assert codes(of_run(a_run(state=State.COMPLETED), [], NOW)) == ("completed", [])
    assert codes(
        of_run(a_run(state=State.CANCELLED, outcome=read_outcome(RunEnded(State.CANCELLED, "enough"))), [], NOW)
    ) == (
        "ended_early",
        [],
    )


def test_reason_of_active_run_includes_its_causes() -> None:
    part = DagView(RunId(f"{'1' * 24}/d:1"), "d:1", "d", "dag", State.RUNNING)
    run = a_run(state=State.RUNNING, dags={"d:1": part})
    part.tasks = [waiting(queue="gpu"), TaskView("later")]
    reason = of_run(run, [IDLE], NOW)
    assert codes(reason) == ("no_node_for_queue", ["no_node_for_queue"])
    assert str(reason) == "run of 'scan' waits"
    part.tasks.append(waiting(state=State.RUNNING, node="lab1"))
    assert codes(of_run(run, [IDLE], NOW)) == ("running", ["no_node_for_queue", "running"])
    part.state = State.QUEUED
    assert codes(of_run(run, [IDLE._replace(queues=("task",))], NOW))[1][0] == "no_node_for_queue"


def test_a_run_that_failed_names_the_task() -> None:
    part = DagView(RunId(f"{'1' * 24}/d:1"), "d:1", "d", "dag", State.FAILED)
    part.tasks = [waiting(state=State.FAILED, reason="ValueError: no"), waiting(state=State.STOPPED)]
    reason = of_run(
        a_run(
            state=State.FAILED, outcome=read_outcome(RunEnded(State.FAILED, "task 'fit' failed")), dags={"d:1": part}
        ),
        [],
        NOW,
    )
    assert codes(reason) == ("failed", ["failed"])


def test_retry_reason_shows_time_and_adds_date_on_another_day() -> None:
    at = datetime(2026, 3, 4, 14, 3, 20).timestamp()
    task = waiting(reason="RuntimeError: lamp is cold\nTraceback", ended_at=at - 60, next_at=at)
    reason = of_task(task, [])
    assert reason.text == "waits for its next attempt at 14:03:20 after: RuntimeError: lamp is cold"
    assert reason.traceback == "Traceback"
    assert " at 2026-03-04 14:03:20 " in of_task(replace(task, ended_at=at - 86400), []).text
    assert of_task(replace(task, next_at=1e300), []).code == "retry_backoff"
    assert of_run(a_run(start_at=at), [], at - 60).text == "starts at 14:03:20"


def test_tasks_with_different_errors_do_not_share_an_error_text() -> None:
    tasks = [waiting(name=f"t{each}", reason=f"E{each}", next_at=2000.0 - each) for each in range(100)]
    *first, rest = of_tasks(tasks, [])
    assert [(each.subject, each.text[-3:]) for each in first] == [(f"task 't{n}'", f"E{n}") for n in (99, 98, 97)]
    assert str(rest) == "each of 97 tasks (t96, t95, t94 and 94 more) waits for its next attempt after these"


def test_a_mapped_task_and_the_tasks_after_it_wait_for_its_instances() -> None:
    tasks = [TaskView("a", "task", State.COMPLETED, instances=range(2, 3)), TaskView("b"), waiting(name="a[0]")]
    why = Dag(dag("a b", "a>b"), tasks)
    assert [why.why(index, [IDLE]).text for index in (0, 1)] == ["waits for task 'a[0]'"] * 2
    assert why.waits_for(1) == "'a[0]'"
    tasks[2].state = State.FAILED
    assert codes(why.why(0, [IDLE])) == ("failed", ["failed"])


def test_a_run_that_was_asked_to_end_or_has_a_failed_task_is_stopping() -> None:
    part = DagView(RunId(f"{'1' * 24}/d:1"), "d:1", "d", "dag", State.RUNNING)
    part.tasks = [waiting(state=State.RUNNING, node="lab1")]
    run = a_run(
        state=State.RUNNING,
        dags={"d:1": part},
        stopping=Stopping(Outcome(Cause.STOP_REQUESTED, "enough"), 950.0),
        paused_at=940.0,
    )
    reason = of_run(run, [IDLE], NOW)
    assert (codes(reason), reason.since) == (("stopping", ["running"]), 950.0)
    assert sentences(reason) == [
        "run of 'scan' is stopping, and ends when its running tasks have ended: enough",
        "task 'fit' runs on lab1",
    ]
    run.stopping, run.paused_at, part.stopping = (
        None,
        None,
        Stopping(Outcome(Cause.TASK_FAILED, "task 'a' failed"), 960.0),
    )
    assert codes(of_run(run, [IDLE], NOW)) == ("stopping", ["running"])
    run.dags["e:1"] = replace(part, name="e:1", stopping=None)
    assert codes(of_run(run, [IDLE], NOW)) == ("running", ["stopping", "running"])


def test_failure_of_a_sub_dag_comes_before_that_of_the_task_that_waits_for_it() -> None:
    dags = {
        name: SimpleNamespace(tasks=[waiting(state=State.FAILED, ended_at=at)], outcome=PLAIN)
        for name, at in (("main:1", 902.0), ("sub:2", 901.0))
    }
    assert [name for name, _ in failures(dags)] == ["sub:2", "main:1"]


def test_the_task_that_the_reason_names_is_the_first_failure() -> None:
    tasks = [waiting(state=State.FAILED) for _ in range(5)]
    for number, task in enumerate(tasks):
        task.name = f"fit[{number}]"
    dag = SimpleNamespace(tasks=tasks, outcome=Outcome(Cause.TASK_FAILED, task="fit[4]"))
    assert [task.name for _, task in failures({"main:1": dag})] == ["fit[4]", "fit[0]", "fit[1]"]


def test_waiting_tasks_are_explained_by_the_states_at_their_owner() -> None:
    part = DagView(RunId(f"{'1' * 24}/d:1"), "d:1", "d", "dag", State.RUNNING)
    part.tasks = [waiting(limit="1 0 0.0 fit") for _ in range(4)] + [waiting("OSError: full\ntrace", node="lab2")]
    part.tasks += [waiting(), waiting()]
    names = ("QUEUED", "LIMITED", "TAKEOVER", "UNLOGGED", "QUEUED", "DEFERRED", "AWAITING")
    states = [TaskState[name] for name in names]
    waits = Waits(
        part.run, pack_states(bytearray(states)), (PassedOver("task", (4,), (("lab2", Mismatch.AVOIDED, ""),)),)
    )
    nodes = [BUSY._replace(owned={part.run: waits}), IDLE._replace(name="lab2")]
    assert [each.text for each in of_run(a_run(state=State.RUNNING, dags={"d:1": part}), nodes, NOW).because] == [
        "is about to start",
        "waits for its limit of 1 at a time",
        "waits until node lab1, which has taken over its run, knows which tasks are running",
        "waits until node lab1 has written the log of its run to the store",
        "waits for a slot on another host, after its attempt on lab2: OSError: full",
        "waits until no later step can need its files",
        "keeps its answer from before the retry if the calls before it turn out to be unchanged",
    ]
