"""How a node manages the runs that it owns."""

from meshflow.protocol.structs import Struct


class OwnerSettings(Struct):
    """How an owner manages its runs."""

    adopt_s: float = 0.3
    """After a take-over, seconds to wait for the lists of attempts from the members before jobs are sent again."""
    lost_s: float = 2.0
    """Seconds after which an attempt counts as lost on the way, if its node does not list it."""
    silent_s: float = 3.0
    """Seconds without any news about attempts after which their node is asked. Above the worker's `holding_s`."""
    absent_s: float = 30.0
    """Seconds for which work that no other node can do waits for a far node that was declared dead."""
    max_losses: int = 10
    """A task fails after this number of lost attempts, because it may be the reason why its nodes died."""
    max_called_tasks: int = 100_000
    """The number of tasks that the tasks of a dag run may call. It ends an endless loop."""
    max_call_depth: int = 200
    """How deeply calls may be nested."""
    keep_s: float = 60.0
    """Seconds that a dag run which does not complete waits at its end, until nodes have saved the large values in the
    store that a retry needs."""
    max_backlog: int = 20_000
    """The number of log entries waiting for the store above which no jobs are sent."""
    max_inputs_bytes: int = 24 * 1024 * 1024
    """The maximum size of the inputs that are sent with a job. Larger ones are sent through the store. Together with
    the code of the task and a batch of other jobs, they must stay below the transport's `max_message_bytes`."""
    max_provenance_tasks: int = 5_000
    """If a dag has more tasks, their timings are only in the log, because a MongoDB document is limited to 16 MB."""
    gather_s: float = 0.05
    """Seconds between two appends to the log of a dag run while nothing waits for them. A larger value leads to larger
    appends, which cost less for each of many short tasks. Nothing can be lost, because nodes keep their reports until
    they are logged."""
    progress_s: float = 0.5
    """Seconds between updates of the counts in the run record."""
    resend_s: float = 1.0
    """Seconds after which a signal that was not answered is sent again."""
