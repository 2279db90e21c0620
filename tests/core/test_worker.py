"""The pulling end: what is taken, started, given back and delivered, to owners that change or do not answer.

The finer points are in `test_worker_details.py`.
"""

import math

import pytest

from meshflow.core.worker.signals import LEND_SLOT, RECLAIM_SLOT
from meshflow.ids import RunId
from meshflow.protocol.asks import OwnerLookup
from meshflow.protocol.attempts import Attempt
from meshflow.protocol.effects import AnswerTask, Kill, NotifyStopping, Recall, Resize, Send, Start
from meshflow.protocol.jobs import LeaseJob
from meshflow.protocol.keys import call_key, parse_start_key, start_key
from meshflow.protocol.messages import (
    COMPLETED_S,
    Demand,
    Holding,
    Output,
    Reports,
    Returned,
    Signal,
    SignalAnswer,
    Work,
)
from meshflow.protocol.records import RunRecord, State, Value
from meshflow.protocol.requests import LoadRun, WriteOutput
from meshflow.protocol.structs import replace
from tests.core.builders import ANN, BOB, RUN, attempt, dag_record, finished
from tests.core.working import CODE, Working, asked, begun, busy, job, receivers, reports, sent

OTHER_RUN = RunId("other/d:1")


# --- taking and starting ---


def test_jobs_are_started_with_their_code_as_long_as_there_are_slots() -> None:
    working = Working(slots=2)
    working.worker.work(ANN, Work((job(attempt(0)),), {CODE: b"1"}, 0), 0.0)
    assert working.worker.flush(0.0)[0] == Start(job(attempt(0)), {CODE: b"1"})
    assert begun(working.get(attempt(1), attempt(2))) == [1]
    assert [which for which, _, _ in working.worker.running] == [attempt(0), attempt(1)]


def test_a_slot_that_becomes_free_gets_the_next_job() -> None:
    working = Working(slots=1)
    working.get(attempt(0), attempt(1), attempt(2))
    working.worker.finished(finished(attempt(0)), 0.01)
    assert begun(working.worker.flush(0.01)) == [1]
    assert working.worker.running == [(attempt(1), "task 1", 0.01)]
    assert working.worker.done_count == 1


def test_queued_job_keeps_its_code_despite_cache_eviction() -> None:
    working = Working(slots=1, max_code_bytes=4)
    working.get(attempt(0), attempt(1))
    working.worker.work(ANN, Work((), {"large": bytes(100)}, 0), 0.0)
    working.worker.finished(finished(attempt(0)), 0.01)
    assert begun(working.worker.flush(0.01)) == [1]


def test_duplicate_job_runs_once_even_after_it_ended() -> None:
    working = Working(slots=1)
    working.get(attempt(0))
    assert working.get(attempt(0)) == []
    working.worker.finished(finished(attempt(0)), 0.01)
    assert begun(working.get(attempt(0), now=0.01)) == []
    working.worker.acknowledged(ANN, RUN, 2)
    assert working.worker.is_idle()


def test_attempts_that_ended_are_remembered_up_to_a_bound() -> None:
    working = Working(slots=5000)
    attempts = [attempt(number) for number in range(5000)]
    working.get(*attempts)
    for each in attempts:
        working.worker.finished(finished(each), 0.01)
    assert len(working.worker._ended) == 4096


def test_job_with_missing_code_is_returned_with_lacks_code() -> None:
    working = Working()
    effects = working.get(attempt(0), codes=())
    assert sent(effects) == [reports(Returned(attempt(0), lacks_code=True))]


# --- credit ---


def test_an_owner_that_offers_is_granted_the_free_slots() -> None:
    assert Working(slots=2).offer() == [Demand(2, 0)]


def test_jobs_queued_behind_long_task_are_returned_and_no_credit_is_granted() -> None:
    working = Working(slots=1, stale_s=0.05)
    working.run(0)
    working.worker.finished(finished(attempt(0)), 0.001)
    working.worker.acknowledged(ANN, RUN, 2)
    working.get(attempt(1), attempt(2), attempt(3), now=1.0)
    assert working.worker.deadline() == 1.05
    effects = working.worker.flush(1.05)
    assert sent(effects, Reports) == [Reports(RUN, 2, 2, (Returned(attempt(3)), Returned(attempt(2))), 0, 0)]
    assert working.offer(now=1.06) == []


