"""Driving a dag run: handing out, taking reports, taking over, stopping, and what is written before what is told.

The finer points are in `test_dagowner_details.py`.
"""

import math

import pytest

from meshflow.core.run.provenance import instant
from meshflow.ids import NodeId
from meshflow.protocol.asks import RunClosure
from meshflow.protocol.attempts import Attempt
from meshflow.protocol.effects import Ask, Emit, Send
from meshflow.protocol.events import JobRequeued, ResultDiscarded
from meshflow.protocol.jobs import Input, TaskJob
from meshflow.protocol.messages import Cancel, Output, Owned, ReportsAck, Returned, Stopping, Work
from meshflow.protocol.outcome_adapter import with_outcome
from meshflow.protocol.outcomes import Cause, Outcome
from meshflow.protocol.records import (
    Noted,
    RunEnded,
    State,
    Stop,
    StopAsked,
    TaskEnded,
    TasksQueued,
    TaskStarted,
    Value,
)
from meshflow.protocol.requests import SetFields, UpdateRun, WriteOutput
from meshflow.version import BUILD
from tests.core.builders import (
    ANN,
    BOB,
    ME,
    RUN,
    WF,
    attempt,
    dag,
    dag_record,
    ended,
    ending,
    finished,
    member,
    started,
    task,
    typed,
)
from tests.core.driven import WALL, DrivenDag, asked, cancelled, lost, recorded, requeued, takeover

STRANGER = NodeId("stranger")


# --- handing out ---


def test_the_tasks_without_parents_are_queued_first() -> None:
    driven = DrivenDag(dag("a b c", "a>b"))
    assert driven.owner.begin([ANN], False, 0.0, WALL) == []
    assert driven.write().entries == [TasksQueued((0, 2))]
    assert driven.queued() == [0, 2]


def test_a_job_has_all_that_is_needed_to_run_it_and_its_start_is_logged() -> None:
    driven = DrivenDag(dag("a b", "a>b:slot", task("b", queue="gpu", timeout_s=5.0)), ended(0))
    driven.begin()
    job = driven.job(1)
    inputs = (Input("a", "slot", Value(b"0")),)
    assert job == TaskJob(
        attempt=attempt(1), name="b", workflow="w", queue="gpu", payload="code of b", inputs=inputs, timeout_s=5.0
    )
    assert driven.write().entries == [TaskStarted(1, 1, 1, ANN)]
    assert driven.owner.codes_of(job)["code of b"] == b"code of b"


def test_at_most_once_job_is_sent_only_after_its_start_is_logged() -> None:
    driven = DrivenDag(dag("a", "", task("a", at_most_once=True)))
    assert driven.job(0) is None
    written = driven.write()
    assert TaskStarted(0, 1, 1, ANN) in written.entries
    job = TaskJob(attempt=attempt(0), name="a", workflow="w", queue="task", payload="code of a", persist=True)
    assert written.released == [Send(ANN, Work((job,), {"code of a": b"code of a"}, 0))]


def test_owner_in_doubt_holds_its_tasks_until_a_later_append_has_succeeded() -> None:
    driven = DrivenDag(dag("a b c"))
    driven.begin()
    driven.log.add(Noted("before"))
    driven.log.flush(0.0)
    driven.owner.doubt(0.0)
    driven.owner.logged(driven.log.answered([True])[1], 0.0)
    assert driven.queued() == []
    driven.write()
    assert driven.queued() == [0, 1, 2]


def test_after_a_suspicion_jobs_wait_for_the_log_until_ownership_is_confirmed_again() -> None:
    driven = DrivenDag(dag("a b"))
    driven.begin()
    driven.owner.doubt(0.0)
    driven.write()
    driven.owner.scheduler.unqueue([0])
    assert driven.job(0, now=5.0) is None
    assert [each.message.jobs[0].name for each in driven.write(5.0).released] == ["a"]

    driven.owner.wake(10.0)
    assert driven.queued() == []
    driven.write(10.0)
    assert driven.queued() == [1]
    assert driven.job(1, now=10.0).name == "b"


def test_only_tasks_without_parents_get_the_data_that_the_run_was_given() -> None:
    driven = DrivenDag(dag("a b", "a>b"), ended(0), initial=Value(b"given"))
    jobs = [
        DrivenDag(dag("a"), initial=Value(b"given")).job(0),
        driven.job(1),
    ]
    assert [job.initial for job in jobs if job is not None] == [Value(b"given"), None]


def test_tasks_wait_on_their_queues_by_priority() -> None:
    driven = DrivenDag(dag("a b c", "", task("c", priority=1), task("b", queue="gpu")))
    driven.begin()
    assert driven.dispatcher.waiting == {"task": 2, "gpu": 1}
    assert driven.queued() == [2, 0]


def test_task_is_waiting_until_dispatched_or_ended() -> None:
    driven = DrivenDag(dag("a b"), ended(0))
    driven.begin()
    assert driven.owner.sendable([0, 1]) == [1]
    driven.hand_out(1)
    assert driven.owner.sendable([0, 1]) == []


# --- reports ---


