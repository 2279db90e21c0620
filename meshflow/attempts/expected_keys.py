"""The split of a map with `cache=True` predicts the keys of its instances, so that the node can read them in lists.

The keys are only a hint (`processes/supervisor/cache_read_ahead.py`). Steps are left out, because their keys need their
input files.
"""

import copy
import time
from collections.abc import Iterator, Sequence
from contextlib import suppress

from meshflow.attempts.attempt import TaskAttempt
from meshflow.attempts.cache import keys_of
from meshflow.attempts.host import Host
from meshflow.attempts.inputs import with_shared_inputs
from meshflow.attempts.pipeline import bind_inputs
from meshflow.dependencies.observer import observer
from meshflow.protocol.graph import instance_name
from meshflow.protocol.jobs import TaskJob
from meshflow.protocol.records import Value
from meshflow.protocol.structs import replace
from meshflow.tasks.function_task import MappedTask

_MAX_ROWS = 20_000
"""The node keeps the keys in memory."""
_MAX_S = 2.0
"""No instance starts meanwhile."""


def expected_keys(split: TaskAttempt, host: Host, rows: Sequence[Value]) -> list[str]:
    """The keys of the first rows, as far as they are cheap to compute."""
    keys: list[str] = []
    # A row may need the result of another instance, and a user's __reduce__ may raise anything.
    with suppress(Exception), observer.collecting():
        keys += _keys_of_rows(split, host, rows[:_MAX_ROWS])
    return keys


def _keys_of_rows(split: TaskAttempt, host: Host, rows: Sequence[Value]) -> Iterator[str]:
    job = split.job
    task = split.task
    assert isinstance(job, TaskJob), job
    if not isinstance(task, MappedTask) or (shared := with_shared_inputs(job, task)) is None:
        return
    data = bind_inputs(replace(split, job=shared), host)
    until = time.monotonic() + min(_MAX_S, (job.timeout_s or 2 * _MAX_S) / 2)
    for index, row in enumerate(rows):
        if row.blob or time.monotonic() > until:
            return
        name = instance_name(split.name, index)
        instance = copy.copy(task)
        instance.bind_instance(name, row.inline)
        yield from keys_of(replace(split, task=instance, name=name, is_split=False), data)
