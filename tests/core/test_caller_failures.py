"""A client whose nodes go and whose messages get lost, and one that cancels its calls or leaves."""

import pytest

from meshflow.core.caller.call_batches import Call, Function
from meshflow.core.caller.outcomes import CallResults, HeldValue
from meshflow.core.dispatch.constraints import Constraints
from meshflow.ids import NodeId
from meshflow.protocol.attempts import Attempt
from meshflow.protocol.blob_messages import BlobsDone
from meshflow.protocol.effects import Send
from meshflow.protocol.job_adapter import read_needs, write_needs
from meshflow.protocol.member import NO_DISK, PoolOffer
from meshflow.protocol.messages import Cancel, Demand, Holding, Offer, Owned, ReportsAck, Returned, Wanted, Work
from meshflow.protocol.outcome_adapter import with_outcome
from meshflow.protocol.outcomes import Cause, Outcome
from meshflow.protocol.records import State, Usage, Value
from meshflow.protocol.resources import MAX_AMOUNT
from meshflow.protocol.structs import replace
from tests.core.builders import ANN, BOB, RUN, member
from tests.core.calling import CALLS, CODE, GPU, ONCE, SQUARE, Calling, batch, done, failed, out

# --- nodes that go, and what gets lost ---


def test_call_is_retried_on_another_node_when_its_node_dies() -> None:
    calling, (call,), _ = out(b"7")
    calling.meet(BOB)
    calling.grant(BOB, 1)
    (job,) = calling.jobs(BOB)
    assert (job.calls, call.loss_count) == ((b"7",), 1)
    assert calling.pop_ended() == []


def test_at_most_once_call_fails_when_its_node_dies() -> None:
    calling, (call,), _ = out(b"7", function=ONCE)
    calling.meet(BOB)
    assert calling.pop_ended() == [CallResults((call,), reason="its node is gone, and it may be made at most once")]
    assert calling.caller.is_idle


GUEST = member(BOB, lifetime_s=3600.0, resources="cpus=2 duration=3000")


@pytest.mark.parametrize("is_guest_first", [True, False])
def test_at_most_once_call_waits_for_a_permanent_node(is_guest_first: bool) -> None:
    calling = Calling(report_s=1.0)
    calling.caller.set_members([GUEST] if is_guest_first else [])
    calling.add(b"once", function=ONCE)
    calling.caller.set_members([GUEST])
    calling.add(b"plain")
    calling.grant(BOB, 100, now=1.0)
    messages = calling.pop(BOB)
    assert [job.calls for each in messages if isinstance(each, Work) for job in each.jobs] == [(b"plain",)]
    (reported,) = [each.calls for each in messages if isinstance(each, ReportsAck)]
    assert {each.function: each.needs_permanent_node for each in reported} == {"once": True, "square": False}
    assert calling.caller.unserved == {Constraints("task", needs_permanent_node=True): 1}

    calling.caller.set_members([GUEST, member(ANN)])
    calling.grant(ANN, 100, now=1.0)
    assert [job.calls for job in calling.jobs(ANN)] == [(b"once",)]


@pytest.mark.parametrize(("needs", "is_told"), [("cpus=2", False), ("duration=60", True)])
def test_guest_hears_of_at_most_once_call_only_with_a_duration(needs: str, is_told: bool) -> None:
    calling = Calling()
    calling.caller.set_members([GUEST])
    calling.add(b"7", function=replace(ONCE, needs=read_needs(needs)), now=1.0)
    assert any(each.wants for each in calling.pop(BOB, Wanted)) == is_told


def test_at_most_once_call_returned_unstarted_is_redispatched() -> None:
    calling, _, attempt = out(b"7", function=ONCE)
    calling.report(ANN, Returned(attempt))
    calling.grant(ANN, 101, 1)
    assert calling.jobs(ANN)[0].calls == (b"7",)


@pytest.mark.parametrize(
    ("pool", "wanted"),
    [
        (PoolOffer("big", ("task",), f"cpus=2 memory={8 << 30}", ""), [("task", f"memory={2 << 30}")]),
        (PoolOffer("paused", ("task",), f"cpus=2 memory={8 << 30}", "", is_paused=True), []),
        (PoolOffer("other", ("gpu",), f"cpus=2 memory={8 << 30}", ""), []),
        (PoolOffer("unmeasured", ("task",), f"cpus=2 memory={MAX_AMOUNT}", ""), []),
    ],
)
def test_call_out_of_memory_waits_for_a_job_of_a_larger_pool(pool: PoolOffer, wanted: list[tuple[str, str]]) -> None:
    calling, _, attempt = out(b"7")
    calling.caller.set_members([member(ANN, resources=f"cpus=2 memory={1 << 30}", pools=(pool,))])
    out_of_memory = with_outcome(failed(attempt), Outcome(Cause.OUT_OF_MEMORY))
    calling.report(ANN, replace(out_of_memory, usage=Usage(cpu_s=0.1, peak_bytes=1 << 30)))
    assert ([(each.queue, write_needs(each.needs)) for each in calling.caller.wanted], len(calling.pop_ended())) == (
        wanted,
        not wanted,
    )


