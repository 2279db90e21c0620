"""Keepers of commit 0cdfa20 and before spread the keys over several leaders. Others come to them all the same."""

import random
from typing import Any

from meshflow.ids import NodeId
from meshflow.keyspace.cluster.coordinator import STARTUP_S, Coordinator
from meshflow.protocol.keyspace_messages import (
    AskAccept,
    AskTogether,
    AskToKeep,
    AskVote,
    Decided,
    Keeper,
    Layout,
    ShardHolders,
)
from tests.keyspace.cluster.world import Host

OLD = tuple(Keeper(NodeId(f"old{number}"), f"host{number}") for number in range(3))
SPREAD = Layout(5, OLD, tuple(ShardHolders(1, (keeper.node,)) for keeper in OLD))


class Newcomer:
    """A keeper that has just started, and what it says."""

    def __init__(self, layout: Layout, host: str = "host9") -> None:
        self.said: list[tuple[NodeId, Any]] = []
        self.me = Keeper(NodeId("new"), host)
        self.voter = Host(host)
        self.council = Coordinator(self.me, self.voter, self.tell, lambda _: None, random.Random(0), 1)
        self.council.update_alive([keeper.node for keeper in layout.keepers])
        self.council.handle(OLD[0].node, Decided(layout))

    def tell(self, node: NodeId, message: Any) -> None:
        self.said.append((node, message))

    def says(self, now: float, *kinds: type) -> list[tuple[NodeId, Any]]:
        """What it says of these kinds."""
        self.said.clear()
        self.council.flush(now)
        return [(node, message) for node, message in self.said if isinstance(message, kinds)]


def test_new_keeper_has_sharded_keys_consolidated_before_joining() -> None:
    """A keeper that took part before would be given some of the shards."""
    newcomer = Newcomer(SPREAD)
    assert newcomer.says(10.0, AskTogether, AskToKeep, AskVote) == [(OLD[0].node, AskTogether())]

    together = Layout(6, OLD, (ShardHolders(6, (OLD[1].node,)),))
    newcomer.council.handle(OLD[0].node, Decided(together))
    assert newcomer.says(11.0, AskTogether, AskToKeep, AskVote) == [
        (node, AskToKeep(newcomer.me)) for node in (*(keeper.node for keeper in OLD), newcomer.me.node)
    ]


def test_new_keeper_proposes_itself_when_joining_single_old_keeper() -> None:
    """When asked, that one would spread the keys before it took in anybody."""
    lone = Layout(6, OLD[:1], (ShardHolders(3, (OLD[0].node,)),))
    newcomer = Newcomer(lone)
    asks = newcomer.says(10.0, AskToKeep, AskVote)
    assert [(node, type(message)) for node, message in asks] == [(OLD[0].node, AskVote), (newcomer.me.node, AskVote)]

    host = Host("host0")
    host.learn(lone)
    answer = host.vote(asks[0][1])
    newcomer.said.clear()
    assert answer is not None
    newcomer.council.handle(OLD[0].node, answer)  # type: ignore[arg-type]
    accept = newcomer.said[0][1]
    assert isinstance(accept, AskAccept)
    assert (accept.layout.keepers, accept.layout.shards) == ((OLD[0], newcomer.me), lone.shards)


def test_new_keeper_starts_ballot_once_all_old_keepers_are_gone() -> None:
    newcomer = Newcomer(SPREAD, host="host0")
    newcomer.council.flush(0.0)
    newcomer.council.update_alive([])
    (_, ask), *_ = newcomer.says(STARTUP_S + 1.0, AskVote)
    assert ask.base == SPREAD