def test_result_and_its_consequences_are_logged_before_acknowledgement() -> None:
    driven = DrivenDag(dag("a b c d", "a>b a>c c>d"))
    driven.begin()
    driven.hand_out(0)
    assert driven.report(finished(attempt(0), limit=("b", "x"), reason="fine")) == []
    written = driven.write()
    assert written.entries == [
        recorded(0, limit=("b", "x"), reason="fine"),
        typed(TaskEnded(2, 0, State.SKIPPED, reason="no parent selected it")),
        typed(TaskEnded(3, 0, State.SKIPPED, reason="no parent selected it")),
        TasksQueued((1,)),
        Noted("limit names 'x', which is no successor of the task; it is ignored", 0),
    ]
    assert written.released == [Send(ANN, ReportsAck(RUN, 2))]
    assert driven.queued() == [1]


def test_reports_after_sequence_gap_are_not_applied_or_acknowledged() -> None:
    driven = DrivenDag(dag("a"))
    driven.hand_out(0)
    assert driven.report(finished(attempt(0)), first=2) == []
    assert driven.write().released == []
    assert driven.fold.states == [State.RUNNING]


def test_a_result_from_a_node_that_was_not_handed_the_attempt_is_discarded() -> None:
    driven = DrivenDag(dag("a"))
    driven.hand_out(0)
    assert driven.report(finished(attempt(0)), by=BOB) == [Emit(ResultDiscarded(RUN, 0, 1, 1, BOB))]


def test_task_output_is_stored_outside_log_and_then_acknowledged() -> None:
    driven = DrivenDag(dag("a"))
    driven.begin()
    driven.hand_out(0)
    chunk = WriteOutput(RUN, "a", 1, "stdout", 0, b"hello")
    driven.report(Output(attempt(0), chunk))
    written = driven.write()
    assert (written.entries, written.requests) == ([], [chunk])
    assert written.released == [Send(ANN, ReportsAck(RUN, 2))]


def test_job_returned_unstarted_is_requeued_as_new_attempt() -> None:
    """So that a late word about the first (a double of its job, an order to end it) is not taken for one about it."""
    driven = DrivenDag(dag("a"))
    driven.begin()
    driven.hand_out(0)
    driven.report(Returned(attempt(0)))
    assert driven.write().entries == [typed(TaskEnded(0, 1, State.QUEUED, retry=True)), TasksQueued((0,))]
    assert driven.queued() == [0]
    assert driven.hand_out(0, to=BOB) == [attempt(0, 2)]


def test_job_returned_for_missing_code_causes_code_to_be_resent() -> None:
    driven = DrivenDag(dag("a"))
    driven.hand_out(0)
    driven.dispatcher.codes_to_send(ANN, ["code of a"])
    driven.report(Returned(attempt(0), lacks_code=True))
    assert driven.dispatcher.codes_to_send(ANN, ["code of a"]) == ["code of a"]


def test_return_of_stale_attempt_is_ignored() -> None:
    driven = DrivenDag(dag("a"))
    driven.begin()
    driven.hand_out(0)
    driven.report(Returned(attempt(0, 2)))
    assert driven.write().entries == []


def test_unknown_report_type_raises() -> None:
    with pytest.raises(AssertionError):
        DrivenDag(dag("a")).report(object())  # type: ignore[arg-type]


def test_already_acknowledged_report_numbers_are_not_a_gap() -> None:
    driven = DrivenDag(dag("a"))
    driven.hand_out(0)
    driven.report(finished(attempt(0)), first=7, acknowledged=7)
    assert driven.write().released[0] == Send(ANN, ReportsAck(RUN, 8))


def test_overflowing_report_numbers_are_ignored() -> None:
    driven = DrivenDag(dag("a"))
    driven.hand_out(0)
    last = 2**63 - 1
    assert driven.report(finished(attempt(0)), first=last, acknowledged=last) == []
    assert driven.write().released == []


@pytest.mark.parametrize("stale", [attempt(0, 2), attempt(0, 1, 2), attempt(1), attempt(-1), attempt(99)])
def test_result_of_stale_attempt_is_acknowledged_and_discarded(stale: object) -> None:
    driven = DrivenDag(dag("a b"))
    driven.hand_out(0)
    report = finished(attempt(0), attempt=stale)
    discarded = ResultDiscarded(RUN, report.attempt.task, report.attempt.attempt, report.attempt.epoch, ANN)
    assert driven.report(report) == [Emit(discarded)]
    assert driven.write() == ([], [], [Send(ANN, ReportsAck(RUN, 2))])


def test_duplicate_reports_are_acknowledged_again_but_applied_once() -> None:
    driven = DrivenDag(dag("a b"))
    driven.hand_out(0, 1)
    first, second = finished(attempt(0)), finished(attempt(1))
    driven.report(first)
    driven.write()
    assert driven.report(first, second) == []
    written = driven.write()
    assert [entry for entry in written.entries if isinstance(entry, TaskEnded)] == [recorded(1)]
    assert written.released[0] == Send(ANN, ReportsAck(RUN, 3))


# --- failures ---


