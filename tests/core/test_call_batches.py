"""How many of the calls that wait make a batch."""

import pytest

from meshflow.core.caller.call_batches import MAX_BYTES, MAX_CALLS, Call, CallQueue, Function

SHORT = Function("digest", "short")


def line_of(count: int, function: Function = SHORT, data: bytes = b"x") -> CallQueue:
    line = CallQueue(function)
    line.waiting.extend(Call(function, data) for _ in range(count))
    return line


def grown(count: int, call_s: float = 1e-5) -> CallQueue:
    """A line whose calls have come back often, and took so long."""
    line = line_of(count)
    for call_count in (1, 4, 16, 64, 256, 1024):
        line.note_duration(call_count * call_s, call_count)
    return line


def test_empty_queue_yields_empty_batch() -> None:
    assert line_of(0).take(4) == []


def test_calls_go_one_by_one_until_one_was_measured() -> None:
    line = line_of(100)
    assert (len(line.take(1)), line.batch_count(1)) == (1, 99)


def test_calls_are_taken_in_order() -> None:
    line = grown(1000)
    calls = list(line.waiting)
    assert line.take(1) + line.take(1) == calls[: 1000 - len(line.waiting)]


def test_batch_size_matches_target_duration() -> None:
    line = grown(100_000, call_s=1e-4)
    assert len(line.take(1)) == 50


def test_batch_is_at_most_four_times_largest_completed_batch() -> None:
    line = line_of(100_000)
    line.note_duration(1e-6, 1)
    assert len(line.take(1)) == 4
    line.note_duration(4e-6, 4)
    assert len(line.take(1)) == 16


def test_a_batch_has_no_more_calls_than_the_limit_even_if_they_take_no_time() -> None:
    line = grown(100_000, call_s=0.0)
    assert len(line.take(1)) == MAX_CALLS


def test_one_long_call_makes_batches_small_at_once() -> None:
    line = grown(100_000)
    line.note_duration(1.0, 1)
    assert len(line.take(1)) == 1


def test_batch_size_regrows_after_long_call_only_with_completed_batches() -> None:
    line = grown(100_000)
    line.note_duration(0.002, 1)
    for _ in range(30):
        line.note_duration(1e-6, 1)
    assert len(line.take(1)) == 4


def test_short_calls_grow_batches_gradually() -> None:
    line = line_of(100_000)
    line.note_duration(0.0045, 1)
    line.note_duration(1e-5, 1)
    assert len(line.take(1)) == 1
    for _ in range(20):
        line.note_duration(1e-5, 1)
    assert len(line.take(1)) == 4


@pytest.mark.parametrize(("slots", "expected"), [(0, 50), (1, 50), (2, 25), (100, 1)])
def test_remaining_calls_are_split_into_two_batches_per_slot(slots: int, expected: int) -> None:
    line = grown(100)
    assert len(line.take(slots)) == expected


def test_batch_respects_byte_limit_except_for_single_call() -> None:
    line = grown(0)
    sizes = [MAX_BYTES - 1, 1, 1, 2 * MAX_BYTES, 1, *[0] * 10]
    line.waiting.extend(Call(SHORT, bytes(size)) for size in sizes)
    assert [len(call.data) for call in line.take(1)] == sizes[:2]
    assert [len(call.data) for call in line.take(1)] == [1]
    assert [len(call.data) for call in line.take(1)] == [2 * MAX_BYTES]
    assert len(line.take(1)) > 1


def test_batch_cut_short_limits_size_of_next_batch() -> None:
    line = grown(100_000)
    line.note_truncation(10)
    assert len(line.take(1)) == 10
    line.note_duration(1e-4, 10)
    assert len(line.take(1)) == 40


def test_call_marked_alone_gets_its_own_batch() -> None:
    line = grown(9)
    calls = list(line.waiting)
    calls[1].is_alone = True
    line.waiting.extend(Call(SHORT, b"") for _ in range(100))
    assert line.take(1) == calls[:1]
    assert line.take(1) == calls[1:2]
    assert line.take(1)[:7] == calls[2:]


@pytest.mark.parametrize(
    "function", [Function("digest", "timed", timeout_s=1.0), Function("digest", "once", at_most_once=True)]
)
def test_timeout_and_at_most_once_calls_are_not_batched(function: Function) -> None:
    line = line_of(100, function)
    line.note_duration(1e-6, 1)
    assert (len(line.take(1)), line.batch_count(1)) == (1, 99)


def test_cancelled_calls_are_skipped() -> None:
    line = grown(4)
    calls = list(line.waiting)
    calls[0].is_cancelled = calls[2].is_cancelled = True
    assert line.take(1) == [calls[1], calls[3]]
    assert line.take(1) == []


def test_batch_count_is_positive_while_calls_wait() -> None:
    line = grown(1000, call_s=1e-3)
    assert line.batch_count(1) == 200
    while line.waiting:
        assert 1 <= line.batch_count(1) <= len(line.waiting)
        assert line.take(1)
    assert line.batch_count(1) == 0


def test_call_queue_is_idle_when_no_call_is_waiting_or_in_flight() -> None:
    line = line_of(1)
    assert not line.is_idle
    line.take(1)
    line.out_count += 1
    assert not line.is_idle
    line.out_count -= 1
    assert line.is_idle
