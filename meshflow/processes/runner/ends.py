"""The end of an attempt, in the forms in which a task process reports it to its node."""

from meshflow.attempts.attempt import AttemptEnd
from meshflow.processes.ipc.frames import TaskEnded
from meshflow.processes.ipc.pack_results import MAX_VALUE_BYTES
from meshflow.protocol.outcomes import PLAIN, Cause, Outcome
from meshflow.protocol.records import State
from meshflow.protocol.structs import Struct
from meshflow.system.memory_file import MemoryFile

_COMPLETED = State.COMPLETED  # Finding a member of an enumeration takes as long as a call.


class TimedEnd(Struct):
    """An attempt that has ended in this process. Times are wall clock."""

    ended: AttemptEnd
    started_at: float
    ended_at: float
    is_last: bool
    """Whether the process can take no further job."""
    has_signalled: bool = False
    """Whether the task has sent a request to its run."""


OUTDATED = TimedEnd(AttemptEnd(State.QUEUED, Outcome(Cause.DECLINED), b"", None), 0.0, 0.0, is_last=True)
"""The process remembers values from files that have changed, so a new one must run the job."""


def plain_value(ended: AttemptEnd) -> bytes | None:
    """The value of a completed task, if it is small and there is nothing else to report; otherwise None."""
    value = ended.value
    if type(value) is not bytes or len(value) > MAX_VALUE_BYTES:
        return None
    return value if ended == AttemptEnd(_COMPLETED, PLAIN, value, None, length=ended.length) else None


def end_frame(number: int, end: TimedEnd, *, continues: bool = False) -> tuple[TaskEnded, MemoryFile | None]:
    """The report to the node, and the file of a large value or of large rows. `continues`: a chain goes on."""
    ended = end.ended
    large: MemoryFile | None
    if isinstance(ended.value, MemoryFile):
        small = ended.earlier_results
        large = ended.value
    else:
        small = ended.value
        large = ended.rows_file
    frame = TaskEnded(
        number,
        ended.state,
        small,
        ended.limit,
        None if ended.outcome is PLAIN else ended.outcome,
        end.started_at,
        end.ended_at,
        end.is_last,
        rows=ended.rows,
        files=dict(ended.files or {}),
        usage=ended.usage,
        dependencies=ended.dependencies,
        labels=ended.labels,
        needs=ended.needs,
        kept=ended.kept,
        length=ended.length,
        error=ended.error,
        links=ended.links,
        temporary=ended.temporary,
        inputs=ended.inputs,
        continues=continues,
    )
    return frame, large
