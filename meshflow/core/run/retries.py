"""The consequences of an attempt's end for its task: whether the task is tried again, and when."""

from collections.abc import Sequence

from meshflow.core.caller.call_batches import Repeats
from meshflow.core.run.dagrun import DagRun
from meshflow.core.run.lineage import tasks_to_recompute
from meshflow.core.run.needs import MAX_RAISES, memory_advice, memory_option, with_more_memory
from meshflow.core.run.outcome import is_outcome
from meshflow.core.run.readers import remover_links
from meshflow.labels import labels_after
from meshflow.protocol.attempts import Attempt
from meshflow.protocol.graph import TaskSpec
from meshflow.protocol.job_adapter import write_needs
from meshflow.protocol.messages import Finished
from meshflow.protocol.needs import Needs
from meshflow.protocol.outcome_adapter import read_outcome, with_outcome
from meshflow.protocol.outcomes import Cause, Outcome
from meshflow.protocol.records import State, Stop, TaskEnded
from meshflow.protocol.resources import DURATION, Amounts, amount_text
from meshflow.protocol.row_inputs import inputs_after
from meshflow.protocol.structs import replace
from meshflow.protocol.suspension import SUSPENDED_OUTCOME

_DECLINED, _RETURNED = Outcome(Cause.DECLINED), Outcome(Cause.RETURNED)


def is_declined(report: Finished) -> bool:
    """Whether it is of a probe that has found no result, or of a split that needs all rows."""
    return report.state is State.QUEUED and read_outcome(report).cause is Cause.DECLINED


def finished_entry(report: Finished, fold: DagRun, node: str) -> TaskEnded:
    """The log entry for an attempt that ended on the node of that name."""
    task, attempt = report.attempt.task, report.attempt.attempt
    if is_declined(report):
        return with_outcome(TaskEnded(task, attempt, State.QUEUED, retry=True, links=report.links), _DECLINED)
    if report.state is State.SKIPPED and fold.spec.is_partial:
        return with_outcome(TaskEnded(task, 0, State.STOPPED), fold.left_out_outcome(task))
    state, retry, rows = report.state if is_outcome(report.state) else State.FAILED, False, None
    if state in (State.FAILED, State.STOPPED) and fold.stop is Stop.CANCEL and not fold.is_cleanup(task):
        state = State.CANCELLED
    elif state is State.FAILED and not fold.is_halted(task):
        retry = fold.history.failures[task] < fold.tasks.shapes[task].retries and not read_outcome(report).is_permanent
    elif state is State.COMPLETED and fold.tasks.shapes[task].splits is not None:
        rows = report.rows if fold.stop is Stop.NONE or fold.calls.survives_cancel(task) else None
    fields = (report.value, report.limit, report.reason, report.started_at, report.ended_at)
    follows = report.follows and rows is not None
    end = TaskEnded(
        task,
        attempt,
        state,
        *fields,
        node,
        retry,
        rows,
        report.usage,
        follows,
        None,
        report.dependencies,
        facts=report.facts,
    )
    if report.temporary is not None and state is State.COMPLETED:
        return replace(end, temporary=report.temporary)
    if rows is None:
        return replace(end, error=report.error) if report.error and not retry else end
    if not fold.is_split(task):
        links = remover_links(fold, task) if fold.tasks.shapes[task].is_remover else report.links
        end = replace(end, needs=report.needs, links=links, follows=follows and links is None)
        return _with_inputs(end, report, fold, len(rows))
    if len(rows) != (count := len(fold.instances(task))):
        what = "made again" if fold.temporaries.remade else "lost with their node"
        reason = f"its lists were {what}; they had {count} elements, and have {len(rows)} now"
        return with_outcome(replace(end, state=State.FAILED, rows=None), Outcome(Cause.VALUE_UNAVAILABLE, reason))
    return replace(end, rows=None, new_rows=rows)


def out_of_memory_entry(end: TaskEnded, fold: DagRun, nodes: Sequence[Amounts]) -> TaskEnded:
    """The entry for an attempt that has run out of memory. `nodes` is what the nodes of its queue have."""
    if end.state is not State.FAILED or fold.stop is not Stop.NONE:
        return end
    spec, peak_bytes = fold.tasks.shapes[end.task], end.usage.peak_bytes if end.usage else 0
    needs = fold.needs.of(end.task, spec)
    more = with_more_memory(needs, peak_bytes, nodes)
    outcome = replace(read_outcome(end), cause=Cause.OUT_OF_MEMORY)
    if more and not spec.at_most_once and fold.needs.raises[end.task] < MAX_RAISES:
        summary = f"{outcome.summary}; it gets {memory_option(more.memory_bytes)} now"
        return with_outcome(replace(end, retry=True, needs=write_needs(more)), outcome.with_summary(summary))
    return with_outcome(end, outcome.with_summary(f"{outcome.summary}; {memory_advice(more)}"))


def _with_inputs(end: TaskEnded, report: Finished, fold: DagRun, count: int) -> TaskEnded:
    """With the labels and inputs of `count` rows. A map that follows a map goes on naming the same samples."""
    lines = report.labels.split("\n") if report.labels and report.labels.count("\n") + 1 == count else []
    labels, earlier = fold.earlier_rows(end.task)
    if report.links is not None or not labels or labels.count("\n") + 1 != count:
        return replace(end, labels="\n".join(lines), inputs=report.inputs)
    inputs = earlier and inputs_after(earlier, report.inputs or {}, fold.tasks.names[end.task])
    return replace(end, labels="\n".join(labels_after(labels.split("\n"), lines)), inputs=inputs)


