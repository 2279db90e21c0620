"""The results of calls."""

from meshflow.core.caller.call_batches import Call
from meshflow.core.caller.caller_settings import MARGIN_BYTES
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


class LargeResult(Struct):
    """The results of some calls, of which the last one is too large for a message, and must be fetched."""

    calls: tuple[Call, ...]
    value: Value
    """Its blob is the last result, and the earlier ones are inline."""


def too_large_error(call: Call, code: bytes, room_bytes: int) -> CallResults:
    """The error for a call that is too large for a message; `room_bytes` is the limit for its arguments."""
    return CallResults(
        (call,),
        reason=f"its arguments take {len(call.data)} bytes and its code {len(code)}; together they may take "
        f"{room_bytes + len(code)} (limits.max_message_bytes is {MARGIN_BYTES} more); hand over the path of a file, or "
        "raise the limit on all nodes and here",
    )


def no_local_node_error(call: Call) -> CallResults:
    """The error for a call that only nodes of this host could run, if none of them is left."""
    return CallResults(
        (call,),
        reason=f"its arguments take {len(call.data)} bytes, too much for a message to another host "
        "(limits.max_message_bytes), and no node of this host is left that could make it",
    )
