"""The long calls that were lost with nodes that may come back. The rules are those of `core/owner/absent_nodes.py`."""

from typing import NamedTuple

from meshflow.core.caller.call_batches import Call
from meshflow.ids import NodeId
from meshflow.protocol.attempts import Attempt


class LostCall(NamedTuple):
    """A call that was alone in its batch."""

    attempt: Attempt
    call: Call
    sent_at: float
    try_count: int
    """Its losses and failures, including this loss."""

    @property
    def is_latest(self) -> bool:
        """False: the call was cancelled, or a later attempt has come to nothing too."""
        return not self.call.is_cancelled and _try_count(self.call) == self.try_count


class AbsentCalls:
    """Those of one client."""

    def __init__(self) -> None:
        self._lost: dict[NodeId, list[LostCall]] = {}

    def __bool__(self) -> bool:
        return bool(self._lost)

    def __contains__(self, node: NodeId) -> bool:
        return node in self._lost

    def add(self, node: NodeId, attempt: Attempt, calls: tuple[Call, ...], sent_at: float) -> None:
        """A batch was lost with this node, and its calls wait again."""
        if len(calls) == 1 and not (calls[0].function.at_most_once or calls[0].function.needs.named):
            self._lost.setdefault(node, []).append(LostCall(attempt, calls[0], sent_at, _try_count(calls[0])))

    def take_waiting(self, node: NodeId) -> list[LostCall]:
        """The node is a member. Returns those of its calls that no other node has got."""
        lost = self.take(node)
        if sent := [each for each in lost if each.call.batch]:
            self._lost[node] = sent
        return [each for each in lost if not each.call.batch]

    def take(self, node: NodeId) -> list[LostCall]:
        """The node is back. Returns the calls that might go on there."""
        return [each for each in self._lost.pop(node, ()) if each.is_latest]

    def clear(self) -> None:
        """No call is open any more."""
        self._lost.clear()


def _try_count(call: Call) -> int:
    return call.loss_count + call.failure_count + len(call.history)
