"""The calls of a batch in the form in which a node gets them."""

from collections.abc import Callable, Sequence

from meshflow.core.caller.call_batches import Call
from meshflow.ids import NodeId
from meshflow.protocol.records import Value
from meshflow.protocol.structs import Struct


class SerializedBatch(Struct):
    """The fields of a `BatchJob` that come from its calls."""

    arguments: tuple[bytes, ...]
    code_data: bytes = b""
    blobs: tuple[Value, ...] = ()


Serializer = Callable[[Sequence[Call], NodeId], SerializedBatch]
"""Serializes calls for a node. Raises OSError."""


def serialize_whole(calls: Sequence[Call], node: NodeId) -> SerializedBatch:
    """Calls that refer to no blob."""
    return SerializedBatch(
        tuple([call.data if isinstance(call.data, bytes) else call.data.flatten() for call in calls])
    )
