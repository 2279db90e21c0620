"""One node's part in the limits of the mesh: it reads them, reports to the counter, and may be the counter.

Invariants:
1. A node becomes the counter only when it waits for a permit, and the stored counter is gone or silent.
2. A claim raises the epoch of the ledger before it reads the ledger, and no two nodes use the same epoch. So the claim
   sees every permit that was granted, and the former counter can grant no more.
3. Without limits, the only work is one read every `_SCAN_S`.
"""

import math
from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING

from meshflow.core.limits.permits import Permits
from meshflow.core.membership.membership import Membership
from meshflow.ids import NodeId, short_digest
from meshflow.protocol import catalog
from meshflow.protocol.asks import LedgerLookup, LedgerWrite, LimitScan, PendingAsks
from meshflow.protocol.catalog import LEDGERS, LIMITS, StoredLedger
from meshflow.protocol.effects import Effect, Send
from meshflow.protocol.limits import MAX_LIMITS
from meshflow.protocol.permits import LEDGER, PermitsGranted, PermitsWanted

if TYPE_CHECKING:
    from meshflow.core.limits.counter import PermitCounter

LimitPurpose = LimitScan | LedgerLookup | LedgerWrite

_SCAN_S = 20.0
"""The command that changes a limit tells all nodes. This is for a node that the command has not reached."""

_REPEAT_S = 1.0
_DOUBT_S, _PATIENCE_S = 1.5, 5.0
"""After this silence of the counter, a waiting node looks for a successor in the store, and then becomes one."""

_NODE_BITS = 32
"""The lower bits of an epoch, which follow from the id of its node."""


class MeshLimits:
    """For the node with this membership and these permits. `has_ended` is that of `Pulses`."""

    def __init__(
        self,
        membership: Membership,
        asks: PendingAsks,
        permits: Permits,
        has_ended: Callable[[NodeId], bool],
        now: float,
    ) -> None:
        self.cached_deadline = permits.cached_deadline
        self._membership, self._asks, self._permits, self._has_ended = membership, asks, permits, has_ended
        self._counter: PermitCounter | None = None
        self._epoch, self._counter_node = 0, NodeId("")
        self._claimed_epoch = 0
        self._scan_at = self._lookup_at = self._repeat_at = now
        self._silent_since = math.inf
        """Since when this node waits for a permit without a message of the counter."""

    def handle(self, sender: NodeId, message: PermitsWanted | PermitsGranted, now: float) -> None:
        """Process a message of a node."""
        self.cached_deadline.clear()
        if isinstance(message, PermitsWanted):
            if self._counter is not None and (member := self._membership.members.get(sender)):
                self._counter.report(member, message, now)
        elif message.epoch >= self._epoch:
            self._follow(message.epoch, sender)
            self._permits.granted(message.permits, now)
            self._silent_since = math.inf

    def _follow(self, epoch: int, node: NodeId) -> None:
        if (epoch, node) != (self._epoch, self._counter_node):
            self._epoch, self._counter_node, self._counter = epoch, node, None
            self._silent_since, self._permits.has_news = math.inf, True

    def answered(self, purpose: LimitPurpose, answers: Sequence[object], now: float) -> list[Effect]:
        """The store has performed a request."""
        self.cached_deadline.clear()
        if isinstance(purpose, LimitScan):
            return self._set_limits(answers[0], now)
        if isinstance(purpose, LedgerLookup):
            return self._ledger_read(answers[-1], now)
        if self._counter is None or self._counter.epoch != purpose.epoch:
            return []
        if answers[0] is True:
            return [*self._counter.answers(now)]
        self._follow(self._epoch, NodeId(""))
        return []

    def _set_limits(self, answer: object, now: float) -> list[Effect]:
        limits = {each.name: each.value for each in LIMITS.read(answer)[-MAX_LIMITS:]}
        if limits == self._permits.limits:
            return []
        self._permits.limits = limits
        if self._counter is not None:
            self._counter.set_limits(limits, now)
        return self._membership.update_self(now, limits=tuple(sorted(each.text for each in limits.values())))

    def _ledger_read(self, answer: object, now: float) -> list[Effect]:
        claimed, self._claimed_epoch = self._claimed_epoch, 0
        epoch, (node, ledger) = next(((each.epoch, each.value) for each in LEDGERS.read(answer)), (0, StoredLedger()))
        self._follow(epoch, NodeId(node))
        me = self._membership.me.id
        if claimed == epoch and node == me:
            from meshflow.core.limits.counter import PermitCounter  # Few meshes have limits.

            self._counter = PermitCounter(epoch, ledger, self._permits.limits, now)
        elif not claimed and self._counter is None and self._lacks_counter(_PATIENCE_S, now):
            own_bits = int(short_digest(me.encode()), 16) % (1 << _NODE_BITS)
            self._claimed_epoch = ((epoch >> _NODE_BITS) + 1) << _NODE_BITS | own_bits
            return [self._asks.ask(LedgerLookup(), *catalog.claim_ledger(self._claimed_epoch, me))]
        return []

    def _lacks_counter(self, patience_s: float, now: float) -> bool:
        return self._permits.is_waiting and (not self._has_living_counter or now >= self._silent_since + patience_s)

    @property
    def _has_living_counter(self) -> bool:
        return any(member.id == self._counter_node for member in self._membership.nodes())

    def flush(self, now: float) -> list[Effect]:
        """Perform everything that is due."""
        self.cached_deadline.clear()
        effects: list[Effect] = []
        if now >= self._scan_at:
            self._scan_at = now + _SCAN_S
            effects += [] if self._asks.is_pending(LimitScan()) else [self._asks.ask(LimitScan(), LIMITS.all())]
        if now >= self._report_at():
            effects += self._report(now)
        if self._counter is not None and now >= self._round_at():
            epoch, ledger = self._counter.epoch, self._counter.round(self._membership.nodes(), self._has_ended, now)
            if ledger is not None:
                effects.append(self._asks.ask(LedgerWrite(epoch), catalog.write_ledger(epoch, ledger)))
        return effects

    def _report(self, now: float) -> list[Effect]:
        self._repeat_at = now + _REPEAT_S
        self._silent_since = min(self._silent_since, now) if self._permits.is_waiting else math.inf
        report = self._permits.report(now)
        effects: list[Effect] = [Send(self._counter_node, report)] if self._has_living_counter else []
        if now >= self._lookup_at and self._lacks_counter(_DOUBT_S, now) and not self._asks.is_pending(LedgerLookup()):
            self._lookup_at = now + _REPEAT_S
            effects.append(self._asks.ask(LedgerLookup(), catalog.load(LEDGER)))
        return effects

    def _report_at(self) -> float:
        return -math.inf if self._permits.has_news else self._repeat_at if self._permits.is_waiting else math.inf

    def _round_at(self) -> float:
        if self._counter is None or self._asks.is_pending(LedgerWrite(self._counter.epoch)):
            return math.inf
        return self._counter.due_at

    def deadline(self) -> float:
        """When `flush` is next due."""
        return min(self._scan_at, self._report_at(), self._round_at())