@pytest.mark.parametrize(("took_s", "share", "ahead"), [(0.05, 9, 1), (0.05, 1, 0), (0.2, 9, 0)])
def test_one_job_waits_behind_a_brief_task_if_there_are_enough(took_s: float, share: int, ahead: int) -> None:
    working = Working(slots=1)
    working.worker.has_hosts = True
    working.run(0)
    working.worker.finished(finished(attempt(0)), took_s)
    working.worker.flush(took_s)
    working.worker.offered(ANN, share)
    assert sent(working.worker.flush(took_s), Demand) == [Demand(1 + ahead, 0)]


def test_queued_jobs_are_kept_while_tasks_keep_finishing() -> None:
    """A node that is slow for others' sake would give back what it is about to run, and get it again."""
    working = Working(slots=1, horizon_s=1.0, stale_s=0.05)
    working.run(0)
    working.worker.finished(finished(attempt(0)), 0.01)
    working.get(*(attempt(number) for number in range(1, 5)), now=0.02)
    for number, now in ((1, 0.06), (2, 0.10)):
        working.worker.finished(finished(attempt(number)), now)
        assert "Returned" not in str(working.worker.flush(now))
    assert "Returned" in str(working.worker.flush(0.2))


def test_worker_with_many_short_jobs_batches_its_messages() -> None:
    working = Working(slots=1, horizon_s=0.01, gather_s=0.004)
    working.run(0)
    working.worker.finished(finished(attempt(0)), 0.001)
    assert len(sent(working.worker.flush(0.001), Reports)) == 1
    working.offer(BOB, now=0.001)
    working.get(*(attempt(number) for number in range(1, 10)), now=0.002)
    working.worker.finished(finished(attempt(1)), 0.003)
    working.worker.offered(BOB, 100)
    assert (sent(working.worker.flush(0.003)), working.worker.deadline()) == ([], 0.005)
    assert [type(message) for message in sent(working.worker.flush(0.005))] == [Reports, Demand]
    for number in range(2, 8):
        working.worker.finished(finished(attempt(number)), 0.006)
        effects = working.worker.flush(0.006)
    assert len(sent(effects, Reports)) == 1, "what is left here may not last as long"


def test_held_jobs_reduce_credit() -> None:
    working = Working(slots=2)
    working.run(0)
    assert working.offer() == [Demand(1, 0)]


def test_short_tasks_are_prefetched_beyond_slots() -> None:
    working = Working(slots=2, horizon_s=0.01)
    working.run(0)
    working.worker.finished(finished(attempt(0)), 0.001)
    working.worker.flush(0.001)
    assert working.offer(now=0.001) == [Demand(22, 0)]


@pytest.mark.parametrize(("took_s", "ahead"), [(0.006, 83), (0.03, 16), (0.05, 0)])
def test_short_steps_with_files_are_prefetched_further(took_s: float, ahead: int) -> None:
    working = Working(slots=1)
    working.run(0)
    end = replace(finished(attempt(0)), started_at=0.0, ended_at=took_s, files={"a.txt": 1})
    working.worker.finished(end, took_s)
    working.worker.flush(took_s)
    assert working.offer(now=took_s) == [Demand(1 + ahead, 0)]


@pytest.mark.parametrize(("took_s", "ahead"), [(0.06, 8), (0.11, 0)])
def test_steps_count_as_short_for_longer_while_the_other_nodes_are_busy(took_s: float, ahead: int) -> None:
    working = Working(slots=1)
    working.offer()
    working.get(attempt(0), backlog=100)
    working.worker.flush(0.0)
    end = replace(finished(attempt(0)), started_at=0.0, ended_at=took_s, files={"a.txt": 1})
    working.worker.finished(end, took_s)
    (sent_reports,) = sent(working.worker.flush(took_s), Reports)
    assert sent_reports.granted - sent_reports.received == 1 + ahead


def test_credit_is_piggybacked_on_reports() -> None:
    working = Working(slots=1)
    working.offer()
    working.get(attempt(0), backlog=1)
    working.worker.finished(finished(attempt(0)), 0.5)
    effects = working.worker.flush(0.5)
    assert sent(effects) == [reports(finished(attempt(0)), granted=2, received=1)]


def test_a_node_without_slots_gives_jobs_back() -> None:
    working = Working(slots=0)
    working.get(attempt(0))
    assert sent(working.worker.flush(0.05), Reports) == [reports(Returned(attempt(0)))]
    assert working.offer(now=0.06) == []


