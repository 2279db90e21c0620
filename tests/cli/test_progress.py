"""Watching a run from a terminal, or from a file."""

import io
from collections.abc import Sequence
from dataclasses import replace

import click
import pytest

from meshflow.cli.progress import Progress
from meshflow.core.reasons import Node, Reason, of_run
from meshflow.protocol.outcome_adapter import with_outcome
from meshflow.protocol.outcomes import Cause, Outcome
from meshflow.protocol.records import Batch, Claimed, RunEnded, State, TaskEnded, TasksQueued, TaskStarted, ValuesLost
from meshflow.views.follower import RunUpdate
from meshflow.views.output import Line
from meshflow.views.run import RunView
from tests.client.run_stories import (
    DAG,
    DEFINITION,
    OWNER,
    RECORD,
    RUN,
    WORKER,
    WORKFLOW,
    batch,
    node_name,
    workflow_log,
)


class Terminal(io.StringIO):
    """A terminal of 60 columns."""

    def isatty(self) -> bool:
        return True


class Watching:
    """A run, and what is shown of it."""

    def __init__(self, err: io.StringIO) -> None:
        self.out, self.err = io.StringIO(), err
        self.view = RunView(RUN, node_name)
        self.nodes = [Node("bob", ("dag", "task"), 1, ("scan",))]
        self.progress = Progress(self.view, self.out, err, started_at=0.0, explain=self._why)
        self._tell(self.view.describe(RECORD), 0.0)
        self.view.define(WORKFLOW)

    def happen(self, step: Batch, now: float) -> None:
        self._tell(self.view.apply(step), now)
        for dag in self.view.dags.values():
            if not dag.tasks:
                dag.define(DEFINITION.spec)

    def _why(self, problem: str) -> Reason | None:
        return of_run(self.view, self.nodes, 100.0, problem) if self.nodes else None

    def _tell(self, news: Sequence[RunUpdate], now: float) -> None:
        for each in news:
            self.progress.show_all([each], now)


