"""One node's part in the limits of the mesh: it reads them, reports to the counter, and may be the counter.

Invariants:
1. A node becomes the counter only when it waits for a permit, and the stored counter is gone or silent; or when
   members hold permits and the counter is no member, because `meshflow run` cannot hear from them.
2. A claim raises the epoch of the ledger before it reads the ledger, and no two nodes use the same epoch. So the claim
   sees every permit that was granted, and the former counter can grant no more.
3. Without limits, the only work is one read every `_SCAN_S`.
"""

import math
from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING

from meshflow.core.limits.permits import Permits
from meshflow.core.membership.membership import Membership
from meshflow.core.wall_clock import WallClock
from meshflow.ids import NodeId, short_digest
from meshflow.protocol import catalog
from meshflow.protocol.asks import LedgerLookup, LedgerWrite, LimitScan, PendingAsks, ReportScan, ReportWrite
from meshflow.protocol.catalog import LEDGERS, LIMITS, StoredLedger
from meshflow.protocol.effects import Effect, Send
from meshflow.protocol.limits import MAX_LIMITS
from meshflow.protocol.permits import LEDGER, CommandReport, Ledger, PermitsGranted, PermitsWanted
from meshflow.protocol.structs import replace

if TYPE_CHECKING:
    from meshflow.core.limits.command_permits import CommandPermits
    from meshflow.core.limits.counter import PermitCounter

LimitPurpose = LimitScan | LedgerLookup | LedgerWrite | ReportScan | ReportWrite

_SCAN_S = 20.0
"""The command that changes a limit tells all nodes. This is for a node that the command has not reached."""

REPEAT_S = 1.0
_DOUBT_S, _PATIENCE_S = 1.5, 5.0
"""After this silence of the counter, a waiting node looks for a successor in the store, and then becomes one."""

