"""The keys of this keeper, as leader or follower, from one layout to the next.

If this keeper is the leader, the keys are in the engine to which its own clients are connected, without any layer in
between. A follower has a separate engine, which executes the same requests as that of the leader.
"""

from collections.abc import Callable, Collection, Iterable

from meshflow.ids import NodeId
from meshflow.keyspace.cluster.layouts import is_sharded
from meshflow.keyspace.cluster.leader import Leader
from meshflow.keyspace.cluster.sessions import Answer, Sessions
from meshflow.keyspace.cluster.shard import Shard, ShardReceiver, as_messages, move_keys
from meshflow.keyspace.dumps import load
from meshflow.keyspace.engine import Engine
from meshflow.protocol.keyspace_messages import Followed, Layout, ShardData, ShardEntries, ShardHolders, ShardMark

SendData = Callable[[NodeId, ShardData], None]


class Replica:
    """The keys on this keeper.

    Args:
        engine: the engine of the clients of this keeper.
        answer: called with the answers for clients of other keepers.
    """

    def __init__(self, me: NodeId, engine: Engine, answer: Answer) -> None:
        self.sessions: Sessions | None = None
        """None: another keeper leads."""
        self.copy = FollowerCopy()
        self._me = me
        self._engine = engine
        self._answer = answer
        self._needs_restore = False
        """Whether this keeper leads, but the saved keys have not been loaded yet."""
        self._is_frozen = False

    @property
    def is_complete(self) -> bool:
        """Whether this keeper leads, and has all keys."""
        return self.sessions is not None and not self._needs_restore

    @property
    def _is_closed(self) -> bool:
        """Whether requests must wait, whatever the layout says."""
        return self._needs_restore or self._is_frozen

    def freeze(self) -> None:
        """Let the keys not change any more under this leader."""
        self._is_frozen = True
        if self.sessions is not None:
            self.sessions.leader.is_paused = True

    def install(self, layout: Layout, wanted: Collection[NodeId], *, may_restore: bool) -> bool:
        """Adapt to `layout`. Returns whether all copies of the keys are lost, so that `load` must be called. This is
        only possible with `may_restore`."""
        holders = layout.shards[0]
        is_member = self._me in {keeper.node for keeper in layout.keepers} and not is_sharded(layout)
        if is_member and holders.nodes[0] == self._me:
            return self._lead(holders, wanted, may_restore=may_restore)
        if self.sessions is not None:
            self._step_down(self.sessions)
        if not is_member or self._me not in {*holders.nodes, *wanted}:
            self.copy = FollowerCopy()
        return False

    def _lead(self, holders: ShardHolders, wanted: Collection[NodeId], *, may_restore: bool) -> bool:
        if self.sessions is not None and self.sessions.leader.shard.mark.term == holders.term:
            self.sessions.leader.is_paused = self._is_closed
            self.sessions.leader.retain_followers({*holders.nodes, *wanted})
            return False
        if self.sessions is not None:
            self._step_down(self.sessions)
        shard, self.copy = self.copy.shard, FollowerCopy()
        self._needs_restore = shard is None and may_restore
        shard = shard or Shard(Engine())
        move_keys(shard.engine.space, self._engine.space)
        shard.engine = self._engine
        self.sessions = Sessions(Leader(shard, holders.term, holders.nodes[1:]), self._answer)
        self.sessions.leader.is_paused = self._is_closed
        return self._needs_restore

    def _step_down(self, sessions: Sessions) -> None:
        """Another keeper leads now. The data stays as a copy, because the new leader may have started from the same
        state."""
        sessions.close()
        self.sessions = None
        shard = sessions.leader.shard
        shard.engine = Engine()
        move_keys(self._engine.space, shard.engine.space)
        self.copy.shard = None if self._needs_restore else shard
        self._needs_restore = False

    def load(self, saved: Iterable[bytes]) -> None:
        """Load the saved parts; none if nothing was saved."""
        if self._needs_restore and self.sessions is not None:
            for part in saved:
                load(self._engine.space, part)
            self._needs_restore = False
            self.sessions.leader.is_paused = self._is_closed

    def rebalance(self, layout: Layout, wanted: tuple[NodeId, ...], send: SendData) -> tuple[bool, bool]:
        """If this keeper leads, copy the keys to the keepers that should have them. Returns whether all of them do, and
        whether the layout should be changed accordingly. If another keeper will lead, the keys do not change from then
        on."""
        if self.sessions is None:
            return True, False
        if self._needs_restore or wanted == layout.shards[0].nodes:
            return not self._needs_restore, False
        leader, others = self.sessions.leader, [node for node in wanted if node != self._me]
        for node in others:
            if not leader.has_follower(node):
                self.send_full_copy(self.sessions, node, send)
        if leader.is_held_by(others):
            leader.is_paused = self._is_closed or wanted[0] != self._me
            return False, not leader.is_paused or leader.has_all(others)
        return False, False

    def send_full_copy(self, sessions: Sessions, node: NodeId, send: SendData) -> None:
        """Send all keys to a keeper."""
        sessions.end_turn()
        for message in as_messages(sessions.leader.shard):
            send(node, message)
        sessions.leader.add_learner(node)


class FollowerCopy:
    """The copy of the keys on this keeper while another one leads."""

    def __init__(self) -> None:
        self.shard: Shard | None = None
        self._incoming: ShardReceiver | None = None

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

    def receive(self, message: ShardData) -> Followed | None:
        """Process one part of the complete data. After the last part, this returns the message to the leader."""
        if message.part == 0:
            self.shard = None
            self._incoming = ShardReceiver(message.mark)
        if self._incoming is None:
            return None
        self.shard = self._incoming.receive(message)
        if self.shard is None:
            return None
        self._incoming = None
        return Followed((ShardMark(0, self.shard.mark),))