@pytest.mark.parametrize("action", ["join_dags", LEND_SLOT])
def test_a_lent_slot_is_granted_to_owners_too(action: str) -> None:
    working = Working(slots=1)
    working.run(0)
    assert working.offer() == []
    working.worker.signal(attempt(0), 1, action, {}, None, 0.0)
    assert working.offer() == [Demand(1, 0)]


def test_slot_reclaimed_by_task_is_not_granted() -> None:
    working = Working(slots=1)
    working.run(0)
    for action in (LEND_SLOT, RECLAIM_SLOT, RECLAIM_SLOT):
        working.worker.signal(attempt(0), 1, action, {}, None, 0.0)
    assert working.offer() == []


def test_task_ending_while_its_slot_is_lent_frees_only_one_slot() -> None:
    working = Working(slots=1)
    working.run(0)
    working.worker.signal(attempt(0), 1, "join_dags", {}, None, 0.0)
    working.worker.finished(finished(attempt(0)), 0.01)
    assert begun(working.get(attempt(1), attempt(2), now=0.01)) == [1]


# --- what tasks do ---


def test_output_and_result_are_resent_in_order_until_acknowledged() -> None:
    working = Working()
    working.run(0)
    chunk = WriteOutput(RUN, "a", 1, "stdout", 0, b"hello")
    working.worker.output(attempt(0), chunk)
    working.worker.output(attempt(99), chunk)
    working.worker.finished(finished(attempt(0)), 0.01)
    working.worker.finished(finished(attempt(99)), 0.01)
    expected = reports(Output(attempt(0), chunk), finished(attempt(0)))
    assert sent(working.worker.flush(0.01), Reports) == [expected]
    assert sent(working.worker.flush(0.5), Reports) == []
    assert sent(working.worker.flush(1.01), Reports) == [expected]
    working.worker.acknowledged(BOB, RUN, 3)
    working.worker.acknowledged(ANN, OTHER_RUN, 3)
    assert sent(working.worker.flush(3.01), Reports) == [expected]
    working.worker.acknowledged(ANN, RUN, 3)
    assert working.worker.is_idle()
    assert working.worker.flush(9.0) == []
    assert working.worker.deadline() == math.inf


def test_unacknowledged_reports_are_kept() -> None:
    working = Working()
    working.run(0, 1)
    for each in (attempt(0), attempt(1)):
        working.worker.finished(finished(each), 0.01)
    working.worker.flush(0.01)
    working.worker.acknowledged(ANN, RUN, 2)
    working.worker.flush(0.02)
    assert sent(working.worker.flush(1.02), Reports) == [Reports(RUN, 2, 2, (finished(attempt(1)),), 0, 0)]


def test_a_signal_goes_to_the_owner_until_it_is_answered() -> None:
    working = Working()
    working.run(0)
    data = Value(b"data")
    working.worker.signal(attempt(0), 4, "stop_dag", {"name": "d:1"}, data, 0.0)
    working.worker.signal(attempt(99), 4, "stop_dag", {}, None, 0.0)
    signal = Signal(RUN, call_key(attempt(0), 4), "stop_dag", {"name": "d:1"}, data)
    assert working.worker.deadline() == -math.inf
    times = [now for now in range(20) if signal in sent(working.worker.flush(float(now)), Signal)]
    assert times == [0, 1, 3, 7, 15]
    answer = SignalAnswer(signal.key, {"ok": 1}, "no")
    assert working.worker.signal_answered(answer) == [AnswerTask(attempt(0), 4, {"ok": 1}, "no")]
    assert working.worker.signal_answered(answer) == []
    assert sent(working.worker.flush(99.0), Signal) == []


def test_equal_starts_of_dags_are_named_by_their_number_within_the_task() -> None:
    working = Working()
    working.get(attempt(0, 2))
    for call in (3, 5):
        working.worker.signal(attempt(0, 2), call, "start_dag", {}, None, 0.0)
    keys = [message.key for message in sent(working.worker.flush(0.0)) if isinstance(message, Signal)]
    assert keys == [start_key(attempt(0), parse_start_key(keys[0]).content, number) for number in (1, 2)]


def test_signals_of_ended_attempt_are_dropped() -> None:
    working = Working()
    working.run(0, 1)
    for each in (attempt(0), attempt(1)):
        working.worker.signal(each, 1, "join_dags", {}, None, 0.0)
    working.worker.finished(finished(attempt(0)), 0.0)
    (signal,) = sent(working.worker.flush(0.0), Signal)
    assert isinstance(signal, Signal)
    assert signal.key == call_key(attempt(1), 1)


# --- slots that are lent ---