def lost_entry(
    attempt: Attempt,
    why: str,
    fold: DagRun,
    node: str,
    max_losses: int,
    needs: Needs | None = None,
    *,
    is_excused: bool = False,
) -> TaskEnded:
    """The log entry for an attempt that was lost on the node of that name. With the `needs` of the next one, it was
    cut, and does not count."""
    spec, reason = fold.tasks[attempt.task], f"attempt {attempt.attempt} on node {node} was lost: {why}"
    end, cause = TaskEnded(attempt.task, attempt.attempt, State.LOST, node=node, retry=True), Cause.NODE_LOST
    if spec.at_most_once:
        end, reason = replace(end, state=State.FAILED, retry=False), f"{reason}; it may run at most once"
    elif needs:
        reason = f"{reason}; the next one gets {amount_text(DURATION, needs.duration_s)}"
        end = replace(end, needs=write_needs(needs))
        cause = Cause.PREEMPTED
    elif is_excused:
        end = replace(end, is_excused=True)
    elif fold.history.losses[attempt.task] + 1 >= max_losses:
        end, reason = replace(end, state=State.FAILED, retry=False), f"{reason}; this has happened {max_losses} times"
    return with_outcome(end, Outcome(cause, reason))


def interrupted_entry(attempt: Attempt, fold: DagRun, node: str) -> TaskEnded:
    """The log entry for an attempt at a task with `resumes` that the guest of that name has ended."""
    task, allowed = attempt.task, fold.tasks.shapes[attempt.task].resumes
    reason, count = (
        f"attempt {attempt.attempt} was interrupted, because node {node} ends",
        fold.history.resumes[task] + 1,
    )
    if count > allowed:
        reason = f"{reason}; it has used up resumes={allowed}; if its checkpoints advance, retry the run"
        return with_outcome(
            TaskEnded(task, attempt.attempt, State.FAILED, node=node), Outcome(Cause.INTERRUPTED, reason)
        )
    reason = f"{reason}; it goes on in another one (resume {count} of {allowed})"
    end = TaskEnded(task, attempt.attempt, State.LOST, node=node, retry=True)
    return with_outcome(end, Outcome(Cause.INTERRUPTED, reason))


def suspended_entry(report: Finished, node: str) -> TaskEnded:
    """The log entry for a caller that was suspended on the node of that name."""
    end = TaskEnded(report.attempt.task, report.attempt.attempt, State.QUEUED, node=node, retry=True)
    return with_outcome(replace(end, started_at=report.started_at, ended_at=report.ended_at), SUSPENDED_OUTCOME)


def returned_entry(
    attempt: Attempt, lacks: Sequence[str], fold: DagRun, max_losses: int
) -> tuple[TaskEnded, tuple[int, ...]]:
    """The log entry for an attempt that was returned before it started. If it `lacks` blobs, the second result contains
    the tasks that must run again to create them."""
    task, number = attempt.task, attempt.attempt
    if fold.is_halted(task) or not lacks:
        state = State.CANCELLED if fold.stop is Stop.CANCEL else State.QUEUED
        return with_outcome(TaskEnded(task, number, state, retry=True), _RETURNED), ()
    rerun = tasks_to_recompute(fold, task, lacks) if fold.stop is Stop.NONE else ()
    exhausted = [fold.tasks[each].name for each in rerun if fold.history.losses[each] + 1 >= max_losses]
    if exhausted:
        reason = f"the result of task {exhausted[0]!r} was lost with its node; this has happened {max_losses} times"
        return with_outcome(TaskEnded(task, number, State.FAILED), Outcome(Cause.VALUE_UNAVAILABLE, reason)), ()
    if rerun:
        return with_outcome(TaskEnded(task, number, State.QUEUED, retry=True), _RETURNED), rerun
    # Either it was created again in the meantime, or the store has lost it and will not have it next time.
    reason = f"its input {lacks[0]!r} cannot be read: no node has it, nor has the store"
    retry = fold.history.losses[task] + 1 < max_losses
    end = TaskEnded(task, number, State.LOST if retry else State.FAILED, retry=retry)
    return with_outcome(end, Outcome(Cause.VALUE_UNAVAILABLE, reason)), ()


def retry_wait_s(spec: TaskSpec, failures: int) -> float:
    """Seconds to wait before a task is repeated after this number of failures, which is at least one."""
    return Repeats(spec.retries, spec.retry_delay_s, spec.backoff).delay_s(failures)


def open_delays(fold: DagRun, wall_at: float) -> dict[int, float]:
    """The seconds that tasks must still wait for their next attempts, according to the log. Whatever the clocks say,
    this is never more than a whole delay."""
    delays = {}
    for task, failure in fold.history.last_failures.items():
        if fold.attempts[task] != failure.attempt or fold.states[task].is_final:
            continue
        passed_s = max(0.0, wall_at - failure.ended_at) if failure.ended_at else 0.0
        rest_s = retry_wait_s(fold.tasks.shapes[task], fold.history.failures[task]) - passed_s
        if rest_s > 0:
            delays[task] = rest_s
    return delays