@pytest.mark.usefixtures("without_chains")
def test_failed_task_is_requeued_after_retry_delay_with_backoff() -> None:
    driven = DrivenDag(dag("a b", "a>b", task("a", retries=2, retry_delay_s=10.0, backoff=3.0)))
    driven.begin()
    for number, wait_s in [(1, 10.0), (2, 30.0)]:
        assert driven.hand_out(0) == [attempt(0, number)]
        driven.report(finished(attempt(0, number), State.FAILED), first=number, now=100.0)
        assert driven.write().entries == [recorded(0, State.FAILED, attempt=number, retry=True)]
        assert driven.owner.deadline() == 100.0 + wait_s
        assert driven.owner.wake(99.9 + wait_s) == []
        assert driven.queued() == []
        driven.owner.wake(100.0 + wait_s)
        assert driven.queued() == [0]
    driven.hand_out(0)
    driven.report(finished(attempt(0, 3), State.FAILED, reason="broken"), first=3)
    assert ending(driven.fold) == (State.FAILED, "task 'a' failed: broken")


def after_failures(*ends: TaskEnded) -> DrivenDag:
    driven = DrivenDag(dag("a", "", task("a", retries=3, retry_delay_s=10.0, backoff=3.0)), *ends, epoch=2)
    driven.begin(now=100.0)
    return driven


@pytest.mark.parametrize(
    ("ended_at", "rest_s"),
    [(WALL - 4, 26.0), (WALL + 500, 30.0), (0.0, 30.0)],
    ids=["in the delay", "by a clock that is ahead", "at an unknown time"],
)
def test_a_new_owner_waits_for_the_rest_of_a_retry_delay(ended_at: float, rest_s: float) -> None:
    driven = after_failures(*[TaskEnded(0, number, State.FAILED, ended_at=ended_at, retry=True) for number in (1, 2)])
    driven.owner.wake(99.9 + rest_s)
    assert driven.queued() == []
    driven.owner.wake(100.0 + rest_s)
    assert driven.queued() == [0]


def test_a_new_owner_waits_for_the_retry_delay_of_a_row() -> None:
    split = TaskEnded(0, 1, State.COMPLETED, rows=(Value(b"x"), Value(b"y")))
    failure = TaskEnded(2, 1, State.FAILED, ended_at=WALL - 4, retry=True)
    driven = DrivenDag(dag("a", "", task("a", splits=(), retries=1, retry_delay_s=10.0)), split, failure, epoch=2)
    driven.begin()
    assert driven.queued() == [1]
    driven.owner.wake(6.0)
    assert driven.queued() == [2]


def test_a_new_owner_repeats_no_retry_delay_that_is_over() -> None:
    assert after_failures(TaskEnded(0, 1, State.FAILED, ended_at=WALL - 11, retry=True)).queued() == [0]
    failure = TaskEnded(0, 1, State.FAILED, ended_at=WALL, retry=True)
    assert after_failures(failure, TaskEnded(0, 2, State.LOST, retry=True)).queued() == [0]


def test_retry_delay_expiring_after_task_ended_is_ignored() -> None:
    driven = DrivenDag(dag("a b", "", task("a", retries=1, retry_delay_s=10.0)))
    driven.begin()
    driven.hand_out(0, 1)
    driven.report(finished(attempt(0), State.FAILED), finished(attempt(1), State.FAILED))
    driven.write()
    assert driven.fold.states == [State.STOPPED, State.FAILED]
    driven.owner.wake(10.0)
    assert driven.queued() == []


# --- attempts that get lost ---


def test_attempts_of_a_node_that_is_gone_are_queued_again() -> None:
    driven = DrivenDag(dag("a b"))
    driven.begin()
    driven.hand_out(0)
    driven.hand_out(1, to=BOB)
    assert driven.owner.liveness.node_gone(ANN) == [requeued("a", 1, "its node is gone")]
    assert driven.write().entries == [lost(0, 1, "its node is gone"), TasksQueued((0,))]
    assert driven.hand_out(0, to=BOB) == [attempt(0, 2)]


def test_attempt_goes_on_if_its_node_comes_back_first_and_this_is_no_loss() -> None:
    driven = DrivenDag(dag("a"), max_losses=2)
    driven.hand_out(0)
    for _ in range(3):
        driven.owner.liveness.node_gone(ANN)
        driven.write()
        assert driven.owner.liveness.node_back(ANN, 0.0)
        assert driven.write().entries == [
            Noted("node ann's is back, and its attempts go on"),
            TaskStarted(0, 1, 1, ANN),
        ]
        assert driven.queued() == []
    driven.report(finished(attempt(0)))
    assert driven.write().entries[0] == recorded(0)


def test_node_presumed_dead_is_neither_acknowledged_nor_cancelled_while_its_task_waits() -> None:
    driven = DrivenDag(dag("a"))
    driven.hand_out(0)
    driven.owner.liveness.node_gone(ANN)
    driven.write()
    assert driven.report(finished(attempt(0))) + driven.owner.liveness.on_holding(ANN, [attempt(0)], 0.0) == []
    assert driven.write() == ([], [], [])


