"""All runs of one node: how they come, where input goes, and how they go again.

The finer points are in `test_owned_details.py`.
"""

import math

import pytest

from meshflow.ids import NodeId, RunId
from meshflow.protocol.asks import DagCreation, LogAppend, RecordRepair, RunClosure
from meshflow.protocol.events import RunClaimed, RunFinished, RunLost, StoreProblem
from meshflow.protocol.keys import call_key
from meshflow.protocol.messages import Cancel, Offer, Owned, Reports, ReportsAck, RunOpen, Signal, SignalAnswer
from meshflow.protocol.outcome_adapter import read_outcome
from meshflow.protocol.outcomes import Cause, Outcome
from meshflow.protocol.records import (
    Batch,
    Claimed,
    DagEnded,
    DagStarted,
    Noted,
    RunEnded,
    State,
    Stop,
    StopAsked,
    TaskEnded,
    TasksQueued,
    TaskStarted,
)
from meshflow.protocol.requests import Append, AskStop, CreateRun, ListRuns, LoadRun, RemoveRun, UpdateRun
from tests.core.builders import ANN, BOB, ME, RUN, WF, attempt, dag, dag_record, member, task, typed
from tests.core.owning import Blueprints, Owning, driving, taken_over

OTHER = RunId("other/d:1")


# --- from the submission to the end ---


@pytest.mark.usefixtures("without_chains")
def test_a_submitted_run_is_found_claimed_driven_and_ended() -> None:
    owning = driving()
    (job,) = owning.work()
    owning.report(job.attempt, first=1)
    (job,) = owning.work()
    assert job.name == "b"
    owning.report(job.attempt, first=2)
    assert owning.runs.runs == ()
    assert [type(entry) for entry in owning.log(RUN)] == [
        Claimed,
        TasksQueued,
        TaskStarted,
        TaskEnded,
        TasksQueued,
        TaskStarted,
        TaskEnded,
        RunEnded,
    ]
    assert [type(entry) for entry in owning.log(WF)] == [Claimed, DagStarted, DagEnded, RunEnded]
    for run in (RUN, WF):
        record = owning.record(run)
        assert (record.state, record.owner, record.epoch, record.total, record.done) == (State.COMPLETED, ME, 1, 2, 2)
        assert (record.started_at, record.ended_at) == (2000.0, 2000.0)
    assert [type(event) for event in owning.events] == [RunClaimed, RunClaimed, RunFinished, RunFinished]


def test_nothing_is_kept_of_runs_that_have_ended() -> None:
    owning = driving(Blueprints(dag("a")))
    (job,) = owning.work()
    owning.report(job.attempt, first=1)
    runs = owning.runs
    leftovers = [runs._dags, runs._relays, runs._closed, runs._workflows, runs._hinted_by, runs._behind]
    assert leftovers == [{}] * 6
    assert (runs._agenda.touched, runs._claims._loads, runs.dispatcher.waiting) == ((), {}, {})
    assert owning.asks._purposes == {}


def test_local_dag_runs_stop_before_stop_workflow_is_answered() -> None:
    owning = Owning(Blueprints(dag("a b", "a>b"), dag("c d", "c>d", name="e")))
    owning.submit()
    owning.settle()
    jobs = {job.name: job for job in owning.work()}
    owning.do(owning.runs.signal(ANN, Signal(RUN, call_key(jobs["a"].attempt, 1), "stop_workflow", {}), 0.0))
    owning.flush()
    while not any(isinstance(message, SignalAnswer) for message in owning.pop_sent()):
        owning.answer(count=1)
        owning.flush()
    assert [dag.fold.stop for dag in owning.runs._dags.values()] == [Stop.STOP, Stop.STOP]


# --- finding runs ---


def test_open_runs_are_scanned_every_two_seconds_with_one_request_in_flight() -> None:
    owning = Owning()
    owning.flush(0.0)
    owning.flush(9.0)
    assert owning.asked() == [ListRuns(is_open=True, starts_before=2004.0)]
    assert owning.runs.deadline() == math.inf
    owning.answer(9.0)
    owning.flush(10.9)
    assert (owning.asked(), owning.runs.deadline()) == ([], 11.0)
    owning.flush(11.0)
    assert owning.scans() == 1


