"""Messages that pass gateways: their envelope, and the next node on their way.

A member that others cannot connect to keeps one connection to another member, its *gateway* (`Member.via`). That one
may have a gateway too. So these members form trees, whose roots reach each other directly. A gateway passes envelopes
on without decoding their content.

Invariants:
1. The way to a member depends only on the records of members, so its messages keep their order.
2. An envelope passes at most `MAX_HOPS` nodes, even while outdated records form a circle.
"""

import struct
from collections.abc import Sequence
from typing import NamedTuple

from meshflow.ids import NodeId
from meshflow.network.connections import Target
from meshflow.network.routes import is_node_id

_MARK = b"\0pass"
"""No message begins like this, because there is no protocol version 0."""
_HEAD = struct.Struct(f"!{len(_MARK)}s16s16sB")


class Envelope(NamedTuple):
    """An encoded message on its way from `origin` to `target`."""

    origin: NodeId
    target: NodeId
    data: bytes
    hop_count: int = 0

    def pack(self) -> bytes:
        """The frame that carries it."""
        return _HEAD.pack(_MARK, self.origin.encode(), self.target.encode(), self.hop_count) + self.data


def is_envelope(frame: bytes) -> bool:
    """Whether a frame is meant as an envelope, and not as a message."""
    return frame.startswith(_MARK)


def unpack(frame: bytes) -> Envelope | None:
    """The envelope in such a frame; None: it is damaged."""
    if len(frame) < _HEAD.size:
        return None
    _, origin, target, hop_count = _HEAD.unpack_from(frame)
    if not (is_node_id(origin) and is_node_id(target)):
        return None
    return Envelope(NodeId(origin.decode()), NodeId(target.decode()), frame[_HEAD.size :], hop_count)


class Tree:
    """The place of the node `me` among gateways."""

    def __init__(self, me: NodeId) -> None:
        self.uplink: Target | None = None
        """The connection to its own gateway; None: it has none."""
        self._me = me
        self._children: dict[NodeId, NodeId] = {}
        """For each member behind this node, the first node on the way there."""

    def place(self, member: NodeId, gateways: Sequence[NodeId]) -> None:
        """A member has these gateways, the nearest first."""
        if self._me in gateways:
            way = (member, *gateways)
            self._children[member] = way[gateways.index(self._me)]
        else:
            self.remove(member)

    def remove(self, member: NodeId) -> None:
        """A member is gone."""
        self._children.pop(member, None)

    def is_behind(self, member: NodeId) -> bool:
        """Whether this node is a gateway of the member, and so cannot connect to it."""
        return member in self._children

    def next_hop(self, member: NodeId) -> NodeId:
        """The node that gets the messages for a member."""
        if member in self._children:
            return self._children[member]
        if self.uplink is not None and self.uplink.peer is not None:
            return self.uplink.peer
        return member
