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


def test_the_node_sees_what_is_noted_as_it_will_be_said(progress: Progress) -> None:
    notes = noted(progress)

    seen = read_buffered(progress)

    assert seen is not None
    assert seen == notes.frame()
    assert (seen.number, parse_ends(seen)) == (7, ENDS)


def test_what_was_said_is_seen_no_more_and_the_next_take_its_place(progress: Progress) -> None:
    notes = noted(progress)
    notes.clear()
    assert (read_buffered(progress), notes.frame()) == (None, None)

    notes.add(20, *ENDS[0])

    seen = read_buffered(progress)
    assert seen is not None
    assert (seen.number, parse_ends(seen)) == (20, ENDS[:1])


def test_it_is_time_to_tell_after_a_tenth_of_a_second_or_when_there_is_no_room(progress: Progress) -> None:
    notes = ResultBuffer(progress)
    assert notes.add(1, b"", 100.0, 100.11)
    notes.clear()

    count = 1
    while not notes.add(count, bytes(MAX_VALUE_BYTES), 100.0, 100.0):
        count += 1

    seen = read_buffered(progress)
    assert seen is not None
    assert len(parse_ends(seen)) == count > 1


def test_nothing_is_seen_once_the_memory_is_gone(progress: Progress) -> None:
    noted(progress)
    progress.close()

    assert read_buffered(progress) is None


@pytest.mark.parametrize("data", [b"x", bytes(20)[:-1], bytes(16) + b"\xff\xff\xff\xff", bytes(21)])
def test_ends_that_make_no_sense_are_refused(data: bytes) -> None:
    with pytest.raises(PeerError, match="no ends of tasks"):
        parse_ends(TasksCompleted(1, data))


def test_a_size_that_a_task_made_up_reads_no_further_than_the_memory_goes(progress: Progress) -> None:
    progress.cells[BUFFERED] = (1 << BITS) + (1 << BITS) - 1

    seen = read_buffered(progress)

    assert seen is not None
    assert len(seen.ends) == len(progress.buffer)
