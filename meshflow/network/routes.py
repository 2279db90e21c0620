"""Which connection to the ROUTER the messages of a peer come from, and which one to use for the answer.

A routing id is `sender.number.target`, see the docstring of the package. The sender can be trusted, because all peers
that get this far have the mesh key.
"""

import re

from meshflow.ids import NodeId

_NODE_ID = rb"[0-9a-f]{16}"
_FORM = re.compile(rb"(%b)\.[0-9]{1,20}\.(%b)?" % (_NODE_ID, _NODE_ID))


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

    def sender(self, routing_id: bytes) -> NodeId | None:
        """The sender of a message with this routing id. None if the message must be dropped, because the id is
        malformed, or the message is for a node that used this address before."""
        sender = self._senders.get(routing_id) or self._register(routing_id)
        if sender is not None:
            self._latest[sender] = routing_id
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

    def route(self, to: NodeId) -> bytes | None:
        """The routing id of the latest connection from `to`; None if there is none."""
        return self._latest.get(to)

    def remove(self, to: NodeId) -> None:
        """Remove the route to `to`, because it did not work or is no longer wanted. The next message from `to` creates
        a new one."""
        self._latest.pop(to, None)

    def _forget_oldest(self) -> None:
        oldest = next(iter(self._senders))
        sender = self._senders.pop(oldest)
        if self._latest.get(sender) == oldest:
            del self._latest[sender]
