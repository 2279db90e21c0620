"""The keys of this keeper, as leader or follower, from one layout to the next.

If this keeper is the leader, the keys are in the engine to which its own clients are connected, without any layer in
between.

A follower: it executes the same requests as the leader.
"""

from collections.abc import Callable, Collection, Iterable

from meshflow.ids import NodeId
from meshflow.keyspace.cluster.layouts import is_spread
from meshflow.keyspace.cluster.leader import Leader
from meshflow.keyspace.cluster.sessions import Answer, Sessions
from meshflow.keyspace.cluster.shard import Incoming, Shard, as_messages, take_keys
from meshflow.keyspace.dumps import load
from meshflow.keyspace.engine import Engine
from meshflow.protocol.keyspace_messages import Followed, Layout, ShardData, ShardEntries, ShardHolders, ShardMark


class Copy:
    """The copy of the keys on this keeper while another one leads."""

    def __init__(self) -> None:
        self.shard: Shard | None = None
        self._incoming: Incoming | None = None

    def follow(self, part: ShardEntries) -> Followed:
        """Apply the changes of the leader. Returns the messages to it."""
        shard = self.shard
        if shard is not None and part.start.position == 0 and shard.mark == part.before:
            shard.mark = part.start
        if shard is None or shard.mark.term < part.start.term:
            return Followed((), (0,))
        known_count = shard.mark.position - part.start.position
        if shard.mark.term == part.start.term and known_count >= 0:
            for entry in part.entries[known_count:]:
                shard.follow(entry)
        return Followed((ShardMark(0, shard.mark),))

    def take(self, message: ShardData) -> Followed | None:
        """Process one part of the complete data. After the last part, this returns the message to the leader."""
        if message.part == 0:
            self.shard = None
            self._incoming = Incoming(message.mark)
        if self._incoming is None:
            return None
        self.shard = self._incoming.take(message)
        if self.shard is None:
            return None
        self._incoming = None
        return Followed((ShardMark(0, self.shard.mark),))


Tell = Callable[[NodeId, ShardData], None]


class Holdings:
    """The keys on this keeper.

    Args:
        front: the engine of the clients of this keeper.
        answer: called with the answers for clients of other keepers.
    """

    def __init__(self, me: NodeId, front: Engine, answer: Answer) -> None:
        self.led: Sessions | None = None
        """None: another keeper leads."""
        self.copy = Copy()
        self._me = me
        self._front = front
        self._answer = answer
        self._is_unread = False
        """Whether this keeper leads, but the saved keys have not been loaded yet."""
        self._is_frozen = False

    @property
    def is_complete(self) -> bool:
        """Whether this keeper leads, and has all keys."""
        return self.led is not None and not self._is_unread

    @property
    def _is_closed(self) -> bool:
        """Whether requests must wait, whatever the layout says."""
        return self._is_unread or self._is_frozen

    def freeze(self) -> None:
        """Let the keys not change any more under this leader."""
        self._is_frozen = True
        if self.led is not None:
            self.led.leader.is_paused = True

    def install(self, layout: Layout, wanted: Collection[NodeId], *, may_restore: bool) -> bool:
        """Adapt to `layout`. Returns whether all copies of the keys are lost, so that `load` must be called. This is
        only possible with `may_restore`."""
        holding = layout.shards[0]
        is_member = self._me in {keeper.node for keeper in layout.keepers} and not is_spread(layout)
        if is_member and holding.nodes[0] == self._me:
            return self._lead(holding, wanted, may_restore=may_restore)
        if self.led is not None:
            self._step_down(self.led)
        if not is_member or self._me not in {*holding.nodes, *wanted}:
            self.copy = Copy()
        return False

    def _lead(self, holding: ShardHolders, wanted: Collection[NodeId], *, may_restore: bool) -> bool:
        if self.led is not None and self.led.leader.shard.mark.term == holding.term:
            self.led.leader.is_paused = self._is_closed
            self.led.leader.keep({*holding.nodes, *wanted})
            return False
        if self.led is not None:
            self._step_down(self.led)
        shard, self.copy = self.copy.shard, Copy()
        self._is_unread = shard is None and may_restore
        shard = shard or Shard(Engine())
        take_keys(shard.engine.space, self._front.space)
        shard.engine = self._front
        self.led = Sessions(Leader(shard, holding.term, holding.nodes[1:]), self._answer)
        self.led.leader.is_paused = self._is_closed
        return self._is_unread

    def _step_down(self, led: Sessions) -> None:
        """Another keeper leads now. The data stays as a copy, because the new leader may have started from the same
        state."""
        led.close()
        self.led = None
        shard = led.leader.shard
        shard.engine = Engine()
        take_keys(self._front.space, shard.engine.space)
        self.copy.shard = None if self._is_unread else shard
        self._is_unread = False

    def load(self, saved: Iterable[bytes]) -> None:
        """Load the saved parts; none if nothing was saved."""
        if self._is_unread and self.led is not None:
            for part in saved:
                load(self._front.space, part)
            self._is_unread = False
            self.led.leader.is_paused = self._is_closed

    def arrange(self, layout: Layout, wanted: tuple[NodeId, ...], tell: Tell) -> tuple[bool, bool]:
        """If this keeper leads, copy the keys to the keepers that should have them. Returns whether all of them do, and
        whether the layout should be changed accordingly. If another keeper will lead, the keys do not change from then
        on."""
        if self.led is None:
            return True, False
        if self._is_unread or wanted == layout.shards[0].nodes:
            return not self._is_unread, False
        leader, others = self.led.leader, [node for node in wanted if node != self._me]
        for node in others:
            if not leader.has_follower(node):
                self.teach(self.led, node, tell)
        if leader.is_held_by(others):
            leader.is_paused = self._is_closed or wanted[0] != self._me
            return False, not leader.is_paused or leader.has_all(others)
        return False, False

    def teach(self, led: Sessions, node: NodeId, tell: Tell) -> None:
        """Send all keys to a keeper."""
        led.end_turn()
        for message in as_messages(led.leader.shard):
            tell(node, message)
        led.leader.teach(node)