_SKEW_S = 900.0
"""The clock of another host may be this far behind."""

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
        wall: WallClock,
        now: float,
    ) -> None:
        self.has_exited: Callable[[CommandReport], bool] = lambda _: False
        """Whether the shell knows that the node of a command has ended."""
        self._wall = wall
        self._ledger = Ledger()
        """As it was read or written last."""
        self._commands: CommandPermits | None = None
        self.cached_deadline = permits.cached_deadline
        self._membership, self._asks, self._permits, self._has_ended = membership, asks, permits, has_ended
        self._counter: PermitCounter | None = None
        self._epoch, self._counter_node = 0, NodeId("")
        self._claimed_epoch = 0
        self._scan_at = self._lookup_at = self._repeat_at = now
        self._silent_since = math.inf
        """Since when this node waits for a permit without a message of the counter."""

    @property
    def held_elsewhere(self) -> list[tuple[str, str]]:
        """As in `NodeStatus`."""
        found: dict[tuple[str, str], None] = {}
        for holder in self._ledger.holders if self._counter or self._permits.is_waiting else ():
            if holder.node not in self._membership.members:
                title = holder.name if holder.node in dict(self._ledger.commands) else f"node {holder.name}"
                found |= {(name, title): None for permit in holder.permits for name, count in permit.places if count}
        return [*found]

    def handle(self, sender: NodeId, message: PermitsWanted | PermitsGranted, now: float) -> None:
        """Process a message of a node."""
        self.cached_deadline.clear()
        if isinstance(message, PermitsWanted):
            if self._counter is not None and (member := self._membership.members.get(sender)):
                self._counter.report(member, message, now)
        elif message.epoch >= self._epoch:
            self._follow(message.epoch, sender)
            self._ledger = self._ledger if self._counter else Ledger()
            self._permits.granted(message.permits, now)
            self._silent_since = math.inf

    def _follow(self, epoch: int, node: NodeId) -> None:
        if (epoch, node) != (self._epoch, self._counter_node):
            self._epoch, self._counter_node, self._counter = epoch, node, None
            self._commands = None
            self._silent_since, self._permits.has_news = math.inf, True

    def answered(self, purpose: LimitPurpose, answers: Sequence[object], now: float) -> list[Effect]:
        """The store has performed a request."""
        self.cached_deadline.clear()
        if isinstance(purpose, LimitScan):
            return self._set_limits(answers[0], now)
        if isinstance(purpose, LedgerLookup):
            return self._ledger_read(answers[-1], now)
        if isinstance(purpose, ReportWrite) or not (self._counter and self._commands and self._epoch == purpose.epoch):
            return []
        if isinstance(purpose, ReportScan):
            self._commands.note_scan(answers[-1], now)
            return []
        if answers[0] is True:
            return [send for send in self._counter.answers(now) if send.to in self._membership.members]
        self._follow(self._epoch, NodeId(""))
        self._scan_at = now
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
        self._note_ledger(ledger, now)
        me = self._membership.me.id
        if claimed == epoch and node == me:
            from meshflow.core.limits.command_permits import CommandPermits  # Few meshes have limits.
            from meshflow.core.limits.counter import PermitCounter

            self._counter = PermitCounter(epoch, self._aged(ledger, now), self._permits.limits, now)
            self._commands = CommandPermits(me, self._counter, ledger, self.has_exited)
        elif not claimed and self._counter is None and self._should_claim(now):
            own_bits = int(short_digest(me.encode()), 16) % (1 << _NODE_BITS)
            self._claimed_epoch = ((epoch >> _NODE_BITS) + 1) << _NODE_BITS | own_bits
            return [self._asks.ask(LedgerLookup(), *catalog.claim_ledger(self._claimed_epoch, me))]
        return []

    def _note_ledger(self, ledger: Ledger, now: float) -> None:
        self._ledger = ledger

    def _aged(self, ledger: Ledger, now: float) -> Ledger:
        """The ledger without the time that has surely passed since it was written."""
        skew_s = 0.0 if ledger.host == self._membership.me.host else _SKEW_S
        age_s = max(0.0, self._wall.at(now) - ledger.written_at - skew_s) if ledger.written_at else 0.0
        return replace(ledger, tokens=tuple([(name, left_s - age_s, count) for name, left_s, count in ledger.tokens]))

    def _should_claim(self, now: float) -> bool:
        """Invariant 1."""
        members = self._membership.members
        is_unheard = self._counter_node not in members and any(each.node in members for each in self._ledger.holders)
        return is_unheard or self._lacks_counter(_PATIENCE_S, now)

    def _is_command(self, node: NodeId) -> bool:
        return self._commands is not None and node in self._commands.nodes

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
            has_holders = self._permits or self._ledger.holders
            if has_holders and self._counter is None and not self._asks.is_pending(LedgerLookup()):
                effects.append(self._asks.ask(LedgerLookup(), catalog.load(LEDGER)))
        if now >= self._report_at():
            effects += self._report(now)
        if self._counter is not None and self._commands is not None:
            if now >= self._commands.deadline():
                effects.append(self._asks.ask(ReportScan(self._epoch), *self._commands.scan()))
            if now >= self._round_at():
                effects += self._round(self._counter, self._commands, now)
        return effects

    def _round(self, counter: "PermitCounter", commands: "CommandPermits", now: float) -> list[Effect]:
        living = [*self._membership.nodes(), *commands.living]
        ledger = counter.round(living, lambda node: commands.has_ended(node) or self._has_ended(node), now)
        if ledger is None:
            return []
        delays = [(each.node, counter.delays(each.node, now)) for each in ledger.holders if self._is_command(each.node)]
        host = self._membership.me.host
        self._ledger = replace(ledger, commands=tuple(delays), host=host, written_at=self._wall.at(now))
        return [self._asks.ask(LedgerWrite(counter.epoch), catalog.write_ledger(counter.epoch, self._ledger))]

    def _report(self, now: float) -> list[Effect]:
        self._repeat_at = now + REPEAT_S
        self._silent_since = min(self._silent_since, now) if self._permits.is_waiting else math.inf
        report = self._permits.report(now)
        effects: list[Effect] = [Send(self._counter_node, report)] if self._has_living_counter else []
        if now >= self._lookup_at and self._lacks_counter(_DOUBT_S, now) and not self._asks.is_pending(LedgerLookup()):
            self._lookup_at = now + REPEAT_S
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
        due = min(self._scan_at, self._report_at(), self._round_at())
        return due if self._commands is None else min(due, self._commands.deadline())
