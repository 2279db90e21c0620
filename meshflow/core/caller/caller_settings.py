"""How a client manages its calls."""

from meshflow.protocol.structs import Struct

MARGIN_BYTES = 1024 * 1024
"""The space in a message for everything except one call or one result: the rest of a batch, names and numbers."""


class CallerSettings(Struct):
    """How a client manages its calls."""

    lost_s: float = 2.0
    """A batch was lost on the way if its node does not list it this number of seconds after it was sent."""
    silent_s: float = 3.0
    """Seconds without any news about batches after which their node is asked. Above the worker's `holding_s`."""
    max_losses: int = 3
    """A call fails after this number of its nodes have died, because it may be the cause."""
    max_guest_losses: int = 10
    """The same if the last node was a guest, because batch jobs often end for other reasons."""
    max_batches: int = 1024
    """The maximum number of batches of a function that wait for credit at the same time."""
    max_out: int | None = None
    """The maximum number of batches on nodes at the same time, and so of running calls. None: as many as the mesh
    accepts."""
    max_message_bytes: int = 64 * 1024 * 1024
    """The limit of the transport."""
    report_s: float | None = None
    """Seconds between two reports of the open calls to a node, which shows them to people. None: there are none."""
    account: str = ""
    """The user whose share of the slots the calls take; empty: unknown."""
