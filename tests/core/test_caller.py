"""A client's end of calling: what it hands to nodes, and what it makes of what they say."""

from unittest.mock import ANY

import pytest

from meshflow.core.caller.call_batches import Call, Function, Repeats
from meshflow.core.caller.caller_settings import MARGIN_BYTES
from meshflow.core.caller.outcomes import CallResults
from meshflow.core.dispatch.constraints import Constraints
from meshflow.core.dispatch.host_faults import PATIENCE_S
from meshflow.protocol.attempts import Attempt
from meshflow.protocol.client_messages import AskStatus, OpenCalls
from meshflow.protocol.jobs import BatchJob
from meshflow.protocol.member import PoolOffer
from meshflow.protocol.messages import Offer, Output, Reports, ReportsAck, Returned, Work
from meshflow.protocol.needs import Needs
from meshflow.protocol.outcomes import Cause, ErrorInfo, ErrorKind, Outcome
from meshflow.protocol.records import State
from meshflow.protocol.requests import WriteOutput
from meshflow.protocol.structs import replace
from tests.core.builders import ANN, BOB, RUN, member
from tests.core.calling import CALLS, CODE, GPU, ONCE, SQUARE, Calling, batch, done, failed, out

# --- handing out ---


def test_idle_caller_has_no_deadline_and_sends_nothing() -> None:
    calling = Calling(ANN)
    assert calling.caller.is_idle
    assert calling.caller.deadline() == float("inf")
    assert calling.sent == []


def test_calls_are_offered_and_dispatched_when_credit_is_granted() -> None:
    calling = Calling(ANN)
    (call,) = calling.add(b"7")
    assert calling.pop(ANN) == [Offer({"task": 1}, is_caller=True)]
    assert not calling.caller.is_idle
    assert not call.batch
    calling.grant(ANN, 1)
    attempt = Attempt(CALLS, 1, 1, 1)
    job = BatchJob(attempt=attempt, name="square", queue="task", payload=SQUARE.digest, calls=(b"7",), is_fetched=True)
    assert calling.pop(ANN) == [Work((replace(job, max_inline_bytes=65536),), {SQUARE.digest: CODE}, 0)]
    assert call.batch == attempt.task


def test_code_is_sent_once_per_node_unless_reported_missing() -> None:
    calling = Calling(ANN)
    calling.grant(ANN, 1)
    calling.add(b"1")
    (work,) = calling.pop(ANN, Work)
    calling.grant(ANN, 2, 1)
    calling.add(b"2")
    (second,) = calling.pop(ANN, Work)
    assert (list(work.codes), list(second.codes)) == ([SQUARE.digest], [])
    calling.report(ANN, Returned(second.jobs[0].attempt, lacks_code=True))
    calling.grant(ANN, 3, 2)
    (third,) = calling.pop(ANN, Work)
    assert (third.jobs[0].calls, list(third.codes)) == ((b"2",), [SQUARE.digest])


def test_function_timeout_is_set_on_job() -> None:
    calling = Calling(ANN)
    calling.grant(ANN, 1)
    calling.add(b"1", function=Function("d", "f", timeout_s=2.5))
    assert calling.jobs(ANN)[0].timeout_s == 2.5


def test_higher_priority_call_is_dispatched_first() -> None:
    calling = Calling(ANN)
    calling.add(b"low", function=Function("d", "f"))
    calling.add(b"high", function=Function("d", "f", priority=5))
    calling.grant(ANN, 1)
    assert calling.jobs(ANN)[0].calls == (b"high",)


def test_queued_batches_are_limited_to_max_batches_and_refilled() -> None:
    calling = Calling(ANN, max_batches=2)
    calling.add(b"a", b"b", b"c")
    assert calling.pop(ANN, Offer)[0].queues == {"task": 2}
    calling.grant(ANN, 3)
    assert [job.calls for job in calling.jobs(ANN)] == [(b"a",), (b"b",), (b"c",)]


def test_surplus_queue_entries_are_removed_when_batches_grow() -> None:
    """Four calls, each in a place of its own, of which two went together; so one of the places was too many."""
    calling, _, _ = batch()
    assert len(calling.caller._waiting._places) == 2


def test_large_arguments_go_in_messages_of_their_own() -> None:
    calling = Calling(ANN)
    calling.grant(ANN, 10)
    big = bytes(5 * MARGIN_BYTES)
    calling.add(b"s", big, b"t", big, big)
    assert [[len(job.calls[0]) for job in work.jobs] for work in calling.pop(ANN, Work)] == [
        [1, len(big), 1],
        [len(big)],
        [len(big)],
    ]


def test_code_counts_for_the_size_of_a_message() -> None:
    calling = Calling(ANN)
    calling.caller.add([Call(SQUARE, bytes(5 * MARGIN_BYTES))], CODE)
    calling.caller.add([Call(ONCE, b"")], bytes(5 * MARGIN_BYTES))
    calling.grant(ANN, 10)
    assert [list(work.codes) for work in calling.pop(ANN, Work)] == [[SQUARE.digest], [ONCE.digest]]


