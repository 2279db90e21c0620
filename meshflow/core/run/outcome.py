"""The final state of a run: if there are several reasons to end early, the most serious one counts.

For example, if a task fails while its run is being stopped, the run has failed. So a stop never hides an error.
"""

from meshflow.core.run.notes import merged
from meshflow.protocol.outcome_adapter import with_outcome
from meshflow.protocol.outcomes import PLAIN, Cause, Note, Outcome
from meshflow.protocol.records import RunEnded, State
from meshflow.protocol.structs import replace

_SEVERITY = {State.COMPLETED: 0, State.STOPPED: 1, State.CANCELLED: 2, State.ABORTED: 3, State.FAILED: 4}


def is_outcome(state: State) -> bool:
    """Whether a run, or a task that ran, can end in `state`."""
    return state in _SEVERITY


def is_more_severe(state: State, known: State) -> bool:
    """Whether `state` replaces `known` as the outcome. If both are equally serious, the first one stays."""
    return _SEVERITY[state] > _SEVERITY[known]


def caused_by_task(name: str, label: str, state: State, outcome: Outcome) -> Outcome:
    """The outcome of a run that a task ends by failing or aborting with this outcome."""
    cause = Cause.TASK_ABORTED if state is State.ABORTED else Cause.TASK_FAILED
    summary = f"task {name!r} {state.value}: {outcome.summary}"
    return Outcome(cause, summary, outcome.details, task=name).with_remark(label)


def not_started(run: Outcome) -> Outcome:
    """The outcome of a task that does not start, because its run ends. The task does not repeat the traceback."""
    cause = Cause.RUN_ABORTED if run.cause is Cause.TASK_ABORTED else Cause.RUN_STOPPED
    return Outcome(cause, f"not started: {run.summary}", task=run.task)


def run_ended(state: State, outcome: Outcome, notes: tuple[Note, ...]) -> RunEnded:
    """The last entry of a run that has collected these notes."""
    if outcome is PLAIN and not notes:
        return RunEnded(state)
    return with_outcome(RunEnded(state), replace(outcome, notes=merged(notes, outcome.notes)))
