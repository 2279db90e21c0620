"""The invariants of a dag run with calls and waits, after any number of faults.

1. Each task of the dag has the result of the plain reference, and fails only if the reference fails.
2. A call is logged once, unless it has failed and its caller was retried. After its logged end, it gets no attempt.
3. Each execution of a caller has seen the ends of its calls in the order of the log.
4. Each execution of a wait has got what the log says.
5. The values of a name go to its waits in order, each once, and none is left out.
6. A wait gets no value that was sent after its deadline. It times out only then, and only if no value was in time.
"""

from collections import defaultdict
from collections.abc import Sequence

from meshflow.protocol.noted_adapter import (
    WaitChanged,
    read_noted,
    sent_value,
)
from meshflow.protocol.outcome_adapter import read_outcome
from meshflow.protocol.outcomes import Cause
from meshflow.protocol.records import Batch, Noted, State
from meshflow.testing.sim.call_log import CallLog
from meshflow.testing.sim.call_reference import Reference
from meshflow.testing.sim.dagchecks import DagHistory, check_attempts
from meshflow.testing.sim.expected import program_of
from meshflow.testing.sim.programs import result_of
from meshflow.testing.sim.violation import require

_CLOCK_ERROR_S = 1e-6


def check_calls(history: DagHistory, inbox: Sequence[Batch]) -> bool:
    """Check one dag run, whose definition has only the tasks of the dag. Returns whether one of these has failed.

    Raises:
        Violation: an invariant does not hold.
    """
    log = CallLog(history.definition, history.entries())
    require(len(log.ends) == len(log.specs), f"{history.run}: {len(log.ends)} of {len(log.specs)} tasks ended")
    check_attempts(history)
    _check_executions(history, log)
    _check_deliveries(history, inbox)
    reference = Reference(log, _victims(history, log))
    tasks = range(len(history.definition.spec.tasks))
    for task in tasks:
        _check_result(history, log, reference, task)
    return any(log.ends[task].state is State.FAILED for task in tasks)


def _victims(history: DagHistory, log: CallLog) -> set[int]:
    """The failed tasks that were lost and may not run again, or that have used up an attempt on a broken host."""
    spoiled = {each.attempt.task for each in history.executions if each.is_on_broken_host}
    failed = {task for task, end in log.ends.items() if end.state is State.FAILED}
    lost = {task for task in failed if read_outcome(log.ends[task]).cause is Cause.NODE_LOST}
    return (failed & spoiled) | {task for task in lost if log.specs[task].at_most_once}


def _check_result(history: DagHistory, log: CallLog, reference: Reference, task: int) -> None:
    end = log.ends[task]
    name = history.name(task)
    program = program_of(history.definition, task)
    is_completed = end.state is State.COMPLETED
    require(is_completed or history.state is not State.COMPLETED, f"{history.run} is completed without {name!r}")
    parents = [log.ends[edge.parent] for edge in history.definition.spec.edges if edge.child == task]
    if task in history.reused() or any(each.state is not State.COMPLETED for each in parents):
        return
    was_refused_a_retry = program.failures > 0 and history.is_ending_before(end)
    if is_completed or (end.state is State.FAILED and not was_refused_a_retry):
        wanted = reference.result(task, program, result_of(name, [history.content(each.value) for each in parents]))
        found = [history.content(end.value)] if is_completed else []
        require(found == wanted, f"{history.run}: {name!r} has the result {found}, and the reference {wanted}")


def _check_executions(history: DagHistory, log: CallLog) -> None:
    started: set[int] = set()
    for each in history.executions:
        task = each.attempt.task
        require(task in log.ends, f"{history.run}: a call has run that the log lacks: {each}")
        is_repeated = task in started and log.specs[task].at_most_once
        require(not is_repeated, f"{history.run}: {each.name!r} may run at most once, and ran again")
        started.add(task)
        logged = log.ended_keys[task]
        is_in_order = each.ended_calls == logged[: len(each.ended_calls)]
        require(is_in_order, f"{history.run}: {each.name!r} saw the ends {each.ended_calls}, but the log has {logged}")
        wait = log.waits.get(task)
        require(each.wait == wait, f"{history.run}: {each.name!r} has got {each.wait}, but the log has {wait}")


def _check_deliveries(history: DagHistory, inbox: Sequence[Batch]) -> None:
    unused: dict[tuple[str, str], list[Batch]] = defaultdict(list)
    for sent in inbox:
        value = sent_value(sent)
        assert value is not None
        unused[value.name, value.context].append(sent)
    reused = history.reused()
    notes = [(batch.at, entry) for batch in history.batches for entry in batch.entries if isinstance(entry, Noted)]
    for logged_at, stored in notes:
        note = read_noted(stored)
        if not isinstance(note, WaitChanged) or not note.wait.is_over or note.task in reused:
            continue
        wait = note.wait
        values = unused[wait.name, wait.value.context if wait.value else ""]
        in_time = [sent_value(each) for each in values[:1] if wait.until is None or each.at <= wait.until]
        if wait.value is None:
            is_due = wait.until is not None and logged_at >= wait.until - _CLOCK_ERROR_S
            require(is_due, f"{history.run}: {wait} has timed out early, at {logged_at}")
            require(not in_time, f"{history.run}: {wait} has timed out, although {in_time} was sent in time")
        else:
            require(in_time == [wait.value], f"{history.run}: {wait} has not got the next unused value, {in_time}")
            values.pop(0)
