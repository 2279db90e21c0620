"""The messages of streams, which carry bytes over a node's own port (`network/streams.py`)."""

from meshflow.protocol.structs import Struct

FIRST_BUILD_WITH_STREAMS = 11

NO_PORT = 0
"""The port of a stream that carries one large message."""


class Segment(Struct, tag=215):
    """A part of a stream. Answered by SegmentAck. Without data, it only shows how much has been sent."""

    stream: bytes
    """A random id."""
    port: int
    """The port of the file server to which the stream leads, or `NO_PORT`."""
    start: int = 0
    data: bytes = b""
    size_bytes: int = -1
    """That of the whole stream; -1: it is not known yet."""
    resend_count: int = 0
    """How often the sender has gone back because of a gap."""
    is_reset: bool = False
    """Whether the sender has given the stream up, or does not know it. This gets no answer."""


class SegmentAck(Struct, tag=216):
    """What the receiver of a stream has."""

    stream: bytes
    port: int
    taken_bytes: int = 0
    """The sender can forget this much of the stream."""
    is_complete: bool = False
    gap_at_resend: int = -1
    """The `resend_count` of a segment before which data is missing; -1: there is no gap."""
    is_unknown: bool = False
    """Whether the receiver does not know the stream."""


StreamMessage = Segment | SegmentAck
