"""Which reports of a dag run its owner has accepted, and which of them it must still acknowledge.

Invariants:
1. Each report is accepted once, in the order of the numbers. After a missing report, later ones are not accepted, so
   they are sent again.
2. While many attempts are running, an acknowledgement may wait for others, because a message for each append and node
   would cost more than the tasks. This delay is always shorter than the time after which a node sends its reports
   again.
"""

import math
from collections.abc import Sequence

from meshflow.core.worker.backlog import size_of
from meshflow.ids import NodeId
from meshflow.protocol.messages import Report, Reports

_MAX_NUMBER = 2**62
"""The limit for the numbers of reports. Numbers that continue from here still fit into 64 bits."""

_GATHER_S = 0.2
"""How long acknowledgements may wait, in seconds."""

_MAX_BYTES = 1024 * 1024
"""If the reports have this size, their acknowledgements do not wait. A node sends at most eight times this amount
without an acknowledgement."""


class Receipts:
    """The numbers of the reports that the owner of one dag run has received from each node."""

    def __init__(self) -> None:
        self._seen: dict[NodeId, int] = {}
        self._owed: dict[NodeId, None] = {}
        self._owed_bytes = 0
        self._acked_at = -math.inf
        self._due_at = math.inf
        """The time at which the waiting acknowledgements are due."""

    def take(self, sender: NodeId, message: Reports) -> Sequence[Report]:
        """The reports that were not accepted before."""
        seen = max(self._seen.get(sender, 0), message.acknowledged - 1)
        if message.first > min(seen + 1, _MAX_NUMBER):
            return ()
        new = message.reports[max(0, seen + 1 - message.first) :]
        self._seen[sender] = max(seen, message.first + len(message.reports) - 1)
        self._owed[sender] = None
        self._owed_bytes += sum(map(size_of, new))
        return new

    def gone(self, node: NodeId) -> None:
        """The node is dead and needs no acknowledgement."""
        self._seen.pop(node, None)
        self._owed.pop(node, None)

    def due(self, now: float, *, is_busy: bool) -> list[tuple[NodeId, int]]:
        """The nodes that must get an acknowledgement now, each with the number below which all its reports are here.
        They count as sent afterwards. `is_busy`: whether many attempts are running."""
        due_at = self._acked_at + _GATHER_S if self._owed_bytes < _MAX_BYTES else -math.inf
        if is_busy and self._owed and now < due_at:
            self._due_at = due_at
            return []
        self._due_at = math.inf
        owed = [(node, self._seen[node] + 1) for node in self._owed]
        self._owed.clear()
        self._owed_bytes = 0
        if owed:
            self._acked_at = now
        return owed

    def deadline(self) -> float:
        """The time at which `due` returns the acknowledgements that wait."""
        return self._due_at
