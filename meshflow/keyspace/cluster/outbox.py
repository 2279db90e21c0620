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
        self.inside: deque[KeyspaceMessage] = deque()
        """The messages of this keeper to itself. The code that processes them empties this list."""
        self._me = me
        self._out: list[Effect] = []
        self._asks: defaultdict[NodeId, list[ClientRequest]] = defaultdict(list)
        self._answers: defaultdict[NodeId, list[ClientReply]] = defaultdict(list)
        self._endings: defaultdict[NodeId, list[DeliveryState]] = defaultdict(list)

    def tell(self, node: NodeId, message: KeyspaceMessage) -> None:
        """Send a message."""
        if node == self._me:
            self.inside.append(message)
        else:
            self._out.append(Send(node, message))

    def ask(self, node: NodeId, asked: ClientRequest) -> None:
        """Send a request to a leader."""
        self._asks[node].append(asked)

    def answer(self, node: NodeId, answered: ClientReply) -> None:
        """Send an answer to the keeper of the client."""
        self._answers[node].append(answered)

    def end(self, node: NodeId, ending: DeliveryState) -> None:
        """Report to a leader that a client has received its answers, or has left. The leader gets this before the
        requests of the same turn."""
        self._endings[node].append(ending)

    def pack(self, number: int) -> None:
        """Create messages from the collected data; `number` is that of the layout."""
        for node, answered in self._answers.items():
            self.tell(node, Answers(tuple(answered)))
        for node, endings in self._endings.items():
            self.tell(node, Delivered(number, tuple(endings)))
        for node, asked in self._asks.items():
            self.tell(node, Ask(number, tuple(asked)))
        for gathered in (self._answers, self._endings, self._asks):
            gathered.clear()

    def take(self) -> list[Effect]:
        """Remove and return all messages to others."""
        out, self._out = self._out, []
        return out


Outgoing = Outbox
"""Its name in the first release."""