def test_a_task_that_waits_for_dags_lends_its_slot_and_takes_it_back() -> None:
    working = Working(slots=1)
    working.run(0)
    working.get(attempt(1))
    working.worker.signal(attempt(0), 1, "join_dags", {}, None, 0.0)
    assert begun(working.worker.flush(0.01)) == [1]
    working.worker.signal_answered(SignalAnswer(call_key(attempt(0), 1), {}))
    assert begun(working.get(attempt(2), now=0.01)) == []
    working.worker.finished(finished(attempt(1)), 0.02)
    assert begun(working.worker.flush(0.02)) == []
    working.worker.finished(finished(attempt(0)), 0.03)
    assert begun(working.worker.flush(0.03)) == [2]


def test_a_task_with_several_waits_lends_one_slot_until_the_last_is_over() -> None:
    working = Working(slots=1)
    working.run(0)
    for call in (1, 2):
        working.worker.signal(attempt(0), call, "join_dags", {}, None, 0.0)
    assert begun(working.get(attempt(1), attempt(2))) == [1]
    working.worker.signal_answered(SignalAnswer(call_key(attempt(0), 1), {}))
    working.worker.finished(finished(attempt(1)), 0.01)
    assert begun(working.worker.flush(0.01)) == [2]
    working.worker.signal_answered(SignalAnswer(call_key(attempt(0), 2), {}))
    working.worker.finished(finished(attempt(2)), 0.02)
    assert begun(working.get(attempt(3), now=0.02)) == []


# --- stopping ---


def test_cancel_kills_running_attempts_and_returns_queued_ones() -> None:
    working = Working(slots=1, kill_grace_s=7.0)
    working.get(attempt(0), attempt(1))
    kill = Kill(attempt(0), "cancelled", 7.0)
    assert working.worker.cancel([attempt(0), attempt(1), attempt(99)]) == [kill]
    assert working.worker.cancel([attempt(0)]) == [kill]
    assert sent(working.worker.flush(0.0), Reports) == [reports(Returned(attempt(1)))]


def test_a_job_that_arrives_after_it_was_given_up_does_not_start() -> None:
    working = Working(slots=2)
    working.get(attempt(1))
    working.worker.refuse([attempt(0), attempt(1)])
    working.get(attempt(0))
    assert [each for each, _, _ in working.worker.running] == [attempt(1)]


def test_failure_of_cancelled_attempt_is_reported_as_cancelled_but_success_is_kept() -> None:
    working = Working(slots=2)
    working.run(0, 1)
    working.worker.cancel([attempt(0), attempt(1)])
    working.worker.finished(finished(attempt(0), State.FAILED), 0.0)
    working.worker.finished(finished(attempt(1)), 0.0)
    reported = reports(finished(attempt(0), State.CANCELLED), finished(attempt(1)))
    assert sent(working.worker.flush(0.0), Reports) == [reported]


def test_stop_notifies_only_running_tasks_of_that_run() -> None:
    working = Working(slots=2)
    working.get(attempt(0), attempt(0, run=OTHER_RUN), attempt(1))
    assert working.worker.stopping(RUN) == [NotifyStopping(attempt(0))]


def test_draining_worker_returns_unstarted_jobs_and_accepts_none() -> None:
    working = Working(slots=1)
    working.get(attempt(0), attempt(1))
    working.worker.return_all()
    assert sent(working.worker.flush(0.0), Reports) == [reports(Returned(attempt(1)))]
    assert sent(working.get(attempt(2)), Reports) == [Reports(RUN, 2, 1, (Returned(attempt(2)),), 0, 0)]
    assert working.offer() == []
    assert not working.worker.is_idle()
    working.worker.finished(finished(attempt(0)), 0.0)
    working.worker.flush(0.0)
    working.worker.acknowledged(ANN, RUN, 4)
    assert working.worker.is_idle()


# --- telling what is held ---


def test_held_attempts_are_listed_to_owners_every_second() -> None:
    working = Working(slots=1, holding_s=1.0)
    working.get(attempt(0), attempt(1))
    working.get(attempt(0, run=OTHER_RUN), of=BOB)
    working.worker.output(attempt(0), WriteOutput(RUN, "a", 1, "stdout", 0, b"hello"))
    working.worker.finished(finished(attempt(0)), 0.01)
    working.worker.flush(0.01)
    assert sent(working.worker.flush(0.9), Holding) == []
    reported = [
        Send(ANN, Holding((attempt(0), attempt(1)), 0, 0, running_times=((attempt(0), COMPLETED_S),))),
        Send(BOB, Holding((attempt(0, run=OTHER_RUN),), 0, 0)),
    ]
    assert working.worker.flush(1.0)[-2:] == reported


