"""Keepers before 0.1.0 have spread the keys over several leaders. Their layout may still be on the disk."""

import random
from typing import Any

from meshflow.ids import NodeId
from meshflow.keyspace.cluster.coordinator import STARTUP_S, Coordinator
from meshflow.protocol.keyspace_messages import (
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


def test_new_keeper_starts_ballot_once_all_old_keepers_are_gone() -> None:
    newcomer = Newcomer(SPREAD, host="host0")
    newcomer.council.flush(0.0)
    newcomer.council.update_alive([])
    (_, ask), *_ = newcomer.says(STARTUP_S + 1.0, AskVote)
    assert ask.base == SPREAD