def test_member_death_triggers_immediate_scan_for_runs() -> None:
    owning = Owning()
    owning.settle()
    owning.do(owning.runs.node_gone(ANN, 0.5))
    owning.flush(0.5)
    assert owning.scans() == 1
    owning.do(owning.runs.node_gone(BOB, 0.6))
    owning.answer(0.7)
    owning.flush(0.7)
    assert owning.scans() == 1, "the answer may be from before BOB was gone"


def test_malformed_store_answers_are_ignored() -> None:
    owning = Owning()
    for answer in (None, (None, 7)):
        owning.flush(100.0)
        (ask,) = owning.waiting
        owning.waiting.clear()
        purpose = owning.asks.take(ask.token)
        assert purpose is not None
        owning.do(owning.runs.answered(purpose, [answer], 0.0))
    assert owning.asked() == []


def test_run_open_hint_loads_and_claims_run() -> None:
    owning = Owning()
    owning.submit()
    owning.do(owning.runs.run_open(NodeId("client"), WF))
    assert owning.asked() == [LoadRun(WF)]
    for _ in range(4):
        owning.answer()
    assert owning.runs.runs == (WF,)


def test_hint_for_missing_run_is_ignored() -> None:
    owning = Owning()
    owning.do(owning.runs.run_open(ANN, OTHER))
    owning.answer()
    assert (owning.asked(), owning.sent, owning.runs._hinted_by) == ([], [], {})


def test_stop_hint_is_forwarded_to_live_owner() -> None:
    owning = Owning(members=(member(ME), member(BOB, queues=())))
    owning.submit(owner=BOB, stop=Stop.STOP)
    owning.do(owning.runs.run_open(ANN, WF))
    owning.answer()
    assert owning.pop_sent(BOB) == [RunOpen(WF)]
    owning.runs.set_members([member(ME)])
    owning.do(owning.runs.run_open(ANN, WF), now=5.0)
    owning.answer(now=5.0)
    assert (owning.pop_sent(BOB), len(owning.asked())) == ([], 3)


def test_rejected_claim_can_be_retried() -> None:
    owning = Owning()
    owning.submit()
    owning.flush()
    for _ in range(2):
        owning.answer()
    assert isinstance(owning.asked()[0], Append)
    owning.store.perform([Append(Batch(WF, 0, "rival", (Claimed(BOB, 1),)))])
    owning.answer()
    assert owning.runs.runs == ()
    owning.settle(now=9.0)
    assert owning.record(WF).epoch == 2


# --- a run that another takes over ---


def test_rejected_append_gives_up_run_immediately() -> None:
    owning = driving()
    (job,) = owning.work()
    owning.store.perform([Append(Batch(RUN, 3, "rival", (Claimed(BOB, 2),)))])
    owning.report(job.attempt, first=1)
    assert owning.runs.runs == (WF,)
    assert not any(isinstance(message, ReportsAck) for message in owning.pop_sent())
    assert RunLost(RUN, 1) in owning.events
    assert owning.runs.refused_append_count == 1


def test_jobs_of_lost_run_are_dequeued() -> None:
    owning = driving()
    assert owning.runs.dispatcher.waiting == {"task": 1}
    taken_over(owning, RUN, 2, owner=ANN)
    owning.settle(now=9.0)
    assert (owning.runs.runs, owning.runs.dispatcher.waiting) == ((WF,), {})
    assert RunLost(RUN, 1) in owning.events


def test_dag_run_finished_by_another_owner_is_released_and_completes_workflow_run() -> None:
    owning = driving()
    taken_over(owning, RUN, 2, state=State.COMPLETED, total=7, done=7)
    owning.settle(now=9.0)
    assert RunLost(RUN, 1) in owning.events
    assert (owning.record(WF).state, owning.record(WF).total) == (State.COMPLETED, 7)


def test_removed_runs_are_released() -> None:
    owning = driving()
    owning.store.perform([UpdateRun(WF, 9, State.COMPLETED), RemoveRun(WF)])
    owning.settle(now=9.0)
    assert owning.runs.runs == ()


def test_answers_about_runs_that_are_not_ours_any_more_change_nothing() -> None:
    owning = Owning()
    for purpose in (LogAppend(RUN), DagCreation(WF, "d:1"), RunClosure(WF), RunClosure(RUN), RecordRepair(RUN)):
        assert owning.runs.answered(purpose, [True], 0.0) == []


