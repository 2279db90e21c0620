"""Calls that task processes of the own host make directly: what they are fed, and what comes of it when they end."""

from unittest.mock import ANY

import pytest

from meshflow.core.caller.call_batches import Call, Function
from meshflow.core.caller.caller_settings import MARGIN_BYTES
from meshflow.core.caller.leases import HALT_S, LEASE_S, LINGER_S, STALE_S
from meshflow.core.caller.outcomes import CallResults
from meshflow.protocol.effects import Effect, Send
from meshflow.protocol.messages import Cancel, Holding, Offer, Returned
from meshflow.protocol.records import State
from tests.core.builders import ANN, BOB
from tests.core.calling import CODE, ONCE, SQUARE, done, failed
from tests.core.leased import Leased, data_of, made_by_mesh

LARGE = bytes(MARGIN_BYTES + 1)


# --- feeding ---


def test_local_node_gets_lease_and_calls_are_sent_to_its_process() -> None:
    calling = Leased()
    attempt = calling.lease(b"7")
    (feed,) = calling.fed[attempt.task]
    assert (data_of([feed]), feed.code) == ([[b"7"]], CODE)
    calling.answer(attempt, b"49")
    assert calling.pop_ended() == [CallResults(feed.calls, results=(b"49",), node="ann")]
    assert not calling.caller.is_idle, "the lease has not ended"
    calling.flush(LINGER_S)
    assert calling.hung_up == [attempt.task]
    calling.report(ANN, done(attempt))
    assert calling.caller.is_idle


def test_remote_nodes_run_calls_without_lease() -> None:
    calling = Leased(ANN, BOB)
    calling.grant(BOB, 1)
    calling.add(b"7")
    assert made_by_mesh(calling, BOB) == [b"7"]


@pytest.mark.parametrize("function", [ONCE, Function("d", "f", timeout_s=1.0)], ids=["once", "timeout"])
def test_unbatchable_calls_never_use_lease(function: Function) -> None:
    calling = Leased()
    attempt = calling.lease(b"first")
    calling.add(b"7", function=function)
    assert len(calling.fed[attempt.task]) == 1
    calling.grant(ANN, 2, 1)
    assert made_by_mesh(calling, ANN) == [b"7"]


def test_lease_serves_functions_by_priority_then_round_robin() -> None:
    calling = Leased()
    functions = [Function(name, name, priority=name == "urgent") for name in ("one", "two", "urgent")]
    for function in functions:
        calling.add(b"a", b"b", function=function)
    calling.grant(ANN, 1)
    (job,) = calling.jobs(ANN)
    calling.open(job.attempt)
    order = []
    while calling.fed[job.attempt.task]:
        order.append(calling.fed[job.attempt.task][0].calls[0].function.name)
        calling.answer(job.attempt, b"")
    assert order[:2] == ["urgent", "urgent"]
    assert sorted(order[2:]) == ["one", "one", "two", "two"]
    assert order[2] != order[3]


def test_unexpected_lease_connection_is_rejected() -> None:
    calling = Leased()
    assert not calling.caller.lease_opened(99, 0.0)
    attempt = calling.lease(b"7")
    assert not calling.caller.lease_opened(attempt.task, 0.0)


def test_answers_for_unknown_lease_or_packet_are_ignored() -> None:
    calling = Leased()
    attempt = calling.lease(b"7")
    for lease, packet in ((attempt.task, 99), (99, 1)):
        calling.caller.lease_answered(lease, packet, 1.0, (b"",), 0.0)
    assert calling.pop_ended() == []


def test_calls_queued_behind_long_call_are_reassigned() -> None:
    calling = Leased(ANN, BOB)
    attempt = calling.lease(b"long", b"short")
    assert data_of(calling.fed[attempt.task]) == [[b"long"], [b"short"]]
    calling.flush(STALE_S)
    assert data_of(calling.fed[attempt.task]) == [[b"long"]]
    assert calling.caller.deadline() > STALE_S, "and nothing more is due at once"
    calling.grant(BOB, 1, now=STALE_S)
    assert made_by_mesh(calling, BOB) == [b"short"]


def test_unstarted_calls_in_packet_with_long_call_are_reassigned() -> None:
    calling = Leased(ANN, BOB)
    attempt = calling.lease(b"first")
    calling.answer(attempt, b"")
    calls = calling.add(*(b"%d" % number for number in range(40)))
    calling.pop_ended()
    packet = calling.fed[attempt.task][0]
    calling.running[attempt.task] = packet.packet
    assert len(packet.calls) > 3
    calling.flush(STALE_S)
    calling.started_counts[packet.packet] = 3
    calling.flush(STALE_S + HALT_S)
    calling.grant(BOB, 100, now=STALE_S + HALT_S)
    assert made_by_mesh(calling, BOB) == [call.data for call in calls[3:]]
    calling.answer(attempt, b"0", b"1", seconds=5.0, now=5.0)
    (ended,) = calling.pop_ended()
    assert ended.calls == packet.calls[:3]
    calling.caller.cut_short(ended.calls, len(ended.results))
    calling.flush(5.0)
    assert made_by_mesh(calling, BOB) == [b"2"], "it was shown as begun, and not made after all"


