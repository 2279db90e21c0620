"""How far a run has come. Owners count with this for the records of runs, and clients for their views of the logs.

A task is *done* if it has completed, was skipped, or has stopped itself. One that has failed or never started is not.
A mapped task counts as one task until it has instances, and then as these. A called task is done after a failure too,
because its caller handles the failure.
"""

from collections.abc import Collection

from meshflow.protocol.outcomes import Cause
from meshflow.protocol.records import State, TaskEnded
from meshflow.protocol.structs import Struct

_PRECEDENCE = (
    *(State.FAILED, State.LOST, State.ABORTED, State.RUNNING, State.QUEUED, State.WAITING),
    *(State.CANCELLED, State.STOPPED, State.COMPLETED, State.SKIPPED),
)
_FOR_CALLERS = (Cause.UPSTREAM_FAILED, Cause.ABANDONED)


class Counts(Struct, frozen=False):
    """The number of tasks, and of those that are done."""

    total: int = 0
    done: int = 0

    def end(self, entry: TaskEnded, *, is_mapped: bool, is_called: bool = False) -> None:
        """A task has ended, and no further attempt follows."""
        if entry.rows:
            self.total += len(entry.rows) - 1
        elif entry.state is State.COMPLETED:
            self.done += not is_mapped or entry.rows is not None  # In a stopping run, a split makes no instances.
        elif (cause := entry.facts.cause if entry.facts else None) is not Cause.RUN_STOPPED:
            is_handed_over = is_called and is_done_call(entry.state, cause)
            has_stopped_itself = entry.state is State.STOPPED and entry.attempt > 0
            self.done += entry.state is State.SKIPPED or has_stopped_itself or is_handed_over

    def reopen(self, *, has_instances: bool) -> None:
        """A task that was done runs again, because its value was lost."""
        self.done -= not has_instances


def is_done_call(state: State, cause: Cause | None) -> bool:
    """Whether a called task that has not completed is done all the same."""
    return state is State.FAILED or cause in _FOR_CALLERS


def state_of(states: Collection[State], *, all_started: bool = False) -> State:
    """The one state of several tasks, such as the instances of a mapped task. `all_started`: the stopped ones have
    stopped themselves. They are done, so the completed ones decide."""
    state = next(state for state in _PRECEDENCE if state in states)
    return State.COMPLETED if state is State.STOPPED and all_started and State.COMPLETED in states else state
