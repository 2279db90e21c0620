"""The store's list of nodes, as one node maintains it: the current nodes, and the names of former ones.

A few nodes of each mesh read the list regularly. If a mesh was divided so long ago that its parts have forgotten each
other, they find each other here. Each node also reads it once at its start to learn names, because the log of a run
identifies nodes by ids, and all nodes that knew a name may be gone.

While there is a doubt about some node, the list is *watched*: it is written and read with each pulse (`pulses.py`).
"""

import math
from collections.abc import Sequence

from meshflow.core.membership.membership import Membership
from meshflow.core.owner.pulses import PULSE_S, Pulses
from meshflow.ids import NodeId
from meshflow.protocol.asks import NodeRegistration, PendingAsks
from meshflow.protocol.effects import Effect
from meshflow.protocol.member import Member, Status
from meshflow.protocol.requests import ForgetNode, ListNodes, Reach, RegisterNode

_READERS = 3
"""The number of nodes of a mesh that read the list. These are the nodes with the lowest ids. So the cost does not grow
with the mesh, and one of them may be down."""

_SEEN_WITHIN_S = 60.0
"""Nodes that have registered within this time are contacted. Well above `register_s` and the error of wall clocks."""

_NAMED_WITHIN_S = 30 * 86400.0
"""The names of nodes that were seen within this time are read from the store."""

RECONNECT_S = 8.0
"""Within this time after a link has healed, its nodes have connected again and refuted their deaths. It is above the
sum of the transport's `connect_timeout_s` and `max_reconnect_s`."""

_FIRST_PULSE_S = 0.5

_WATCH_COUNT = 10
"""The number of pulses after a suspicion. In this time a node that is cut off notices it, and looks for others."""

_MAX_GONE = 256
"""The maximum number of names of former nodes, because nodes may come and go forever."""