def test_call_fails_only_with_the_tenth_guest_that_ends() -> None:
    calling = Calling()
    (call,) = calling.add(b"7")
    for node in [NodeId(f"job {number}") for number in range(10)]:
        calling.caller.set_members([replace(GUEST, id=node)])
        calling.grant(node, 1)
        assert len(calling.jobs(node)) == 1
    calling.meet()
    assert calling.pop_ended() == [CallResults((call,), reason="its node is gone, which has happened to it 10 times")]


def test_call_fails_after_losing_three_nodes() -> None:
    calling = Calling(ANN)
    (call,) = calling.add(b"7")
    for round_number in range(3):
        node = NodeId(f"node {round_number}")
        calling.meet(node)
        calling.grant(node, 1)
        assert len(calling.jobs(node)) == 1
    calling.meet(ANN)
    assert calling.pop_ended() == [CallResults((call,), reason="its node is gone, which has happened to it 3 times")]


def test_broken_connection_triggers_query_only_to_node_in_use() -> None:
    calling, _, _ = out(b"7")
    assert calling.caller.disconnected(ANN) == [Send(ANN, Owned(CALLS, 1))]
    assert calling.caller.disconnected(NodeId("stranger")) == []


def test_a_call_that_still_waits_goes_on_at_its_rejoined_node() -> None:
    calling, _, attempt = out(b"7")
    calling.meet(BOB)
    calling.meet(ANN, BOB)
    calling.pop(ANN)
    calling.hear(ANN, Holding((attempt,), 0, 0))
    assert calling.pop(ANN, ReportsAck, Cancel) == [ReportsAck(CALLS, 1)]
    assert calling.caller.counts == (1, 0)


def test_rejoined_node_gets_cancel_for_reassigned_calls() -> None:
    calling, _, attempt = out(b"7")
    calling.meet(BOB)
    calling.hear(BOB, Demand(1, 0))
    calling.meet(ANN, BOB)
    calling.pop(ANN)
    calling.hear(ANN, Holding((attempt, Attempt(RUN, 1, 1, 1)), 0, 0))
    assert calling.pop(ANN, ReportsAck, Cancel) == [ReportsAck(CALLS, 1), Cancel((attempt,))]


def test_holding_message_is_acknowledged() -> None:
    calling, _, attempt = out(b"7")
    calling.hear(ANN, Holding((attempt,), 0, 0), 1.0)
    assert calling.pop(ANN) == [ReportsAck(CALLS, 1)]


def test_batch_not_listed_by_its_node_is_lost_after_grace_period() -> None:
    calling, (call,), _ = out(b"7")
    calling.hear(ANN, Holding((), 0, 0), 1.9)
    assert call.loss_count == 0
    calling.hear(ANN, Holding((), 0, 0), 2.1)
    assert call.loss_count == 0
    calling.hear(ANN, Holding((), 0, 0, CALLS), 2.1)
    assert call.loss_count == 1
    calling.grant(ANN, 101, 1, now=2.2)
    assert calling.jobs(ANN)[0].calls == (b"7",)


def test_silent_node_is_queried_once_per_interval() -> None:
    calling, _, attempt = out(b"7")
    assert calling.caller.deadline() == 3.0
    calling.flush(3.0)
    assert calling.pop(ANN) == [Owned(CALLS, 1)]
    calling.flush(3.1)
    assert calling.pop(ANN) == []
    assert calling.caller.deadline() == 6.0
    calling.hear(ANN, Holding((attempt,), 0, 0, CALLS), 4.0)
    assert calling.caller.deadline() == 7.0


# --- cancelling and leaving ---


def test_cancelled_queued_call_is_not_dispatched() -> None:
    calling = Calling(ANN)
    first, second = calling.add(b"1", b"2")
    assert calling.caller.cancel([first]) == []
    calling.grant(ANN, 5)
    assert [job.calls for job in calling.jobs(ANN)] == [(second.data,)]
    assert calling.pop_ended() == []


def test_caller_is_idle_after_all_queued_calls_are_cancelled() -> None:
    calling = Calling(ANN)
    calling.caller.cancel(calling.add(b"1", b"2"))
    calling.flush()
    assert calling.caller.is_idle


