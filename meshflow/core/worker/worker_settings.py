"""How a node accepts and runs jobs."""

from meshflow.core.worker.bookings import Capacity
from meshflow.protocol.structs import Struct


class WorkerSettings(Struct):
    """How a node takes and runs work."""

    slots: int = 2
    """The maximum number of task processes at the same time. Default in the configuration: the number of cores."""
    horizon_s: float = 0.020
    """Work that is held beyond the running slots, in seconds of measured task duration. A larger value hides the
    latency of distant owners; a smaller one spreads work better."""
    max_prefetch: int = 1024
    """The maximum number of jobs that are held beyond the slots."""
    ahead_s: float = 0.010
    """The part of it that is sent to task processes while they run another task. More reduces wake-ups of node and
    process; with less, a job waits for a shorter time behind a task that takes longer than expected."""
    stale_s: float = 0.040
    """Waiting jobs are returned if no task has ended for this time. Must be above `horizon_s`."""
    linger_s: float = 0.005
    """Unused credit stays with an owner for at least this time before another one gets it. This is about two round
    trips, in which a job may be on its way."""
    gather_s: float = 0.02
    """Seconds between messages about reports and credit while enough jobs wait here to keep the slots busy. A larger
    value leads to larger messages, which cost less for each of many short tasks; with a smaller one, others receive
    their results sooner."""
    holding_s: float = 1.0
    """Seconds between Holding messages."""
    locate_s: float = 3.0
    """Seconds without an acknowledgement after which the store is asked who owns the run."""
    check_s: float = 60.0
    """Seconds after which the store is asked whether a run has ended, if this node still has large values of it."""
    kill_grace_s: float = 3.0
    """Seconds between SIGTERM and SIGKILL for a cancelled attempt."""
    max_code_bytes: int = 64 * 1024 * 1024
    """The maximum size of pickled code that is kept for reuse."""
    max_backlog_bytes: int = 64 * 1024 * 1024
    """The maximum size of results and output that wait in memory for an owner's log, or for the store. Further ones
    wait on the disk of the node."""
    capacity: Capacity = Capacity()
    """What it has at its start, besides the slots."""
    suspend_s: float = 3.0
    """A caller with `suspend=True` is suspended after it has waited for this time."""
    max_waiting_callers: int = 1000
    """The number of waiting callers that keep their processes."""
    few_waiting_callers: int = 24
    """The same for callers with `suspend=True`, and for those deep in a recursion."""
