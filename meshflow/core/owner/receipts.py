"""Which reports of a dag run its owner has accepted, and which of them it must still acknowledge.

Invariant: each report is accepted once, in the order of the numbers. After a missing report, later ones are not
accepted, so they are sent again.
"""

from collections.abc import Sequence

from meshflow.core.worker.backlog import size_of
from meshflow.ids import NodeId
from meshflow.protocol.messages import Report, Reports

_MAX_NUMBER = 2**62
"""The limit for the numbers of reports. Numbers that continue from here still fit into 64 bits."""


class Receipts:
    """The numbers of the reports that the owner of one dag run has received from each node."""

    def __init__(self) -> None:
        self._seen: dict[NodeId, int] = {}
        self._owed: dict[NodeId, None] = {}
        self.owed_bytes = 0
        """The size of the reports that are not acknowledged."""

    def take(self, sender: NodeId, message: Reports) -> Sequence[Report]:
        """The reports that were not accepted before."""
        seen = max(self._seen.get(sender, 0), message.acknowledged - 1)
        if message.first > min(seen + 1, _MAX_NUMBER):
            return ()
        new = message.reports[max(0, seen + 1 - message.first) :]
        self._seen[sender] = max(seen, message.first + len(message.reports) - 1)
        self._owed[sender] = None
        self.owed_bytes += sum(map(size_of, new))
        return new

    def gone(self, node: NodeId) -> None:
        """The node is dead and needs no acknowledgement."""
        self._seen.pop(node, None)
        self._owed.pop(node, None)

    def due(self) -> list[tuple[NodeId, int]]:
        """The nodes that must get an acknowledgement, each with the number below which all its reports are here. They
        count as sent afterwards."""
        owed = [(node, self._seen[node] + 1) for node in self._owed]
        self._owed.clear()
        self.owed_bytes = 0
        return owed
