"""Frames survive the way through a stream, and what is none is refused."""

import tracemalloc
from typing import Any

import msgpack
import pytest
from hypothesis import given
from hypothesis import strategies as st

from meshflow.errors import PeerError
from meshflow.ids import RunId
from meshflow.processes.ipc.frames import (
    READ_BYTES,
    Frame,
    FrameReader,
    NotStarted,
    Reply,
    RunTask,
    SignalRequest,
    StopRequest,
    StoreCall,
    TaskEnded,
    pack,
    pieces,
)
from meshflow.protocol.attempts import Attempt
from meshflow.protocol.jobs import Input, TaskJob
from meshflow.protocol.outcomes import Cause, Outcome
from meshflow.protocol.records import State, Value

JOB = TaskJob(
    attempt=Attempt(RunId("0" * 24 + "/main:1"), 3, 1, 7),
    name="fit",
    workflow="flow",
    queue="task",
    payload="digest",
    inputs=(Input("a", None, Value(b"\x80\x05")), Input("b", "slot", Value(b""))),
    initial=Value(b"data"),
    timeout_s=1.5,
)

FRAMES: list[Frame] = [
    RunTask(1, JOB, {"digest": b"code"}, False),
    Reply(1, b"answers"),
    StopRequest(2),
    TaskEnded(1, State.COMPLETED, b"value", ("left", "right"), None, 1.0, 2.0, False),
    TaskEnded(1, State.FAILED, b"", None, Outcome(Cause.RAISED, "ValueError: no"), 1.0, 2.0, True),
    SignalRequest(1, 2, "start_dag", b"arguments", None),
    SignalRequest(1, 2, "start_dag", b"arguments", b"data"),
    StoreCall(1, 3, b"request"),
    NotStarted(4),
]


def reader() -> FrameReader:
    """A reader of frames of up to 1,000 bytes."""
    return FrameReader(1000)


@pytest.mark.parametrize("frame", FRAMES, ids=lambda frame: type(frame).__name__)
def test_frame_round_trips(frame: Frame) -> None:
    assert list(reader().feed(pack(frame))) == [frame]


@given(st.lists(st.integers(1, 50)))
def test_frames_parse_the_same_for_any_chunking(sizes: list[int]) -> None:
    stream, feeder = b"".join(map(pack, FRAMES)), reader()
    received: list[Frame] = []
    for size in [*sizes, len(stream)]:
        received += feeder.feed(stream[:size])
        stream = stream[size:]

    assert received == FRAMES


@pytest.mark.parametrize("frame", FRAMES, ids=lambda frame: type(frame).__name__)
def test_frame_after_large_frame_parses_for_any_chunking(frame: Frame) -> None:
    """Between two fields nothing of a frame is left to read, and yet it is not complete."""
    much, data = Reply(1, bytes(2 * 1024 * 1024)), pack(frame)
    for cut in range(len(data)):
        feeder = FrameReader(10_000_000)
        assert list(feeder.feed(pack(much) + data[:cut])) == [much]
        assert list(feeder.feed(data[cut:])) == [frame]


def test_lone_surrogates_are_escaped() -> None:
    (frame,) = reader().feed(
        pack(TaskEnded(1, State.FAILED, b"", None, Outcome(Cause.RAISED, "no file '\udc80'"), 1.0, 2.0, False))
    )

    assert isinstance(frame, TaskEnded)
    assert frame.outcome.summary == "no file '\\udc80'"


@pytest.mark.parametrize(
    "plain",
    [
        None,
        7,
        [],
        [2],
        ["StopAsked", [1]],
        [-1, [1]],
        [6, [1]],
        [2, [1], "more"],
        [2, ["one"]],
        [2, None],
        [3, [1, "running away", b"", None, "", 1.0, 2.0, False]],
        [3, [1, "failed", b"", [1], "", 1.0, 2.0, False]],
        [3, [1, "failed", "text", None, "", 1.0, 2.0, False]],
        [4, [1, 2, "stop_dag", {}, None]],
    ],
)
def test_malformed_frame_is_rejected(plain: Any) -> None:
    with pytest.raises(PeerError, match="not a frame"):
        list(reader().feed(msgpack.packb(plain)))


@given(st.binary(min_size=1))
def test_random_bytes_raise_nothing_but_peer_error(data: bytes) -> None:
    feeder = reader()
    try:
        for _number in range(3):
            list(feeder.feed(data))
    except PeerError:
        pass


def test_a_frame_that_is_too_large_is_refused_before_it_is_complete() -> None:
    feeder = reader()
    part = pack(Reply(1, bytes(10_000)))[:600]

    assert list(feeder.feed(part)) == []
    with pytest.raises(PeerError, match="not a frame: BufferFull"):
        list(feeder.feed(bytes(600)))


def test_reader_releases_buffer_after_large_frame() -> None:
    """Each task process has one: 20 MB each would add up."""
    frames, large = (
        FrameReader(100_000_000),
        TaskEnded(1, State.COMPLETED, bytes(20_000_000), None, None, 1.0, 2.0, False),
    )
    data = pack(large) + pack(FRAMES[0])
    found: list[Frame] = []
    tracemalloc.start()
    before, _ = tracemalloc.get_traced_memory()
    for start in range(0, len(data), 64 * 1024):
        found += frames.feed(data[start : start + 64 * 1024])
    assert found == [large, FRAMES[0]]
    del found
    after, _ = tracemalloc.get_traced_memory()
    tracemalloc.stop()
    assert after - before < 1_100_000
    assert list(frames.feed(pack(FRAMES[0]))) == [FRAMES[0]]


@pytest.mark.parametrize("size", [0, READ_BYTES - 1, READ_BYTES, 3 * READ_BYTES])
def test_many_bytes_at_the_end_of_a_frame_are_sent_without_a_copy(size: int) -> None:
    data = bytes(size)
    for frame in (Reply(1, data), StoreCall(1, 2, data), SignalRequest(1, 2, "start_dag", b"", data)):
        assert b"".join(pieces(frame)) == pack(frame)
        assert (pieces(frame)[-1] is data) == (size >= READ_BYTES)