def test_attempt_does_not_go_on_if_a_later_one_was_lost_too() -> None:
    driven = DrivenDag(dag("a"))
    driven.hand_out(0)
    driven.owner.liveness.node_gone(ANN)
    driven.hand_out(0, to=BOB)
    driven.owner.liveness.node_gone(BOB)
    assert not driven.owner.liveness.node_back(ANN, 0.0)
    assert driven.report(finished(attempt(0))) == [Emit(ResultDiscarded(*attempt(0), ANN))]


def test_attempt_unknown_to_its_node_is_requeued() -> None:
    driven = DrivenDag(dag("a b"), lost_s=2.0)
    driven.hand_out(0, 1, now=0.0)
    assert driven.owner.liveness.on_holding(ANN, [attempt(1)], 2.0) == []
    why = "its node does not know of it"
    driven.dispatcher.set_members([member(ANN, build=BUILD), member(BOB)])
    assert driven.owner.liveness.on_holding(ANN, [attempt(1)], 2.1) == [
        Send(ANN, Cancel((attempt(0),), are_lost=True)),
        requeued("a", 1, why),
    ]
    assert driven.queued() == [], "another owner may have taken the attempt, which only the log shows"
    assert lost(0, 1, why) in driven.write().entries
    assert driven.queued() == [0]


def test_task_fails_after_max_losses() -> None:
    driven = DrivenDag(dag("a"), max_losses=2)
    driven.hand_out(0)
    driven.owner.liveness.node_gone(ANN)
    driven.hand_out(0)
    driven.owner.liveness.node_gone(ANN)
    reason = "task 'a' failed: attempt 2 on node ann's was lost: its node is gone; this has happened 2 times"
    assert ending(driven.fold) == (State.FAILED, reason)


def test_lost_attempt_of_at_most_once_task_fails_it() -> None:
    driven = DrivenDag(dag("a b", "", task("a", at_most_once=True)))
    driven.hand_out(0)
    driven.hand_out(1, to=BOB)
    effects = driven.owner.liveness.node_gone(ANN)
    reason = "attempt 1 on node ann's was lost: its node is gone; it may run at most once"
    assert effects == [Emit(JobRequeued(RUN, "a", 1, ANN, reason)), Send(BOB, Stopping(RUN))]
    assert ending(driven.fold) == (State.FAILED, f"task 'a' failed: {reason}")


def test_job_waiting_for_log_write_is_never_considered_lost() -> None:
    driven = DrivenDag(dag("a", "", task("a", at_most_once=True)), lost_s=2.0)
    driven.begin()
    driven.job(0)
    driven.owner.flush(0.0, 0.0)
    assert driven.owner.liveness.on_holding(ANN, [], 60.0) == []
    _, released = driven.log.answered([True])
    assert any(isinstance(effect, Send) and isinstance(effect.message, Work) for effect in released)
    driven.owner.logged([*released, Send(ANN, ReportsAck(RUN, 1)), requeued("a", 1, "")], 60.0)
    assert driven.owner.liveness.on_holding(ANN, [], 62.0) == []
    assert driven.owner.liveness.on_holding(ANN, [], 62.1) != []


def test_silent_node_is_queried_about_its_attempts_until_it_answers() -> None:
    driven = DrivenDag(dag("a b"), silent_s=3.0, resend_s=1.0)
    driven.begin()
    driven.hand_out(0, now=10.0)
    driven.hand_out(1, to=BOB, now=11.0)
    driven.report(by=BOB, now=12.0)
    question = Send(ANN, Owned(RUN, 1))
    assert (driven.owner.wake(12.9), driven.owner.deadline()) == ([], 13.0)
    assert (driven.owner.wake(13.0), driven.owner.deadline()) == ([question], 14.0)
    assert driven.owner.wake(13.5) == []
    assert driven.owner.wake(14.0) == [question]
    driven.owner.liveness.on_holding(ANN, [attempt(0)], 14.5)
    assert driven.owner.wake(15.0) == [Send(BOB, Owned(RUN, 1))]


def test_current_attempt_cancelled_by_earlier_owner_is_requeued() -> None:
    driven = DrivenDag(dag("a"))
    driven.hand_out(0)
    why = "an owner that did not count it had it ended"
    assert driven.report(finished(attempt(0), State.CANCELLED)) == [requeued("a", 1, why)]
    assert driven.queued() == [0]


def test_dead_node_gets_no_acknowledgement_and_is_forgotten() -> None:
    driven = DrivenDag(dag("a b"))
    driven.hand_out(0)
    driven.report(finished(attempt(0)), by=ANN)
    driven.owner.liveness.node_gone(ANN)
    assert driven.write().released == []
    assert driven.owner._reports.receipts._seen == {}


def test_duplicate_reports_from_node_presumed_dead_are_applied_once() -> None:
    driven = DrivenDag(dag("a b"))
    driven.hand_out(0)
    driven.report(finished(attempt(0)))
    driven.owner.liveness.node_gone(ANN)
    driven.report(finished(attempt(0)))
    assert driven.fold.done_count == 1


