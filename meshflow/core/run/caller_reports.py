"""What the report of a caller means, given its calls."""

from meshflow.core.run.dagrun import DagRun
from meshflow.protocol.messages import Finished
from meshflow.protocol.outcome_adapter import read_outcome, with_outcome
from meshflow.protocol.outcomes import Cause
from meshflow.protocol.records import State, Stop, Value
from meshflow.protocol.structs import replace

_CANCELLATIONS = (Cause.ABANDONED, Cause.KILLED)


def is_cleanup_cut_short(report: Finished, fold: DagRun) -> bool:
    """Whether the process of an ending caller has died in its clean-up. Otherwise it would have waited for it."""
    caller = fold.calls.callers[report.attempt.task]
    return caller.ending is not None and any(call.outlasts_ending for call in caller.open.values())


def caller_report(report: Finished, fold: DagRun) -> Finished:
    """An ending caller has the outcome that the log says. Some failures of callers allow no retry."""
    task = report.attempt.task
    caller = fold.calls.callers[task]
    outcome = read_outcome(report)
    if caller.ending is not None and report.state is not State.QUEUED:
        state = State.CANCELLED if caller.ending.cause in _CANCELLATIONS else State.FAILED
        report = replace(report, state=state, value=Value(), error=b"")
        details = outcome.text if outcome.cause is Cause.RAISED else outcome.details
        outcome = replace(caller.ending, details=caller.ending.details or details, notes=outcome.notes)
    elif report.state is not State.FAILED:
        return report
    has_undone = fold.calls.has_undone(task, outcome)
    if fold.stop is not Stop.NONE and not fold.is_cleanup(task):
        outcome = outcome.as_permanent()
    elif has_undone and not caller.is_repeatable and fold.tasks.shapes[task].retries:
        remark = "not retried: after its clean-up all its calls would run again, but one of them has at_most_once"
        outcome = outcome.as_permanent().with_remark(remark)
    elif has_undone and fold.history.failures[task] < fold.tasks.shapes[task].retries:
        outcome = outcome.with_remark("it or a task below it has cleaned up, so a retry repeats all its calls")
    return with_outcome(report, outcome)
