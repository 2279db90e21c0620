"""The two ends of a *stream*: bytes that travel in messages, and survive a broken connection. There is no I/O here.

Messages keep their order, but those on a connection that breaks are lost. So a sender adds an empty segment each
second, and the receiver reports the gap before it.

Invariants:
1. Data is sent again only after a gap, so a slow line carries nothing twice.
2. About one second of data is on its way, so other messages on the same line wait no longer than that.
"""

from collections import deque

from meshflow.protocol.stream_messages import Segment, SegmentAck

POLL_S = 1.0
"""The pause between two such segments."""

SILENCE_S = 60.0
"""A transfer that has begun is given up when its other end is silent for this time."""

_QUEUE_S = 1.0
_MIN_WINDOW_BYTES = 128 * 1024
_MAX_WINDOW_BYTES = 8 * 1024 * 1024
_SEGMENTS_PER_WINDOW = 8


class Window:
    """How many bytes may be on their way: a minimum, and those that have arrived in the last second."""

    def __init__(self) -> None:
        self._arrivals: deque[tuple[float, int]] = deque()
        self._arrived_bytes = 0

    def note_arrival(self, size_bytes: int, now: float) -> None:
        """So much more has arrived."""
        self._arrivals.append((now, size_bytes))
        self._arrived_bytes += size_bytes

    def size_bytes(self, now: float) -> int:
        """The present size."""
        while self._arrivals and self._arrivals[0][0] < now - _QUEUE_S:
            self._arrived_bytes -= self._arrivals.popleft()[1]
        return min(_MIN_WINDOW_BYTES + self._arrived_bytes, _MAX_WINDOW_BYTES)


class Sender:
    """The sending end of a stream."""

    def __init__(self, stream: bytes, port: int) -> None:
        self.is_complete = False
        """Whether the receiver has the whole stream."""
        self.is_lost = False
        """Whether the receiver has forgotten the stream."""
        self._stream = stream
        self._port = port
        self._window = Window()
        self._buffer = bytearray()
        """The data from `_taken_bytes` on."""
        self._taken_bytes = 0
        self._sent_bytes = 0
        self._size_bytes = -1
        self._is_end_due = False
        self._resend_count = 0

    @property
    def buffered_bytes(self) -> int:
        """What was written, and the receiver has not taken."""
        return len(self._buffer)

    @property
    def unsent_bytes(self) -> int:
        """What waits for room in the window."""
        return self._taken_bytes + len(self._buffer) - self._sent_bytes

    def write(self, data: bytes) -> None:
        """Add data."""
        self._buffer += data

    def end(self) -> None:
        """No more data follows."""
        self._size_bytes = self._taken_bytes + len(self._buffer)
        self._is_end_due = True

    def segments(self, now: float) -> list[Segment]:
        """Those to send now."""
        window_bytes = self._window.size_bytes(now)
        found = []
        while self.unsent_bytes and (at := self._sent_bytes - self._taken_bytes) < window_bytes:
            data = bytes(memoryview(self._buffer)[at : at + window_bytes // _SEGMENTS_PER_WINDOW])
            found.append(self._segment(data))
            self._sent_bytes += len(data)
        if self._is_end_due and not found:
            found.append(self.probe())
        self._is_end_due = False
        return found

    def probe(self) -> Segment:
        """An empty segment."""
        return self._segment(b"")

    def _segment(self, data: bytes) -> Segment:
        return Segment(self._stream, self._port, self._sent_bytes, data, self._size_bytes, self._resend_count)

    def receive(self, ack: SegmentAck, now: float) -> None:
        """The receiver has answered. If it does not know a stream of which it has taken nothing, it has only missed
        the beginning."""
        self.is_complete |= ack.is_complete
        self.is_lost |= ack.is_unknown and (self._taken_bytes > 0 or ack.gap_at_resend < 0)
        new_bytes = min(ack.taken_bytes - self._taken_bytes, len(self._buffer))
        if new_bytes > 0:
            del self._buffer[:new_bytes]
            self._taken_bytes += new_bytes
            self._sent_bytes = max(self._sent_bytes, self._taken_bytes)
            self._window.note_arrival(new_bytes, now)
        if ack.gap_at_resend == self._resend_count:
            self._resend_count += 1
            self._sent_bytes = self._taken_bytes


class Receiver:
    """The receiving end of a stream."""

    def __init__(self, stream: bytes, port: int) -> None:
        self.received_bytes = 0
        self._stream = stream
        self._port = port
        self._taken_bytes = 0
        self._size_bytes = -1
        self._gap_at_resend = -1

    @property
    def is_complete(self) -> bool:
        """Whether the whole stream has arrived."""
        return self.received_bytes == self._size_bytes

    def receive(self, segment: Segment) -> bytes:
        """The new data in a segment."""
        if segment.start > self.received_bytes:
            self._gap_at_resend = segment.resend_count
            return b""
        data = segment.data[self.received_bytes - segment.start :]
        self.received_bytes += len(data)
        self._size_bytes = max(self._size_bytes, segment.size_bytes)
        self._gap_at_resend = -1
        return data

    def ack(self, *, has_room: bool = True) -> SegmentAck:
        """The answer to the sender. Without room, its window does not move."""
        if has_room:
            self._taken_bytes = self.received_bytes
        return SegmentAck(self._stream, self._port, self._taken_bytes, self.is_complete, self._gap_at_resend)


def answer_unknown(message: Segment | SegmentAck) -> list[Segment | SegmentAck]:
    """The answers to a message about a stream that is not here."""
    if isinstance(message, Segment):
        ack = SegmentAck(message.stream, message.port, gap_at_resend=message.resend_count, is_unknown=True)
        return [] if message.is_reset else [ack]
    return [] if message.is_unknown else [Segment(message.stream, message.port, is_reset=True)]