@pytest.mark.parametrize("settings", [{"holding_s": 1.0}, {"holding_s": 5.0}])
def test_no_holding_message_is_due_without_attempts(settings: dict[str, float]) -> None:
    working = Working(**settings)
    working.worker.flush(0.0)
    assert working.worker.deadline() == math.inf


# --- owners that change, die, or do not answer ---


def test_new_owner_gets_held_attempts_and_all_unacknowledged_messages() -> None:
    working = busy()
    assert working.worker.owned(BOB, RUN, 2) == [Send(BOB, Holding((attempt(1), attempt(0)), 0, 0, RUN))]
    effects = working.worker.flush(0.02)
    assert (receivers(effects, Reports), receivers(effects, Signal)) == ([BOB], [BOB])
    working.worker.acknowledged(ANN, RUN, 2)
    working.worker.finished(finished(attempt(0)), 0.03)
    assert receivers(working.worker.flush(0.03), Reports) == [BOB]


def test_owner_of_older_epoch_gets_empty_holding_list_and_no_reports() -> None:
    working = busy()
    working.worker.owned(BOB, RUN, 2)
    assert working.worker.owned(ANN, RUN, 1) == [Send(ANN, Holding((), 0, 0, RUN))]
    assert receivers(working.worker.flush(5.0), Reports) == [BOB]


def test_remembered_epochs_are_bounded() -> None:
    working = Working()
    for number in range(5000):
        working.worker.owned(ANN, RunId(f"{number}/d:1"), 1)
    assert len(working.worker._epochs) == 4096


def test_dead_owner_triggers_store_lookup_unless_new_owner_announces_itself() -> None:
    working = busy()
    working.worker.owner_gone(ANN, 0.02)
    assert asked(working.worker.flush(3.01)) == []
    assert asked(working.worker.flush(3.02)) == [(LoadRun(RUN),)]
    working = busy()
    working.worker.owner_gone(ANN, 0.02)
    working.worker.owned(BOB, RUN, 2)
    assert asked(working.worker.flush(3.0)) == []


def test_missing_acknowledgement_triggers_owner_lookup() -> None:
    working = busy()
    assert asked(working.worker.flush(3.0)) == []
    assert asked(working.worker.flush(3.1)) == [(LoadRun(RUN),)]
    assert asked(working.worker.flush(9.0)) == [], "it is being asked"
    assert isinstance(working.asks.take(1), OwnerLookup)
    working.worker.located(RUN, dag_record(state=State.RUNNING))
    assert asked(working.worker.flush(12.0)) == [(LoadRun(RUN),)]


def test_hint_from_non_owner_triggers_one_owner_lookup() -> None:
    working = busy()
    working.worker.check_owner(OTHER_RUN, 0.02)
    working.worker.check_owner(RUN, 0.02)
    working.worker.check_owner(RUN, 0.02)
    assert asked(working.worker.flush(0.02)) == [(LoadRun(RUN),)]


def test_owner_lookup_is_dropped_when_nothing_is_left_to_report() -> None:
    working = Working()
    working.run(0)
    working.worker.check_owner(RUN, 0.02)
    working.worker.finished(finished(attempt(0)), 0.01)
    working.worker._outboxes.drop(RUN)
    assert asked(working.worker.flush(0.02)) == []
    assert not working.worker._lookups


@pytest.mark.parametrize("fields", [{"owner": BOB, "epoch": 0}, {"owner": None, "epoch": 9}])
def test_outdated_run_record_does_not_change_owner(fields: dict[str, object]) -> None:
    working = busy()
    working.worker.located(RUN, dag_record(state=State.RUNNING, **fields))
    assert receivers(working.worker.flush(0.02), Reports) == []


@pytest.mark.parametrize("record", [None, dag_record(state=State.FAILED)])
def test_ended_or_missing_run_has_its_attempts_killed_and_signals_dropped(record: RunRecord | None) -> None:
    working = busy()
    working.get(attempt(0, run=OTHER_RUN), attempt(2), now=0.02)
    working.worker.signal(attempt(0, run=OTHER_RUN), 1, "stop_dag", {}, None, 0.02)
    working.worker.flush(0.02)
    assert working.worker.located(RUN, record) == [Kill(attempt(0), "cancelled", 3.0)]
    effects = working.worker.flush(2.0)
    keys = [message.key for message in sent(effects) if isinstance(message, Signal)]
    assert keys == [call_key(attempt(0, run=OTHER_RUN), 1)]


