"""Grants the permits for all limits of the mesh.

Invariants:
1. A node hears of a permit only after the store has the ledger with that permit, under the epoch of this counter.
2. A request gets all its limits at once or none, so requests cannot deadlock. The oldest request goes first.
3. The permits of a node that is known to have ended are free after `_ENDED_S`, and those of a silent node after
   `SILENT_S`.
"""

import math
from bisect import bisect_right
from collections.abc import Callable, Iterator, Mapping, Sequence

from meshflow.core.limits.gate import Gate
from meshflow.ids import NodeId
from meshflow.protocol.effects import Send
from meshflow.protocol.limits import Limit
from meshflow.protocol.member import Member
from meshflow.protocol.permits import Delays, Holder, Ledger, Permit, PermitsGranted, PermitsWanted, Places
from meshflow.protocol.structs import Struct, field, replace

SILENT_S = 60.0

_ENDED_S = 2.0
"""The time for the tasks of a killed node to die, and for their service to notice."""

_LEAD_S = 0.5
"""A permit is granted this long before its token is free, so that the start of its process wastes none of the rate."""

_BUSY_S, _IDLE_S = 1.0, 5.0
"""The longest pause between two rounds, with and without open requests."""

_STEPS = 32
"""The ledger rounds the times of tokens up to this fraction of their period, which limits its size."""

Key = tuple[NodeId, int]


class _Account(Struct, frozen=False):
    name: str
    host: str
    permits: dict[int, Permit] = field(default_factory=dict)
    sequence: int = 0
    absent_since: float = math.inf


