"""Queues that only those nodes serve whose packages fit best (`fits.py`), and that have not failed their jobs."""

from collections.abc import Mapping, Sequence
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


_MARK = " (on nodes that fit) "


def restricted(queue: str, key: str) -> str:
    """The name of such a queue."""
    return queue + _MARK + key


def unrestricted(queue: str) -> str:
    """The queue as people and pools see it."""
    return queue.partition(_MARK)[0]


def best_of(members: Sequence[Member], grades: Grades) -> list[Member]:
    """A node that differs a little is as good as one that fits. One that cannot compare may differ."""
    penalties = dict(grades.avoided)
    known = [
        (
            max(grades.fits.get(each.id, 0), Grade.OTHER if each.is_older else Grade.NEAR),
            penalties.get(each.id, 0) + penalties.get(each.host, 0),
        )
        for each in members
    ]
    best = min(known, default=None)
    return [member for member, grade in zip(members, known, strict=True) if grade == best]
