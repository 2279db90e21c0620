"""Messages between the keepers of the keyspace: about the layout, about changes of keys, and about requests of clients.

A *keeper* is a process that stores keys (`meshflow/keyspace/cluster/`). The first holder is the leader: it executes the
requests, and the others follow. All keys together are one *shard* with the number 0. A layout that was stored before
version 0.1.0 may have 256 shards, each with its own leader.
"""

from typing import NamedTuple

from meshflow.ids import NodeId
from meshflow.protocol.structs import Struct


class Keeper(NamedTuple):
    """A member that stores Redis keys."""

    node: NodeId
    voter: str
    """Its voter. Each host has one, independent of the number of its keepers. Empty: it belongs to a guest, and only
    forwards requests."""
    address: str = ""
    """`host:port` where clients find it; empty if it has no port."""


class ShardHolders(NamedTuple):
    """The holders of a shard."""

    term: int
    """The number of the layout in which the current leader has become the leader."""
    nodes: tuple[NodeId, ...]
    """The leader, and the other keepers with a complete copy."""


class Layout(Struct):
    """The assignment of shards to nodes, until the next one. Each layout is decided once, by a majority of the voters
    of the previous one."""

    number: int = 0
    keepers: tuple[Keeper, ...] = ()
    """The keepers in the order in which they joined."""
    shards: tuple[ShardHolders, ...] = ()
    """One shard; or 256 shards from before version 0.1.0."""
    is_gathering: bool = False
    """Whether a keeper from before version 0.1.0 is moving all shards to one leader."""


class Ballot(NamedTuple):
    """An attempt to decide a layout. The higher one wins."""

    round: int = 0
    node: NodeId = NodeId("")


class AskVote(Struct, tag=120):
    """Asks a voter for permission to propose the successor of `base`. (Paxos, phase 1)"""

    base: Layout
    ballot: Ballot


class Vote(Struct, tag=121):
    """The voter permits the proposal, and reports the layout that it has accepted before. If `ballot` is higher than
    the requested one, it refuses."""

    voter: str
    number: int
    """The number of the layout in this vote."""
    ballot: Ballot
    accepted: Ballot = Ballot()
    layout: Layout | None = None


class AskAccept(Struct, tag=122):
    """Asks a voter to accept this layout. (Paxos, phase 2)"""

    ballot: Ballot
    layout: Layout


class Accepted(Struct, tag=123):
    """The voter has accepted the layout. If it no longer may, it answers with a `Vote` instead."""

    voter: str
    number: int
    ballot: Ballot


class VoterMemory(Struct, tag=140):
    """The data that a voter stores on its disk."""

    layout: Layout = Layout()
    """The newest layout that the voter knows to be decided. The other fields are about the next one."""
    promised: Ballot = Ballot()
    accepted: Ballot = Ballot()
    proposal: Layout | None = None


class AskLayout(Struct, tag=124):
    """Asks for the layout, if it is newer than this number."""

    number: int


class Decided(Struct, tag=125):
    """The layout that was decided."""

    layout: Layout


class AskToKeep(Struct, tag=126):
    """To all keepers: the sender wants to be part of the next layout; or it is about to leave, and wants to be left
    out."""

    keeper: Keeper
    is_leaving: bool = False


class Settled(Struct, tag=127):
    """The leader to the first keeper: all keepers in the layout have the leader's data. If another keeper will become
    the leader, the current one changes nothing until the next layout."""

    number: int
    """The number of the layout to which this belongs."""
    shards: tuple[int, ...]


class Change(NamedTuple):
    """A request that has changed keys, and all data that determines its effect."""

    now_ms: int
    seed: int
    database: int
    request: list[bytes]


class CachedReply(NamedTuple):
    """The answer that a client has received. If the client repeats the request because the leader has died, it gets the
    same answer. Number 0: the client is gone, forget it."""

    gateway: NodeId
    """The keeper that the client is connected to."""
    session: int
    number: int
    replies: tuple[bytes, ...]


