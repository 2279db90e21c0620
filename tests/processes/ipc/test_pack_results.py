"""Ends of tasks, noted in shared memory: what the node reads there, and that nothing in there can harm it."""

from collections.abc import Iterator

import pytest

from meshflow.errors import PeerError
from meshflow.processes.ipc.frames import TasksCompleted
from meshflow.processes.ipc.pack_results import MAX_VALUE_BYTES, ResultBuffer, parse_ends, read_buffered
from meshflow.system.shared_progress import BITS, BUFFERED, Progress

ENDS = [(b"one", 1.0, 1.001), (b"", 1.001, 1.002), (b"three", 1.002, 1.003)]


@pytest.fixture
def progress() -> Iterator[Progress]:
    """The memory that both share."""
    made = Progress()
    yield made
    made.sent()


def noted(progress: Progress, first: int = 7) -> ResultBuffer:
    """Notes with all of `ENDS`."""
    notes = ResultBuffer(progress)
    assert [notes.add(first + place, *end) for place, end in enumerate(ENDS)] == [False] * 3
    return notes


def test_results_in_shared_memory_equal_the_frame_to_be_sent(progress: Progress) -> None:
    notes = noted(progress)

    seen = read_buffered(progress)

    assert seen is not None
    assert seen == notes.frame()
    assert (seen.number, parse_ends(seen)) == (7, ENDS)


def test_cleared_results_are_replaced_by_new_ones(progress: Progress) -> None:
    notes = noted(progress)
    notes.clear()
    assert (read_buffered(progress), notes.frame()) == (None, None)

    notes.add(20, *ENDS[0])

    seen = read_buffered(progress)
    assert seen is not None
    assert (seen.number, parse_ends(seen)) == (20, ENDS[:1])


def test_results_are_due_for_sending_after_100_ms_or_when_buffer_is_full(progress: Progress) -> None:
    notes = ResultBuffer(progress)
    assert notes.add(1, b"", 100.0, 100.11)
    notes.clear()

    count = 1
    while not notes.add(count, bytes(MAX_VALUE_BYTES), 100.0, 100.0):
        count += 1

    seen = read_buffered(progress)
    assert seen is not None
    assert len(parse_ends(seen)) == count > 1


def test_no_results_are_read_after_shared_memory_is_closed(progress: Progress) -> None:
    noted(progress)
    progress.close()

    assert read_buffered(progress) is None


@pytest.mark.parametrize("data", [b"x", bytes(20)[:-1], bytes(16) + b"\xff\xff\xff\xff", bytes(21)])
def test_malformed_pack_results_are_rejected(data: bytes) -> None:
    with pytest.raises(PeerError, match="no ends of tasks"):
        parse_ends(TasksCompleted(1, data))


def test_corrupt_size_does_not_read_beyond_shared_memory(progress: Progress) -> None:
    progress.cells[BUFFERED] = (1 << BITS) + (1 << BITS) - 1

    seen = read_buffered(progress)

    assert seen is not None
    assert len(seen.ends) == len(progress.buffer)


@pytest.mark.parametrize("times", [("inf", "1"), ("1", "nan"), ("inf", "inf")])
def test_times_that_an_owner_could_not_decode_are_refused(progress: Progress, times) -> None:
    notes = ResultBuffer(progress)
    notes.add(1, b"", *map(float, times))
    with pytest.raises(PeerError, match="not finite"):
        parse_ends(notes.frame())
