"""The results of calls."""

from meshflow.core.caller.call_batches import Call
from meshflow.core.caller.caller_settings import MARGIN_BYTES
from meshflow.ids import NO_NODE, NodeId
from meshflow.protocol.outcomes import Outcome
from meshflow.protocol.records import Value
from meshflow.protocol.structs import Struct


class CallResults(Struct):
    """The results of some calls, in the order of their arguments."""

    calls: tuple[Call, ...]
    value: bytes = b""
    """The results from the task process of another host. They may be only those of the first calls: see
    `Caller.cut_short`."""
    results: tuple[object, ...] = ()
    """The results from a lease, which are here instead of in `value`."""
    reason: str = ""
    """The reason why there are no results."""
    held: "HeldValue | None" = None
    """The result after those in `value`."""
    node: NodeId = NO_NODE
    """The node that has made the calls, if it is known."""
    outcome: Outcome | None = None
    """With `reason`: how the attempt on that node has ended. None: the call must not be made again."""
    needs_project: bool = False
    """With `reason`: the calls use the program's folder, which no node sees."""

    @property
    def may_go_on(self) -> bool:
        """Whether calls may wait again, because the batch was cut short, or they have retries."""
        return len(self.calls) > 1 or any(call.function.repeats for call in self.calls)


class HeldValue(Struct):
    """A large result that stays on its node."""

    value: Value
    code: bytes
    """That of its call, with which it can be made again."""
    work_s: float


def too_large_error(call: Call, size_bytes: int, room_bytes: int) -> CallResults:
    """The error for a call of this size that would have to fit into a message."""
    return CallResults(
        (call,),
        reason=f"it takes {size_bytes} bytes, and a message may have {room_bytes} (limits.max_message_bytes is "
        f"{MARGIN_BYTES} more); raise the limit on all nodes and here",
    )
