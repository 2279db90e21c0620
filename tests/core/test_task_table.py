"""The table of tasks and attempts that all readers of a log share."""

from meshflow.core.run.packs import expand_packs
from meshflow.core.run.task_table import ChangeKind, TaskTable, attempt_rows
from meshflow.protocol.inbox import SentValue, ValueWait
from meshflow.protocol.outcome_adapter import with_outcome
from meshflow.protocol.outcomes import Cause, Outcome
from meshflow.protocol.records import Claimed, Entry, Noted, PackEnded, PackStarted, State, TaskEnded, Value, ValuesLost
from tests.core.builders import ANN, dag, ended, started

CLAIM = Claimed(ANN, 1)


def table_of(*entries: Entry) -> TaskTable:
    table = TaskTable()
    table.define(dag("a b c"))
    for entry in entries:
        table.apply(entry, 5.0)
    return table


def test_a_pack_equals_its_single_entries() -> None:
    log = CLAIM, PackStarted((0, 2), 1, 1, ANN), PackEnded((0, 2), 1, "ann", (b"x", b"y"), (1.0, 2.0), (2.0, 3.0))
    assert table_of(*log) == table_of(*expand_packs(log))
    assert [(row.task, row.value.inline) for row in attempt_rows(log, {2})] == [(2, b"y")]


def test_returned_jobs_and_declined_probes_are_no_attempts() -> None:
    returned = TaskEnded(0, 1, State.QUEUED, retry=True)
    declined = with_outcome(TaskEnded(0, 2, State.QUEUED, retry=True), Outcome(Cause.DECLINED))
    log = CLAIM, started(0), returned, started(0, 2), declined, started(0, 3), ended(0, attempt=3)
    task = table_of(*log).tasks[0]
    assert (task.attempt, task.log_attempt, [row.number for row in attempt_rows(log)]) == (1, 3, [3])


def test_instances_are_numbered_in_the_order_of_the_splits() -> None:
    table = table_of(ended(2, rows=(Value(),) * 2), ended(1, rows=()), ended(0, rows=(Value(),)))
    assert [task.name for task in table.tasks[3:]] == ["c[0]", "c[1]", "a[0]"]
    assert [table.place(task) for task in range(2, 6)] == [(2, None), (2, 0), (2, 1), (0, 0)]


def test_only_real_work_is_superseded_when_values_are_lost() -> None:
    cached = with_outcome(ended(1), Outcome(Cause.CACHED, "in other words"))
    table = table_of(ended(0), CLAIM, cached, with_outcome(ended(2), Outcome(Cause.NONE, "cached")))
    assert [task.is_reused for task in table.tasks] == [True, False, False]
    changes = table.apply(ValuesLost((0, 1, 2)))
    assert [change.number for change in changes if change.kind is ChangeKind.SUPERSEDED] == [2]
    assert ({task.state for task in table.tasks}, table.counts.done) == ({State.WAITING}, 0)


def test_the_table_keeps_no_values() -> None:
    wait = ValueWait("ok", 0.0, None, "", is_over=True, value=SentValue("ok", "large value", False))
    table = table_of(CLAIM, Noted("", 0, wait=wait), ended(0, value=Value(b"large value")))
    assert table.tasks[0].wait.is_over
    assert "large value" not in repr(table)


def test_ends_with_the_same_text_keep_their_own_causes() -> None:
    causes = [Cause.RAISED, Cause.TIMEOUT, Cause.RAISED]
    ends = [with_outcome(ended(task, State.FAILED), Outcome(cause, "same")) for task, cause in enumerate(causes)]
    assert [task.outcome.cause for task in table_of(*ends).tasks] == causes
