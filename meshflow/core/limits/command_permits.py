"""The counter's side of the permits of `meshflow run`, whose node is no member of the mesh.

Such a node stores its `PermitsWanted` in the catalog, and finds the answer in the ledger.
"""

import math
from collections.abc import Callable

from meshflow.core.limits.counter import PermitCounter
from meshflow.core.limits.node_entries import NodeEntries
from meshflow.ids import NodeId
from meshflow.protocol.catalog import COMMAND_REPORTS
from meshflow.protocol.member import Member
from meshflow.protocol.permits import POLL_S, CommandReport, Ledger
from meshflow.protocol.requests import Request

_SCAN_S = 1.0
_SILENT_S = 3.0
"""A command with permits or requests writes once a second."""


class CommandPermits:
    """For the node `me`, whose `counter` continues from `ledger`. `has_exited` knows the commands of this host."""

    def __init__(
        self, me: NodeId, counter: PermitCounter, ledger: Ledger, has_exited: Callable[[CommandReport], bool]
    ) -> None:
        self.nodes = dict.fromkeys(node for node, _ in ledger.commands)
        """The nodes of commands that have an entry or permits."""
        self.living: list[Member] = []
        self._me = me
        self._counter = counter
        self._has_exited = has_exited
        self._entries = NodeEntries(COMMAND_REPORTS, me)
        self._ended: list[NodeId] = []
        self._scan_at = -math.inf

    def has_ended(self, node: NodeId) -> bool:
        """Whether this is the node of a command that is known to have ended."""
        return node in self._ended

    def scan(self) -> list[Request]:
        """Requests whose last answer is for `note_scan`."""
        self._scan_at = math.inf
        exited = [node for node in self._ended if node in self._entries.seen]
        return [*map(self._entries.remove, exited), *self._entries.scan()]

    def note_scan(self, answer: object, now: float) -> None:
        """Pass the reports of the commands to the counter."""
        self._entries.note_scan(answer, now)
        seen = self._entries.seen
        self.nodes = dict.fromkeys([*seen, *(node for node in self.nodes if self._counter.delays(node, now))])
        self._ended = [node for node in self.nodes if node not in seen or self._has_exited(seen[node].value)]
        self.living = []
        for node, (report, _, changed_at) in seen.items():
            if node != self._me and node not in self._ended and now < changed_at + _SILENT_S:
                self.living.append(report.member(node))
                self._counter.report(self.living[-1], report.permits, now)
        self._scan_at = now + (POLL_S if self.living else _SCAN_S)

    def deadline(self) -> float:
        """When `scan` is next due. An idle counter does not look, and a command then takes its place."""
        return self._scan_at if self.nodes or self._counter.due_at < math.inf else math.inf
