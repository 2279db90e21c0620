"""Carries large requests to a store, and their answers, as streams (`streams.py`). There is no I/O here.

So the other end hears something while such a message is on its way, and a broken connection costs only the segments
that were on it. A stream continues with whoever has sent its latest message, because a client gets a new id with each
connection.
"""

import os
from collections import deque
from typing import NamedTuple

from meshflow.ids import NO_NODE, NodeId
from meshflow.network.streams import POLL_S, SILENCE_S, Receiver, Sender, answer_unknown
from meshflow.protocol.client_messages import AskStatus, NodeStatus
from meshflow.protocol.effects import Send
from meshflow.protocol.messages import Message
from meshflow.protocol.stream_messages import FIRST_BUILD_WITH_STREAMS, NO_PORT, Segment, SegmentAck, StreamMessage
from meshflow.protocol.structs import Struct, field
from meshflow.protocol.wire import decode_message

LARGE_BYTES = 256 * 1024
"""A smaller message takes at most two seconds at 1 Mbit/s."""

STREAM_ID_BYTES = 8


class _Outgoing(Struct, frozen=False):
    peer: NodeId
    heard_at: float
    sender: Sender


class _Incoming(Struct, frozen=False):
    peer: NodeId
    heard_at: float
    receiver: Receiver
    parts: list[bytes] = field(default_factory=list)


class Handled(NamedTuple):
    """What has come of the message of a stream."""

    replies: list[StreamMessage]
    whole: bytes | None = None
    """A message that is complete now."""
    is_lost: bool = False
    """Whether a message will not arrive, because the other end has given it up."""


class LargeMessages:
    """Those from and to any number of peers. Larger ones than `max_bytes` are refused."""

    def __init__(self, max_bytes: int) -> None:
        self._max_bytes = max_bytes
        self._outgoing: dict[bytes, _Outgoing] = {}
        self._incoming: dict[bytes, _Incoming] = {}

    @property
    def is_sending(self) -> bool:
        """Whether a message has not arrived yet."""
        return bool(self._outgoing)

    @property
    def is_idle(self) -> bool:
        """Whether no message is on its way."""
        return not (self._outgoing or self._incoming)

    def send(self, peer: NodeId, data: bytes, now: float) -> list[Segment]:
        """Begin to send an encoded message. Returns its first segments."""
        stream = os.urandom(STREAM_ID_BYTES)
        sender = Sender(stream, NO_PORT)
        sender.write(data)
        sender.end()
        self._outgoing[stream] = _Outgoing(peer, now, sender)
        return sender.segments(now)

    def handle(self, peer: NodeId, message: StreamMessage, now: float) -> Handled:
        """A message of a stream has arrived."""
        if isinstance(message, Segment):
            return self._on_segment(peer, message, now)
        return self._on_ack(peer, message, now)

    def _on_segment(self, peer: NodeId, segment: Segment, now: float) -> Handled:
        if segment.is_reset:
            return Handled([], is_lost=self._incoming.pop(segment.stream, None) is not None)
        if not 0 < segment.size_bytes <= self._max_bytes or segment.start + len(segment.data) > segment.size_bytes:
            return Handled([SegmentAck(segment.stream, NO_PORT, is_unknown=True)])
        if segment.stream not in self._incoming:
            if segment.start:
                return Handled(answer_unknown(segment))
            self._incoming[segment.stream] = _Incoming(peer, now, Receiver(segment.stream, NO_PORT))
        incoming = self._incoming[segment.stream]
        incoming.peer = peer
        incoming.heard_at = now
        incoming.parts.append(incoming.receiver.receive(segment))
        if not incoming.receiver.is_complete:
            return Handled([incoming.receiver.ack()])
        del self._incoming[segment.stream]
        return Handled([incoming.receiver.ack()], b"".join(incoming.parts))

    def _on_ack(self, peer: NodeId, ack: SegmentAck, now: float) -> Handled:
        outgoing = self._outgoing.get(ack.stream)
        if outgoing is None:
            return Handled(answer_unknown(ack))
        outgoing.peer = peer
        outgoing.heard_at = now
        sender = outgoing.sender
        sender.receive(ack, now)
        if sender.is_complete or sender.is_lost:
            del self._outgoing[ack.stream]
            return Handled([], is_lost=sender.is_lost)
        return Handled([*sender.segments(now)])

    def poll(self) -> list[Send]:
        """The messages that reveal losses, and tell peers of a new connection. To be called every `POLL_S`."""
        probes = [Send(each.peer, each.sender.probe()) for each in self._outgoing.values()]
        return probes + [Send(each.peer, each.receiver.ack()) for each in self._incoming.values()]

    def expire(self, now: float) -> None:
        """Give up the messages of peers that have been silent for too long."""
        self._outgoing = {key: each for key, each in self._outgoing.items() if now - each.heard_at < SILENCE_S}
        self._incoming = {key: each for key, each in self._incoming.items() if now - each.heard_at < SILENCE_S}


class NodeMessages:
    """The messages of an asker to one node, in their order, and the answers. Before the first large one, the node is
    asked for its version."""

    def __init__(self, max_bytes: int) -> None:
        self.is_lost = False
        """Whether a large message, in either direction, will not arrive."""
        self._max_bytes = max_bytes
        self._large = LargeMessages(max_bytes)
        self._waiting: deque[tuple[Message, bytes]] = deque()
        self._replies: list[Message] = []
        self._last_sent: Message | None = None
        self._has_streams: bool | None = None
        self._poll_at = 0.0

    @property
    def is_transferring(self) -> bool:
        """Whether a large message is on its way."""
        return not self._large.is_idle

    @property
    def upload(self) -> Message | None:
        """The large message that is being sent."""
        return self._last_sent if self._large.is_sending else None

    def add(self, message: Message, data: bytes) -> None:
        """Send a message, of which `data` is the encoding."""
        self._waiting.append((message, data))

    def receive(self, message: Message, now: float) -> Message | None:
        """The message for the asker that this one is or completes.

        Raises:
            PeerError: it is damaged.
        """
        if isinstance(message, NodeStatus):
            self._has_streams = message.member.build >= FIRST_BUILD_WITH_STREAMS
        if not isinstance(message, StreamMessage):
            return message
        handled = self._large.handle(NO_NODE, message, now)
        self._replies += handled.replies
        self.is_lost |= handled.is_lost
        return None if handled.whole is None else decode_message(handled.whole, self._max_bytes)

    def flush(self, now: float) -> list[Message]:
        """What to send now."""
        messages, self._replies = self._replies, []
        while self._waiting and not self._is_held():
            message, data = self._waiting.popleft()
            self._last_sent = message
            is_stream = len(data) > LARGE_BYTES and self._has_streams
            messages += self._large.send(NO_NODE, data, now) if is_stream else [message]
        if now >= self.deadline():
            self._poll_at = now + POLL_S
            messages += [each.message for each in self._large.poll()]
            messages += [AskStatus(0)] if self._waiting and self._has_streams is None else []
        return messages

    def _is_held(self) -> bool:
        """Whether the first waiting message must wait for an earlier one, or for the version of the node."""
        _, data = self._waiting[0]
        return self._large.is_sending or (len(data) > LARGE_BYTES and self._has_streams is None)

    def deadline(self) -> float:
        """The time at which `flush` must be called if nothing is received."""
        if self._replies or (self._waiting and not self._is_held()):
            return 0.0
        return self._poll_at if self._waiting or self.is_transferring else float("inf")