@pytest.fixture(autouse=True)
def _capable_terminal(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("TERM", "xterm")


@pytest.fixture
def watching() -> Watching:
    """Shown to a file, with the dag run started and its first task queued."""
    shown = Watching(io.StringIO())
    shown.happen(workflow_log()[0], 0.1)
    shown.happen(batch(DAG, 0, Claimed(OWNER, 1), TasksQueued((0,))), 0.1)
    return shown


FOR_A_SLOT = "waits for a slot: all 1 for queue 'task' are busy with scan on bob"

END = TaskEnded(0, 1, State.COMPLETED, started_at=1.0, ended_at=1.25, node="bob")


def test_task_start_and_end_print_line_with_progress_count(watching: Watching) -> None:
    watching.happen(batch(DAG, 1, TaskStarted(0, 1, 1, WORKER)), 0.2)
    watching.happen(batch(DAG, 2, END), 0.5)
    assert watching.err.getvalue() == (
        "   0.200 s  main_dag:1/put started on bob\n   0.500 s  main_dag:1/put completed on bob in 0.250 s  [1/2]\n"
    )


def test_task_rerun_for_lost_value_is_counted_once(watching: Watching) -> None:
    watching.happen(batch(DAG, 1, TaskStarted(0, 1, 1, WORKER), END), 0.2)
    watching.happen(batch(DAG, 2, ValuesLost((0,)), TaskStarted(0, 2, 1, WORKER), replace(END, attempt=2)), 0.3)
    assert [line[-5:] for line in watching.err.getvalue().splitlines() if " completed " in line] == ["[1/2]"] * 2


def test_progress_count_is_per_event_within_one_batch(watching: Watching) -> None:
    other = TaskEnded(1, 1, State.COMPLETED, started_at=1.0, ended_at=2.0, node="bob")
    watching.happen(batch(DAG, 1, END, other), 0.5)
    assert [line[-5:] for line in watching.err.getvalue().splitlines()] == ["[1/2]", "[2/2]"]


def test_failure_line_shows_reason_and_pending_retry(watching: Watching) -> None:
    failure = TaskEnded(0, 2, State.FAILED, reason="boom", started_at=1.0, ended_at=2.0, node="bob", retry=True)
    watching.happen(batch(DAG, 1, failure), 0.5)
    line = watching.err.getvalue()
    assert "main_dag:1/put (attempt 2) failed on bob in 1.000 s: boom; will be retried\n" in line
    assert "[" not in line


def test_task_output_goes_to_stdout_not_progress_stream(watching: Watching) -> None:
    watching.progress.show_all([Line("main_dag:1", "put", 1, "stdout", "hello", 1.0)], 0.5)
    assert watching.out.getvalue() == "put | hello\n"
    assert watching.err.getvalue() == ""


def test_output_lines_are_prefixed_with_dag_run_if_there_are_several(watching: Watching) -> None:
    watching.view.dags["sub:1"] = watching.view.dags["main_dag:1"]
    watching.progress.show_all([Line("main_dag:1", "put", 1, "stdout", "hello", 1.0)], 0.5)
    assert watching.out.getvalue() == "main_dag:1/put | hello\n"


def test_long_wait_is_reported_with_exponential_backoff(watching: Watching) -> None:
    for second in range(30):
        watching.progress.tick(float(second))
    lines = watching.err.getvalue().splitlines()
    assert lines[0] == "   2.000 s  simple 0/2 done  2.000 s  task 'put' " + FOR_A_SLOT
    assert [line.split()[0] for line in lines] == ["2.000", "6.000", "14.000"]


def test_summary_shows_current_wait_reason(watching: Watching) -> None:
    (task, _) = watching.view.tasks
    assert watching.progress.summary(1.0).endswith(f"  task 'put' {FOR_A_SLOT}")
    watching.nodes = [Node("bob", ("gpu",), 1, ())]
    assert watching.progress.summary(1.0).endswith("  task 'put' waits: no node serves queue 'task'")
    task.next_at = 5.0
    assert "  task 'put' waits for its next attempt at " in watching.progress.summary(1.0)
    watching.view.paused_at = 6.0
    assert watching.progress.summary(1.0).endswith("  run of 'simple' is paused")


def test_unreachable_store_is_reported_as_paused_run(watching: Watching) -> None:
    watching.progress.show_problem("disk full", 1.0)
    assert watching.err.getvalue() == "   1.000 s  run of 'simple' pauses: the store does not answer: disk full\n"


def test_task_progress_bar_is_printed_with_exponential_backoff(watching: Watching) -> None:
    for second in range(30):
        watching.progress.tick(float(second), [Line("main_dag:1", "put", 1, "stderr", f"{second}%", 1.0)])
    assert watching.err.getvalue().splitlines() == [f"put | {at}%" for at in (0, 1, 2, 4, 8, 16)]


def test_task_progress_bar_is_redrawn_in_place_on_terminal() -> None:
    watching = Watching(Terminal())
    for percent in (1, 2):
        watching.progress.tick(float(percent), [Line("main_dag:1", "put", 1, "stderr", f"{percent}%", 1.0)])
    assert watching.err.getvalue() == "put | 1%\r\x1b[2Kput | 2%"


def test_unclaimed_run_reports_its_unserved_queue() -> None:
    assert "run of 'simple' waits: no node serves queue 'workflow'" in Watching(io.StringIO()).progress.summary(1.0)


def test_takeover_is_reported(watching: Watching) -> None:
    watching.happen(batch(DAG, 1, Claimed(WORKER, 2)), 0.5)
    assert "dag main_dag:1 lost on alice: node bob manages it from now on" in watching.err.getvalue()


def test_run_end_is_reported_with_reason(watching: Watching) -> None:
    watching.happen(batch(RUN, 1, RunEnded(State.FAILED, "task 'put' failed: boom")), 2.0)
    watching.progress.finish(2.5)
    assert watching.err.getvalue().endswith(
        "simple failed in 2.500 s, 0/2 tasks done (0 ran, 0 kept): task 'put' failed: boom\n"
    )


def test_mesh_outage_and_recovery_are_reported(watching: Watching) -> None:
    watching.nodes = []
    watching.progress.show_problem("no node answers", 1.0)
    watching.progress.show_problem("", 2.0)
    assert watching.err.getvalue() == (
        "   1.000 s  waiting for the mesh: no node answers\n   2.000 s  the mesh answers again\n"
    )


def test_on_a_terminal_the_last_lines_are_redrawn_and_kept_within_its_width(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("COLUMNS", "40")
    shown = Watching(Terminal())
    shown.view.name = "[red]:x:"
    shown.happen(workflow_log()[0], 0.1)
    shown.happen(batch(DAG, 0, Claimed(OWNER, 1), TasksQueued((0,))), 0.1)
    shown.progress.tick(0.2)
    assert shown.err.getvalue() == ""  # A short run draws nothing.
    shown.progress.tick(0.6)
    drawn = shown.err.getvalue()
    assert [line.rstrip() for line in click.unstyle(drawn).splitlines()] == [
        "[red]:x: 0/2 done  0.600 s",
        "  task 'put' waits for a slot: all 1",
        "  for queue 'task' are busy with scan",
        "  on bob",
    ]
    assert max(map(len, click.unstyle(drawn).splitlines())) < 40
    shown.progress.tick(0.8)
    erased = "\r\x1b[2K" + "\x1b[1A\x1b[2K" * 3
    assert shown.err.getvalue().startswith(drawn + erased)
    shown.happen(batch(DAG, 1, TaskStarted(0, 1, 1, WORKER)), 0.9)
    assert "started" not in shown.err.getvalue()
    shown.happen(batch(DAG, 2, END), 1.0)
    assert f"{erased}   1.000 s  main_dag:1/put" in shown.err.getvalue()


def test_summary_names_first_tasks_and_counts_the_rest(watching: Watching) -> None:
    dag = watching.view.dags["main_dag:1"]
    dag.tasks = dag.tasks[:1] * 5
    assert "each of 5 tasks (put, put, put and 2 more) waits for a slot" in watching.progress.summary(1.0)


KEPT = replace(END, reason="cached: from run 1")


def redefine(watching: Watching, **fields: object) -> None:
    """Give both tasks these fields."""
    spec = DEFINITION.spec
    watching.view.dags["main_dag:1"].define(replace(spec, tasks=tuple(each._replace(**fields) for each in spec.tasks)))


@pytest.mark.parametrize("field", ["has_files", "has_cache"])
def test_run_with_nothing_to_do_is_one_line(watching: Watching, field: str) -> None:
    redefine(watching, **{field: True})
    watching.happen(batch(DAG, 1, TaskStarted(0, 1, 1, WORKER)), 0.2)
    watching.progress.tick(5.0)
    watching.happen(batch(DAG, 2, KEPT, TaskStarted(1, 1, 1, WORKER), replace(KEPT, task=1)), 5.5)
    watching.happen(batch(RUN, 1, RunEnded(State.COMPLETED, "")), 6.0)
    watching.progress.finish(6.0)
    assert watching.err.getvalue() == "simple completed in 6.000 s, nothing to do, 2 tasks kept\n"


def test_row_from_retried_run_counts_as_kept(watching: Watching) -> None:
    reused = replace(END, reason="kept: from run 1")
    watching.happen(batch(DAG, 1, TaskStarted(0, 1, 1, WORKER), reused), 0.2)
    watching.progress.finish(12.0)
    assert "(0 ran, 1 kept)" in watching.err.getvalue()


def test_step_that_works_is_shown_and_counted_beside_kept_one(watching: Watching) -> None:
    redefine(watching, has_files=True)
    watching.happen(batch(DAG, 1, TaskStarted(0, 1, 1, WORKER), KEPT, TaskStarted(1, 1, 1, WORKER)), 0.2)
    watching.progress.tick(11.0)
    assert watching.err.getvalue().endswith(" started on bob\n")
    watching.happen(batch(DAG, 2, replace(END, task=1)), 12.0)
    watching.progress.finish(12.0)
    _, end, last = watching.err.getvalue().splitlines()
    assert end.endswith("[2/2]")
    assert last.endswith("2/2 tasks done (1 ran, 1 kept)")


def test_builtin_tasks_are_not_counted(watching: Watching) -> None:
    first, second = DEFINITION.spec.tasks
    watching.view.dags["main_dag:1"].define(replace(DEFINITION.spec, tasks=(first._replace(is_builtin=True), second)))
    ends = TaskStarted(0, 1, 1, WORKER), END, TaskStarted(1, 1, 1, WORKER), replace(END, task=1)
    watching.happen(batch(DAG, 1, *ends), 0.2)
    watching.happen(batch(RUN, 1, RunEnded(State.COMPLETED, "")), 1.0)
    watching.progress.finish(1.0)
    assert watching.err.getvalue().endswith("1/1 tasks done (1 ran, 0 kept)\n")
    assert "[1/1]" in watching.err.getvalue()


def test_step_that_waits_after_looking_for_its_receipt_has_not_started(watching: Watching) -> None:
    redefine(watching, has_files=True)
    declined = with_outcome(TaskEnded(0, 1, State.QUEUED, retry=True), Outcome(Cause.DECLINED))
    watching.happen(batch(DAG, 1, TaskStarted(0, 1, 1, WORKER), declined), 0.2)
    watching.progress.tick(11.0)
    assert "started on" not in watching.err.getvalue()
    watching.happen(batch(DAG, 2, TaskStarted(0, 2, 1, WORKER)), 12.0)
    watching.progress.tick(23.0)
    assert watching.err.getvalue().count("started on") == 1


def test_builtin_task_is_shown_only_if_it_fails(watching: Watching) -> None:
    redefine(watching, is_builtin=True)
    watching.happen(batch(DAG, 1, TaskStarted(0, 1, 1, WORKER), END), 0.2)
    assert watching.err.getvalue() == ""
    watching.happen(batch(DAG, 2, replace(END, task=1, state=State.FAILED, reason="no such sheet")), 0.3)
    watching.progress.finish(1.0)
    assert "no such sheet" in watching.err.getvalue()
    assert "(0 ran, 0 kept)" in watching.err.getvalue()


def test_tasks_that_did_not_start_share_a_line_without_the_error(watching: Watching) -> None:
    ends = [TaskEnded(each, 0, State.STOPPED, reason="not started: task 'a' failed: boom") for each in (0, 1)]
    watching.progress.show_all(watching.view.apply(batch(DAG, 1, *ends)), 0.5)
    [line] = watching.err.getvalue().splitlines()
    assert line.count("main_dag:1/") == 2
    assert line.endswith(" not started: task 'a' failed")