def test_other_runs_keep_their_owner() -> None:
    working = busy()
    working.get(attempt(0, run=OTHER_RUN), now=0.02)
    working.worker.signal(attempt(0, run=OTHER_RUN), 1, "stop_dag", {}, None, 0.02)
    working.worker.flush(0.02)
    working.worker.owned(BOB, OTHER_RUN, 2)
    effects = working.worker.flush(0.03)
    assert (receivers(effects, Reports), receivers(effects, Signal)) == ([], [BOB])


@pytest.mark.parametrize("epoch", [1, 2])
def test_the_owner_that_the_store_names_gets_everything_again(epoch: int) -> None:
    working = busy()
    record = dag_record(state=State.RUNNING, owner=BOB, epoch=epoch)
    assert working.worker.located(RUN, record) == []
    effects = working.worker.flush(0.02)
    assert (receivers(effects, Reports), receivers(effects, Signal)) == ([BOB], [BOB])


def test_deadline_is_earliest_pending_timer() -> None:
    working = busy()
    assert working.worker.deadline() == 1.0
    working.worker.owner_gone(ANN, -2.5)
    assert working.worker.deadline() == 0.5
    assert Working().worker.deadline() == math.inf


def test_a_job_of_an_owner_that_has_lost_the_run_is_not_taken() -> None:
    working = Working()
    working.worker.owned(BOB, RUN, 2)
    assert begun(working.get(attempt(0, epoch=1))) == []
    assert begun(working.get(attempt(0, epoch=2), of=BOB)) == [0]


def test_the_credit_of_an_owner_that_is_gone_goes_to_others() -> None:
    working = Working(slots=2)
    working.offer(ANN)
    working.worker.owner_gone(ANN, 0.0)
    assert working.offer(BOB) == [Demand(2, 0)]


def test_death_of_unrelated_owner_triggers_no_lookup() -> None:
    working = busy()
    working.worker.owner_gone(BOB, 0.02)
    assert asked(working.worker.flush(2.9)) == []


def test_acknowledgement_does_not_cancel_owner_lookup() -> None:
    working = busy()
    working.worker.check_owner(RUN, 0.02)
    working.worker.acknowledged(ANN, RUN, 2)
    assert asked(working.worker.flush(0.03)) == [(LoadRun(RUN),)]


def test_jobs_far_beyond_prefetch_limit_are_returned_immediately() -> None:
    """Tasks take longer than the whole horizon, so nothing is worth holding; the second job came by crossed credit."""
    working = Working(slots=1)
    working.run(0)
    working.worker.finished(finished(attempt(0)), 1.0)
    working.worker.flush(1.0)
    effects = working.get(attempt(1), attempt(2), now=1.0)
    assert begun(effects) == [1]
    assert reports(Returned(attempt(2)), first=2) in sent(effects, Reports)


def test_partly_returned_batch_reports_begun_count_and_then_its_result() -> None:
    working = Working(slots=1)
    working.run(0)
    working.worker.returned(attempt(0), started_count=2)
    working.worker.returned(attempt(99), started_count=2)
    working.worker.finished(finished(attempt(0)), 0.0)
    reported = reports(Returned(attempt(0), started_count=2), finished(attempt(0)))
    assert sent(working.worker.flush(0.0), Reports) == [reported]


# --- jobs that task processes have ahead of time ---


def short(slots: int = 1) -> Working:
    """A worker that has measured tasks of a millisecond, and hands out three of them per slot ahead."""
    working = Working(slots=slots, ahead_s=0.003, horizon_s=0.1, stale_s=0.05)
    working.run(0)
    working.worker.finished(finished(attempt(0)), 0.001)
    working.worker.flush(0.001)
    return working


def many(count: int) -> list[Attempt]:
    """The attempts at tasks 1 to `count`."""
    return [attempt(number) for number in range(1, count + 1)]


def recalls(effects: object) -> list[Recall]:
    """What is recalled in `effects`."""
    assert isinstance(effects, list)
    return [effect for effect in effects if isinstance(effect, Recall)]


def test_no_job_is_sent_ahead_to_processes_before_first_measurement() -> None:
    working = Working(slots=1, ahead_s=1.0)
    assert begun(working.get(attempt(0), attempt(1))) == [0]