def test_cancelled_queued_calls_cost_no_credit() -> None:
    """Their futures may be cancelled by another thread at any moment."""
    calling = Calling(ANN)
    calling.add(b"1")[0].is_cancelled = True
    calling.grant(ANN, 1)
    assert calling.jobs(ANN) == []
    assert calling.caller.is_idle
    calling.add(b"2")
    assert calling.jobs(ANN)[0].calls == (b"2",)


def test_cancelling_unbatched_running_call_cancels_its_attempt() -> None:
    calling, (call,), attempt = out(b"7")
    assert calling.caller.cancel([call]) == [Send(ANN, Cancel((attempt,)))]
    assert calling.caller.is_idle
    calling.report(ANN, failed(attempt, state=State.CANCELLED))
    assert calling.pop_ended() == []


def test_cancels_for_one_node_are_sent_in_one_message() -> None:
    calling = Calling(ANN)
    calling.grant(ANN, 3)
    calls = calling.add(b"1", b"2", b"3")
    attempts = tuple(job.attempt for job in calling.jobs(ANN))
    assert calling.caller.cancel(calls) == [Send(ANN, Cancel(attempts))]


def test_cancelling_one_call_does_not_cancel_its_batch() -> None:
    calling, calls, attempt = batch()
    assert calling.caller.cancel(calls[:1]) == []
    calling.report(ANN, done(attempt, b"results"))
    assert calling.pop_ended() == [CallResults(tuple(calls[:2]), b"results", node="ann")]


@pytest.mark.parametrize("is_death", [True, False])
def test_cancelled_call_is_not_retried(is_death: bool) -> None:
    calling, calls, attempt = batch()
    calling.caller.cancel(calls[:1])
    if is_death:
        calling.meet(BOB)
        calling.grant(BOB, 9)
    else:
        calling.report(ANN, failed(attempt))
        calling.grant(ANN, 9, 2)
    made = [data for node in (ANN, BOB) for job in calling.jobs(node) for data in job.calls]
    assert sorted(made) == [b"b", b"c", b"d"]


def test_cancelling_finished_or_cancelled_call_is_noop() -> None:
    calling, calls, attempt = out(b"7")
    calling.report(ANN, done(attempt))
    assert calling.caller.cancel(calls) == []
    calling, calls, attempt = out(b"7")
    assert calling.caller.cancel(calls) != []
    assert calling.caller.cancel(calls) == []


def test_close_fails_open_calls_and_withdraws_offers() -> None:
    calling, calls, _ = batch()
    calling.caller.cancel(calls[1:2])
    assert calling.caller.close() == [Send(ANN, Offer({}, is_caller=True))]
    (ended,) = calling.pop_ended()
    assert ended == CallResults((calls[0], calls[2], calls[3]), reason="its client was closed")
    calling.flush()
    assert calling.caller.is_idle
    assert (calling.caller.close(), calling.pop_ended()) == ([], [])


def test_close_notifies_only_nodes_that_know_the_client() -> None:
    calling = Calling(ANN, BOB)
    calling.add(b"1", function=GPU)
    assert calling.caller.close() == []
    calling.add(b"2")
    assert {effect.to for effect in calling.caller.close() if isinstance(effect, Send)} == {ANN, BOB}


# --- what is kept ---


