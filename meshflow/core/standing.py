"""How a node judges itself: whether it is well, and whether it is the one that is cut off.

Invariants:
1. A node whose store, disk, link or CPU fails it says so in its record (`Member.ailment`). It then gets only the work
   that no other node can do.
2. While it stands back (`owner/pulses.py`), the members that it has declared dead for their silence stay members for
   its runs. Their next owner would otherwise find the attempts on those nodes lost. If no other node takes the runs,
   this ends after `_PATIENCE` answers of the store.
3. After a fault has healed, connections need some seconds to open again. If the next fault comes meanwhile, a healthy
   member may have no working link. So a silent member stays a member for the runs for a grace period of `RECONNECT_S`
   if one of its links was cut just before, or if all nodes that could relay for it were absent. A member that
   returns and dies again gets no second one soon, because it would hold its tasks for as long as that goes on.
"""

import math

from meshflow.core.membership.membership import Membership
from meshflow.core.owner.owner import Owner
from meshflow.core.upkeep.node_list import RECONNECT_S, NodeRegistry
from meshflow.ids import NodeId
from meshflow.protocol.client_messages import Hindrance
from meshflow.protocol.events import MemberDied, MemberJoined, MemberLeft, MemberSuspected, MemberUpdated
from meshflow.protocol.member import NO_STORE, STARVED, Member
from meshflow.protocol.requests import Reach

MemberEvent = MemberJoined | MemberUpdated | MemberSuspected | MemberDied | MemberLeft

_PATIENCE = 20
"""The other nodes need this time to declare a deaf node dead, and for their own grace period."""

_GRACE_PAUSE_S = 2 * RECONNECT_S
"""The least time between the beginnings of two grace periods of a member."""

_STORE_STEP_S, _STORE_STEPS = 1.0, 3
"""A store that owes an answer for this number of steps does not answer. A node that has slept counts one step."""

_RECOVERY_S = 6.0
"""Within this time, the other nodes find a store that is back, and say so."""

_STORE_IDLE_S = 3.0
"""Within this time, every node asks its store something."""


class Standing:
    """The standing of the node with these machines."""

    def __init__(self, membership: Membership, registry: NodeRegistry, runs: Owner, now: float) -> None:
        self.host_ailment = ""
        """As in `Member`, according to the shell."""
        self._membership, self._registry, self._runs = membership, registry, runs
        self._spared: dict[NodeId, tuple[Member, int]] = {}
        """The members of invariants 2 and 3, each with the number of the answer at which invariant 2 ends."""
        self._grace_until: dict[NodeId, float] = {}
        self._next_grace_at: dict[NodeId, float] = {}
        self._missed_count, self._store_due_at = 0, now + _STORE_IDLE_S
        self._steady_at = now

    @property
    def members(self) -> list[Member]:
        """The nodes, as the runs of this one see them."""
        return [*self._membership.nodes(), *(member for member, _ in self._spared.values())]

    def ailment(self, now: float) -> str:
        """As in `Member`. Nodes of one host share their lack of CPU time, so it only counts among several hosts."""
        if self.host_ailment:
            return self.host_ailment
        if self._runs.dispatcher.has_hosts and self._membership.is_starved(now):
            return STARVED
        return NO_STORE if self._missed_count >= _STORE_STEPS else ""

    def store_answered(self, now: float) -> None:
        """The store has answered something."""
        self._steady_at = now + _RECOVERY_S if self._missed_count else self._steady_at
        self._missed_count, self._store_due_at = 0, now + _STORE_IDLE_S

    def is_steady(self, now: float) -> bool:
        """Whether the store has answered all the time. Only then is a node that lacks its answers the one to blame."""
        return not self._missed_count and self._steady_at <= now < self._store_due_at

    def spares(self, event: MemberEvent, now: float) -> bool:
        """Something has happened to a member. Returns whether it is a death that the runs are not to know yet."""
        member, pulses = event.member, self._runs.pulses
        has_ended = isinstance(event, MemberLeft) or (isinstance(event, MemberDied) and event.has_crashed)
        pulses.note_end(member.id, is_certain=has_ended)
        if isinstance(event, MemberDied) and _may_have_outage(event):
            self._runs.node_silent(member.id, now)
        self._spared.pop(member.id, None)
        self._grace_until.pop(member.id, None)
        if isinstance(event, MemberSuspected | MemberDied) and not (has_ended or member.is_keeper):
            self._registry.suspect(now)
            if isinstance(event, MemberDied) and self._follows_fault(member, now):
                self._grant_grace(member.id, now)
            if isinstance(event, MemberDied) and (self._registry.stands_back or member.id in self._grace_until):
                self._spared[member.id] = member, pulses.read_count + _PATIENCE
        return member.id in self._spared

    def _grant_grace(self, member: NodeId, now: float) -> None:
        self._next_grace_at = {node: at for node, at in self._next_grace_at.items() if at > now}
        if member not in self._next_grace_at:
            self._next_grace_at[member] = now + _GRACE_PAUSE_S
            self._grace_until[member] = now + RECONNECT_S

    def _follows_fault(self, silent: Member, now: float) -> bool:
        """Whether an earlier fault may explain the silence of a member (invariant 3)."""
        membership, hosts = self._membership, (self._membership.me.host, silent.host)
        if silent.host == membership.me.host:
            return False
        if membership.had_cut_link(silent.id, RECONNECT_S, now):
            return True
        others = [each for each in membership.members.values() if each.host not in hosts and not each.is_keeper]
        relays = [each for each in others if not self._runs.pulses.has_ended(each.id)]
        return bool(relays) and all(membership.was_absent(each, RECONNECT_S, now) for each in relays)

    def update(self, now: float) -> list[NodeId]:
        """Must be called after each batch of input. Returns the members that are no longer spared."""
        if now >= self._store_due_at:
            self._missed_count += 1
            self._store_due_at = now + _STORE_STEP_S if self._missed_count < _STORE_STEPS else math.inf
        if not self._spared:
            return []
        stands_back, count = self._registry.stands_back, self._runs.pulses.read_count
        over = [node for node, (_, last) in self._spared.items() if not stands_back or count >= last]
        self._grace_until = {node: until for node, until in self._grace_until.items() if now < until}
        over = [node for node in over if node not in self._grace_until]
        for node in over:
            del self._spared[node]
        return over

    def deadline(self) -> float:
        """When `update` is next due without any input."""
        return min([self._store_due_at, *self._grace_until.values()])

    def hindrances(self, now: float) -> tuple[Hindrance, ...]:
        """What this node has found wrong with others."""
        members, reach = self._membership.members, self._membership.reach(now)
        found = [Hindrance("deaf", member.name, member.address) for member in self._membership.deaf(now)]
        if len(found) > 1 and reach <= Reach.ALONE:
            found = [Hindrance("mute", self._membership.me.name, "")]
        found += [
            Hindrance("cut_off", each.name, each.address) for each in self._registry.strays() if each.reach <= reach
        ]
        detours = [pair for pair in self._membership.links.detours.items() if all(each in members for each in pair)]
        detours = [pair for pair in detours if not members[pair[0]].is_keeper]
        found += [Hindrance("cut_link", members[peer].name, members[helper].node_name) for peer, helper in detours]
        return (*found, *self._runs.blames.current(now))


def _may_have_outage(death: MemberDied) -> bool:
    """Lines to far nodes often break for a while. A broken tunnel looks like a crash."""
    return bool(death.member.via) or (death.member.link is not None and not death.has_crashed)
