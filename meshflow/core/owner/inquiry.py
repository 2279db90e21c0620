"""After a take-over: which members have reported their attempts to the new owner, and which tasks wait for this.

1. A task is not sent until every member has reported, because one of them may already be running it. The limit is the
   time `until`, because a member may be dead.
2. A member that has not reported may not know the new owner yet, and still reports to the previous one. So its attempts
   are not lost if its lists do not contain them.
"""

import math
from collections.abc import Sequence

from meshflow.ids import NodeId


class TakeoverInquiry:
    """The questions to all members after a take-over. There is none for a run that had no owner before, so nothing
    waits."""

    def __init__(self) -> None:
        self._unanswered: dict[NodeId, None] = {}
        self._held_back: list[int] = []
        self._until = -math.inf
        self._is_over = True

    def begin(self, members: Sequence[NodeId], until: float) -> None:
        """Start the inquiry. These members are asked now."""
        self._unanswered = dict.fromkeys(members)
        self._until = until
        self._is_over = not self._unanswered

    def awaits(self, node: NodeId) -> bool:
        """Whether `node` was asked and has not answered."""
        return node in self._unanswered

    def settle(self, node: NodeId) -> None:
        """`node` has answered, or never will."""
        self._unanswered.pop(node, None)
        self._is_over = self._is_over or not self._unanswered

    def hold_back(self, tasks: Sequence[int]) -> bool:
        """Keep these tasks until the inquiry is over. Returns False if it already is."""
        if not self._is_over:
            self._held_back += tasks
        return not self._is_over

    def release(self, now: float) -> list[int]:
        """The tasks that have waited long enough."""
        if not self._held_back or (not self._is_over and now < self._until):
            return []
        self._is_over = True
        released, self._held_back = self._held_back, []
        return released

    def deadline(self) -> float:
        """The time at which there may be tasks to release."""
        return self._until if self._held_back else math.inf
