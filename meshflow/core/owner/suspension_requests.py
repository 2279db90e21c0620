"""The owner's answer to a caller that is ready to suspend (`docs/internals/suspension.md`)."""

from collections.abc import Iterable

from meshflow.core.owner.dagowner import DagOwner
from meshflow.core.owner.suspended_callers import must_end
from meshflow.core.owner.task_states import AWAITING, ENDED, PAUSED, RUNNING, SUSPENDED, UPSTREAM
from meshflow.core.run.holders import tasks_below
from meshflow.errors import PeerError
from meshflow.protocol import wire
from meshflow.protocol.member import Member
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
    if needs.named or needs.borrowed:
        return suspension.trigger is Trigger.DRAIN and not _has_work_in_progress(dag, task, dag.members)
    return suspension.trigger is Trigger.DRAIN or not must_end(fold, task)


def _has_work_in_progress(dag: DagOwner, holder: int, members: Iterable[Member]) -> bool:
    """Whether a task below a holder of named resources runs, or can run. Borrowers can run on a draining node."""
    fold = dag.fold
    has_other_node = not all(member.is_draining for member in members)
    for task in tasks_below(fold, holder):
        state = dag.scheduler.states.codes[task]
        if state in _IDLE:
            continue
        if fold.needs.of(task, fold.tasks.shapes[task]).borrowed:
            return True
        if task not in dag.calls.waiters and (
            state == RUNNING or any(dag.placement.allows(task, each.id) for each in members)
        ):
            return True
    return False
