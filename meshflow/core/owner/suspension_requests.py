"""The owner's answer to a caller that is ready to suspend (`docs/internals/suspension.md`)."""

from meshflow.core.owner.dagowner import DagOwner
from meshflow.core.owner.suspended_callers import must_end
from meshflow.core.owner.task_states import AWAITING, ENDED, PAUSED, RUNNING, SUSPENDED, UPSTREAM
from meshflow.core.run.holders import tasks_below
from meshflow.errors import PeerError
from meshflow.ids import NodeId
from meshflow.protocol import wire
from meshflow.protocol.messages import Signal, SignalAnswer
from meshflow.protocol.noted_adapter import CallerSuspended, as_noted
from meshflow.protocol.structs import replace
from meshflow.protocol.suspension import Suspension, Trigger

_IDLE = (UPSTREAM, AWAITING, SUSPENDED, PAUSED, ENDED)


def answer_suspension(dag: DagOwner, signal: Signal, task: int, now: float) -> SignalAnswer:
    """Log what the current attempt at the task waits for, or refuse. The attempt ends only with its report."""
    encoded = signal.arguments.get("request")
    try:
        suspension = wire.decode(Suspension, encoded if isinstance(encoded, bytes) else b"")
    except PeerError as problem:
        return SignalAnswer(signal.key, None, str(problem))
    if not _may_suspend(dag, task, suspension):
        return SignalAnswer(signal.key, None, "the task cannot be suspended now")
    dag.calls.waiters.pop(task, None)
    suspension = replace(suspension, attempt=dag.fold.attempts[task], since=now + dag.scheduler.wall_offset_s)
    dag.scheduler.record(as_noted(CallerSuspended(task, suspension)))
    return SignalAnswer(signal.key, b"")


def _may_suspend(dag: DagOwner, task: int, suspension: Suspension) -> bool:
    fold = dag.fold
    spec = fold.tasks.shapes[task]
    caller = fold.calls.callers.get(task)
    if caller is None or spec.at_most_once or len(caller.ended) != suspension.seen_count:
        return False
    needs = fold.needs.of(task, spec)
    if needs.borrowed:  # It would start again on the same node. Its attempt ends with that of its lender.
        return False
    if needs.named:
        return suspension.trigger is Trigger.DRAIN and not _has_work_in_progress(dag, task)
    return suspension.trigger is Trigger.DRAIN or not must_end(fold, task)


def _has_work_in_progress(dag: DagOwner, holder: int) -> bool:
    """Whether a task below a holder of named resources runs, or can run. Borrowers can run on a draining node."""
    fold = dag.fold
    for task in tasks_below(fold, holder):
        state = dag.scheduler.states.codes[task]
        if state == RUNNING:
            cannot_restart = task in fold.calls.holds and fold.tasks.shapes[task].at_most_once
            if cannot_restart or task not in dag.calls.waiters:
                return True
        elif state not in _IDLE and _can_run(dag, task, fold.started_on[holder][2]):
            return True
    return False


def _can_run(dag: DagOwner, task: int, draining: NodeId) -> bool:
    """A borrower may wait for its turn behind a caller that waits for days. The dispatcher may not know that the
    holder's node drains."""
    fold = dag.fold
    loans = fold.needs.of(task, fold.tasks.shapes[task]).borrowed
    taken = [loan for each in dag.calls.waiters for loan in fold.needs.of(each, fold.tasks.shapes[each]).borrowed]
    if {(each.name, each.lender) for each in loans} & {(each.name, each.lender) for each in taken}:
        return False
    return any(dag.placement.allows(task, member.id) for member in dag.members if loans or member.id != draining)