def test_jobs_sent_ahead_to_processes_cover_a_few_milliseconds() -> None:
    working = short()
    assert begun(working.get(*many(8), now=0.001)) == [1, 2, 3, 4]
    working.worker.finished(finished(attempt(1)), 0.002)
    assert begun(working.worker.flush(0.002)) == [5]


def test_queueing_time_does_not_count_as_task_duration() -> None:
    """Each of four takes a millisecond; the last has been there for four."""
    working = short()
    working.get(*many(4), now=0.001)
    for number in range(1, 5):
        working.worker.finished(finished(attempt(number)), 0.001 * (number + 1))
    working.worker.flush(0.005)
    assert begun(working.get(*[attempt(number) for number in range(5, 13)], now=0.005)) == [5, 6, 7, 8]


def test_jobs_behind_a_task_that_turns_out_long_are_taken_back_and_returned() -> None:
    working = short()
    working.get(*many(4), now=0.001)
    assert working.worker.deadline() == pytest.approx(0.051)
    assert recalls(working.worker.flush(0.052)) == [Recall(tuple(many(4)))]
    for each in many(4)[1:]:
        working.worker.returned(each)
    effects = working.worker.flush(0.052)
    assert [message.reports for message in sent(effects, Reports) if isinstance(message, Reports)] == [
        tuple(Returned(each) for each in many(4)[1:])
    ]
    assert begun(working.get(attempt(9), attempt(10), now=0.06)) == [], "tasks are known to be long now"


def test_jobs_sent_ahead_are_recalled_as_soon_as_the_backlog_has_ended() -> None:
    working = short()
    working.worker.offered(ANN, 7)
    working.worker.flush(0.001)
    working.worker.work(ANN, Work(tuple(map(job, many(2))), {}, 7), 0.001)
    assert begun(working.worker.flush(0.001)) == [1, 2]
    assert recalls(working.worker.flush(0.1)) == []
    working.worker.offered(ANN, 0)
    assert recalls(working.worker.flush(0.1)) == [Recall(tuple(many(2)))]


def test_recalled_job_that_already_started_completes() -> None:
    working = short()
    working.get(*many(2), now=0.001)
    working.worker.flush(0.052)
    working.worker.finished(finished(attempt(1)), 0.053)
    working.worker.finished(finished(attempt(2)), 0.053)
    working.worker.returned(attempt(2))
    assert working.worker.done_count == 3


def test_nothing_is_recalled_while_jobs_do_not_exceed_slots() -> None:
    working = short(slots=2)
    working.get(*many(2), now=0.001)
    assert recalls(working.worker.flush(10.0)) == []


def test_nothing_is_recalled_while_slot_makes_progress() -> None:
    """More are there than slots, all the time, but none of them for long."""
    working = short()
    working.get(*many(8), now=0.001)
    for number in range(1, 5):
        working.worker.finished(finished(attempt(number)), 0.045)
    working.worker.flush(0.045)
    assert recalls(working.worker.flush(0.052)) == []


def test_unsuccessful_recall_is_repeated_after_delay() -> None:
    """The jobs are on their way to the store for their inputs, or have just begun."""
    working = short()
    working.get(*many(2), now=0.001)
    assert len(recalls(working.worker.flush(0.052))) == 1
    assert recalls(working.worker.flush(0.06)) == []
    assert len(recalls(working.worker.flush(0.103))) == 1


def test_cancelling_job_sent_ahead_emits_kill() -> None:
    working = short()
    working.get(*many(3), now=0.001)
    assert working.worker.cancel([attempt(3)]) == [Kill(attempt(3), "cancelled", 3.0)]


def test_drain_recalls_unstarted_jobs() -> None:
    working = short()
    working.get(*many(8), now=0.001)
    assert working.worker.return_all() == [Recall(tuple(many(4)))]


def test_task_waiting_for_dags_grows_process_pool_by_its_slot() -> None:
    working = Working(slots=1)
    working.run(0)
    working.worker.signal(attempt(0), 1, "join_dags", {"names": []}, None, 0.0)
    assert Resize(2) in working.worker.flush(0.0)
    effects = working.get(attempt(1), now=0.0)
    assert [type(effect) for effect in effects if isinstance(effect, Start | Resize)] == [Start]
    working.worker.signal_answered(SignalAnswer(call_key(attempt(0), 1), {}))
    assert Resize(1) in working.worker.flush(0.1)


# --- what waits to be told ---


