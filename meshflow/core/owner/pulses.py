"""What the store's list of nodes shows about those that this node does not reach: whether they still work.

Gossip cannot tell a dead node from one behind a firewall, nor on which side of it this node is. The store can. A node
that owns runs renews its entry every second, with its `Reach`. So do a few others while a member is missing.

Invariants:
1. A node *works* as long as its entry changes, unless its reach is smaller than that of the node that judges.
2. A node *stands back* while another one with a greater reach works, or may work: it claims no run, and gives up no
   attempt. So the side of a cut that has several hosts goes on, and finds the tasks that it has been running.
3. Silence is counted in answers of the store, so a store that was away makes nobody look dead. The age of an entry by
   the wall clock only saves this wait, and a node that is alone trusts it only on its own host.
"""

from collections.abc import Sequence

from meshflow.core.timers import CachedDeadline
from meshflow.core.worker.recent import Recent
from meshflow.ids import NodeId
from meshflow.protocol.requests import Reach, RegisterNode
from meshflow.protocol.structs import Struct

PULSE_S = 1.0

_MISSED = 3
"""After this number of pulses without a change, a node has stopped."""

_MAX_ENDED = 1024


class _Seen(Struct):
    entry: RegisterNode
    still_count: int
    """The number of reads since its last change."""
    is_old: bool
    """Whether it is outdated by the wall clock, and has never been seen to change."""
    has_changed: bool


class Pulses:
    """The entries of the other nodes, while this one reads them regularly."""

    def __init__(self) -> None:
        self.reach = Reach.MESH
        """That of this node."""
        self.is_wanted = False
        """Whether a question has come since the last read."""
        self.cached_deadline = CachedDeadline()
        """The deadline of the next read, which a question makes earlier."""
        self.read_count = 0
        self._seen: dict[NodeId, _Seen] = {}
        self._is_current = False
        self._ended: Recent[NodeId, None] = Recent(_MAX_ENDED)

    def note_end(self, node: NodeId, *, is_certain: bool = True) -> None:
        """The process of a node has ended: it has said so, or its host has. `is_certain` False takes this back."""
        if is_certain:
            self._ended.note(node, None)
        else:
            self._ended.drop(node)

    def has_ended(self, node: NodeId) -> bool:
        """Whether the process of a node is known to have ended."""
        return node in self._ended

    def observe(self, entries: Sequence[RegisterNode], me: RegisterNode) -> None:
        """The store has listed these entries, after it has written `me`."""
        before, self._seen, was_current = self._seen, {}, self._is_current
        self.read_count, self.is_wanted, self._is_current = self.read_count + 1, False, True
        for entry in [each for each in entries if each.address and each.node != me.node]:
            last = before.get(entry.node)
            is_same = last is not None and last.entry == entry
            has_changed = last is not None and was_current and (last.has_changed or not is_same)
            trusts_clock = self.reach > Reach.ALONE or _host(entry) == _host(me)
            is_old = trusts_clock and not has_changed and me.seen_at - entry.seen_at > _MISSED * PULSE_S
            self._seen[entry.node] = _Seen(entry, last.still_count + 1 if last and is_same else 0, is_old, has_changed)

    def pause(self) -> None:
        """No read follows soon, so the entries become outdated."""
        self._is_current = False

    def may_work(self, node: NodeId, *, is_member: bool = False) -> bool:
        """Whether a node works, or this is still unknown. A member has the benefit of the whole wait."""
        if node in self._ended:
            return False
        self.is_wanted = True
        self.cached_deadline.clear()
        return not self._is_current or self._works(self._seen.get(node), self.reach, is_patient=is_member)

    def _works(self, seen: _Seen | None, least: int, *, is_patient: bool = False) -> bool:
        if seen is None or seen.entry.reach < least or seen.entry.node in self._ended:
            return False
        return seen.still_count < _MISSED and (is_patient or not seen.is_old)

    @property
    def is_outranked(self) -> bool:
        """Whether a node with a greater reach works, or this is still unknown."""
        if self.reach is Reach.MESH or not self._is_current:
            return self.reach is not Reach.MESH
        return any(self._works(seen, self.reach + 1) for seen in self._seen.values())

    def working(self, *, is_certain: bool) -> list[RegisterNode]:
        """The entries that may still change, whatever their reach. `is_certain`: they have been seen to."""
        return [each.entry for each in self._seen.values() if self._works(each, 0) and each.has_changed >= is_certain]


def _host(entry: RegisterNode) -> str:
    return entry.address.rpartition(":")[0]
