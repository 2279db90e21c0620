"""What a line of the lab does to frames, with given times."""

import math

import pytest

from meshflow.testing.lab.line_model import OFFLOAD_HEADER_BYTES, End, LineModel, Quality, Usage

_HEADERS_BYTES = 14 + 20 + 20
_SYN = 0x02
_ACK = 0x10


def segment(data: bytes = b"", flags: int = _ACK) -> bytes:
    ethernet = bytes(12) + b"\x08\x00"
    ip = b"\x45" + bytes(8) + b"\x06" + bytes(10)
    tcp = bytes(12) + bytes([5 << 4, flags]) + bytes(6)
    return bytes(OFFLOAD_HEADER_BYTES) + ethernet + ip + tcp + data


def line_with(quality: Quality, seed: int = 0) -> LineModel:
    line = LineModel(seed)
    line.quality = quality
    return line


def carry(line: LineModel, source: End, *frames: bytes) -> list[bytes]:
    for frame in frames:
        line.accept(source, frame, 0.0)
    return [frame for _, frame in line.release(math.inf)]


def test_a_frame_leaves_at_the_other_end_after_half_a_round_trip() -> None:
    line = line_with(Quality(round_trip_s=4))
    line.accept(End.HOST, segment(), 10.0)
    assert line.deadline() == 12.0
    assert list(line.release(11.9)) == []
    assert list(line.release(12.0)) == [(End.SWITCH, segment())]
    assert line.deadline() == math.inf


def test_jitter_keeps_the_order() -> None:
    line = line_with(Quality(jitter_s=1))
    frames = [segment(bytes([number])) for number in range(50)]
    for frame in frames:
        line.accept(End.HOST, frame, 0.0)
    assert 0 < line.deadline() < 1
    assert [frame for now in (0.5, 0.9, 1.0) for _, frame in line.release(now)] == frames


def test_a_narrow_line_queues_each_direction_and_loses_what_does_not_fit() -> None:
    line = line_with(Quality(bits_per_s=8000, queue_s=2))
    for source in (*[End.HOST] * 5, End.SWITCH):
        line.accept(source, segment(bytes(1000 - _HEADERS_BYTES)), 0.0)
    assert [len(list(line.release(now))) for now in (0.9, 1, 2, 3, 4)] == [0, 2, 1, 1, 0]
    assert (line.usage.sent_bytes, line.usage.received_bytes, line.usage.lost_count) == (3000, 1000, 2)


def test_the_seed_determines_the_losses() -> None:
    frames = [segment(number.to_bytes(2)) for number in range(2000)]
    first, again, other = (carry(line_with(Quality(loss_percent=10), seed), End.HOST, *frames) for seed in (1, 1, 2))
    assert first == again != other
    assert len(first) == pytest.approx(1800, abs=50)


def test_requests_that_are_sent_together_cost_one_round_trip() -> None:
    line = line_with(Quality())
    carry(line, End.HOST, segment(flags=_SYN))
    carry(line, End.SWITCH, segment(flags=_SYN | _ACK))
    assert line.usage == Usage(1, 1, _HEADERS_BYTES, _HEADERS_BYTES)
    carry(line, End.HOST, *[segment(b"request")] * 9)
    carry(line, End.SWITCH, *[segment(b"answer")] * 9)
    assert line.usage.round_trip_count == 2


def test_acknowledgements_and_other_protocols_cost_no_round_trip() -> None:
    line = line_with(Quality())
    for _ in range(3):
        carry(line, End.HOST, segment(b"a part of an upload"))
        carry(line, End.SWITCH, segment(), bytes(60))
    carry(line, End.SWITCH, segment(b"answer"))
    assert line.usage.round_trip_count == 1
