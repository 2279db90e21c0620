"""Queues that only those nodes serve whose packages fit best (`fits.py`), and that have not failed their jobs."""

import math
from collections.abc import Collection, Mapping, Sequence
from typing import NamedTuple

from meshflow.ids import NodeId
from meshflow.protocol.member import Member
from meshflow.protocol.software import Grade

Avoided = tuple[tuple[str, int], ...]
"""Ids of nodes and names of hosts, each with a penalty. A node has its own and that of its host."""


class Grades(NamedTuple):
    """What counts against nodes. Of those that fit best, the ones with the lowest penalty serve."""

    fits: Mapping[NodeId, float]
    """For the nodes that are known not to fit."""
    avoided: Avoided = ()
    used: Collection[NodeId] = ()
    """The nodes that have had such jobs. It may grow."""
    worst: float = math.inf
    """Nodes that fit less do not serve, even if no other is left."""

    def of(self, node: NodeId) -> float:
        """The grade of a node. One that differs a little is as good as one that fits."""
        return max(self.fits.get(node, 0), Grade.NEAR)

    def among(self, members: Mapping[NodeId, Member]) -> "Grades":
        """For these members: no node takes the place of a better one that has been used, and is gone or leaving."""
        away = [node for node in self.used if node not in members or members[node].is_draining]
        return self._replace(worst=min(map(self.of, away), default=math.inf))


_MARK = " (on nodes that fit) "


def restricted(queue: str, key: str) -> str:
    """The name of such a queue."""
    return queue + _MARK + key


def unrestricted(queue: str) -> str:
    """The queue as people and pools see it."""
    return queue.partition(_MARK)[0]


def best_of(members: Sequence[Member], grades: Grades) -> list[Member]:
    """Those with the best grade, and among them with the lowest penalty."""
    members = [each for each in members if grades.of(each.id) <= grades.worst]
    penalties = dict(grades.avoided)
    known = [(grades.of(each.id), penalties.get(each.id, 0) + penalties.get(each.host, 0)) for each in members]
    best = min(known, default=None)
    return [member for member, grade in zip(members, known, strict=True) if grade == best]