def test_new_owner_resumes_run_from_log() -> None:
    first = driving()
    (job,) = first.work()
    second = Owning(first.blueprints, me=BOB, store=first.store, members=(member(BOB), member(ANN, queues=("task",))))
    second.settle(now=9.0)
    assert [message for message in second.pop_sent() if isinstance(message, Owned)] == [Owned(RUN, 2), Owned(WF, 2)]
    second.do(second.runs.on_holding(ANN, [job.attempt], 9.1), now=9.1)
    second.report(job.attempt, first=1, now=9.1)
    second.do(second.runs.on_holding(BOB, [], 9.1, RUN), now=9.1)
    (job,) = second.work(now=9.5)
    assert (job.name, job.attempt.epoch) == ("b", 2)
    second.report(job.attempt, first=2, now=9.5)
    assert second.record(WF).state is State.COMPLETED
    first.settle(now=99.0)
    assert first.runs.runs == ()


# --- where input goes ---


def test_reports_for_foreign_run_are_not_acknowledged() -> None:
    owning = driving()
    assert owning.runs.reports(ANN, Reports(OTHER, 1, 1, (), 0, 0), 0.0) == []
    owning.flush()
    assert owning.pop_sent() == []


def test_reports_about_a_run_of_ours_are_acknowledged() -> None:
    owning = driving()
    (job,) = owning.work()
    owning.report(job.attempt, first=1)
    assert ReportsAck(RUN, 2) in owning.pop_sent()


def test_held_attempts_get_hint_if_foreign_and_cancel_if_stale() -> None:
    owning = driving()
    stale = attempt(0, 9)
    owning.do(owning.runs.on_holding(ANN, [stale, attempt(0, run=OTHER)], 0.0))
    owning.settle()
    assert owning.pop_sent() == [RunOpen(OTHER), Cancel((stale,))]


def test_empty_holding_list_loses_only_attempts_of_its_sender() -> None:
    owning = driving(lost_s=2.0)
    owning.work()
    owning.do(owning.runs.on_holding(BOB, [], 3.0, RUN), now=3.0)
    owning.flush(3.0)
    assert owning.log()[-1] == TaskStarted(0, 1, 1, ANN)
    owning.do(owning.runs.on_holding(ANN, [], 3.0, RUN), now=3.0)
    owning.settle(3.0)
    assert [entry.state for entry in owning.log() if isinstance(entry, TaskEnded)] == [State.LOST]


def test_attempts_of_a_member_that_is_gone_are_queued_again() -> None:
    owning = driving()
    owning.work()
    owning.do(owning.runs.node_gone(ANN, 1.0), now=1.0)
    owning.settle(1.0)
    ends = [entry for entry in owning.log() if isinstance(entry, TaskEnded)]
    assert [(end.state, end.node) for end in ends] == [(State.LOST, "ann's")]


def signal(run: RunId, action: str, **arguments: object) -> Signal:
    return Signal(run, call_key(attempt(0), 1), action, arguments)


def test_a_signal_goes_to_the_dag_run_or_to_the_workflow_run_that_it_is_for() -> None:
    owning = driving()
    owning.do(owning.runs.signal(ANN, signal(RUN, "is_dag_stopped", dag_name="d:1"), 0.0))
    owning.do(owning.runs.signal(ANN, signal(WF, "is_dag_completed", name="d:1"), 0.0))
    owning.do(owning.runs.signal(ANN, signal(OTHER, "is_dag_completed", name="d:1"), 0.0))
    owning.flush()
    results = [message.result for message in owning.pop_sent() if isinstance(message, SignalAnswer)]
    assert results == [{"is_stopped": False}, {"is_completed": False}]


def test_answers_of_the_workflow_run_go_to_the_dag_run_that_asked() -> None:
    owning = driving()
    owning.do(owning.runs.signal(ANN, signal(RUN, "start_dag", name="d"), 0.0))
    answer = SignalAnswer(call_key(attempt(0), 1), {"dag_name": "d:2"})
    owning.do(owning.runs.signal_answered(answer))
    owning.do(owning.runs.signal_answered(SignalAnswer(call_key(attempt(0, run=OTHER), 1), {})))
    assert owning.pop_sent() == [answer]


