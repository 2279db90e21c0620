"""What a caller learns about a call that has ended."""

from collections.abc import Iterator

from meshflow.core.run.dagrun import DagRun
from meshflow.core.run.task_calls import Call
from meshflow.protocol.call_facts import PastCall
from meshflow.protocol.outcome_adapter import read_outcome
from meshflow.protocol.outcomes import Cause, OutcomeFacts
from meshflow.protocol.records import State, Stop, Value
from meshflow.protocol.task_calls import CallEnd, CallFailure

_VALUE_BYTES = 128
"""The approximate size of a value or an end, without inline data."""


def describe_end(fold: DagRun, call: Call, max_bytes: int, start: int = 0) -> CallEnd:
    """The end of a call, with at most `max_bytes` of its values from `start` on."""
    name = fold.tasks.names[call.result]
    if call.is_void:
        return CallEnd("", name, is_superseded=True)
    if call.is_superseded:
        return CallEnd(call.key, name, is_superseded=True)
    if (failure := _failure(fold, call)) is not None:
        return CallEnd(call.key, name, failure)
    if fold.states[call.result] is State.SKIPPED:
        return CallEnd(call.key, name)
    is_map = fold.is_split(call.result)
    tasks = fold.instances(call.result) if is_map else [call.result]
    results = [task for task in tasks if task not in fold.missing.causes]
    values: list[Value] = []
    for task in results[start:]:
        value = fold.calls.values[task]
        if (max_bytes := max_bytes - _VALUE_BYTES - len(value.inline)) < 0:
            break
        values.append(value)
    wait = fold.value_waits.get(call.result)
    is_kept = fold.calls.has_kept_result(call) if wait is None else wait.is_from_earlier_run
    return CallEnd(call.key, name, None, is_map, len(results), tuple(values), is_kept=is_kept)


def describe_past(fold: DagRun, call: Call) -> PastCall:
    """A call that is not void, for a restarted caller."""
    wait = fold.value_waits.get(call.result)
    sent_at = 0.0 if wait is None else wait.sent_at
    return PastCall(
        key=call.key,
        name=call.local_names[fold.tasks.names[call.result]],
        facts=call.facts,
        is_before_failure=call.made_turn <= fold.calls.callers[call.caller].failed_turn,
        is_optional=call.is_superseded or fold.tasks.shapes[call.result].is_sleep,
        is_repeatable=call.is_repeatable,
        is_overtaken=call.is_overtaken,
        takes_value=fold.tasks.shapes[call.result].takes_value,
        has_wait_below=call.has_wait_below and not call.is_superseded,
        made_turn=call.made_turn,
        ended_turn=call.ended_turn,
        ended_at=sent_at or call.ended_at,
        cancelled_turn=call.cancelled_turn,
        cancelled_at=call.cancelled_at,
        attempt=call.attempt,
    )


def size_of(end: CallEnd) -> int:
    """The approximate size of an end in a message."""
    failure_bytes = len(end.failure.details) + len(end.failure.error) if end.failure else 0
    value_bytes = sum(_VALUE_BYTES + len(value.inline) for value in end.values)
    return _VALUE_BYTES + failure_bytes + value_bytes + sum(map(len, end.files))


def _failure(fold: DagRun, call: Call) -> CallFailure | None:
    """A stop ends retries and maps early. Such an end must not lead the caller into its `except` clause."""
    if call.is_interrupted or (call.is_after_stop and any(_cut_short(fold, call))):
        return CallFailure(fold.tasks.names[call.result], "", "", OutcomeFacts(Cause.RUN_STOPPED), b"")
    cause = next(_causes(fold, call), None) if call.has_failure else None
    if cause is None:
        return None
    end = fold.calls.failures[cause]
    outcome = read_outcome(end)
    facts = OutcomeFacts(Cause.TIMEOUT if call.has_timed_out else outcome.cause, outcome.error)
    return CallFailure(fold.tasks.names[cause], outcome.summary, outcome.details, facts, end.error)


def _cut_short(fold: DagRun, call: Call) -> Iterator[bool]:
    for task in call.tasks:
        yield fold.tasks.shapes[task].splits is not None and not fold.is_split(task)
        is_spared = call.survives_cancel if fold.stop is Stop.CANCEL else call.is_cleanup
        yield not is_spared and any(each in fold.calls.failures for each in (task, *fold.instances(task)))


def _causes(fold: DagRun, call: Call) -> Iterator[int]:
    """The failed tasks because of which tasks of the call have no result."""
    missing = fold.missing
    for task in call.tasks:
        gaps = missing.instances.get(task)
        if task in missing.causes:
            yield missing.causes[task]
        elif gaps and (not fold._skips_failed(task) or len(gaps) == len(fold.instances(task))):
            yield missing.causes[min(gaps)]
