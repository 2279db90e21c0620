"""When a run has waited for too long, and what is said then."""

from meshflow.core.notices import may_be_late, wait_notice
from meshflow.core.reasons import Node, of_run
from meshflow.protocol.inbox import ValueWait
from meshflow.protocol.records import State
from meshflow.protocol.structs import replace
from meshflow.views.run import DagView, RunView, TaskView
from tests.client.run_stories import DAG, RECORD, RUN

IDLE = Node("a", ("workflow", "dag", "task"), 1, ())
BUSY = IDLE._replace(running=("other",))


def run_of(*tasks: TaskView, start_at: float | None = None) -> RunView:
    """A run that was submitted at 100, and has started at 101 if it has tasks."""
    run = RunView(RUN)
    run.describe(replace(RECORD, start_at=start_at))
    if tasks:
        run.state, run.started_at = State.RUNNING, 101.0
        run.dags["main:1"] = DagView(DAG, "main:1", "main", "dag", State.RUNNING, created_at=101.0, tasks=list(tasks))
    return run


def queued(queue: str = "task") -> TaskView:
    return TaskView("fit", queue, State.QUEUED, queued_at=102.0)


RUNS = TaskView("long", "task", State.RUNNING, node="a", started_at=102.0)


def test_unclaimed_run_is_reported_late_with_its_reason() -> None:
    assert wait_notice(run_of(), [], 700.0, 600.0) is None
    late = wait_notice(run_of(), [], 701.0, 600.0)
    assert late is not None
    assert late.notice.text == f"simple has waited for 10 min: {of_run(run_of(), [], 701.0)}"
    assert (late.notice.state, late.notice.code, late.notice.fix) == (
        "waiting",
        "no_node_for_queue",
        "meshflow node --queues workflow",
    )


def test_a_wait_begins_at_the_start_time() -> None:
    assert wait_notice(run_of(start_at=5000.0), [], 4000.0, 600.0) is None
    assert wait_notice(run_of(start_at=5000.0), [], 5600.0, 600.0) is None
    assert wait_notice(run_of(start_at=5000.0), [], 5601.0, 600.0) is not None
    assert [may_be_late(replace(RECORD, start_at=5000.0), now, 600.0) for now in (5600.0, 5601.0)] == [False, True]


def test_progressing_run_is_not_late_while_tasks_wait_for_slots() -> None:
    assert wait_notice(run_of(queued(), RUNS), [BUSY], 9000.0, 600.0) is None
    done = TaskView("first", "task", State.COMPLETED, ended_at=8900.0)
    assert wait_notice(run_of(queued(), done), [BUSY], 9000.0, 600.0) is None
    late = wait_notice(run_of(queued(), done), [BUSY], 9501.0, 600.0)
    assert late is not None
    assert late.notice.reason == "task 'fit' waits for a slot: all 1 for queue 'task' are busy with other on a"


def test_unserved_task_keeps_same_notice_key_while_and_after_others_run() -> None:
    first = wait_notice(run_of(queued("gpu"), RUNS), [BUSY], 703.0, 600.0)
    later = wait_notice(
        run_of(queued("gpu"), replace(RUNS, state=State.COMPLETED, ended_at=800.0)), [IDLE], 9000.0, 600.0
    )
    assert first is not None
    assert later is not None
    assert (first.notice.reason, first.key) == ("task 'fit' waits: no node serves queue 'gpu'", later.key)


def test_run_without_live_owner_is_late_although_logged_as_running() -> None:
    late = wait_notice(run_of(RUNS), [IDLE._replace(queues=("task",))], 703.0, 600.0)
    assert late is not None
    assert late.notice.reason == "run of 'simple' waits: no node serves queue 'workflow'"


def test_paused_run_can_be_late_but_ended_run_cannot() -> None:
    run = run_of(queued("gpu"))
    run.paused_at = 200.0
    assert wait_notice(run, [IDLE], 800.0, 600.0) is None
    late = wait_notice(run, [IDLE], 801.0, 600.0)
    assert late is not None
    assert (late.notice.code, late.notice.fix) == ("paused_run", f"meshflow resume {RUN}")
    run.state = State.CANCELLED
    assert wait_notice(run, [IDLE], 801.0, 600.0) is None


def asking(about: str, since: float) -> TaskView:
    wait = ValueWait("approval", since, None, f"meshflow send --id {about}", id=about, about=about)
    return TaskView(f"approval_{about}", "task", State.QUEUED, queued_at=since, wait=wait)


def test_a_map_whose_rows_wait_is_reported() -> None:
    mapped = TaskView("order", "task", State.RUNNING, started_at=102.0, instances=range(1, 2))
    assert wait_notice(run_of(mapped, asking("first", 102.0)), [IDLE], 800.0, 600.0) is not None


def test_each_new_question_is_reported_once() -> None:
    first = wait_notice(run_of(asking("first", 102.0)), [IDLE], 800.0, 600.0)
    done = TaskView("other", "task", State.COMPLETED, ended_at=900.0)
    same = wait_notice(run_of(asking("first", 102.0), done), [IDLE], 1600.0, 600.0)
    second = wait_notice(run_of(asking("first", 102.0), done, asking("second", 901.0)), [IDLE], 1600.0, 600.0)
    assert first.key == same.key != second.key
    assert second.notice.fix == "meshflow send --id second"
    assert "1 more" in second.notice.text