def test_requeue_reason_uses_node_id_when_name_is_unknown() -> None:
    driven = DrivenDag(dag("a"), started(0, 1, 1, STRANGER), epoch=2)
    (event,) = driven.owner.begin([], False, 0.0, WALL)
    assert event == Emit(JobRequeued(RUN, "a", 1, STRANGER, "attempt 1 on node stranger was lost: its node is gone"))


# --- taking over ---


def test_takeover_dispatches_nothing_until_all_nodes_list_their_attempts() -> None:
    driven = takeover(ended(0))
    assert driven.owner.deadline() == 0.3
    for node in (ME, ANN, BOB):
        assert driven.owner.wake(0.1) == []
        assert driven.queued() == []
        assert driven.owner.liveness.awaits(node)
        driven.owner.liveness.on_holding(node, [], 0.1)
        assert not driven.owner.liveness.awaits(node)
    driven.owner.wake(0.1)
    assert driven.queued() == [1]
    driven.hand_out(1, to=BOB)
    assert [driven.owner.liveness.awaits(node) for node in (ME, ANN, BOB)] == [False, False, True]


def test_attempts_whose_start_did_not_reach_the_log_are_adopted() -> None:
    driven = takeover()
    assert driven.owner.liveness.on_holding(ANN, [attempt(0), attempt(1, 3)], 0.1) == []
    assert driven.write().entries == [started(0), started(1, 3)]
    driven.owner.wake(0.3)
    assert driven.queued() == []
    driven.report(finished(attempt(1, 3)))
    assert driven.fold.states == [State.RUNNING, State.COMPLETED]


def test_running_chain_continues_on_its_node_after_takeover() -> None:
    driven = takeover(started(0), names="a b c", edges="a>b b>c")
    assert driven.owner.liveness.on_holding(ANN, [attempt(0), attempt(1), attempt(2)], 0.1) == []
    assert driven.write().released == []
    driven.report(finished(attempt(0)), finished(attempt(1)))
    assert driven.fold.states == [State.COMPLETED, State.COMPLETED, State.RUNNING]
    assert driven.queued() == []


def test_attempts_of_nodes_that_are_gone_already_are_queued_again() -> None:
    driven = DrivenDag(dag("a b"), started(0, 1, 1, STRANGER), started(1), epoch=2)
    driven.owner.begin([ME, ANN], True, 0.0, WALL)
    written = driven.write()
    assert [entry.task for entry in written.entries if isinstance(entry, TaskEnded)] == [0]
    driven.owner.wake(0.3)
    assert driven.queued() == [0]


@pytest.mark.parametrize(
    "stale",
    [attempt(-1), attempt(4), attempt(0, epoch=2), attempt(0, 2**62), attempt(1, 1), attempt(3)],
    ids=["no task", "no task", "our epoch", "absurd", "older than the last", "another runs"],
)
def test_stale_attempts_are_cancelled_after_log_write(stale: Attempt) -> None:
    driven = takeover(
        started(1, 1), ended(1, State.LOST, retry=True), started(3, 1, 1, BOB), names="a b c d", edges="a>c"
    )
    assert driven.owner.liveness.on_holding(ANN, [stale], 0.1) == []
    assert driven.write().released[-1] == Send(ANN, Cancel((stale,)))


def test_later_attempt_of_the_last_owner_replaces_the_one_in_the_log() -> None:
    driven = takeover(started(1, 1, 1, BOB))
    driven.owner.liveness.on_holding(ANN, [attempt(1, 2)], 0.1)
    lost_end, start = [each for each in driven.write().entries if not isinstance(each, TasksQueued)]
    assert (lost_end.state, lost_end.is_excused, start) == (State.LOST, True, TaskStarted(1, 2, 1, ANN))
    driven.owner.liveness.on_holding(BOB, [attempt(1, 1)], 0.1)
    assert driven.write().released[-1] == Send(BOB, Cancel((attempt(1, 1),)))


def test_cancelled_attempt_is_not_adopted_when_its_task_becomes_ready() -> None:
    driven = takeover(edges="a>b")
    doom = Send(ANN, Cancel((attempt(1),)))
    driven.owner.liveness.on_holding(ANN, [attempt(1)], 0.1)
    driven.owner.wake(1.0)
    assert (driven.write().released, driven.queued()) == ([], [])
    driven.owner.wake(1.1)
    assert driven.queued() == [0]
    driven.fold.apply(ended(0))
    driven.owner.liveness.on_holding(ANN, [attempt(1)], 1.2)
    assert driven.write().released == [doom]
    assert 1 not in driven.owner.active


def test_work_far_beyond_the_log_of_the_last_owner_is_kept_in_whatever_order_it_is_reported() -> None:
    driven = takeover(names="a b c d e", edges="a>b a>c b>d c>d d>e a>e")
    driven.owner.liveness.on_holding(ANN, [attempt(1), attempt(3)], 0.1)
    driven.report(finished(attempt(1)))
    driven.report(finished(attempt(3)), first=2)
    driven.owner.wake(0.1)
    driven.owner.liveness.on_holding(BOB, [attempt(0), attempt(2), attempt(4)], 0.1)
    driven.report(finished(attempt(0)), finished(attempt(2)), by=BOB)
    driven.owner.wake(0.2)
    assert driven.fold.states == [State.COMPLETED] * 4 + [State.RUNNING]
    driven.owner.wake(2.0)
    assert driven.queued() == []