class NodeRegistry:
    """Registers a node every `register_s` seconds, or with each pulse, and learns `names` and `pulses`."""

    def __init__(
        self,
        asks: PendingAsks,
        membership: Membership,
        names: dict[NodeId, str],
        pulses: Pulses,
        register_s: float,
        now: float,
    ) -> None:
        self.cached_deadline = pulses.cached_deadline
        self._is_owner = False
        self._asks = asks
        self._membership = membership
        self._names = names
        self._pulses = pulses
        self._register_s = register_s
        self._read_at = self._due_at = self._pulse_at = now
        self._entry: RegisterNode | None = None
        """The last one that was sent; None: none was."""
        self._is_watching, self._has_left = True, False
        self._watch_count = 0
        self._rejoin_until: float | None = None
        """Set while this node, which was cut off from several working nodes, waits until all are members again. It
        would otherwise take over a run, and find the attempts on the missing nodes lost."""

    @property
    def stands_back(self) -> bool:
        """See `pulses.py`. Without a store of its own, the node needs no proof that another one works."""
        is_stranded = self._pulses.reach is Reach.NONE and not self._membership.me.has_store
        return is_stranded or self._rejoin_until is not None or (self._is_watching and self._pulses.is_outranked)

    def note_runs(self, is_owner: bool, now: float) -> None:
        """Whether the node manages runs now. Short ones cause no pulse."""
        if is_owner == self._is_owner:
            return
        self.cached_deadline.clear()
        if is_owner:
            self._pulse_at = max(self._pulse_at, now + _FIRST_PULSE_S)
        self._is_owner = is_owner

    def suspect(self, now: float) -> None:
        """A member is in doubt."""
        self.cached_deadline.clear()
        self._pulses.reach = self._membership.reach(now)
        if self._pulses.reach is not Reach.MESH or self._is_reader():
            self._is_watching, self._watch_count = True, _WATCH_COUNT

    def _is_reader(self) -> bool:
        me, nodes = self._membership.me, self._membership.nodes()
        return sum(member.id < me.id and member.status is Status.ALIVE for member in nodes) < _READERS

    def flush(self, now: float, wall_at: float) -> list[Effect]:
        """Register if it is time."""
        if now < self.deadline():
            return []
        me, self._pulses.reach = self._membership.me, self._membership.reach(now)
        within_s = _NAMED_WITHIN_S if self._entry is None else _SEEN_WITHIN_S
        # Nobody must stand back for a node that cannot take over its runs.
        reach = min(self._pulses.reach, Reach.ALONE) if me.is_guest else self._pulses.reach
        self._entry = RegisterNode(me.id, me.address, wall_at, me.name, reach)
        self._due_at, self._pulse_at = now + self._register_s, now + PULSE_S
        if not (self._is_watching or self._pulses.is_wanted or (now >= self._read_at and self._is_reader())):
            return [self._asks.ask(NodeRegistration(), self._entry)]
        self._read_at = now + self._register_s
        return [self._asks.ask(NodeRegistration(), self._entry, ListNodes(wall_at - within_s))]

    def answered(self, answers: Sequence[object], now: float, wall_at: float) -> list[str]:
        """The addresses of nodes that were seen recently."""
        self._pulse_at = now + PULSE_S
        if not isinstance(answers[-1], tuple) or self._entry is None:
            return []
        nodes, pulses = [node for node in answers[-1] if isinstance(node, RegisterNode)], self._pulses
        add_stored_names(self._names, nodes)
        recent = [node for node in nodes if node.address and node.seen_at >= wall_at - _SEEN_WITHIN_S]
        was_wanted, pulses.reach = pulses.is_wanted, self._membership.reach(now)
        pulses.observe(recent, self._entry)
        self._watch_count -= 1
        strays = self.strays(is_certain=False)
        if pulses.is_outranked and len(strays) > 1:
            self._rejoin_until = now + RECONNECT_S
        elif self._rejoin_until is not None and (not strays or now >= self._rejoin_until):
            self._rejoin_until = None
        is_doubtful = self._watch_count > 0 or pulses.is_outranked or bool(strays)
        is_joining = pulses.reach is Reach.NONE and pulses.read_count < _WATCH_COUNT
        self._is_watching = was_wanted or is_doubtful or is_joining
        if not self._is_watching:
            pulses.pause()
        return [node.address for node in recent]

    def strays(self, *, is_certain: bool = True) -> list[RegisterNode]:
        """The nodes that work, although they are no living members. `is_certain` False: also the suspects, and those
        that only may work."""
        alive = {each.id: None for each in self._membership.nodes() if is_certain or each.status is Status.ALIVE}
        return [entry for entry in self._pulses.working(is_certain=is_certain) if entry.node not in alive]

    def leave(self, me: NodeId) -> Effect:
        """The node leaves, and is not registered any more."""
        self.cached_deadline.clear()
        self._has_left = True
        return self._asks.ask(NodeRegistration(), ForgetNode(me))

    def deadline(self) -> float:
        """When `flush` is next due. It is not while the store owes an answer."""
        if self._has_left or self._asks.is_pending(NodeRegistration()):
            return math.inf
        if self._pulses.is_wanted and not self._is_watching:
            return -math.inf
        return min(self._pulse_at, self._due_at) if self._is_owner or self._is_watching else self._due_at


def add_member_names(names: dict[NodeId, str], members: Sequence[Member]) -> None:
    """Add the names of `members`, and remove the oldest names of former nodes."""
    for member in members:
        names.pop(member.id, None)
        names[member.id] = member.name or member.id
    for gone in list(names)[: max(0, len(names) - len(members) - _MAX_GONE)]:
        del names[gone]


def add_stored_names(names: dict[NodeId, str], nodes: Sequence[RegisterNode]) -> None:
    """Add the names of former nodes from the store. They are the first to be removed again."""
    latest = sorted(nodes, key=lambda node: node.seen_at)[-_MAX_GONE:]
    known = {node.node: node.name for node in latest if node.name and node.node not in names} | names
    names.clear()
    names.update(known)
