"""How a waiting caller gives up its process (`docs/internals/suspension.md`)."""

from enum import Enum

from meshflow.protocol.outcomes import Cause, Outcome
from meshflow.protocol.structs import Struct

AWAIT_SUSPENDABLE = "await_suspendable"
"""`AWAIT_CALLS` of a task with `suspend=True`. Only its own node sees this action."""

SUSPEND = "suspend"
"""The action of the signal whose `request` is a `Suspension`. Unless the owner refuses, the node kills the process."""

START_TIMEOUT = "start_timeout"
"""The action by which a caller with its own `timeout` asks its owner to count that time across restarts."""

EXCLUDE_WAITS = "exclude_waits"
"""The action by which a caller tells its node that its `timeout` is only a default, for which waits do not count."""

RECURSION_DEPTH = 10
"""A task with at least this many callers above it counts as deep in a recursion."""

SUSPENDED_OUTCOME = Outcome(Cause.SUSPENDED, "suspended while it waits for its calls")


class Trigger(Enum):
    """Why a node wants to suspend a caller."""

    LONG_WAIT = "long_wait"
    MEMORY = "memory"
    """Memory is short, or the node has too many waiting callers."""
    DRAIN = "drain"


class SuspendRequest(Struct, tag=230):
    """From a node to a caller that has waited for this time."""

    trigger: Trigger
    waited_s: float


class Suspension(Struct, tag=231):
    """When a suspended caller must run again."""

    trigger: Trigger
    seen_count: int
    """The number of ended calls that it knows."""
    keys: tuple[str, ...] = ()
    """It waits for the first of these calls. Empty: for any further end."""
    timeout_s: float | None = None
    """It waits no longer than this."""
    attempt: int = 0
    since: float = 0.0
    """The wall clock of the owner, which sets this field and `attempt`."""