def only_dag() -> Owning:
    """The dag run is driven by ME, and its workflow run by BOB."""
    owning = Owning(members=(member(ME), member(ANN, queues=("task",)), member(BOB, queues=())))
    owning.submit(owner=BOB, epoch=1)
    owning.store.perform([CreateRun(dag_record(), {})])
    owning.settle()
    assert owning.runs.runs == (RUN,)
    owning.pop_sent(BOB)
    return owning


def test_workflow_owner_is_learned_from_store_or_owned_message() -> None:
    owning = only_dag()
    owning.do(owning.runs.signal(ANN, signal(RUN, "start_dag", name="d"), 0.0))
    owning.flush()
    assert owning.asked() == [LoadRun(WF)]
    owning.do(owning.runs.located(RunId("other"), None))
    owning.do(owning.runs.located(WF, owning.record(WF)))
    owning.flush()
    expected = signal(WF, "start_dag", name="d")
    assert owning.pop_sent(BOB) == [expected]
    owning.runs.owned_elsewhere(ANN, Owned(RunId("other"), 2))
    owning.runs.owned_elsewhere(ANN, Owned(WF, 2))
    owning.flush()
    assert [message for message in owning.pop_sent() if isinstance(message, Signal)] == [expected]
    owning.do(owning.runs.node_gone(ANN, 0.1), now=0.1)
    owning.flush(5.0)
    assert [message for message in owning.pop_sent() if isinstance(message, Signal)] == []


def test_stop_dag_is_hinted_to_announced_dag_run_owner() -> None:
    owning = Owning(members=(member(ME, queues=("workflow",)),))
    owning.submit()
    owning.settle()
    owning.runs.owned_elsewhere(BOB, Owned(RUN, 1))
    owning.runs.owned_elsewhere(BOB, Owned(OTHER, 1))
    owning.do(owning.runs.signal(ANN, signal(WF, "stop_dag", name="d:1"), 0.0))
    owning.settle()
    assert owning.pop_sent(BOB) == [RunOpen(RUN)]


def test_stop_in_run_record_stops_locally_owned_run() -> None:
    owning = driving()
    owning.store.perform([AskStop(WF, Stop.STOP, "enough")])
    owning.do(owning.runs.run_open(NodeId("client"), WF))
    owning.settle()
    owning.settle(now=3.0)
    assert typed(StopAsked(Stop.STOP, State.STOPPED, "enough")) in owning.log(WF)
    assert [owning.record(run).state for run in (RUN, WF)] == [State.STOPPED, State.STOPPED]


def test_reason_of_a_stop_that_imitates_a_failure_blames_no_task() -> None:
    owning = driving()
    reason = "task 'a' failed: says the user\nnote: --only has left out tasks of a"
    owning.store.perform([AskStop(WF, Stop.STOP, reason)])
    owning.do(owning.runs.run_open(NodeId("client"), WF))
    owning.settle()
    owning.settle(now=3.0)
    for run in (RUN, WF):
        assert read_outcome(owning.record(run)) == Outcome(Cause.STOP_REQUESTED, reason)


# --- when and how much ---


def test_runs_of_dead_owners_are_claimed_right_after_startup_grace() -> None:
    """Not only with the next look after that: two seconds are long for a run that stands still."""
    owning = Owning()
    owning.submit(owner=NodeId("dead"), epoch=0)
    owning.settle(0.2)
    assert (owning.runs.runs, owning.runs.deadline()) == ((), 1.0)
    owning.settle(1.0)
    assert WF in owning.runs.runs


def test_new_node_claims_runs_immediately_when_it_sees_owner_die() -> None:
    owning = Owning(members=(member(ME), member(BOB)))
    owning.submit(owner=BOB, epoch=0)
    owning.settle(0.2)
    owning.runs.set_members([member(ME)])
    owning.runs.pulses.note_end(BOB)
    owning.do(owning.runs.node_gone(BOB, 0.4), 0.4)
    owning.settle(0.4)
    assert WF in owning.runs.runs


