"""The members that do not answer a client, although the mesh takes them for alive: the link to them is cut.

The client does without such a node for a while. Its own link may be the slow one, so its patience doubles each time.
"""

from collections.abc import Sequence

from meshflow.ids import NodeId
from meshflow.protocol.member import Member

_FIRST_PATIENCE = 3
"""The number of questions in a row that a node may leave unanswered."""

_AVOIDED_S = 60.0


class SilentNodes:
    """Those of one client."""

    def __init__(self) -> None:
        self._patience = _FIRST_PATIENCE
        self._asked: dict[NodeId, int] = {}
        self._avoided_until: dict[NodeId, float] = {}

    def heard(self, node: NodeId) -> None:
        """A node has sent something."""
        self._asked.pop(node, None)
        self._avoided_until.pop(node, None)

    def asked(self, nodes: Sequence[NodeId], now: float) -> None:
        """These nodes, and no others, are asked for a sign of life."""
        self._asked = {node: self._asked.get(node, 0) + 1 for node in nodes}
        lost = [node for node, count in self._asked.items() if count == self._patience]
        self._avoided_until |= dict.fromkeys(lost, now + _AVOIDED_S)
        self._patience *= 2 if lost else 1

    def without(self, members: Sequence[Member], now: float) -> list[Member]:
        """The members that the client uses. It keeps those that it could not replace."""
        living = {each.id: None for each in members}  # A node that returns from the dead has a working link again.
        avoided = self._avoided_until.items()
        self._avoided_until = {node: until for node, until in avoided if until > now and node in living}
        others = [each for each in members if each.id not in self._avoided_until]
        served = {queue: None for each in others if not each.is_draining for queue in each.queues}
        return [each for each in members if each.id not in self._avoided_until or self._is_needed(each, served)]

    def _is_needed(self, member: Member, served: dict[str, None]) -> bool:
        return any(queue not in served for queue in member.queues if queue not in ("workflow", "dag"))
