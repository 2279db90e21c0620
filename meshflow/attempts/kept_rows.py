"""The split of a mapped step answers the rows whose receipts hold, so that they need no jobs.

Invariants:
1. An answer is the outcome that the instance would have.
2. The split reads no input or output, and writes nothing. Rows that need this get their jobs, which run side by side.
3. It gives up soon if few rows hold, and its time and its answers are limited.
"""

import time
from collections.abc import Sequence
from contextlib import suppress
from functools import cache

from meshflow.attempts.attempt import AttemptEnd, TaskAttempt
from meshflow.attempts.host import Host
from meshflow.attempts.inputs import with_shared_inputs
from meshflow.attempts.lookup import conditions_of
from meshflow.attempts.pipeline import bind_inputs
from meshflow.attempts.receipts import cached_end, candidate_of, receipt_of
from meshflow.attempts.reuse import Hit, validate
from meshflow.attempts.run_client import RunClient
from meshflow.dependencies.observer import observer
from meshflow.pickling import random_streams
from meshflow.protocol.directives import NO_DIRECTIVES
from meshflow.protocol.graph import instance_name
from meshflow.protocol.jobs import TaskJob
from meshflow.protocol.outcome_adapter import with_outcome
from meshflow.protocol.records import TaskEnded, Value
from meshflow.protocol.structs import replace
from meshflow.tasks.step import Step
from meshflow.volumes.storage import Access

_MIN_ROWS = 16
"""Fewer are not worth it."""
_MAX_MISSES = 20
"""The split gives up when so many more rows have missed than held."""
_MAX_S = 10.0
_MAX_BYTES = 16 * 1024 * 1024


def kept_rows(split: TaskAttempt, host: Host, client: RunClient, rows: Sequence[Value]) -> tuple[TaskEnded, ...]:
    """The ends of instances, each with the number of its row as its `task`."""
    job = split.job
    step = split.task
    assert isinstance(job, TaskJob), job
    if not isinstance(step, Step) or not step.has_declared_inputs_only or random_streams.code_streams:
        return ()
    shared = with_shared_inputs(job, step)
    has_directives = replace(job.directives, is_traced=False, is_unbuilt=False) != NO_DIRECTIVES
    if shared is None or has_directives or len(rows) < _MIN_ROWS or any(row.blob for row in rows):
        return ()
    finder = _Finder(replace(split, job=shared), step, host, client)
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


class _Finder:
    """Takes each row through the stages of the pipeline, up to the lookup. All rows share what was read."""

    def __init__(self, split: TaskAttempt, step: Step, host: Host, client: RunClient) -> None:
        self._host = host
        self._copy_step = step.copier()
        self._split = split
        client.read_once()
        now = conditions_of(split, cache(client.ask))
        self._now = replace(now, view=now.view._replace(files=cache(now.view.files)))

    def end_of(self, index: int, row: Value) -> TaskEnded | None:
        started_at = time.time()
        kept = self._look_up(instance_name(self._split.name, index), row)
        if kept is None or type(kept.value) is not bytes:
            return None
        end = TaskEnded(
            task=index,
            attempt=1,
            state=kept.state,
            value=Value(kept.value, size_bytes=len(kept.value)),
            limit=kept.limit,
            started_at=started_at,
            ended_at=time.time(),
            dependencies=kept.dependencies,
            temporary=kept.temporary,
        )
        return with_outcome(end, kept.outcome)

    def _look_up(self, name: str, row: Value) -> AttemptEnd | None:
        step = self._copy_step()
        attempt = replace(self._split, task=step, name=name, is_split=False)
        random_streams.begin(f"{self._host.dag}/{name}")
        with observer.collecting() as used:
            step.bind_instance(name, row.inline)
            data = bind_inputs(attempt, self._host)
            receipt = receipt_of(attempt, data, Access.STAMPS)
            found = receipt.find()
            if found is None or found.result is None or not receipt.is_current(found):
                return None
            verdict = validate(candidate_of(receipt, found, self._now.view), self._now)
            if not isinstance(verdict, Hit):
                return None
            kept = cached_end(step, data, receipt, found, used)
        return replace(kept, outcome=kept.outcome.with_notes(verdict.notes))
