"""The links from this node to living members, and the detours around those that are cut.

A member stays alive as long as any other one reaches it, so its state says nothing about a certain link. If a member
does not answer messages about work, the link is checked by a probe. If only a helper gets an answer, further messages
go through this helper, until a check finds that the link works again.

Invariants:
1. A link on which answers come costs no message.
2. A message takes at most one detour.
"""

import math

from meshflow.core.timers import CachedDeadline
from meshflow.ids import NodeId


class Links:
    """The links of one node. A member has between `pause_s` and twice this time to answer before it is checked."""

    def __init__(self, pause_s: float) -> None:
        self.detours: dict[NodeId, NodeId] = {}
        """The helper for each member that this node does not reach itself."""
        self.relayed_from: dict[NodeId, None] = {}
        """The members whose messages have come through a helper since the link last worked."""
        self.cached_deadline = CachedDeadline()
        self.pause_s = pause_s
        self._unanswered: dict[NodeId, bool] = {}
        """The members that owe an answer, and whether they did so at the last sweep."""
        self._sweep_at = -math.inf

    def expect(self, peer: NodeId) -> None:
        """A message of `peer` should come soon."""
        if not self._unanswered:
            self.cached_deadline.clear()
        self._unanswered.setdefault(peer, False)

    def answered(self, peer: NodeId) -> None:
        """A message about work has come from `peer` itself."""
        if self._unanswered.pop(peer, None) is not None and not self._unanswered:
            self.cached_deadline.clear()

    def due(self, now: float) -> list[NodeId]:
        """The members whose links must be checked now."""
        if now < self.deadline():
            return []
        self._sweep_at = now + self.pause_s
        due = [peer for peer, is_old in self._unanswered.items() if is_old]
        self._unanswered = {peer: True for peer, is_old in self._unanswered.items() if not is_old}
        return [*dict.fromkeys((*due, *self.detours))]

    def checked(self, peer: NodeId, answerer: NodeId | None) -> None:
        """A check has ended with an answer of `peer` or of a helper; None: without any."""
        if answerer is None or answerer == peer:
            self.detours.pop(peer, None)
            self.relayed_from.pop(peer, None)
        else:
            self.detours[peer] = answerer

    def deadline(self) -> float:
        """When `due` is next due."""
        return self._sweep_at if self._unanswered or self.detours else math.inf