def test_small_report_batch_is_delayed_to_gather_more() -> None:
    working = Working(slots=1, horizon_s=0.04, gather_s=0.004, ahead_s=0.05)
    working.run(0)
    working.worker.finished(finished(attempt(0)), 0.001)
    working.worker.flush(0.001)
    working.get(*(attempt(number) for number in range(1, 60)), now=0.002)
    working.worker.finished(finished(attempt(1)), 0.003)
    assert sent(working.worker.flush(0.005), Reports) == []
    assert working.worker.deadline() == pytest.approx(0.013)
    for number in range(2, 26):
        working.worker.finished(finished(attempt(number)), 0.005)
    assert len(sent(working.worker.flush(0.005), Reports)) == 1


def test_small_report_batch_is_not_delayed_when_another_owner_awaits_credit() -> None:
    working = Working(slots=1, horizon_s=0.04, gather_s=0.004)
    working.run(0)
    working.worker.finished(finished(attempt(0)), 0.001)
    working.worker.flush(0.001)
    working.offer(BOB, now=0.001)
    working.get(*(attempt(number) for number in range(1, 40)), now=0.002)
    working.worker.finished(finished(attempt(1)), 0.003)
    working.worker.offered(BOB, 100)
    assert (sent(working.worker.flush(0.003)), working.worker.deadline()) == ([], 0.005)
    assert [type(message) for message in sent(working.worker.flush(0.005))] == [Reports, Demand]


def test_report_numbers_continue_after_acknowledgement() -> None:
    working = Working(slots=1)
    working.run(0)
    working.worker.finished(finished(attempt(0)), 0.0)
    working.worker.flush(0.0)
    working.worker.acknowledged(ANN, RUN, 2)
    working.run(1)
    working.worker.finished(finished(attempt(1)), 0.0)
    assert sent(working.worker.flush(0.0), Reports) == [Reports(RUN, 2, 2, (finished(attempt(1)),), 0, 0)]


# --- beyond the free slots ---


def test_prefetch_shrinks_while_a_long_task_runs() -> None:
    working = Working(slots=2, horizon_s=0.02, stale_s=0.05)
    working.run(0)
    working.worker.finished(finished(attempt(0)), 0.01)
    working.worker.flush(0.01)
    assert working.offer(now=0.01) == [Demand(2 + 4, 0)]
    working.get(attempt(1), now=0.01)
    working.get(attempt(2), now=0.07)
    working.worker.finished(finished(attempt(2)), 0.08)
    working.worker.flush(0.08)
    assert working.offer(now=0.08) == [Demand(6, 2)]  # with one that runs, more than 2 + 2 already


def test_job_arriving_after_credit_revocation_is_returned_if_no_slot_is_free() -> None:
    working = Working(slots=1)
    assert working.offer(share=1) == [Demand(1, 0)]
    assert [each.granted for each in working.offer(BOB, now=1.0, share=1)] == [0, 1]
    assert begun(working.get(attempt(0), of=BOB, now=1.001)) == [0]
    effects = working.get(attempt(1), now=1.002)
    assert sent(effects, Reports) == [Reports(RUN, 1, 1, (Returned(attempt(1)),), 0, 1)]


def test_prefetched_job_waits_for_a_slot() -> None:
    working = Working(slots=1)
    working.run(0)
    working.worker.finished(finished(attempt(0)), 0.01)
    working.worker.flush(0.01)
    assert working.offer(now=0.01)[0].granted == 1 + 2
    effects = working.get(attempt(1), attempt(2), attempt(3), now=0.011)
    assert (begun(effects), "Returned" in str(effects)) == ([1], False)


def test_client_is_notified_once_that_others_wait_for_its_leased_slot() -> None:
    working = Working(slots=1)
    working.offer(ANN)
    working.worker.work(ANN, Work((LeaseJob(attempt=attempt(0), name="f", queue="task", socket="socket"),), {}, 5), 0.0)
    assert sent(working.worker.flush(0.0), Demand) == []
    assert working.offer(BOB, 0.01, share=1) == [Demand(1, 1, others_wait=True)]
    assert sent(working.worker.flush(0.02), Demand) == []


def test_jobs_queued_in_task_processes_are_not_listed_as_running() -> None:
    working = Working(slots=2, horizon_s=0.02, ahead_s=0.01)
    working.run(0)
    working.worker.finished(finished(attempt(0)), 0.001)
    working.worker.flush(0.001)
    working.offer(now=0.001)
    assert len(begun(working.get(*map(attempt, range(1, 10)), now=0.002))) > 2
    assert [each.task for each, _, _ in working.worker.running] == [1, 2]