class PermitCounter:
    """The counter of `epoch`, which continues from `ledger`."""

    def __init__(self, epoch: int, ledger: Ledger, limits: Mapping[str, Limit], now: float) -> None:
        self.epoch = epoch
        self.due_at = now
        """When the next round is due."""
        self._accounts = {
            each.node: _Account(each.name, each.host, {permit.number: permit for permit in each.permits})
            for each in ledger.holders
        }
        self._requests: dict[Key, Places] = {}
        self._not_before = {key: now + _LEAD_S for key, _ in self._held()}
        self._recipients: dict[NodeId, None] = {}
        self._heartbeat_at = now
        self._gates: dict[str, Gate[Key]] = {}
        for name, limit in limits.items():
            self._open(
                limit, [now + left_s for of, left_s, count in ledger.tokens if of == name for _ in range(count)], now
            )

    def _held(self) -> Iterator[tuple[Key, Permit]]:
        for node, account in self._accounts.items():
            yield from (((node, number), permit) for number, permit in account.permits.items())

    def set_limits(self, limits: Mapping[str, Limit], now: float) -> None:
        """A user has changed the limits. Running jobs keep their permits."""
        self._gates = {name: gate for name, gate in self._gates.items() if name in limits}
        for name, limit in limits.items():
            if (gate := self._gates.get(name)) is None:
                self._open(limit, (), now)
            elif gate.limit != limit:
                self._open(limit, [free_at - gate.limit.period_s + limit.period_s for free_at in gate.used], now)
        self.due_at = now

    def _open(self, limit: Limit, used: Sequence[float], now: float) -> None:
        gate = self._gates[limit.name] = Gate[Key](limit, used=used if limit.starts else ())
        for key, permit in self._held():
            if (places := dict(permit.places).get(limit.name)) is not None:
                gate.take(key, places)
                if permit.reached_in_s is not None:  # Its token is among the used ones.
                    gate.begin(key, -math.inf)
        gate.advance(now)

    def _gates_of(self, places: Places) -> list[tuple[Gate[Key], int]]:
        return [(self._gates[name], count) for name, count in places if name in self._gates]

    # --- reports of nodes ---

    def report(self, member: Member, report: PermitsWanted, now: float) -> None:
        """A node has listed its permits. A permit that the ledger lacks is adopted."""
        node, account = member.id, self._accounts.setdefault(member.id, _Account(member.name, member.host))
        if report.sequence <= account.sequence:
            return
        account.sequence, account.absent_since = report.sequence, math.inf
        listed = {permit.number: permit for permit in (*report.wanted, *report.held)}
        for number in [each for each in account.permits if each < report.sequence and each not in listed]:
            self._end((node, number), now, is_unused=number in report.unused)
        for permit in report.held:
            if permit.number not in account.permits:
                self._take((node, permit.number), permit.places, now)
            if permit.reached_in_s is not None and math.isfinite(permit.reached_in_s):
                self._begin((node, permit.number), now + permit.reached_in_s)
        wanted = {(node, each.number): each.places for each in report.wanted if each.number not in account.permits}
        self._requests = {key: each for key, each in self._requests.items() if key[0] != node or key in wanted} | wanted
        self.due_at = now

    def _take(self, key: Key, places: Places, not_before: float) -> None:
        node, number = key
        self._accounts[node].permits[number], self._not_before[key] = Permit(number, places), not_before
        for gate, count in self._gates_of(places):
            gate.take(key, count)

    def _begin(self, key: Key, reached_at: float) -> None:
        node, number = key
        permits = self._accounts[node].permits
        if permits[number].reached_in_s is None:
            permits[number] = replace(permits[number], reached_in_s=0.0)
            for gate, _ in self._gates_of(permits[number].places):
                gate.begin(key, reached_at)

    def _end(self, key: Key, now: float, *, is_unused: bool = False) -> None:
        node, number = key
        if not is_unused:
            self._begin(key, now)
        for gate, _ in self._gates_of(self._accounts[node].permits.pop(number).places):
            gate.end(key)
            gate.advance(now)
        del self._not_before[key]

    # --- rounds ---

    def round(self, living: Sequence[Member], has_ended: Callable[[NodeId], bool], now: float) -> Ledger | None:
        """Grant what is free. Returns the ledger to store before `answers`; None: there is nothing to answer."""
        self._drop_absent(living, has_ended, now)
        for gate in self._gates.values():
            gate.advance(now)
        self.due_at = self._grant(now)
        is_idle = not (self._requests or self._not_before)
        is_heartbeat = now >= self._heartbeat_at or is_idle
        if is_heartbeat:
            self._recipients |= {node: None for node, _ in (*self._requests, *self._not_before)}
            self._heartbeat_at = now + _IDLE_S
        if self._requests:
            self._heartbeat_at = min(self._heartbeat_at, now + _BUSY_S)
        if not is_idle or any(gate.used for gate in self._gates.values()):
            self.due_at = min(self.due_at, self._heartbeat_at)
        return self._ledger(now) if is_heartbeat or self._recipients else None

    def _drop_absent(self, living: Sequence[Member], has_ended: Callable[[NodeId], bool], now: float) -> None:
        present = {member.id: (member.name, member.host) for member in living}
        for node, account in [*self._accounts.items()]:
            if node in present:
                account.absent_since = math.inf
                continue
            account.absent_since = min(account.absent_since, now)
            self._requests = {key: places for key, places in self._requests.items() if key[0] != node}
            is_replaced = (account.name, account.host) in present.values()
            if now >= account.absent_since + (_ENDED_S if is_replaced or has_ended(node) else SILENT_S):
                for number in [*account.permits]:
                    self._end((node, number), now)
                del self._accounts[node]

    def _grant(self, now: float) -> float:
        """Returns when a further request can be granted without any news."""
        next_at = math.inf
        reserved: dict[Gate[Key], None] = {}  # An older request waits for the places of these gates.
        for key, places in [*self._requests.items()]:
            gates = self._gates_of(places)
            is_possible = all(not 0 < gate.limit.concurrency < count for gate, count in gates)
            if len(gates) < len(places) or not is_possible or any(count and gate in reserved for gate, count in gates):
                continue
            room_at = max([now, *(gate.room_at(count) for gate, count in gates)])
            if room_at - _LEAD_S <= now:
                self._take(key, self._requests.pop(key), room_at)
                self._recipients[key[0]] = None
            else:
                next_at = min(next_at, room_at - _LEAD_S)
                reserved |= {gate: None for gate, count in gates if not gate.has_places(count)}
        return next_at

    def _ledger(self, now: float) -> Ledger:
        accounts = [(node, each) for node, each in self._accounts.items() if each.permits]
        holders = [Holder(node, each.name, each.host, (*each.permits.values(),)) for node, each in accounts]
        tokens = [(name, *each) for name, gate in self._gates.items() for each in _token_counts(gate, now)]
        return Ledger((*holders,), (*tokens,))

    def answers(self, now: float) -> list[Send]:
        """The store has the ledger of the last round."""
        recipients, self._recipients = self._recipients, {}
        return [Send(node, PermitsGranted(self.epoch, self.delays(node, now))) for node in recipients]

    def delays(self, node: NodeId, now: float) -> Delays:
        """The permits of a node."""
        numbers = self._accounts[node].permits if node in self._accounts else ()
        return tuple([(number, max(0.0, self._not_before[node, number] - now)) for number in numbers])


def _token_counts(gate: Gate[Key], now: float) -> Iterator[tuple[float, int]]:
    start = 0
    while start < len(gate.used):
        end = bisect_right(gate.used, gate.used[start] + gate.limit.period_s / _STEPS)
        yield gate.used[end - 1] - now, end - start
        start = end