class PendingDelivery(NamedTuple):
    """The values that were removed for a client that may not have received them, and how to restore them."""

    gateway: NodeId
    session: int
    requests: tuple[tuple[int, list[bytes]], ...]
    """The requests, each with the number of its database. Empty: the client has received everything."""
    has_arrived: bool = False
    """Whether the values have arrived at the client's host. In this case, they are restored if the client dies, but not
    if its gateway dies."""


class Entry(NamedTuple):
    """All changes of a shard in one turn of the leader. Followers apply them as a whole."""

    changes: tuple[Change, ...]
    given: tuple[CachedReply, ...] = ()
    handed: tuple[PendingDelivery, ...] = ()


class Mark(NamedTuple):
    """A state of a shard: the number of entries since the beginning of a term."""

    term: int = 0
    position: int = 0


class ShardEntries(NamedTuple):
    """Entries of a shard, for followers that are at `start` or beyond."""

    shard: int
    start: Mark
    entries: tuple[Entry, ...]
    before: Mark = Mark()
    """The position at which the term began, if it is new. It is the same state as position 0 of the term."""


class Follow(Struct, tag=129):
    """The news from the leader to a follower."""

    parts: tuple[ShardEntries, ...]


class ShardMark(NamedTuple):
    """The position of a follower in a shard."""

    shard: int
    mark: Mark


class Followed(Struct, tag=130):
    """The follower to the leader: its position in each shard."""

    marks: tuple[ShardMark, ...]
    missing: tuple[int, ...] = ()
    """The shards that the follower needs completely."""


class ShardData(Struct, tag=131):
    """A complete shard, in parts that follow each other."""

    shard: int
    mark: Mark
    part: int
    is_last: bool
    data: bytes
    """See `keyspace/dumps.py`."""
    given: tuple[CachedReply, ...] = ()
    handed: tuple[PendingDelivery, ...] = ()
    """Only in the last part."""


class ClientRequest(NamedTuple):
    """Requests of one client that are answered together."""

    session: int
    """The number of the client at its gateway."""
    number: int
    """It increases with each request. A repeated number is a repeated request."""
    shard: int
    """Always 0."""
    database: int
    protocol: int
    requests: tuple[list[bytes], ...]
    term: int = 0
    """If it is not 0, only the leader of this term knows whether the keys that the client watches were written."""
    user: str = ""
    """The user and its rights, in the language of ACL LIST; empty: all rights."""


class Ask(Struct, tag=132):
    """A gateway to a leader: perform these requests."""

    number: int
    """The number of the layout that the gateway knows."""
    asked: tuple[ClientRequest, ...]


class ClientReply(NamedTuple):
    """The answer to `ClientRequest` for a client."""

    session: int
    number: int
    replies: tuple[bytes, ...]


class Answers(Struct, tag=133):
    """The answers of a leader to a gateway."""

    answered: tuple[ClientReply, ...]


class DeliveryState(NamedTuple):
    """The state of an answered client, as its gateway knows it. If both fields are False, everything that was sent has
    arrived at the client's host."""

    session: int
    shard: int
    has_got_all: bool
    is_gone: bool
    """If the client is gone and has not received everything, the last values for it are restored."""


class Delivered(Struct, tag=135):
    """A gateway to a leader: the states of clients that were answered."""

    number: int
    """The number of the layout that the gateway knows."""
    endings: tuple[DeliveryState, ...]


class Published(Struct, tag=136):
    """Send these messages to the subscribers on your host."""

    messages: tuple[tuple[bytes, bytes, bool], ...]
    """The channel, the text, and whether the message is from SSUBSCRIBE."""


class Piece(Struct, tag=138):
    """A part of a message that exceeds the size limit."""

    number: int
    """The same for all pieces of one message."""
    index: int
    is_last: bool
    data: bytes


class AskToSave(Struct, tag=137):
    """To all keepers: save the keys that you lead in the store."""


KeyspaceMessage = (
    AskVote
    | Vote
    | AskAccept
    | Accepted
    | AskLayout
    | Decided
    | AskToKeep
    | Settled
    | Follow
    | Followed
    | ShardData
    | Ask
    | Answers
    | Delivered
    | Published
)