def test_all_is_settled_when_all_logs_are_written() -> None:
    owning = driving()
    assert owning.runs.is_settled
    owning.work()
    owning.runs.dispatcher.demand(ANN, 100, 0, 0.0)
    owning.do(owning.runs.signal(ANN, signal(RUN, "flush"), 0.0))
    assert not owning.runs.is_settled


def test_run_is_woken_when_retry_delay_expires() -> None:
    owning = driving(Blueprints(dag("a", "", task("a", retries=1, retry_delay_s=10.0))))
    owning.runs.set_members([member(ME, queues=("workflow", "dag")), member(ANN, queues=("task",))])
    (job,) = owning.work()
    owning.report(job.attempt, first=1, state=State.FAILED)
    assert owning.work(now=9.9) == []
    assert owning.runs.deadline() <= 10.0
    (job,) = owning.work(now=10.0)
    assert job.attempt.attempt == 2


def test_dispatch_pauses_without_busy_loop_while_log_backlog_is_over_limit() -> None:
    owning = driving(Blueprints(dag("a b c")), max_backlog=2)
    owning.runs._dags[RUN].log.add(Noted("1"), Noted("2"), Noted("3"))
    owning.do(owning.runs.signal(ANN, signal(RUN, "is_dag_stopped", dag_name="d:1"), 0.0))
    owning.runs.dispatcher.demand(ANN, 100, 0, 0.0)
    owning.pop_sent()
    owning.flush()
    owning.flush()
    assert owning.pop_sent() == []
    assert owning.runs.deadline() > 0.0
    assert owning.runs.is_behind
    assert len(owning.work()) == 3
    assert not owning.runs.is_behind


def test_appended_batches_are_published_to_watchers() -> None:
    owning = driving()
    published = owning.runs.published
    assert [batch.run for batch in published] == [WF, RUN]
    assert published[0].entries == (DagStarted("d:1", "d", "autostart/d"),)


@pytest.mark.usefixtures("without_chains")
def test_a_failed_task_fails_its_dag_run_and_the_workflow_run_with_the_reason() -> None:
    owning = driving(Blueprints(dag("a b", "a>b")))
    (job,) = owning.work()
    owning.report(job.attempt, first=1, state=State.FAILED)
    assert [owning.record(run).state for run in (RUN, WF)] == [State.FAILED, State.FAILED]
    assert owning.record(WF).reason == "task 'a' failed: so"


def test_an_empty_dag_run_ends_by_itself() -> None:
    owning = Owning(Blueprints(dag("")))
    owning.submit()
    owning.settle()
    assert owning.record(WF).state is State.COMPLETED


def test_a_dag_run_whose_definition_is_broken_fails_and_its_workflow_run_with_it() -> None:
    blueprints = Blueprints(dag("a"))
    blueprints.dags.clear()
    owning = Owning(blueprints)
    owning.submit()
    owning.settle()
    owning.settle(now=3.0)
    reason = f"it cannot run: run {RUN} has no definition in the store"
    assert [owning.record(run).state for run in (RUN, WF)] == [State.FAILED, State.FAILED]
    assert owning.record(WF).reason == reason
    assert StoreProblem(f"run {RUN} has failed: {reason}") in owning.events


def test_only_one_of_two_concurrent_claims_wins() -> None:
    first = Owning(members=(member(ME),))
    second = Owning(first.blueprints, me=BOB, store=first.store, members=(member(BOB),))
    first.submit()
    for step in ("flush", "answer", "answer", "answer", "answer"):
        for node in (first, second):
            getattr(node, step)()
    assert [owning.runs.runs for owning in (first, second)] == [(WF,), ()]


def test_a_record_is_updated_with_the_claim() -> None:
    owning = Owning(members=(member(ME, queues=("workflow",)),))
    owning.submit()
    owning.flush()
    for _ in range(2):
        owning.answer()
    (claim,) = owning.asked()
    assert isinstance(claim, Append)
    owning.answer()
    owning.flush()
    assert UpdateRun(WF, 1, State.RUNNING, owner=ME, started_at=2000.0) in owning.asked()


def test_queued_jobs_are_offered_to_serving_nodes() -> None:
    owning = Owning(Blueprints(dag("a")))
    owning.submit()
    owning.settle()
    assert owning.pop_sent() == [Offer({"task": 1})]
    assert owning.runs.deadline() <= 1.0