def test_call_that_exceeds_a_message_fails_without_affecting_others() -> None:
    calling = Calling(ANN, max_message_bytes=2 * MARGIN_BYTES)
    small, large = calling.add(bytes(MARGIN_BYTES), bytes(2 * MARGIN_BYTES))
    calling.grant(ANN, 2)
    (ended,) = calling.pop_ended()
    assert ended.calls == (large,)
    assert "max_message_bytes" in ended.reason
    assert [len(job.calls[0]) for job in calling.jobs(ANN)] == [len(small.data)]


def test_caller_is_idle_after_its_only_call_is_rejected_as_oversized() -> None:
    calling = Calling(ANN, max_message_bytes=2 * MARGIN_BYTES)
    calling.add(bytes(2 * MARGIN_BYTES))
    calling.grant(ANN, 1)
    assert calling.caller.is_idle
    assert len(calling.pop_ended()) == 1


def test_queues_without_serving_node_are_reported() -> None:
    calling = Calling(ANN)
    calling.add(b"1", b"2", function=GPU)
    calling.add(b"3")
    assert calling.caller.unserved == {Constraints("gpu"): 2}
    calling.caller.set_members([member(ANN, queues=("gpu", "task")), member(BOB, queues=("gpu",), is_draining=True)])
    assert calling.caller.unserved == {}


def test_draining_node_gets_no_calls() -> None:
    calling = Calling(ANN)
    calling.grant(ANN, 1)
    calling.caller.set_members([member(ANN, is_draining=True)])
    calling.add(b"1")
    assert calling.pop(ANN) == []
    assert calling.caller.unserved == {Constraints("task"): 1}


# --- what comes of them ---


def test_a_result_ends_its_call_once_and_is_acknowledged() -> None:
    calling, (call,), attempt = out(b"7")
    calling.report(ANN, done(attempt, b"49"))
    assert calling.pop_ended() == [CallResults((call,), b"49", node="ann")]
    assert calling.pop(ANN) == [ReportsAck(CALLS, 2)]
    calling.report(ANN, done(attempt, b"49"), first=1)
    assert calling.pop_ended() == []
    assert calling.pop(ANN) == [ReportsAck(CALLS, 2)]
    assert calling.caller.is_idle


def test_report_after_sequence_gap_is_ignored_until_gap_is_filled() -> None:
    calling, _, attempt = out(b"7")
    calling.report(ANN, done(attempt), first=2)
    assert (calling.pop_ended(), calling.pop(ANN)) == ([], [])
    calling.report(ANN, Output(attempt, chunk("x")), done(attempt), first=1)
    assert len(calling.pop_ended()) == 1
    assert calling.pop(ANN, ReportsAck) == [ReportsAck(CALLS, 3)]


def test_already_acknowledged_report_numbers_are_not_a_gap() -> None:
    calling, _, attempt = out(b"7")
    calling.report(ANN, done(attempt), first=50, acknowledged=50)
    assert len(calling.pop_ended()) == 1


def test_reports_of_other_runs_and_unrelated_messages_are_ignored() -> None:
    calling, _, attempt = out(b"7")
    calling.hear(ANN, Reports(RUN, 1, 1, (done(attempt),), 0, 0))
    calling.hear(ANN, AskStatus(1))
    assert (calling.pop_ended(), calling.pop(ANN)) == ([], [])


def test_reports_from_node_not_running_the_call_are_ignored() -> None:
    calling = Calling(ANN, BOB)
    calling.grant(ANN, 1)
    calling.add(b"7")
    (job,) = calling.jobs(ANN)
    calling.report(BOB, done(job.attempt), Returned(job.attempt))
    assert calling.pop_ended() == []
    assert not calling.caller.is_idle


def chunk(text: str) -> WriteOutput:
    return WriteOutput(CALLS, "square", 1, "stdout", 0, text.encode())


def test_call_output_is_forwarded() -> None:
    calling, _, attempt = out(b"7")
    calling.report(ANN, Output(attempt, chunk("hello")))
    assert [each.data for each in calling.caller.printed] == [b"hello"]


@pytest.mark.parametrize(("reason", "told"), [("killed by SIGKILL", "killed by SIGKILL"), ("", "it ended cancelled")])
def test_a_call_whose_process_dies_fails(reason: str, told: str) -> None:
    calling, (call,), attempt = out(b"7")
    calling.report(ANN, failed(attempt, reason, State.CANCELLED))
    assert calling.pop_ended() == [CallResults((call,), reason=told, node=ANN, outcome=ANY)]


def test_calls_of_batch_whose_process_died_are_retried_individually() -> None:
    calling, calls, attempt = batch()
    calling.report(ANN, failed(attempt))
    calling.grant(ANN, 9, 2)
    assert calling.pop_ended() == []
    assert [job.calls for job in calling.jobs(ANN)][:2] == [(b"a",), (b"b",)]
    assert [call.is_alone for call in calls] == [True, True, False, False]


