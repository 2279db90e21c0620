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
from meshflow.protocol.client_messages import StoreAnswers, StoreAsk
from meshflow.protocol.effects import Send
from meshflow.protocol.member import Member
from meshflow.protocol.requests import Answer, ReadOutput, Request
from meshflow.protocol.structs import Struct
from meshflow.store.remote import ANSWERS_TOO_LARGE

ANSWER_S = 10.0
"""The maximum time for an answer, in seconds. A busy host needs less."""

Reply = Callable[[Sequence[Answer] | None, float], None]
"""Called with the answers and the time."""


class _Ask(Struct, frozen=False):
    requests: Sequence[Request]
    reply: Reply
    until: float


class StoreAsks:
    """The open requests of the client `me` to the store."""

    def __init__(self, me: NodeId) -> None:
        self.generation = 0
        """The number of connections to such nodes so far. When it changes, other requests to the node must be
        repeated."""
        self._me = me
        self._nodes: list[NodeId] = []
        """The nodes to which requests can be sent, the next one first."""
        self._open: dict[int, _Ask] = {}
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
        self._open[number] = _Ask(requests, reply, now + ANSWER_S)
        self._unsent.append(number)

    def set_members(self, members: Sequence[Member]) -> None:
        """Update the living members. Requests are sent to members with direct access to the store, if there are any."""
        home, known = self.home, {node: place for place, node in enumerate(self._nodes)}
        able = [member.id for member in members if member.has_store] or [member.id for member in members]
        # New nodes are added in an order that differs between clients.
        self._nodes = sorted(able, key=lambda node: (known.get(node, len(known)), crc32(f"{self._me}{node}".encode())))
        if self.home != home:
            self._ask_again()

    def broke(self, node: NodeId) -> None:
        """The connection to a node broke. Requests to it and its answers may be lost."""
        if node == self.home:
            self._ask_again()

    def answered(self, message: StoreAnswers, now: float) -> None:
        """A node has answered."""
        ask = self._open.pop(message.number, None)
        if ask is None:
            return
        if not message.error and len(message.answers) == len(ask.requests):
            ask.reply(message.answers, now)
        elif message.error == ANSWERS_TOO_LARGE and len(ask.requests) > 1:
            self._halve(ask, now)
        elif message.error == ANSWERS_TOO_LARGE and isinstance(ask.requests[0], ReadOutput):
            ask.reply([()], now)  # The output does not fit into a message. The pushed output must be enough.
        else:
            self._turn_away()
            ask.reply(None, now)

    def _halve(self, ask: _Ask, now: float) -> None:
        middle = len(ask.requests) // 2
        halves = ask.requests[:middle], ask.requests[middle:]
        found: dict[int, Sequence[Answer] | None] = {}

        def take(half: int, answers: Sequence[Answer] | None, now: float) -> None:
            found[half] = answers
            if len(found) == len(halves):
                first, second = found[0], found[1]
                ask.reply(None if first is None or second is None else (*first, *second), now)

        for half, requests in enumerate(halves):
            self.ask(requests, partial(take, half), now)

    def flush(self, now: float) -> list[Send]:
        """The messages to send now. Requests that have waited for too long fail."""
        while self._open and (first := next(iter(self._open.items())))[1].until <= now:
            del self._open[first[0]]
            self._turn_away()
            first[1].reply(None, now)
        if self.home is None:
            return []
        unsent, self._unsent = self._unsent, []
        asked = [(number, self._open[number]) for number in unsent if number in self._open]
        return [Send(self.home, StoreAsk(number, tuple(ask.requests))) for number, ask in asked]

    def deadline(self) -> float:
        """The time at which `flush` must be called if nothing is received."""
        if self._unsent and self.home is not None:
            return 0.0
        return next(iter(self._open.values())).until if self._open else math.inf

    def close(self, now: float) -> None:
        """End all open requests without an answer."""
        while self._open:
            self._open.popitem()[1].reply(None, now)

    def _ask_again(self) -> None:
        """Send all open requests again."""
        self.generation += 1
        self._unsent = list(self._open)

    def _turn_away(self) -> None:
        """This node or its store does not answer. Send further requests to the next node."""
        if len(self._nodes) > 1:
            self._nodes.append(self._nodes.pop(0))
            self.generation += 1
