"""All keys, the requests of clients about them, and their position in the log. Two copies with the same position are
equal."""

from collections.abc import Iterable

from meshflow.ids import NodeId
from meshflow.keyspace.database import Keyspace
from meshflow.keyspace.dumps import dump, load
from meshflow.keyspace.engine import Engine
from meshflow.protocol.keyspace_messages import CachedReply, Entry, Mark, PendingDelivery, ShardData

Session = tuple[NodeId, int]
"""A client: the keeper that it is connected to, and its number there."""


class Shard:
    """The data of the leader and of each follower."""

    def __init__(self, engine: Engine, mark: Mark | None = None) -> None:
        self.engine = engine
        self.mark = mark or Mark()
        self.replies: dict[Session, CachedReply] = {}
        """The last answer to each client that belongs to a change."""
        self.deliveries: dict[Session, PendingDelivery] = {}
        """The values that were removed for clients, and that they may not have received."""

    def follow(self, entry: Entry) -> None:
        """Apply the changes of the leader."""
        for change in entry.changes:
            self.engine.replay(change)
        self.note(entry)

    def note(self, entry: Entry) -> None:
        """Store the information about clients from an entry, and advance the position."""
        for reply in entry.given:
            if reply.number:
                self.replies[reply.gateway, reply.session] = reply
            else:
                self.replies.pop((reply.gateway, reply.session), None)
        for delivery in entry.handed:
            self.track_delivery(delivery)
        self.mark = Mark(self.mark.term, self.mark.position + 1)

    def track_delivery(self, delivery: PendingDelivery) -> None:
        """Note the values that a client was given, or that it has received them."""
        if delivery.requests:
            self.deliveries[delivery.gateway, delivery.session] = delivery
        else:
            self.deliveries.pop((delivery.gateway, delivery.session), None)


def move_keys(source: Keyspace, target: Keyspace) -> None:
    """Move all keys and functions to a keyspace without any. Clients that wait for a key are not informed."""
    target.libraries, source.libraries = source.libraries, {}
    for old, new in zip(source.databases, target.databases, strict=True):
        new.values, new.expires_at_ms = old.values, old.expires_at_ms
        old.values, old.expires_at_ms = {}, {}


def as_messages(shard: Shard) -> Iterable[ShardData]:
    """The complete data, for a keeper that has none."""
    parts = list(dump(shard.engine.space))
    replies, deliveries = tuple(shard.replies.values()), tuple(shard.deliveries.values())
    for index, part in enumerate(parts):
        is_last = index == len(parts) - 1
        yield ShardData(0, shard.mark, index, is_last, part, *((replies, deliveries) if is_last else ()))


class ShardReceiver:
    """The complete data, while it arrives in parts."""

    def __init__(self, mark: Mark) -> None:
        self._shard = Shard(Engine(), mark)
        self._part_count = 0

    def receive(self, message: ShardData) -> Shard | None:
        """Add a part. Returns the shard once it is complete; None before, and if a part is missing."""
        if message.mark != self._shard.mark or message.part != self._part_count:
            return None
        self._part_count += 1
        load(self._shard.engine.space, message.data)
        if not message.is_last:
            return None
        self._shard.replies = {(reply.gateway, reply.session): reply for reply in message.given}
        self._shard.deliveries = {(delivery.gateway, delivery.session): delivery for delivery in message.handed}
        return self._shard
