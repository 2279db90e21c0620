"""The store's list of nodes, as one node maintains it: the current nodes, and the names of former ones.

A few nodes of each mesh read the list regularly. If a mesh was divided so long ago that its parts have forgotten each
other, they find each other here. Each node also reads it once at its start to learn names, because the log of a run
identifies nodes by ids, and all nodes that knew a name may be gone.
"""

import math
from collections.abc import Sequence

from meshflow.ids import NodeId
from meshflow.protocol.asks import NodeRegistration, PendingAsks
from meshflow.protocol.effects import Effect
from meshflow.protocol.member import Member
from meshflow.protocol.requests import ForgetNode, ListNodes, RegisterNode

_READERS = 3
"""The number of nodes of a mesh that read the list. These are the nodes with the lowest ids. So the cost does not grow
with the mesh, and one of them may be down."""

_SEEN_WITHIN_S = 60.0
"""Nodes that have registered within this time are contacted. Well above `register_s` and the error of wall clocks."""

_NAMED_WITHIN_S = 30 * 86400.0
"""The names of nodes that were seen within this time are read from the store."""

_MAX_GONE = 256
"""The maximum number of names of former nodes, because nodes may come and go forever."""


class NodeRegistry:
    """Registers a node every `register_s` seconds, and learns `names`."""

    def __init__(self, asks: PendingAsks, names: dict[NodeId, str], register_s: float, now: float) -> None:
        self._asks = asks
        self._names = names
        self._register_s = register_s
        self._due_at = now
        self._has_read = False

    def flush(self, me: Member, alive: Sequence[Member], now: float, wall_at: float) -> list[Effect]:
        """Register if it is time, unless the last time was not answered yet."""
        if now < self._due_at:
            return []
        self._due_at = now + self._register_s
        if self._asks.is_pending(NodeRegistration()):
            return []
        entry = RegisterNode(me.id, me.address, wall_at, me.name)
        within_s = _SEEN_WITHIN_S if self._has_read else _NAMED_WITHIN_S
        if self._has_read and sum(member.id < me.id for member in alive) >= _READERS:
            return [self._asks.ask(NodeRegistration(), entry)]
        self._has_read = True
        return [self._asks.ask(NodeRegistration(), entry, ListNodes(wall_at - within_s))]

    def answered(self, answers: Sequence[object], wall_at: float) -> list[str]:
        """The addresses of nodes that were seen recently."""
        listed = answers[-1] if isinstance(answers[-1], tuple) else ()
        nodes = [node for node in listed if isinstance(node, RegisterNode)]
        add_stored_names(self._names, nodes)
        return [node.address for node in nodes if node.address and node.seen_at >= wall_at - _SEEN_WITHIN_S]

    def leave(self, me: NodeId) -> Effect:
        """The node leaves, and is not registered any more."""
        self._due_at = math.inf
        return self._asks.ask(NodeRegistration(), ForgetNode(me))

    def deadline(self) -> float:
        """When `flush` is next due."""
        return self._due_at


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
