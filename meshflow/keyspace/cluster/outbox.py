"""The messages of a keeper, collected during a turn so that there are few of them."""

from collections import defaultdict, deque

from meshflow.ids import NodeId
from meshflow.protocol.effects import Effect, Send
from meshflow.protocol.keyspace_messages import (
    Answers,
    Ask,
    ClientReply,
    ClientRequest,
    Delivered,
    DeliveryState,
    KeyspaceMessage,
)


class Outbox:
    """Messages to others, and to this keeper itself."""

    def __init__(self, me: NodeId) -> None:
        self.local: deque[KeyspaceMessage] = deque()
        """The messages of this keeper to itself. The code that processes them empties this list."""
        self._me = me
        self._out: list[Effect] = []
        self._asks: defaultdict[NodeId, list[ClientRequest]] = defaultdict(list)
        self._answers: defaultdict[NodeId, list[ClientReply]] = defaultdict(list)
        self._states: defaultdict[NodeId, list[DeliveryState]] = defaultdict(list)

    def send(self, node: NodeId, message: KeyspaceMessage) -> None:
        """Send a message."""
        if node == self._me:
            self.local.append(message)
        else:
            self._out.append(Send(node, message))

    def ask(self, node: NodeId, request: ClientRequest) -> None:
        """Send a request to a leader."""
        self._asks[node].append(request)

    def answer(self, node: NodeId, reply: ClientReply) -> None:
        """Send an answer to the keeper of the client."""
        self._answers[node].append(reply)

    def report_delivery(self, node: NodeId, state: DeliveryState) -> None:
        """Report to a leader that a client has received its answers, or has left. The leader gets this before the
        requests of the same turn."""
        self._states[node].append(state)

    def pack(self, number: int) -> None:
        """Create messages from the collected data; `number` is that of the layout."""
        for node, reply in self._answers.items():
            self.send(node, Answers(tuple(reply)))
        for node, states in self._states.items():
            self.send(node, Delivered(number, tuple(states)))
        for node, request in self._asks.items():
            self.send(node, Ask(number, tuple(request)))
        for gathered in (self._answers, self._states, self._asks):
            gathered.clear()

    def drain(self) -> list[Effect]:
        """Remove and return all messages to others."""
        out, self._out = self._out, []
        return out
