"""The writer's end of a run log: one append at a time, nothing told before it is written, nothing after a refusal."""

from meshflow.core.owner.ownership import RunLog
from meshflow.protocol.asks import LogAppend, PendingAsks, RunClosure
from meshflow.protocol.effects import Ask, Effect, Forget
from meshflow.protocol.records import Batch, Entry, Noted, State
from meshflow.protocol.requests import Append, Request, UpdateRun
from tests.core.builders import ANN, BOB, ME, RUN

SEND_TO_ANN, SEND_TO_BOB = Forget(ANN), Forget(BOB)
"""Any two effects."""
UPDATE = UpdateRun(RUN, 3, state=State.RUNNING)


def log() -> RunLog:
    return RunLog(RUN, ME, epoch=3, next_seq=7, asks=PendingAsks())


def batch(seq: int, *entries: Entry, at: float = 1000.0) -> Batch:
    return Batch(RUN, seq, f"{ME}/3/{seq}", entries, at)


def append(token: int, of: Batch, *requests: Request) -> list[Effect]:
    return [Ask(token, (Append(of), *requests))]


def test_empty_log_is_idle() -> None:
    made = log()
    assert made.flush(1000.0) == []
    assert (made.is_idle, made.backlog_count) == (True, 0)


def test_added_entries_go_in_one_batch_followed_by_their_requests() -> None:
    made = log()
    made.add(Noted("a"), Noted("b"), requests=[UPDATE])
    made.add(Noted("c"))
    assert (made.is_idle, made.backlog_count) == (False, 3)
    assert made.flush(1000.0) == append(1, batch(7, Noted("a"), Noted("b"), Noted("c")), UPDATE)
    assert (made.is_idle, made.backlog_count) == (False, 3)


def test_deferred_effects_are_released_after_append_succeeds() -> None:
    made = log()
    made.add(Noted("a"), then=[SEND_TO_ANN])
    made.add(then=[SEND_TO_BOB])
    made.flush(1000.0)
    assert made.answered([True]) == (batch(7, Noted("a")), [SEND_TO_ANN, SEND_TO_BOB])
    assert (made.is_idle, made.backlog_count, made.next_seq) == (True, 0, 8)


def test_entries_added_during_append_go_in_next_batch() -> None:
    made = log()
    made.add(Noted("a"))
    made.flush(1000.0)
    made.add(Noted("b"), then=[SEND_TO_BOB])
    assert (made.flush(1001.0), made.is_appending) == ([], True)
    assert made.answered([True]) == (batch(7, Noted("a")), [])
    assert not made.is_appending
    assert made.flush(1002.0) == append(2, batch(8, Noted("b"), at=1002.0))


def test_nothing_is_released_or_written_after_rejected_append() -> None:
    made = log()
    made.add(Noted("a"), then=[SEND_TO_ANN])
    made.flush(1000.0)
    made.add(Noted("b"), then=[SEND_TO_BOB])
    assert made.answered([False]) == (None, [])
    assert (made.is_lost, made.is_idle) == (True, True)
    made.add(Noted("c"), then=[SEND_TO_BOB])
    assert made.flush(1001.0) == []


def test_deferred_store_requests_are_forgotten_after_rejected_append() -> None:
    asks = PendingAsks()
    made = RunLog(RUN, ME, 3, 7, asks)
    made.add(Noted("a"), then=[SEND_TO_ANN, made.final_ask(UPDATE)])
    made.flush(1000.0)
    made.add(then=[made.final_ask(UPDATE)])
    made.answered([False])
    assert not asks.is_pending(RunClosure(RUN))


def test_requests_alone_are_performed_without_an_append() -> None:
    made = log()
    made.add(requests=[UPDATE], then=[SEND_TO_ANN])
    assert made.flush(1000.0) == [Ask(1, (UPDATE,))]
    assert made.answered([False]) == (None, [SEND_TO_ANN])
    assert (made.is_lost, made.next_seq) == (False, 7)


def test_effects_without_entries_are_released_immediately_when_idle() -> None:
    made = log()
    made.add(then=[SEND_TO_ANN])
    assert made.flush(1000.0) == [SEND_TO_ANN]
    assert made.is_idle


def test_effects_needing_proof_of_ownership_wait_for_empty_append() -> None:
    made = log()
    made.add(then=[SEND_TO_ANN], checks_ownership=True)
    assert made.flush(1000.0) == append(1, batch(7))
    assert made.answered([True]) == (batch(7), [SEND_TO_ANN])
    made.add(then=[SEND_TO_BOB])
    assert made.flush(1000.0) == [SEND_TO_BOB]


def test_effects_without_entries_wait_for_earlier_entries() -> None:
    made = log()
    made.add(Noted("a"))
    made.flush(1000.0)
    made.add(then=[SEND_TO_ANN])
    assert made.flush(1000.0) == []
    assert made.answered([True]) == (batch(7, Noted("a")), [])
    assert made.flush(1001.0) == [SEND_TO_ANN]


def test_batch_is_limited_by_entry_count() -> None:
    made = log()
    entries = [Noted(str(number)) for number in range(5000)]
    for entry in entries:
        made.add(entry)
    assert made.flush(1000.0) == append(1, batch(7, *entries[:4096]))
    assert made.backlog_count == 5000
    assert made.answered([True]) == (batch(7, *entries[:4096]), [])
    assert made.backlog_count == 904
    assert made.flush(1000.0) == append(2, batch(8, *entries[4096:]))


def test_batch_is_limited_by_bytes() -> None:
    made = log()
    for name in "abc":
        made.add(Noted(name), size_bytes=3 * 1024 * 1024)
    assert made.flush(1000.0) == append(1, batch(7, Noted("a"), Noted("b")))


def test_duplicate_store_answer_is_ignored() -> None:
    made = log()
    made.add(Noted("a"), then=[SEND_TO_ANN])
    made.flush(1000.0)
    made.answered([True])
    assert made.answered([False]) == (None, [])
    assert (made.is_lost, made.next_seq) == (False, 8)


def test_store_requests_are_tagged_as_appending_or_closing() -> None:
    asks = PendingAsks()
    made = RunLog(RUN, ME, 3, 7, asks)
    made.add(Noted("a"))
    made.flush(1000.0)
    assert made.final_ask(UPDATE) == Ask(2, (UPDATE,))
    assert [asks.take(1), asks.take(2)] == [LogAppend(RUN), RunClosure(RUN)]
