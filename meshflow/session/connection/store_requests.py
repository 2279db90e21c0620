"""Requests from the event loop of a client to the store of the mesh, through one node, or through another one if it is
gone.

Invariants:
1. Each request gets its answers once, or None if no node has answered within `ANSWER_S`. Repeating a request does no
   harm.
2. Requests are sent in their order, and a node performs them in this order.
"""

import math
from collections.abc import Callable, Sequence
from functools import partial
from itertools import count
from zlib import crc32

from meshflow.ids import NodeId
from meshflow.protocol.client_messages import StoreAnswers, StoreAsk, StoreFailure
from meshflow.protocol.effects import Send
from meshflow.protocol.member import Member
from meshflow.protocol.outcome_adapter import read_store_failure
from meshflow.protocol.requests import Answer, ReadOutput, Request
from meshflow.protocol.structs import Struct

ANSWER_S = 10.0
"""The maximum time for an answer, in seconds. A busy host needs less."""

Reply = Callable[[Sequence[Answer] | None, float], None]
"""Called with the answers and the time."""


class _OpenRequest(Struct, frozen=False):
    requests: Sequence[Request]
    reply: Reply
    until: float


class StoreRequests:
    """The open requests of the client `me` to the store."""

    def __init__(self, me: NodeId) -> None:
        self.generation = 0
        """The number of connections to such nodes so far. When it changes, other requests to the node must be
        repeated."""
        self._me = me
        self._nodes: list[NodeId] = []
        """The nodes to which requests can be sent, the next one first."""
        self._open: dict[int, _OpenRequest] = {}
        self._unsent: list[int] = []
        self._numbers = count(1)

    @property
    def home(self) -> NodeId | None:
        """The node that gets the requests."""
        return self._nodes[0] if self._nodes else None

    @property
    def is_idle(self) -> bool:
        """Whether there are no open requests."""
        return not self._open

    def ask(self, requests: Sequence[Request], reply: Reply, now: float) -> None:
        """Perform `requests` in order."""
        number = next(self._numbers)
        self._open[number] = _OpenRequest(requests, reply, now + ANSWER_S)
        self._unsent.append(number)

    def set_members(self, members: Sequence[Member]) -> None:
        """Update the living members. Requests are sent to members with direct access to the store, if there are any."""
        home, known = self.home, {node: place for place, node in enumerate(self._nodes)}
        candidates = [member.id for member in members if member.has_store] or [member.id for member in members]
        # New nodes are added in an order that differs between clients.
        self._nodes = sorted(
            candidates, key=lambda node: (known.get(node, len(known)), crc32(f"{self._me}{node}".encode()))
        )
        if self.home != home:
            self._resend()

    def broke(self, node: NodeId) -> None:
        """The connection to a node broke. Requests to it and its answers may be lost."""
        if node == self.home:
            self._resend()

    def answered(self, message: StoreAnswers, now: float) -> None:
        """A node has answered."""
        entry = self._open.pop(message.number, None)
        if entry is None:
            return
        if not message.error and len(message.answers) == len(entry.requests):
            entry.reply(message.answers, now)
        elif read_store_failure(message) is StoreFailure.TOO_LARGE and len(entry.requests) > 1:
            self._split(entry, now)
        elif read_store_failure(message) is StoreFailure.TOO_LARGE and isinstance(entry.requests[0], ReadOutput):
            entry.reply([()], now)  # The output does not fit into a message. The pushed output must be enough.
        else:
            self._rotate()
            entry.reply(None, now)

    def _split(self, entry: _OpenRequest, now: float) -> None:
        middle = len(entry.requests) // 2
        halves = entry.requests[:middle], entry.requests[middle:]
        found: dict[int, Sequence[Answer] | None] = {}

        def on_half(half: int, answers: Sequence[Answer] | None, now: float) -> None:
            found[half] = answers
            if len(found) == len(halves):
                first, second = found[0], found[1]
                entry.reply(None if first is None or second is None else (*first, *second), now)

        for half, requests in enumerate(halves):
            self.ask(requests, partial(on_half, half), now)

    def flush(self, now: float) -> list[Send]:
        """The messages to send now. Requests that have waited for too long fail."""
        while self._open and (first := next(iter(self._open.items())))[1].until <= now:
            del self._open[first[0]]
            self._rotate()
            first[1].reply(None, now)
        if self.home is None:
            return []
        unsent, self._unsent = self._unsent, []
        pending = [(number, self._open[number]) for number in unsent if number in self._open]
        return [Send(self.home, StoreAsk(number, tuple(entry.requests))) for number, entry in pending]

    def deadline(self) -> float:
        """The time at which `flush` must be called if nothing is received."""
        if self._unsent and self.home is not None:
            return 0.0
        return next(iter(self._open.values())).until if self._open else math.inf

    def close(self, now: float) -> None:
        """End all open requests without an answer."""
        while self._open:
            self._open.popitem()[1].reply(None, now)

    def _resend(self) -> None:
        """Send all open requests again."""
        self.generation += 1
        self._unsent = list(self._open)

    def _rotate(self) -> None:
        """This node or its store does not answer. Send further requests to the next node."""
        if len(self._nodes) > 1:
            self._nodes.append(self._nodes.pop(0))
            self.generation += 1