def test_queues_of_single_use_functions_are_evicted(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("meshflow.core.caller.waiting_calls._MAX_IDLE_LINES", 10)
    calling = Calling(ANN)
    calling.caller._waiting._max_lines = 10
    calling.add(b"waits", function=GPU)
    for number in range(100):
        calling.grant(ANN, number + 1, number)
        calling.add(b"1", function=Function(str(number), "lambda"))
        (job,) = calling.jobs(ANN)
        calling.report(ANN, done(job.attempt))
        assert len(calling.caller._waiting._lines) <= 22
    assert GPU in calling.caller._waiting._lines


def test_state_of_dead_nodes_is_released() -> None:
    calling, _, attempt = out(b"7")
    calling.report(ANN, done(attempt))
    calling.meet(BOB)
    assert calling.caller._seen == {}
    assert len(calling.caller._active) == 0


def test_node_death_does_not_affect_calls_on_other_nodes() -> None:
    calling = Calling(ANN, BOB)
    calling.grant(ANN, 1)
    calling.grant(BOB, 1)
    calls = calling.add(b"1", b"2")
    calling.meet(ANN)
    assert sorted(call.loss_count for call in calls) == [0, 1]


def test_cancelled_call_returned_unstarted_is_dropped() -> None:
    calling, calls, attempt = out(b"7")
    calling.caller.cancel(calls)
    calling.report(ANN, Returned(attempt))
    assert calling.caller.is_idle


def test_code_of_idle_functions_is_evicted() -> None:
    calling = Calling(ANN)
    for number in range(20):
        calling.grant(ANN, number + 1, number)
        calling.caller.add([Call(Function(f"code {number}", "closure"), b"")], bytes(500_000))
        calling.flush()
        calling.report(ANN, *(done(job.attempt) for job in calling.jobs(ANN)))
        assert len(calling.pop_ended()) == 1
    assert len(calling.caller._waiting._lines) <= 3


# --- results that stay on their node ---


def test_call_ends_while_its_large_result_stays_on_its_node() -> None:
    calling, calls, attempt = out(b"7")
    value = Value(b"", "key", 10**9, ANN)
    calling.report(ANN, replace(done(attempt, seconds=2.0), value=value))
    assert calling.pop_ended() == [CallResults(tuple(calls), held=HeldValue(value, CODE, 2.0), node="ann")]
    assert (calling.pop(ANN, BlobsDone), calling.caller.is_idle) == ([], True)


def test_large_result_of_a_cancelled_call_is_dropped() -> None:
    calling, calls, attempt = out(b"7", ONCE)
    calling.caller.cancel(calls)
    calling.report(ANN, replace(done(attempt), value=Value(b"", "key", 10**9, ANN)))
    assert (calling.pop(ANN, BlobsDone), calling.pop_ended()) == ([BlobsDone(CALLS, ("key",))], [])


def test_call_whose_input_is_gone_goes_back_to_the_shell_and_ends_with_its_client() -> None:
    calling, calls, attempt = out(b"7")
    calling.report(ANN, Returned(attempt, lacks=("key",)))
    assert calling.caller.lacking == [(tuple(calls), CODE, ("key",))]
    calling.caller.close()
    assert calling.pop_ended() == [CallResults(tuple(calls), reason="its client was closed")]


# --- nodes that half work ---


def test_a_node_that_answers_no_question_is_left_out_for_a_while_if_another_can_replace_it() -> None:
    calling, _, _ = out(b"7")
    both, silent = [member(ANN), member(BOB)], calling.caller.silent
    used = []
    for now in (3.0, 6.0, 9.0):
        calling.flush(now)
        used.append(len(silent.without(both, now)))
    assert used == [2, 2, 1]
    assert silent.without(both[:1], 10.0) == both[:1]
    assert silent.without(both, 70.0) == both


@pytest.mark.parametrize(("function", "is_moved"), [(SQUARE, True), (ONCE, False)])
def test_a_call_whose_disk_hangs_goes_to_another_node(function: Function, is_moved: bool) -> None:
    calling, _, attempt = out(b"7", function)
    calling.caller.set_members([member(ANN, ailment=NO_DISK), member(BOB)])
    calling.grant(BOB, 1)
    calling.hear(ANN, Holding((attempt,), 1, 1, stuck=((attempt, NO_DISK),)))
    assert (len(calling.pop(ANN, Cancel)), len(calling.jobs(BOB))) == (is_moved, is_moved)


@pytest.mark.parametrize(("ran_s", "is_kept"), [(110.0, True), (5.0, False)])
def test_the_call_of_a_rejoined_node_replaces_the_next_attempt_if_it_is_ahead(ran_s: float, is_kept: bool) -> None:
    calling, _, first = out(b"7")
    ann, bob = (member(node, host=node, disk_groups=(node,)) for node in (ANN, BOB))
    calling.caller.set_members([bob])
    calling.grant(BOB, 1, now=100.0)
    (second,) = [job.attempt for job in calling.jobs(BOB)]
    calling.caller.set_members([ann, bob])
    calling.hear(ANN, Holding((first,), 0, 0, running_times=((first, ran_s),)), now=110.0)
    cancels = calling.pop(ANN, Cancel), calling.pop(BOB, Cancel)
    assert cancels == (([], [Cancel((second,))]) if is_kept else ([Cancel((first,))], []))


def test_a_rejoined_node_is_asked_for_its_calls_because_only_the_client_can_open_the_connection() -> None:
    calling, _, _ = out(b"7")
    calling.meet(BOB)
    calling.grant(BOB, 1)
    calling.pop(ANN)
    calling.meet(ANN, BOB)
    (question,) = calling.pop(ANN, Owned)
    calling.hear(ANN, Holding((), 0, 0, answers=question.run))
    calling.meet(ANN, BOB)
    assert calling.pop(ANN, Owned) == []
