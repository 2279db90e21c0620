"""Which connection to the ROUTER the messages of a peer come from, and which one to use for the answer.

A routing id is `sender.number.target`, see the docstring of the package. The sender can be trusted, because all peers
that get this far have the mesh key. With `VIA` at its end, the connection asks this node to pass its messages on to the
target.
"""

import re
from typing import TypeVar

from meshflow.ids import NodeId

K = TypeVar("K")
V = TypeVar("V")

VIA = b".via"

_NODE_ID = rb"[0-9a-f]{16}"
_FORM = re.compile(rb"(%b)\.[0-9]{1,20}\.(?:(%b)(%b)?)?" % (_NODE_ID, _NODE_ID, re.escape(VIA)))


def is_node_id(text: bytes) -> bool:
    """Whether the id from a peer is a valid node id."""
    return re.fullmatch(_NODE_ID, text) is not None


def routing_id(sender: NodeId, number: int, target: NodeId | None) -> bytes:
    """The routing id of connection `number` from `sender`. `target` None: the connection leads to any node that listens
    at the address."""
    return f"{sender}.{number}.{target or ''}".encode("ascii")


class Routes:
    """The latest connections to the ROUTER of the node `me`; at most `max_routes`."""

    def __init__(self, me: NodeId, max_routes: int) -> None:
        self._me = me
        self._max_routes = max_routes
        self._senders: dict[bytes, NodeId] = {}
        """The sender for each routing id, for connections to this node."""
        self._latest: dict[NodeId, bytes] = {}
        self._hops: dict[tuple[NodeId, NodeId], NodeId] = {}
        """For each sender and target whose latest message has come in an envelope, the node that has passed it on. A
        client may take another way to each target."""
        self._passing: dict[tuple[NodeId, NodeId], bytes] = {}
        """The routing id for each sender and target, for connections to other nodes."""

    def sender(self, routing_id: bytes) -> NodeId | None:
        """The sender of a message with this routing id. None if the message must be dropped, because the id is
        malformed, or the message is for a node that used this address before."""
        sender = self._senders.get(routing_id) or self._register(routing_id)
        if sender is not None:
            self._latest[sender] = routing_id
            if self._hops:
                self._hops.pop((sender, self._me), None)
        return sender

    def is_for_me(self, routing_id: bytes) -> bool:
        """Whether the id is valid, and names this node or none."""
        found = _FORM.fullmatch(routing_id)
        return found is not None and found[2] in (None, self._me.encode("ascii"))

    def _register(self, routing_id: bytes) -> NodeId | None:
        if not self.is_for_me(routing_id):
            return None
        if len(self._senders) >= self._max_routes:
            self._forget_oldest()
        sender = self._senders[routing_id] = NodeId(routing_id.partition(b".")[0].decode("ascii"))
        return sender

    def passing(self, routing_id: bytes) -> tuple[NodeId, NodeId] | None:
        """The sender and the target, if this connection asks for its messages to be passed on to another node."""
        found = _FORM.fullmatch(routing_id)
        if found is None or found[3] is None:
            return None
        ends = NodeId(found[1].decode("ascii")), NodeId(found[2].decode("ascii"))
        _note_latest(self._passing, ends, routing_id, self._max_routes)
        self._hops.pop(ends, None)
        return ends

    def passing_route(self, sender: NodeId, target: NodeId) -> bytes | None:
        """The routing id of the latest such connection; None if there is none."""
        return self._passing.get((sender, target))

    def note_hop(self, sender: NodeId, target: NodeId, hop: NodeId) -> None:
        """A message from `sender` to `target` has come through `hop`."""
        _note_latest(self._hops, (sender, target), hop, self._max_routes)

    def hop(self, sender: NodeId, target: NodeId) -> NodeId | None:
        """The node through which the latest such message has come; None: it has come directly, or there was none."""
        return self._hops.get((sender, target))

    def route(self, to: NodeId) -> bytes | None:
        """The routing id of the latest connection from `to`; None if there is none."""
        return self._latest.get(to)

    def remove(self, to: NodeId) -> None:
        """Remove the route to `to`, because it did not work or is no longer wanted. The next message from `to` creates
        a new one."""
        self._latest.pop(to, None)
        self._hops.pop((to, self._me), None)

    def _forget_oldest(self) -> None:
        oldest = next(iter(self._senders))
        sender = self._senders.pop(oldest)
        if self._latest.get(sender) == oldest:
            del self._latest[sender]


def _note_latest(table: dict[K, V], key: K, value: V, max_count: int) -> None:
    """Set an entry, and remove the one that was not set for the longest time if there are too many."""
    table.pop(key, None)
    table[key] = value
    if len(table) > max_count:
        del table[next(iter(table))]
