"""Reads what nodes and clients of version 0.3.0 report: they write the constraint on lifetimes into queue names."""

from collections import Counter

from meshflow.protocol.client_messages import NodeStatus
from meshflow.protocol.structs import replace

_SUFFIX = " (on nodes without a lifetime)"


def with_plain_queues(status: NodeStatus) -> NodeStatus:
    """The status with that constraint in fields of its own."""
    calls = tuple(
        replace(each, queue=each.queue.removesuffix(_SUFFIX), needs_permanent_node=True)
        if each.queue.endswith(_SUFFIX)
        else each
        for each in status.calls
    )
    if status.waits is not None:
        return replace(status, calls=calls)
    plain = Counter({queue: count for queue, count in status.waiting.items() if not queue.endswith(_SUFFIX)})
    permanent = {queue.removesuffix(_SUFFIX): count for queue, count in status.waiting.items() if queue not in plain}
    return replace(status, calls=calls, waiting=dict(plain + Counter(permanent)), waiting_for_permanent=permanent)
