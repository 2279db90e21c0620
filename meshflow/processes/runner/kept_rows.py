"""In a task process: the split of a mapped step answers the rows whose receipts hold, so that they need no jobs.

Invariants:
1. An answer is the outcome that the instance would have.
2. The split reads no input or output, and writes nothing. Rows that need this get their jobs, which run side by side.
3. It gives up soon if few rows hold, and its time and its answers are limited.
"""

import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import cache

from meshflow.dependencies.observer import observer
from meshflow.ids import dag_run_name, workflow_of
from meshflow.models.datastore import DataStoreDocument
from meshflow.packing.bundles import Bundle
from meshflow.pickling import random_streams
from meshflow.processes.runner.cache_client import version_notes, view_of
from meshflow.processes.runner.inputs import input_of
from meshflow.processes.runner.node_link import TaskClient
from meshflow.processes.runner.receipt_entry import cached_end
from meshflow.protocol.dependencies import get_dependency
from meshflow.protocol.directives import NO_DIRECTIVES
from meshflow.protocol.graph import instance_name
from meshflow.protocol.jobs import TaskJob
from meshflow.protocol.outcome_adapter import with_outcome
from meshflow.protocol.records import TaskEnded, Value
from meshflow.protocol.requests import Answer, GetField, Request
from meshflow.protocol.structs import replace
from meshflow.tasks.step import Step
from meshflow.tasks.step_receipt import StepReceipt
from meshflow.volumes.storage import Access

_MIN_ROWS = 16
"""Fewer are not worth it."""
_MAX_MISSES = 20
"""The split gives up when so many more rows have missed than held."""
_MAX_S = 10.0
_MAX_BYTES = 16 * 1024 * 1024
_MAX_SHARED_BYTES = 16 * 1024
"""What all instances get is loaded for each row."""


def kept_rows(
    client: TaskClient, job: TaskJob, step: Step, bundle: Bundle, rows: Sequence[Value]
) -> tuple[TaskEnded, ...]:
    """The ends of instances, each with the number of its row as its `task`."""
    parts, shared = bundle.receipt_parts(job.name), _shared_inputs(job, step)
    is_simple = step.has_declared_inputs_only and not random_streams.code_streams
    is_simple = is_simple and replace(job.directives, is_traced=False, is_unbuilt=False) == NO_DIRECTIVES
    if parts is None or shared is None or len(rows) < _MIN_ROWS or not is_simple or any(row.blob for row in rows):
        return ()
    finder = _Finder(client, shared, step, bundle)
    until = time.monotonic() + min(_MAX_S, (job.timeout_s or 2 * _MAX_S) / 2)
    found: list[TaskEnded] = []
    remaining_bytes = _MAX_BYTES
    for index, row in enumerate(rows):
        if index - 2 * len(found) > _MAX_MISSES or remaining_bytes < 0 or time.monotonic() > until:
            break
        with suppress(Exception):  # The instance will report the problem.
            if (end := finder.end_of(index, row)) is not None:
                found.append(end)
                remaining_bytes -= len(end.value.inline) + len(end.dependencies)
    return tuple(found)


def _shared_inputs(job: TaskJob, step: Step) -> TaskJob | None:
    """The job with only the inputs that all instances get. None: they are large, or the rows are not complete yet."""
    shared, parent = [], ""
    for each in job.inputs:
        parent = parent if each.is_item else each.task
        shared += [] if parent in (step.splits or ()) else [each]
    is_small = not any(each.value.blob for each in shared)
    is_small = is_small and sum(len(each.value.inline) for each in shared) <= _MAX_SHARED_BYTES
    return (
        replace(job, inputs=tuple(shared), initial=None)
        if is_small and not any(each.count for each in job.inputs)
        else None
    )


class _Finder:
    def __init__(self, client: TaskClient, job: TaskJob, step: Step, bundle: Bundle) -> None:
        self._job, self._make = job, step.copier()
        self._parts, self._folder = bundle.receipt_parts(job.name) or {}, bundle.script_folder
        self._run, self._dag = workflow_of(job.attempt.run), dag_run_name(job.attempt.run)
        self._answer: Callable[[str], Answer] = cache(lambda key: client.ask(GetField(self._run, "data", key)))
        view = view_of(client, job, step, self._answer)
        self._view = view._replace(files=cache(view.files))
        self._store = DataStoreDocument(self._read, self._run)

    def _read(self, request: Request) -> Answer:
        assert isinstance(request, GetField), request
        observer.add(get_dependency(request.key, answer := self._answer(request.key)))
        return answer

    def end_of(self, index: int, row: Value) -> TaskEnded | None:
        step, name, started_at = self._make(), instance_name(self._job.name, index), time.time()
        random_streams.begin(f"{self._dag}/{name}")
        with observer.collecting() as used:
            step.bind_instance(name, row.inline)
            data = step.bind_inputs(input_of(self._job, name, {}))
            receipt = StepReceipt(step, self._parts, data, self._store, self._folder, Access.STAMPS)
            verdict = receipt.check(self._view)
            if verdict.receipt is None or verdict.result is None or not receipt.is_current(verdict):
                return None
            kept = cached_end(step, data, receipt, verdict, used)
        if type(kept.value) is not bytes:
            return None
        fields = kept.state, Value(kept.value, size_bytes=len(kept.value)), kept.limit, ""
        end = TaskEnded(
            index, 1, *fields, started_at, time.time(), dependencies=kept.dependencies, temporary=kept.temporary
        )
        notes = () if self._job.directives.is_unbuilt else version_notes(verdict.receipt.versions)
        return with_outcome(end, kept.outcome.with_notes(notes))
