"""The far nodes that may be back soon, and the nodes that have only just joined or returned."""

import math

from meshflow.ids import NodeId

_SPREAD_S = 5.0
"""Within this time, all members have heard of a node that has joined."""


class Absences:
    """As one owner sees them."""

    def __init__(self) -> None:
        self._awaited_until: dict[NodeId, float] = {}
        self._new_until: dict[NodeId, float] = {}

    def note_silent(self, node: NodeId, now: float, patience_s: float) -> None:
        """A far node was declared dead, but its process may still run."""
        self._awaited_until = _unexpired(self._awaited_until, now) | {node: now + patience_s}

    def note_gone(self, node: NodeId) -> None:
        """A node is dead, or has left."""
        self._new_until.pop(node, None)

    def note_joined(self, node: NodeId, now: float) -> None:
        """A node is a member, perhaps again."""
        self._new_until = _unexpired(self._new_until, now) | {node: now + _SPREAD_S}
        self._awaited_until.pop(node, None)

    def awaited_until(self, node: NodeId) -> float:
        """Minus infinity: nobody waits for this node."""
        return self._awaited_until.get(node, -math.inf)

    def is_new(self, node: NodeId, now: float) -> bool:
        """Whether other members may still take this one for dead."""
        return now < self._new_until.get(node, -math.inf)


def _unexpired(deadlines: dict[NodeId, float], now: float) -> dict[NodeId, float]:
    return {node: until for node, until in deadlines.items() if until > now}
