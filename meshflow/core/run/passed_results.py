"""Finds the large results that have only passed between the calls of a completed dag run.

They are removed when the workflow run completes. Before that, a restarted or retried caller may read any of them.
"""

from collections.abc import Iterator

from meshflow.core.run.dagrun import DagRun
from meshflow.ids import RunId
from meshflow.protocol import parts, wire
from meshflow.protocol.keys import is_persistent
from meshflow.protocol.records import Value
from meshflow.protocol.requests import PutBlob


def list_requests(run: RunId, fold: DagRun) -> list[PutBlob]:
    """The request that lists these results for `RemoveDocument`, if there are any."""
    keys = []
    for value in _passed_results(fold):
        keys.append(value.blob)
        if parts.is_in_parts(run, value.blob, value.size_bytes):
            keys += [key for key, _, _ in parts.Head(value.blob, value.size_bytes).parts()]
    return [PutBlob(run, parts.PASSED_LISTS + run, wire.encode_value(keys))] if keys else []


def _passed_results(fold: DagRun) -> Iterator[Value]:
    """A caller that returns a handle shares the blob of that call. Such a blob stays if any of its tasks keeps it."""
    calls = fold.calls
    results = calls.values | {task: caller.result for task, caller in calls.callers.items()}
    last_readers = {calls.of_task[task].caller: task for task, spec in calls.specs.items() if spec.has_large_arguments}
    passed: dict[str, Value] = {}
    kept: dict[str, None] = {}
    for task, value in results.items():
        if not value.blob or not is_persistent(value.blob):
            continue
        mapped = fold.mapped_of(task)
        spec = fold.tasks.shapes[mapped]
        call = calls.of_task.get(task)
        # The owner does not see what a caller reads. Large arguments of a later call stand for that.
        is_passed = fold.consumer_count(task) or (call and last_readers.get(call.caller, -1) > call.result)
        is_result_of_run = call is None and (not is_passed or fold.tasks.names[mapped] == fold.spec.result)
        if is_result_of_run or spec.at_most_once or (spec.persist and not spec.is_stored_for_caller):
            kept[value.blob] = None
        elif is_passed:
            passed[value.blob] = value
    return (value for key, value in passed.items() if key not in kept)