@pytest.mark.parametrize("is_made", [True, False])
def test_results_are_not_delayed_by_long_call_in_same_packet(is_made: bool) -> None:
    calling = Leased()
    attempt = calling.lease(b"first")
    calling.answer(attempt, b"")
    calls = calling.add(*(b"%d" % number for number in range(40)))
    calling.pop_ended()
    packet = calling.fed[attempt.task][0]
    calling.running[attempt.task] = packet.packet
    calling.flush(STALE_S)
    calling.started_counts[packet.packet], calling.shown[packet.packet] = 3, [b"0", b"1"]
    calling.flush(STALE_S + HALT_S)
    assert calling.pop_ended() == [CallResults(packet.calls[:2], results=(b"0", b"1"))]
    calling.answer(attempt, b"0", b"1", *([b"2"] if is_made else []), seconds=5.0, now=5.0)
    assert calling.pop_ended() == ([CallResults(packet.calls[2:3], results=(b"2",), node="ann")] if is_made else [])
    assert bool(calls[2].batch) is is_made, "one that was shown as begun and not made waits again"


def test_calls_do_not_wait_for_lease_taken_by_another_function() -> None:
    """Each saw the idle lease and wanted no place."""
    calling = Leased(ANN, BOB)
    attempt = calling.lease(b"long")
    calling.answer(attempt, b"")
    others = [Function(str(number), str(number)) for number in range(4)]
    for function in others:
        calling.caller.add([Call(function, function.name.encode())], CODE)
    calling.flush()
    calling.flush(STALE_S)
    calling.grant(BOB, 4, now=STALE_S)
    fed = [data for packet in data_of(calling.fed[attempt.task]) for data in packet if isinstance(data, bytes)]
    assert sorted([*fed, *made_by_mesh(calling, BOB)]) == [b"0", b"1", b"2", b"3"]


# --- the end of a lease ---


def test_expired_lease_ends_and_remaining_calls_move_to_new_lease() -> None:
    calling = Leased()
    attempt = calling.lease(b"a", b"b", b"c")
    calling.flush(LEASE_S)
    assert calling.hung_up == [attempt.task]
    assert data_of(calling.fed[attempt.task]) == [[b"a"]]
    calling.answer(attempt, b"", now=LEASE_S)
    assert calling.fed[attempt.task] == []
    calling.report(ANN, done(attempt), now=LEASE_S)
    calling.grant(ANN, 2, 1, now=LEASE_S)
    (job,) = calling.jobs(ANN)
    calling.open(job.attempt, LEASE_S)
    assert data_of(calling.fed[job.attempt.task])[0] == [b"b"]


@pytest.mark.parametrize("is_closed_first", [True, False])
def test_process_death_fails_running_call_and_retries_queued_ones(is_closed_first: bool) -> None:
    calling = Leased(ANN, BOB)
    attempt = calling.lease(b"deadly", b"behind")
    (deadly,) = calling.fed[attempt.task][0].calls
    if is_closed_first:
        calling.caller.lease_supply.disconnected(attempt.task)
    calling.report(ANN, failed(attempt))
    calling.caller.lease_supply.disconnected(attempt.task)
    assert calling.pop_ended() == [CallResults((deadly,), reason="killed by SIGKILL", node=ANN, outcome=ANY)]
    calling.grant(BOB, 1)
    assert made_by_mesh(calling, BOB) == [b"behind"]


def test_calls_of_packet_whose_process_died_are_retried_individually() -> None:
    calling = Leased()
    calling.meet(ANN)
    attempt = calling.lease(b"first")
    calling.answer(attempt, b"", seconds=1e-6)
    calls = calling.add(*(b"%d" % number for number in range(40)))
    packet = calling.fed[attempt.task][0].calls
    assert len(packet) > 1
    calling.running[attempt.task] = calling.fed[attempt.task][0].packet
    calling.pop_ended()
    calling.report(ANN, failed(attempt))
    assert calling.pop_ended() == []
    assert [call.is_alone for call in calls] == [call in packet for call in calls]
    calling.grant(ANN, 2, 1)
    (job,) = calling.jobs(ANN)
    calling.open(job.attempt)
    assert data_of(calling.fed[job.attempt.task])[0] == [packet[0].data]


def test_calls_left_by_cleanly_ended_lease_are_redispatched() -> None:
    """As one that could not be fed."""
    calling = Leased(ANN, BOB)
    attempt = calling.lease(b"7")
    calling.report(ANN, done(attempt))
    assert calling.pop_ended() == []
    calling.grant(BOB, 1)
    assert made_by_mesh(calling, BOB) == [b"7"]


def test_calls_fall_back_to_mesh_when_process_cannot_reach_client() -> None:
    calling = Leased()
    calling.grant(ANN, 1)
    calling.add(b"7")
    (job,) = calling.jobs(ANN)
    calling.report(ANN, failed(job.attempt, "NotThere: the client cannot be reached"))
    calling.caller.lease_supply.set_local([ANN])
    calling.meet(ANN)
    calling.grant(ANN, 2, 1)
    assert made_by_mesh(calling, ANN) == [b"7"]
    calling.caller.lease_supply.set_local([])
    calling.caller.lease_supply.set_local([ANN])
    assert calling.caller.lease_supply.may_serve(ANN, SQUARE), "another node of that name may find it"


