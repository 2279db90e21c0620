"""The members with news, and how often each update must still be sent.

The queue contains members, not messages. The content is taken from the view when it is sent, so newer news replaces
older news automatically, and the queue is never longer than the view.

Invariants:
1. The update that was sent least often goes first; among equals, the one that has waited longest.
2. Each update is sent `transmit_limit` times and then forgotten. With high probability all members have it by then, and
   sync informs the others.

Source: infection-style dissemination (SWIM, section 4.1) with a count of transmits per update.
"""

import math

from meshflow.ids import NodeId


def transmit_limit(mult: float, member_count: int) -> int:
    """The number of times that one node sends one update in a mesh of `member_count`. It grows with the logarithm, and
    is at least 1.

    Without the one that is added to the logarithm, one change in twenty did not reach every node in a mesh of nine.
    """
    return max(1, math.ceil(mult * (1 + math.log10(member_count + 1))))


class GossipQueue:
    """Members with news, by the number of times that the news was sent."""

    def __init__(self) -> None:
        self._levels: list[dict[NodeId, None]] = [{}]
        """`_levels[n]` contains the members whose news was sent n times."""
        self._level_of: dict[NodeId, int] = {}

    def __len__(self) -> int:
        return len(self._level_of)

    def add(self, member: NodeId) -> None:
        """Add news about `member`, which was not sent so far."""
        self.drop(member)
        self._levels[0][member] = None
        self._level_of[member] = 0

    def drop(self, member: NodeId) -> None:
        """Remove the news about `member`."""
        level = self._level_of.pop(member, None)
        if level is not None:
            del self._levels[level][member]

    def take(self, count: int, limit: int) -> list[NodeId]:
        """Up to `count` members whose news must be sent now. News that was sent `limit` times, including this time,
        is removed."""
        members = self._first(count)
        for member in members:
            level = self._level_of[member] + 1
            self.drop(member)
            if level < limit:
                if level == len(self._levels):
                    self._levels.append({})
                self._levels[level][member] = None
                self._level_of[member] = level
        return members

    def _first(self, count: int) -> list[NodeId]:
        first: list[NodeId] = []
        for level in self._levels:
            for member in level:
                if len(first) == count:
                    return first
                first.append(member)
        return first
