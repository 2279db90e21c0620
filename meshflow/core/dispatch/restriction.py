"""Queues that only those nodes serve whose packages fit best (`fits.py`)."""

from collections.abc import Mapping, Sequence

from meshflow.ids import NodeId
from meshflow.protocol.member import Member
from meshflow.protocol.software import FITS_BUILD, Grade

Grades = Mapping[NodeId, float]
"""Those of the nodes that are known not to fit."""

_MARK = " (on nodes that fit) "


def restricted(queue: str, key: str) -> str:
    """The name of such a queue."""
    return queue + _MARK + key


def unrestricted(queue: str) -> str:
    """The queue as people and pools see it."""
    return queue.partition(_MARK)[0]


def best_of(members: Sequence[Member], grades: Grades) -> list[Member]:
    """A node that differs a little is as good as one that fits. One that cannot compare may differ."""
    known = [max(grades.get(each.id, 0), Grade.NEAR if each.build >= FITS_BUILD else Grade.OTHER) for each in members]
    best = min(known, default=Grade.SAME)
    return [member for member, grade in zip(members, known, strict=True) if grade == best]