def test_returned_batch_is_redispatched_first() -> None:
    calling, _, attempt = batch()
    calling.report(ANN, Returned(attempt))
    calling.grant(ANN, 3, 2)
    assert calling.jobs(ANN)[0].calls == (b"a", b"b")


def test_unstarted_calls_of_partly_returned_batch_are_redispatched_once() -> None:
    calling, calls, attempt = batch()
    calling.report(ANN, Returned(attempt, started_count=1))
    calling.grant(ANN, 3, 2)
    assert calling.jobs(ANN)[0].calls == (b"b", b"c")
    calling.report(ANN, done(attempt, b"results"))
    (ended,) = calling.pop_ended()
    assert ended.calls == (calls[0],)


@pytest.mark.parametrize("started_count", [2, 99])
def test_returned_batch_is_unchanged_if_all_its_calls_started(started_count: int) -> None:
    calling, calls, attempt = batch()
    calling.report(ANN, Returned(attempt, started_count=started_count))
    calling.report(ANN, done(attempt, b"results"))
    (ended,) = calling.pop_ended()
    assert ended.calls == tuple(calls[:2])


def test_remaining_calls_of_truncated_batch_are_redispatched() -> None:
    calling, calls, attempt = batch()
    calling.report(ANN, done(attempt, b"results"))
    (ended,) = calling.pop_ended()
    calling.caller.cut_short(ended.calls, 1)
    calling.grant(ANN, 3, 2)
    assert calling.jobs(ANN)[0].calls == (calls[1].data,)


def test_open_calls_are_reported_to_one_node_until_they_end() -> None:
    calling = Calling(ANN, BOB, report_s=1.0)
    calls = calling.add(b"1", b"2", b"3", function=GPU)
    calling.flush(0.5)
    assert [ack.calls for ack in calling.pop(ANN)] == [(OpenCalls(CALLS, GPU.name, GPU.queue, 0, 3),)]
    calling.caller.cancel(calls)
    calling.flush(2.0)
    assert ([ack.calls for ack in calling.pop(ANN)], calling.sent) == ([()], [])


def test_open_calls_are_reported_with_their_needs_to_a_node_with_pools() -> None:
    calling = Calling(report_s=1.0)
    calling.caller.set_members([member(ANN), member(BOB, pools=(PoolOffer("p", ("task",), "cpus=1", ""),))])
    calling.add(b"1", b"2", function=replace(GPU, needs=Needs(gpus=4)))
    calling.flush(0.5)
    assert [ack.calls for ack in calling.pop(BOB)] == [(OpenCalls(CALLS, GPU.name, GPU.queue, 0, 2, "gpus=4"),)]


# --- retries ---


def test_a_failed_call_waits_for_its_delay_and_goes_to_another_host() -> None:
    calling = Calling()
    calling.caller.set_members([member(ANN, host="a"), member(BOB, host="b")])
    calling.grant(ANN, 100)
    (call,) = calling.add(b"1", function=replace(SQUARE, repeats=Repeats(1, 0.01)))
    (job,) = calling.jobs(ANN)
    calling.report(ANN, failed(job.attempt))
    (ended,) = calling.pop_ended()
    assert calling.caller.retry(ended.node, call, ended.outcome, 0.0)
    assert (calling.caller.deadline(), calling.caller.open_calls()) == (0.01, [call])
    calling.grant(BOB, 1)
    assert calling.jobs(BOB) == []
    calling.flush(0.01)
    assert (calling.jobs(ANN), len(calling.jobs(BOB))) == ([], 1)
    assert not calling.caller.retry(BOB, call, Outcome(Cause.RAISED), 1.0)


def test_a_call_can_be_cancelled_during_its_delay() -> None:
    calling, (call,), attempt = out(b"1", replace(SQUARE, repeats=Repeats(1, 60)))
    calling.report(ANN, failed(attempt))
    assert calling.caller.retry(ANN, call, Outcome(Cause.RAISED), 0.0)
    calling.caller.cancel([call])
    calling.flush()
    assert calling.caller.is_idle


@pytest.mark.parametrize("is_running_elsewhere", [False, True])
def test_a_missing_file_is_not_hidden_for_long_while_other_hosts_do_other_work(is_running_elsewhere) -> None:
    calling, missing = Calling(), Outcome(Cause.RAISED, error=ErrorInfo(ErrorKind.HOST))
    calling.caller.set_members([member(ANN, host="a"), member(BOB, host="b")])
    if is_running_elsewhere:
        calling.grant(BOB, 1)
        calling.add(b"0")
    calling.grant(ANN, 100)
    (call,) = calling.add(b"1")
    calling.report(ANN, failed(calling.jobs(ANN)[0].attempt))
    assert calling.caller.retry(ANN, call, missing, 0.0)
    calling.grant(ANN, 100, 1)
    assert calling.jobs(ANN) == []
    calling.flush(PATIENCE_S)
    assert len(calling.jobs(ANN)) == (not is_running_elsewhere)
    assert not calling.caller.retry(ANN, call, missing, PATIENCE_S)