@pytest.mark.parametrize("end", ["returned", "died", "gone", "lost"])
def test_calls_are_redispatched_when_lease_never_opens(end: str) -> None:
    calling = Leased(ANN, BOB)
    calling.grant(ANN, 1)
    calling.add(b"7")
    (job,) = calling.jobs(ANN)
    match end:
        case "returned":
            calling.report(ANN, Returned(job.attempt))
        case "died":
            calling.report(ANN, failed(job.attempt))
        case "gone":
            calling.meet(BOB)
        case "lost":
            calling.hear(ANN, Holding((), 0, 0, job.attempt.run), now=10.0)
    calling.grant(BOB, 1, now=10.0)
    assert made_by_mesh(calling, BOB) == [b"7"]


def test_node_death_counts_as_loss_only_for_started_lease_calls() -> None:
    calling = Leased(ANN, BOB)
    attempt = calling.lease(b"begun", b"behind")
    started, behind = (feed.calls[0] for feed in calling.fed[attempt.task])
    calling.meet(BOB)
    assert (started.loss_count, behind.loss_count) == (1, 0)
    calling.grant(BOB, 2)
    assert made_by_mesh(calling, BOB) == [b"begun", b"behind"]


# --- cancelling and leaving ---


def test_cancel_removes_unstarted_call_from_lease() -> None:
    calling = Leased()
    attempt = calling.lease(b"runs", b"waits")
    (waits,) = calling.fed[attempt.task][1].calls
    assert calling.caller.cancel([waits]) == []
    calling.flush()
    assert data_of(calling.fed[attempt.task]) == [[b"runs"]]


def test_cancelling_running_call_kills_lease_and_redispatches_queued_calls() -> None:
    calling = Leased(ANN, BOB)
    attempt = calling.lease(b"runs", b"behind")
    (runs,) = calling.fed[attempt.task][0].calls
    ends: list[Effect] = [Send(ANN, Cancel((attempt,)))]
    assert calling.caller.cancel([runs]) == ends
    calling.report(ANN, failed(attempt, "cancelled", State.CANCELLED))
    assert calling.pop_ended() == []
    calling.grant(BOB, 1)
    assert made_by_mesh(calling, BOB) == [b"behind"]


def test_lease_cancel_is_resent_while_node_still_lists_it() -> None:
    calling = Leased()
    attempt = calling.lease(b"runs")
    calling.caller.cancel(list(calling.fed[attempt.task][0].calls))
    calling.hear(ANN, Holding((attempt,), 0, 0))
    assert calling.pop(ANN, Cancel) == [Cancel((attempt,))]


def test_client_close_ends_all_leased_calls() -> None:
    calling = Leased()
    attempt = calling.lease(b"runs", b"behind")
    calls = [feed.calls[0] for feed in calling.fed[attempt.task]]
    assert calling.caller.close() == [Send(ANN, Offer({}, is_caller=True))]
    (ended,) = calling.pop_ended()
    assert list(ended.calls) == calls
    calling.flush()
    assert calling.caller.is_idle


def test_call_that_cannot_be_sent_fails_at_the_third_try_and_the_next_one_does_not() -> None:
    calling = Leased()
    bad, good = calling.add(b"bad", b"good")
    for count in range(1, 4):
        calling.grant(ANN, count, count - 1)
        (job,) = calling.jobs(ANN)
        assert calling.caller.lease_opened(job.attempt.task, 0.0)
        calling.flush()
        assert calling.pop_ended() == []
        for feed in sorted(calling.fed.pop(job.attempt.task), key=lambda feed: feed.calls != (bad,)):
            calling.caller.not_sent(feed, "bad file descriptor")
        calling.report(ANN, done(job.attempt))
    (ended,) = calling.pop_ended()
    assert ended.calls == (bad,)
    assert ended.reason == "it could not be sent (bad file descriptor), which has happened to it 3 times"
    assert (calling.caller.counts, good.loss_count) == ((0, 1), 0)


# --- bounds ---


def test_lease_counts_towards_max_out() -> None:
    calling = Leased(max_out=1)
    attempt = calling.lease(b"a", b"b")
    calling.grant(ANN, 5, 1)
    calling.add(b"c", function=ONCE)
    assert calling.jobs(ANN) == []
    for _ in range(2):
        calling.answer(attempt, b"")
    calling.flush(LINGER_S)
    calling.report(ANN, done(attempt), now=LINGER_S)
    calling.grant(ANN, 5, 1, now=LINGER_S)
    assert made_by_mesh(calling, ANN) == [b"c"]


# --- calls that are too large for a message ---


def test_oversized_call_runs_on_local_lease() -> None:
    calling = Leased(ANN)
    attempt = calling.lease(LARGE)
    assert data_of(calling.fed[attempt.task]) == [[LARGE]]
