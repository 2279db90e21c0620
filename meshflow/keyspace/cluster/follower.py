"""A follower: it executes the same requests as the leader."""

from meshflow.keyspace.cluster.shard import Incoming, Shard
from meshflow.protocol.keyspace_messages import Followed, ShardData, ShardEntries, ShardMark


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
