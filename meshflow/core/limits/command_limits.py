"""The part of `meshflow run` in the limits of the mesh whose store it uses (`command_permits.py` is the other side).

Invariants:
1. The node stores its report even while it is the counter, so that the next counter knows that it is alive.
2. It becomes the counter only if nobody has a permit at its first look, or if the ledger stands still while it waits.
"""

import math

from meshflow.core.limits.mesh_limits import REPEAT_S, MeshLimits
from meshflow.core.limits.node_entries import NodeEntries
from meshflow.core.limits.permits import Permits
from meshflow.core.membership.membership import Membership
from meshflow.core.wall_clock import WallClock
from meshflow.ids import NodeId
from meshflow.protocol import catalog
from meshflow.protocol.asks import LedgerLookup, PendingAsks, ReportWrite
from meshflow.protocol.catalog import COMMAND_REPORTS
from meshflow.protocol.effects import Effect
from meshflow.protocol.permits import LEDGER, POLL_S, CommandReport, Ledger

_PATIENCE_S = 3.0
"""A counter finds a new request within a second, and then writes the ledger once a second."""


class CommandLimits(MeshLimits):
    """For the node of a command. `lock` is as in `CommandReport`."""

    def __init__(
        self, membership: Membership, asks: PendingAsks, permits: Permits, lock: str, wall: WallClock, now: float
    ) -> None:
        super().__init__(membership, asks, permits, lambda _: False, wall, now)
        self._lock = lock
        self._entries = NodeEntries(COMMAND_REPORTS, membership.me.id)
        self._has_looked = False
        self._has_unwritten = False

    def _report(self, now: float) -> list[Effect]:
        me = self._membership.me
        effects: list[Effect] = []
        self._silent_since = min(self._silent_since, now) if self._permits.is_waiting else math.inf
        if self._permits.has_news or now >= self._repeat_at:
            report = CommandReport(me.host, me.pid, self._lock, self._permits.report(now))
            if self._counter is not None:
                self._counter.report(report.member(me.id), report.permits, now)
            self._has_unwritten = self._counter is not None and now < self._repeat_at
            if not self._has_unwritten:
                self._repeat_at = now + REPEAT_S
                effects.append(self._asks.ask(ReportWrite(), *self._entries.write(report)))
        if now >= self._poll_at():
            self._lookup_at = now + POLL_S
            effects.append(self._asks.ask(LedgerLookup(), catalog.load(LEDGER)))
        return effects

    def _poll_at(self) -> float:
        is_due = self._counter is None and self._permits.is_waiting and not self._asks.is_pending(LedgerLookup())
        return self._lookup_at if is_due else math.inf

    def _report_at(self) -> float:
        if self._asks.is_pending(ReportWrite()):
            return math.inf
        if self._permits.has_news:
            return -math.inf
        return min(self._repeat_at, self._poll_at()) if self._permits or self._has_unwritten else math.inf

    def _note_ledger(self, ledger: Ledger, now: float) -> None:
        if ledger.written_at != self._ledger.written_at:
            self._silent_since = math.inf
            self._permits.granted(dict(ledger.commands).get(self._membership.me.id, ()), now)
        if self._permits.is_waiting and not self._has_looked and not ledger.holders:
            self._silent_since = -math.inf
        self._has_looked = self._has_looked or self._permits.is_waiting
        super()._note_ledger(ledger, now)

    def _should_claim(self, now: float) -> bool:
        return self._permits.is_waiting and now >= self._silent_since + _PATIENCE_S

    def _is_command(self, node: NodeId) -> bool:
        return node == self._membership.me.id or super()._is_command(node)
