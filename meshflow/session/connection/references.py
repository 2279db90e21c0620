"""Large results of calls that stay on their nodes: where they are, who needs them, and how to make them again.

A `HeldResult` is the right to a value. Its future has it until the program has the value, and so does each open call
that takes it. When the last of them is gone, the nodes drop the value. Its `Reference` lives on in those of later
results, because making one of these again may need it.

Source: lineage, as in Spark's RDDs (Zaharia and others, NSDI 2012).
"""

import threading
from collections.abc import Callable
from typing import TYPE_CHECKING, Any
from weakref import ref

from meshflow.core.caller.call_batches import Call
from meshflow.ids import NO_NODE, NodeId, short_digest
from meshflow.protocol.records import Value
from meshflow.protocol.structs import Struct, field, replace

if TYPE_CHECKING:
    from meshflow.session.connection.held_results import HeldResults


class Reference(Struct, frozen=False, eq=False):
    """A result, and the call that has made it."""

    value: Value
    call: Call
    """A copy, without the future and the inputs."""
    code: bytes
    inputs: tuple["Reference", ...]
    recipe_bytes: int
    """The memory that the program needs for the longest row of calls that leads to it."""
    nodes: set[NodeId] = field(default_factory=set)
    """The holder, and the nodes that may have copies."""
    right: "ref[HeldResult] | None" = None
    is_lost: bool = False
    """Whether no node has it: it was lost, or dropped."""
    loss_count: int = 0
    is_taken: bool = False
    """Whether another call has taken it."""
    is_rescued: bool = False
    """Whether the client fetches it, or has done so, because its node leaves."""
    waiting: list[Callable[[BaseException | None], None]] | None = None
    """Who waits while it is made again; None: it is not."""

    def sent_to(self, node: NodeId) -> Value:
        """The value for a job of this node."""
        self.nodes.add(node)
        return self.value


class HeldResult:
    """A result that stays on the mesh as long as this object exists. Any thread may use it."""

    def __init__(self, owner: "HeldResults", reference: Reference) -> None:
        self.owner = owner
        self.reference = reference
        self.future: Callable[[], Any] = lambda: None
        """Its future, as long as the program has it."""
        self.outcome: tuple[bool, Any] | None = None
        """Whether the program could get the value, and the value or the error; None: it is not here."""
        self.arrived = threading.Event()
        self.is_asked = False
        self.callbacks: list[Callable[[], object]] = []


def place(call: Call) -> None:
    """Give a call with inputs its home: the node that has most of their bytes."""
    sizes: dict[NodeId, int] = {}
    for reference in [each.reference for each in call.inputs]:
        for node in dict.fromkeys((reference.value.holder, *sorted(reference.nodes))):
            sizes[node] = sizes.get(node, 0) + reference.value.size_bytes
    home = max(sizes, key=sizes.__getitem__, default=NO_NODE)
    inputs = short_digest("".join([each.reference.value.blob for each in call.inputs]).encode()) if sizes else ""
    call.function = replace(call.function, inputs=inputs, home=home, home_bytes=sizes.get(home, 0), depth=0)
