"""Nodes that answer what the loop of a client asks the store, at once or when they are told to."""

from collections.abc import Callable, Sequence

from meshflow.ids import NodeId
from meshflow.protocol.client_messages import StoreAnswers, StoreAsk
from meshflow.protocol.effects import Send
from meshflow.protocol.member import Member, Status
from meshflow.session.connection.store_requests import StoreRequests
from meshflow.store.memory import MemoryStore

ALICE, BOB = NodeId("a" * 16), NodeId("b" * 16)


def member(node: NodeId, has_store: bool = True) -> Member:
    return Member(node, f"tcp://192.0.2.1:{ord(node[0])}", Status.ALIVE, has_store=has_store)


class AskedStore:
    """Two nodes with one store. `refuse` says why an ask is not answered; empty: it is."""

    def __init__(self) -> None:
        self.now = 1000.0
        self.store = MemoryStore()
        self.asks = StoreRequests(NodeId("c" * 16))
        self.asks.set_members([member(ALICE), member(BOB)])
        self.asked: list[StoreAsk] = []
        self.refuse: Callable[[StoreAsk], str] = lambda ask: ""

    def flush_requests(self) -> list[Send]:
        """What the client sends now."""
        sent = self.asks.flush(self.now)
        self.asked += [each.message for each in sent if isinstance(each.message, StoreAsk)]
        return sent

    def answer(self, sent: Sequence[Send] | None = None) -> None:
        """Nodes answer what was sent; None: what is sent now, and whatever comes of that."""
        while messages := self.flush_requests() if sent is None else sent:
            for each in messages:
                assert isinstance(each.message, StoreAsk)
                error = self.refuse(each.message)
                answers = () if error else tuple(self.store.perform(each.message.requests))
                self.asks.answered(StoreAnswers(each.message.number, answers, error), self.now)
            if sent is not None:
                return
