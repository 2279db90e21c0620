"""Nodes that answer what the loop of a client asks the store, at once or when they are told to."""

from collections.abc import Callable, Sequence

from meshflow.ids import NodeId
from meshflow.protocol.client_messages import AskStatus, StoreAnswers, StoreAsk
from meshflow.protocol.effects import Send
from meshflow.protocol.member import Member, Status
from meshflow.session.connection.store_requests import StoreRequests, store_nodes
from meshflow.store.memory import MemoryStore
from tests.client.statuses import bare_status

ALICE, BOB = NodeId("a" * 16), NodeId("b" * 16)

TIMEOUT_S = 5.0


def member(node: NodeId, has_store: bool = True) -> Member:
    return Member(node, f"tcp://192.0.2.1:{ord(node[0])}", Status.ALIVE, has_store=has_store)


class AskedStore:
    """Two nodes with one store. `refuse` says why an ask is not answered; empty: it is."""

    def __init__(self) -> None:
        self.now = 1000.0
        self.store = MemoryStore()
        self.members: Sequence[Member] = ()
        self.asks = StoreRequests(lambda: store_nodes(NodeId("c" * 16), self.members), TIMEOUT_S, 2**26)
        self.set_members([member(ALICE), member(BOB)])
        self.asked: list[StoreAsk] = []
        self.refuse: Callable[[StoreAsk], str] = lambda ask: ""

    def set_members(self, members: Sequence[Member]) -> None:
        self.members = members
        self.asks.check_home(self.now)

    def flush_requests(self) -> list[Send]:
        """What the client sends now."""
        sent = [Send(self.asks.home, message) for message in self.asks.flush(self.now)]
        self.asked += [each.message for each in sent if isinstance(each.message, StoreAsk)]
        return sent

    def answer(self, sent: Sequence[Send] | None = None) -> None:
        """Nodes answer what was sent; None: what is sent now, and whatever comes of that."""
        while messages := self.flush_requests() if sent is None else sent:
            for each in messages:
                if isinstance(each.message, AskStatus):
                    self.asks.receive(each.to, bare_status(member(each.to)), self.now)
                    continue
                error = self.refuse(each.message)
                answers = () if error else tuple(self.store.perform(each.message.requests))
                self.asks.receive(each.to, StoreAnswers(each.message.number, answers, error), self.now)
            if sent is not None:
                return