def test_holding_list_sent_before_takeover_query_does_not_lose_attempts() -> None:
    """A node that has not heard of this take-over yet lists its attempts for the owner before."""
    driven = takeover(started(0))
    assert driven.owner.liveness.on_holding(ANN, [], 0.1, is_answer=False) == []
    assert driven.owner.liveness.awaits(ANN)
    assert driven.owner.liveness.on_holding(ANN, [attempt(0)], 0.2, is_answer=True) == []
    assert driven.owner.liveness.on_holding(ANN, [], 0.3, is_answer=True) != []


def test_unlisted_attempt_is_lost_when_takeover_answer_times_out() -> None:
    driven = takeover(started(0))
    assert driven.owner.liveness.on_holding(ANN, [], 60.0, is_answer=False) == []
    assert driven.owner.active.ask(0.0, 60.0) == (ANN,)
    assert driven.owner.liveness.on_holding(ANN, [], 60.1, is_answer=True) != []


def test_takeover_stops_waiting_for_silent_nodes_after_timeout() -> None:
    driven = takeover()
    driven.owner.wake(0.3)
    assert driven.queued() == [0, 1]


def test_takeover_does_not_wait_for_dead_node() -> None:
    driven = takeover()
    driven.owner.liveness.on_holding(ME, [], 0.1)
    driven.owner.liveness.on_holding(ANN, [], 0.1)
    driven.owner.liveness.node_gone(BOB)
    driven.owner.wake(0.1)
    assert driven.queued() == [0, 1]


def test_attempts_reported_late_are_adopted_if_task_is_still_queued() -> None:
    driven = takeover()
    driven.owner.wake(0.3)
    driven.owner.liveness.on_holding(ANN, [attempt(0)], 0.4)
    assert driven.queued() == [1]


def test_attempts_of_a_later_owner_are_left_to_it() -> None:
    driven = takeover()
    driven.write()
    assert driven.owner.liveness.on_holding(ANN, [attempt(0, epoch=9)], 0.1) == []
    assert driven.write().released == []


def test_logged_attempts_continue_on_their_nodes_after_takeover() -> None:
    driven = takeover(started(0))
    driven.owner.liveness.on_holding(ANN, [attempt(0)], 0.1)
    driven.owner.wake(0.3)
    assert driven.queued() == [1]
    driven.report(finished(attempt(0)))
    assert driven.fold.states[0] is State.COMPLETED


# --- stopping ---


def test_stop_ends_queued_tasks_and_notifies_nodes_of_running_ones() -> None:
    driven = DrivenDag(dag("a b c"))
    driven.begin()
    driven.hand_out(0)
    driven.owner.wake(0.0)
    driven.owner.scheduler.requeue((1, 2))
    assert driven.owner.ask_stop(Stop.STOP, Outcome(Cause.STOP_REQUESTED, "enough")) == [Send(ANN, Stopping(RUN))]
    assert driven.dispatcher.waiting == {}
    stopped = [typed(TaskEnded(each, 0, State.STOPPED, reason="not started: enough")) for each in (1, 2)]
    asked = with_outcome(StopAsked(Stop.STOP, State.STOPPED, ""), Outcome(Cause.STOP_REQUESTED, "enough"))
    assert driven.write().entries == [asked, *stopped]
    assert driven.owner.ask_stop(Stop.STOP, Outcome(Cause.STOP_REQUESTED, "really")) == []
    driven.report(finished(attempt(0)))
    assert driven.write().entries[-1] == typed(RunEnded(State.STOPPED, "enough"))
    assert driven.owner.ask_stop(Stop.CANCEL, Outcome(Cause.STOP_REQUESTED, "too late")) == []


def test_cancel_ends_running_tasks_even_after_stop() -> None:
    driven = DrivenDag(dag("a b"))
    driven.hand_out(0, 1)
    driven.owner.ask_stop(Stop.STOP, Outcome(Cause.STOP_REQUESTED, "enough"))
    assert driven.owner.ask_stop(Stop.CANCEL, Outcome(Cause.STOP_REQUESTED, "at once")) == cancelled(
        attempt(0), attempt(1)
    )
    assert driven.owner.ask_stop(Stop.STOP, Outcome(Cause.STOP_REQUESTED, "enough")) == []
    driven.report(finished(attempt(0), State.FAILED, reason="killed"), finished(attempt(1)))
    assert driven.fold.states == [State.CANCELLED, State.COMPLETED]
    assert driven.write().entries[-1] == typed(RunEnded(State.CANCELLED, "at once"))


def test_a_run_that_was_stopped_before_it_began_hands_nothing_out() -> None:
    driven = DrivenDag(dag("a"), record=dag_record(stop=Stop.STOP, stop_reason="never mind"))
    driven.begin()
    assert driven.queued() == []
    assert driven.fold.ended is State.STOPPED


