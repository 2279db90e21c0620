"""A node without a store of its own, asked for it by others."""

from meshflow.ids import NodeId
from meshflow.protocol.client_messages import StoreAnswers, StoreAsk
from meshflow.protocol.requests import LoadRun
from tests.core.builders import WF
from tests.core.noding import Noding

CLIENT = NodeId("client")


def test_node_without_store_forwards_client_requests_but_rejects_forwarded_ones() -> None:
    noding = Noding(has_store=False)
    noding.settle()
    noding.handle(CLIENT, StoreAsk(7, (LoadRun(WF),), is_borrowed=True))
    assert noding.pop_sent(CLIENT) == [StoreAnswers(7, (), "it has no store of its own")]
    noding.handle(CLIENT, StoreAsk(8, (LoadRun(WF),)))
    assert len(noding.asks) == 1
