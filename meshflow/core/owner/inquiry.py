"""After a take-over: which members have reported their attempts to the new owner.

1. A task is not sent until every member has reported, because one of them may already be running it. The limit is the
   time `until`, because a member may be dead.
2. A member that has not reported may not know the new owner yet, and still reports to the previous one. So its attempts
   are not lost if its lists do not contain them.
3. The last owner may have gone on far beyond its log. So an attempt is *early* if the end of a task before it is not
   known yet. It waits with its reports as long as such ends keep coming. Meanwhile no task is sent, so none of its
   inputs is made anew.
"""

import math
from collections.abc import Sequence

from meshflow.ids import NodeId
from meshflow.protocol.attempts import Attempt
from meshflow.protocol.messages import Completed, Report, Reports
from meshflow.protocol.structs import replace

_EARLY_S = 1.0
"""Early attempts are given up after this time without an adoption."""


class TakeoverInquiry:
    """The questions to all members after a take-over. There is none for a run that had no owner before, so nothing
    waits."""

    def __init__(self) -> None:
        self._unanswered: dict[NodeId, None] = {}
        self.until = -math.inf
        self._is_over = True
        self.early: dict[Attempt, NodeId] = {}
        self._deferred: dict[tuple[NodeId, int], Reports] = {}

    def begin(self, members: Sequence[NodeId], until: float) -> None:
        """Start the inquiry. These members are asked now."""
        self._unanswered = dict.fromkeys(members)
        self.until = until
        self._is_over = not self._unanswered

    def awaits(self, node: NodeId) -> bool:
        """Whether `node` was asked and has not answered."""
        return node in self._unanswered

    def settle(self, node: NodeId) -> None:
        """`node` has answered, or never will."""
        self._unanswered.pop(node, None)
        self._is_over = self._is_over or not self._unanswered

    @property
    def is_open(self) -> bool:
        """Whether tasks must wait."""
        return not self._is_over or bool(self.early)

    def note_early(self, attempt: Attempt, node: NodeId, now: float) -> None:
        """An attempt cannot be adopted yet."""
        if attempt not in self.early:
            self.early[attempt], self.until = node, max(self.until, now + _EARLY_S)

    def note_adopted(self, attempt: Attempt, now: float) -> None:
        """An early attempt is a current one now."""
        del self.early[attempt]
        self.until = max(self.until, now + _EARLY_S) if self.early else self.until

    def give_up(self, now: float) -> list[Attempt]:
        """The early attempts that have waited in vain."""
        if now < self.until:
            return []
        early, self.early = self.early, {}
        return [*early]

    def ripe_part(self, sender: NodeId, message: Reports) -> Reports:
        """The reports before the first one about an early attempt. If there is such a one, the message is kept."""
        for place, report in enumerate(message.reports if self.early else ()):
            if any(attempt in self.early for attempt in _attempts(report)):
                self._deferred[sender, message.first] = message
                return replace(message, reports=message.reports[:place])
        if any(node == sender for node, _ in self._deferred):
            self._deferred[sender, message.first] = message  # It may follow one that is not accepted yet.
        return message

    def take_deferred(self) -> list[tuple[NodeId, Reports]]:
        """The kept messages, in their order."""
        deferred, self._deferred = self._deferred, {}
        return [(key[0], deferred[key]) for key in sorted(deferred)]

    def close(self) -> None:
        """Wait for no further answers."""
        self._is_over = True


def _attempts(report: Report) -> Sequence[Attempt]:
    return report.attempts if isinstance(report, Completed) else (report.attempt,)