def test_job_returned_unstarted_during_cancel_is_not_requeued() -> None:
    driven = DrivenDag(dag("a b"))
    driven.hand_out(0, 1)
    driven.owner.ask_stop(Stop.CANCEL, Outcome(Cause.STOP_REQUESTED, "at once"))
    driven.write()
    driven.report(Returned(attempt(0)))
    assert driven.write().entries == [
        typed(TaskEnded(0, 1, State.CANCELLED, retry=True)),
        typed(TaskEnded(0, 0, State.CANCELLED, reason="not started: at once")),
    ]


def test_stale_attempt_is_not_cancelled_if_log_write_is_rejected() -> None:
    """Or else the owner that takes over counts it, and takes its forced end for a failure of the task."""
    driven = DrivenDag(dag("a"))
    driven.hand_out(0)
    driven.owner.liveness.node_gone(ANN)
    assert driven.owner.liveness.on_holding(ANN, [attempt(0)], 9.0) == []
    (ask,) = driven.owner.flush(9.0, 0.0)
    assert isinstance(ask, Ask)
    assert driven.log.answered([False]) == (None, [])


def test_cancel_is_resent_whenever_node_lists_the_attempt() -> None:
    driven = DrivenDag(dag("a"))
    driven.hand_out(0)
    driven.owner.ask_stop(Stop.CANCEL, Outcome(Cause.STOP_REQUESTED, "at once"))
    assert driven.owner.liveness.on_holding(ANN, [attempt(0)], 0.5) == cancelled(attempt(0))
    assert driven.owner.liveness.on_holding(BOB, [], 0.5) == []


def test_an_attempt_that_is_lost_while_the_run_stops_is_not_queued_again() -> None:
    driven = DrivenDag(dag("a b"))
    driven.hand_out(0, 1)
    driven.owner.ask_stop(Stop.STOP, Outcome(Cause.STOP_REQUESTED, "enough"))
    driven.owner.liveness.node_gone(ANN)
    assert driven.fold.states == [State.STOPPED, State.STOPPED]
    assert driven.queued() == []


def test_a_failure_while_the_run_stops_is_not_tried_again_and_fails_the_run() -> None:
    driven = DrivenDag(dag("a b", "", task("a", retries=5)))
    driven.hand_out(0, 1)
    driven.owner.ask_stop(Stop.STOP, Outcome(Cause.STOP_REQUESTED, "enough"))
    driven.report(finished(attempt(0), State.FAILED, reason="broken"))
    assert driven.fold.states[0] is State.FAILED
    assert ending(driven.fold) == (State.FAILED, "task 'a' failed: broken")


def test_task_failure_sends_stop_to_nodes_running_its_siblings() -> None:
    driven = DrivenDag(dag("a b"))
    driven.hand_out(0)
    driven.hand_out(1, to=BOB)
    assert driven.report(finished(attempt(0), State.FAILED, reason="broken")) == [Send(BOB, Stopping(RUN))]


def test_task_that_stops_itself_after_cancel_counts_as_cancelled() -> None:
    driven = DrivenDag(dag("a"))
    driven.hand_out(0)
    driven.owner.ask_stop(Stop.CANCEL, Outcome(Cause.STOP_REQUESTED, "at once"))
    driven.report(finished(attempt(0), State.STOPPED, reason="asked to stop"))
    assert driven.fold.states == [State.CANCELLED]


def test_reports_received_during_log_write_share_one_acknowledgement() -> None:
    driven = DrivenDag(dag("a b c"))
    driven.begin()
    driven.hand_out(0, 1, 2)
    driven.report(finished(attempt(0)), first=1)
    assert len(driven.owner.flush(0.0, WALL)) == 1
    for index in (1, 2):
        driven.report(finished(attempt(index)), first=index + 1)
        assert driven.owner.flush(0.0, WALL) == []
    _, released = driven.log.answered([True])
    assert released == [Send(ANN, ReportsAck(RUN, 2))]
    assert [each for each in driven.write().released if isinstance(each, Send)] == [Send(ANN, ReportsAck(RUN, 4))]


# --- the end, and the counts until then ---


def test_the_end_is_logged_with_the_timings_and_then_the_record_becomes_final() -> None:
    driven = DrivenDag(dag("a"))
    driven.begin()
    driven.hand_out(0)
    driven.report(finished(attempt(0)))
    written = driven.write(now=1.0)
    assert written.entries == [recorded(0), RunEnded(State.COMPLETED, "")]
    (timings,) = written.requests
    assert isinstance(timings, SetFields)
    assert (timings.run, timings.section, list(timings.items)) == (WF, "meta", ["log.d:1"])
    assert asked(written.released) == [UpdateRun(RUN, 1, State.COMPLETED, "", ended_at=WALL, total=1, done=1)]
    closing = [effect for effect in written.released if isinstance(effect, Ask)]
    assert driven.asks.take(closing[0].token) == RunClosure(RUN)
    assert driven.write(now=9.0) == ([], [], [])


def test_a_large_dag_leaves_its_timings_to_the_log() -> None:
    driven = DrivenDag(dag("a b"), max_provenance_tasks=1)
    driven.owner.writer.write_provenance(None)
    assert not any(isinstance(request, SetFields) for request in driven.write().requests)


