"""What a long line does to frames, and what it counts. This has no socket or clock; `relay.py` provides them.

Round trips are counted, not timed. They are the length of the longest chain of TCP segments in which each one was sent
after the one before had arrived. Only segments with data or SYN count. So requests that are sent together cost one
round trip, however busy the machine is. The count means little while both ends talk on their own, as nodes do, or
during a long transfer with flow control above TCP, as in ssh.
"""

import math
import random
from collections import deque
from collections.abc import Iterator
from dataclasses import dataclass
from enum import Enum, auto

OFFLOAD_HEADER_BYTES = 10
"""Each frame begins with a description of the work that the kernel has left undone, such as its checksum."""

_ETHER_TYPE = slice(OFFLOAD_HEADER_BYTES + 12, OFFLOAD_HEADER_BYTES + 14)
_IP_START = _ETHER_TYPE.stop
_IPV4 = b"\x08\x00"
_IP_PROTOCOL_OFFSET = 9
_TCP = 6
_TCP_LENGTH_OFFSET = 12
_TCP_FLAGS_OFFSET = 13
_SYN = 0x02
_ACK = 0x10
_WORD_BYTES = 4


@dataclass(frozen=True, slots=True)
class Quality:
    """The properties of a line, which are the same in both directions. The default is a perfect line."""

    round_trip_s: float = 0.0
    jitter_s: float = 0.0
    """Each frame is held for a random further time up to this. Frames keep their order."""
    bits_per_s: float = math.inf
    loss_percent: float = 0.0
    queue_s: float = 0.1
    """A frame that would wait longer for its turn on a narrow line is lost."""


@dataclass(frozen=True, slots=True)
class Usage:
    """What a line has carried. `sent` and `received` are as its host sees them, with the headers of packets."""

    round_trip_count: int = 0
    connection_count: int = 0
    """Attempts to open a TCP connection, from either side."""
    sent_bytes: int = 0
    received_bytes: int = 0
    lost_count: int = 0
    """Frames that were lost by chance, or at a full queue."""

    def __sub__(self, earlier: "Usage") -> "Usage":
        return Usage(
            self.round_trip_count - earlier.round_trip_count,
            self.connection_count - earlier.connection_count,
            self.sent_bytes - earlier.sent_bytes,
            self.received_bytes - earlier.received_bytes,
            self.lost_count - earlier.lost_count,
        )


class End(Enum):
    """The two ends of a line."""

    HOST = auto()
    SWITCH = auto()

    @property
    def other(self) -> "End":
        """The opposite end."""
        return End.SWITCH if self is End.HOST else End.HOST


@dataclass(frozen=True, slots=True)
class _HeldFrame:
    due_at: float
    data: bytes
    round_trip: int
    """The number of the round trip to which it belongs; 0: none."""


class LineModel:
    """Takes frames at each end, and gives them out at the other end when they are due."""

    def __init__(self, seed: int) -> None:
        """`seed` determines the jitter and the losses."""
        self.quality = Quality()
        self._rng = random.Random(seed)
        self._held: dict[End, deque[_HeldFrame]] = {source: deque() for source in End}
        self._free_at = dict.fromkeys(End, 0.0)
        self._carried_bytes = dict.fromkeys(End, 0)
        self._last_round_trip = dict.fromkeys(End, 0)
        self._connection_count = 0
        self._lost_count = 0

    @property
    def usage(self) -> Usage:
        """The counts since the line was made."""
        return Usage(
            round_trip_count=self._last_round_trip[End.HOST],
            connection_count=self._connection_count,
            sent_bytes=self._carried_bytes[End.HOST],
            received_bytes=self._carried_bytes[End.SWITCH],
            lost_count=self._lost_count,
        )

    def deadline(self) -> float:
        """When the next frame is due; infinity: none is held."""
        return min((frames[0].due_at for frames in self._held.values() if frames), default=math.inf)

    def accept(self, source: End, frame: bytes, now: float) -> None:
        """Take a frame that has entered at this end."""
        quality = self.quality
        turn_at = max(self._free_at[source], now)
        if self._rng.random() * 100 < quality.loss_percent or turn_at - now > quality.queue_s:
            self._lost_count += 1
            return
        size_bytes = len(frame) - OFFLOAD_HEADER_BYTES
        self._carried_bytes[source] += size_bytes
        self._free_at[source] = turn_at + 8 * size_bytes / quality.bits_per_s
        due_at = self._free_at[source] + quality.round_trip_s / 2 + self._rng.uniform(0, quality.jitter_s)
        kind = _kind_of(frame)
        if kind is _Kind.OPENING:
            self._connection_count += 1
        self._held[source].append(_HeldFrame(due_at, frame, self._round_trip_of(source, kind)))

    def release(self, now: float) -> Iterator[tuple[End, bytes]]:
        """Give out the frames that are due, each with the end at which it leaves."""
        for source, frames in self._held.items():
            target = source.other
            while frames and frames[0].due_at <= now:
                frame = frames.popleft()
                self._last_round_trip[target] = max(self._last_round_trip[target], frame.round_trip)
                yield target, frame.data

    def _round_trip_of(self, source: End, kind: "_Kind") -> int:
        """The host begins a round trip, and an answer from the switch ends it."""
        if kind is _Kind.OTHER:
            return 0
        return self._last_round_trip[source] + (1 if source is End.HOST else 0)


class _Kind(Enum):
    OPENING = auto()
    """The first segment of a TCP connection."""
    MESSAGE = auto()
    """The answer to that, or a segment with data."""
    OTHER = auto()


def _kind_of(frame: bytes) -> _Kind:
    if frame[_ETHER_TYPE] != _IPV4 or frame[_IP_START + _IP_PROTOCOL_OFFSET] != _TCP:
        return _Kind.OTHER
    tcp_start = _IP_START + (frame[_IP_START] & 0x0F) * _WORD_BYTES
    flags = frame[tcp_start + _TCP_FLAGS_OFFSET]
    if flags & _SYN:
        return _Kind.MESSAGE if flags & _ACK else _Kind.OPENING
    data_start = tcp_start + (frame[tcp_start + _TCP_LENGTH_OFFSET] >> 4) * _WORD_BYTES
    return _Kind.MESSAGE if len(frame) > data_start else _Kind.OTHER