def test_progress_counts_in_record_are_updated_at_throttled_interval() -> None:
    driven = DrivenDag(dag("a b c"), progress_s=0.5)
    driven.begin()
    driven.hand_out(0, 1, 2, now=1.0)
    driven.report(finished(attempt(0)))
    assert driven.write(now=1.0).requests == [UpdateRun(RUN, 1, total=3, done=1)]
    driven.report(finished(attempt(1)), first=2)
    assert driven.write(now=1.1).requests == []
    assert driven.owner.deadline() == 1.5
    assert driven.write(now=1.5).requests == [UpdateRun(RUN, 1, total=3, done=2)]
    assert driven.owner.deadline() > 1.5


def test_idle_run_has_no_deadline() -> None:
    driven = DrivenDag(dag("a"))
    driven.begin()
    assert driven.owner.deadline() == math.inf


@pytest.mark.parametrize("state", [State.RUNNING, State.SKIPPED, State.LOST, State.QUEUED])
def test_report_with_invalid_end_state_counts_as_failure(state: State) -> None:
    driven = DrivenDag(dag("a"))
    driven.hand_out(0)
    driven.report(finished(attempt(0), state))
    assert driven.fold.states == [State.FAILED]


def test_aborted_task_is_not_retried() -> None:
    driven = DrivenDag(dag("a", "", task("a", retries=5)))
    driven.hand_out(0)
    driven.report(finished(attempt(0), State.ABORTED, reason="no images"))
    assert ending(driven.fold) == (State.ABORTED, "task 'a' aborted: no images")


def test_the_record_does_not_become_final_if_the_log_refuses_the_end() -> None:
    driven = DrivenDag(dag(""))
    driven.owner.begin([ANN], False, 0.0, WALL)
    (ask,) = driven.owner.flush(0.0, WALL)
    assert isinstance(ask, Ask)
    assert not any(isinstance(request, UpdateRun) and request.state is not None for request in ask.requests)
    assert driven.log.answered([False, True]) == (None, [])


def test_timings_count_from_the_start_of_the_run() -> None:
    driven = DrivenDag(dag("a"))
    driven.owner.writer.write_provenance(None)
    (timings,) = driven.write().requests[:1]
    assert isinstance(timings, SetFields)
    assert timings.items == {"log.d:1": {"start_time": instant(1500.0), "queue": "dag", "tasks": {}}}


def test_an_empty_dag_ends_at_once() -> None:
    driven = DrivenDag(dag(""))
    driven.begin()
    assert driven.fold.ended is State.COMPLETED


# --- gathering ---


def many_in_flight() -> DrivenDag:
    """Of seventy tasks side by side all have been handed out, and the log has that."""
    driven = DrivenDag(dag(" ".join(f"t{number}" for number in range(70))), gather_s=0.005, progress_s=1000.0)
    driven.begin()
    driven.hand_out(*range(70))
    assert len(driven.write(1.0).entries) == 70
    return driven


def test_log_writes_are_batched_until_deadline_when_many_tasks_run() -> None:
    driven = many_in_flight()
    driven.report(finished(attempt(0)))
    assert driven.write(1.004).entries == []
    assert driven.owner.deadline() == 1.005
    driven.report(finished(attempt(1)), first=2)
    written = driven.write(1.005)
    assert written.entries == [recorded(0), recorded(1)]
    assert written.released == [Send(ANN, ReportsAck(RUN, 3))]


def test_progress_update_waits_for_batched_log_write() -> None:
    driven = many_in_flight()
    for number, at in enumerate((1.005, 1.052)):
        driven.report(finished(attempt(number)), first=number + 1)
        driven.write(at)
    assert driven.owner.flush(1.055, WALL) == []
    assert driven.owner.deadline() == 1.057


def test_log_is_written_immediately_when_all_tasks_have_ended() -> None:
    driven = many_in_flight()
    driven.report(*(finished(attempt(number)) for number in range(70)))
    assert driven.write(1.001).entries[-1] == RunEnded(State.COMPLETED)


def test_log_is_written_immediately_when_map_instances_wait_for_it() -> None:
    driven = DrivenDag(dag("a", "", task("a", splits=())), gather_s=0.005)
    driven.begin(now=1.0)
    driven.hand_out(0, now=1.0)
    driven.report(finished(attempt(0), rows=(Value(b"1"),)))
    assert driven.write(1.001).entries != []
    assert driven.queued() == [1]


def test_log_is_written_immediately_when_a_message_waits_for_it() -> None:
    driven = many_in_flight()
    answer = Send(ANN, ReportsAck(RUN, 1))
    driven.log.add(then=[answer])
    assert driven.write(1.001).released == [answer]


def test_a_stopped_run_leaves_nothing_in_the_queue_however_many_tasks_waited() -> None:
    driven = DrivenDag(dag(" ".join(f"t{number}" for number in range(10_000))))
    driven.begin()
    assert driven.dispatcher.waiting == {"task": 10_000}
    driven.owner.ask_stop(Stop.STOP, Outcome(Cause.STOP_REQUESTED, "enough"))
    assert driven.dispatcher.waiting == {}
