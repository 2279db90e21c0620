"""In a task process: results of `cache=True`, which are kept after their run and used instead of running the task
again.

If anything fails here, the task runs as if there were no cache.
"""

import os
from collections.abc import Mapping
from contextlib import suppress
from typing import Self, cast

from meshflow.core.caller.caller_settings import MARGIN_BYTES
from meshflow.core.upkeep.result_generations import MAX_RESULT_BYTES, parts_name
from meshflow.errors import MeshflowError
from meshflow.ids import workflow_of
from meshflow.models.cache_keys import attempt_key, content_key, task_key
from meshflow.models.datastore import DataStoreDocument
from meshflow.models.parcels import load_data, view_of
from meshflow.models.task import BaseTask
from meshflow.processes.inputs import input_of
from meshflow.processes.node_line import CACHE, TaskClient
from meshflow.protocol import parts, wire
from meshflow.protocol.messages import Finished, Job
from meshflow.protocol.records import State, Usage, Value
from meshflow.protocol.structs import Struct, replace
from meshflow.store.base import perform_steps
from meshflow.tasks.step import Step
from meshflow.values.parcel import Parcel, filed

CACHED = "cached"
"""The beginning of the reason of a task that did not run, because its result was in the cache."""


class Outcome(Struct):
    """The outcome of an attempt."""

    state: State
    reason: str
    value: bytes | Parcel
    limit: tuple[str, ...] | None
    rows: tuple[Value, ...] | None = None
    """The input of each instance of a mapped task. None: this is not a mapped task."""
    files: Mapping[str, int] | None = None
    """The sizes of this task's files on this host, by their declared names. None: it has no files."""
    usage: Usage | None = None
    rows_file: Parcel | None = None
    """The file of which large rows are parts."""
    earlier: bytes = b""
    """For a batch of calls whose `value` is only the last result: the results before it."""


def inline(job: Job, files: Mapping[str, Parcel]) -> Job:
    """The job with all values inline, for their digest. Files are mapped, not copied."""

    def filled(value: Value) -> Value:
        return Value(cast(bytes, view_of(files[value.blob]))) if value.blob else value

    inputs = tuple(replace(item, value=filled(item.value)) for item in job.inputs) if files else job.inputs
    return replace(job, inputs=inputs, initial=None if job.initial is None else filled(job.initial))


class StepKey(str):
    """The key for the result of a step, as far as it can be determined from the data of the job. Some of its values may
    be in the data store, and its inputs may be on a volume. They are only read when the result is searched for."""

    def __new__(cls, key: str, step: Step, job: Job, name: str, files: Mapping[str, Parcel]) -> Self:
        """The key of this job for the step `name`. `files` contains the values that are not inline."""
        made = super().__new__(cls, key)
        made.step, made.job, made.name, made.files = step, job, name, files
        return made

    step: Step
    job: Job
    name: str
    files: Mapping[str, Parcel]
    whole = ""
    """The complete key; empty: the result must not be stored."""
    checksums: Mapping[str, str | None] = {}
    """The checksums of the inputs that were not created by a task."""

    def complete(self, client: TaskClient) -> str:
        """Read the missing information."""
        store = DataStoreDocument(client.perform, workflow_of(self.job.attempt.run))
        with suppress(Exception):  # The task will report the problem.
            made_with = self.step.made_with(input_of(self.job, self.name, dict(self.files)), store)
            if made_with is not None:
                self.whole, self.checksums = f"task/{content_key([str(self), *made_with])}", made_with[0]
        return self.whole

    @property
    def is_right(self) -> bool:
        """Whether the step has used the inputs that are in its key. They may have changed in between."""
        return self.step.had_checksums == self.checksums


class KeptResults:
    """Creates keys for results, and remembers the keys for the code of tasks."""

    def __init__(self) -> None:
        self._keys: dict[tuple[str, str], str] = {}

    def clear(self) -> None:
        """Forget all keys."""
        self._keys.clear()

    def key(self, task: BaseTask, job: Job, name: str, files: Mapping[str, Parcel]) -> str:
        """The key for the result of `job` for the task `name`, which has not run; empty if the result should not be
        kept. `files` contains the values that are not inline."""
        if not task.job_options.cache:
            return ""
        code = job.payload, job.mapped or name
        try:
            if code not in self._keys:
                self._keys[code] = task_key(task)
            key = attempt_key(self._keys[code], inline(job, files))
            if isinstance(task, Step) and (task.has_files or task.value_names is not None):
                return StepKey(key, task, job, name, files)
            return key
        except Exception:  # A user's __reduce__ may raise anything.
            return ""


def find(client: TaskClient, key: str) -> Outcome | None:
    """The result that is stored under the key, after the files of a step were put into their places. None if there is
    no result, or it is unavailable now."""
    try:
        whole = key.complete(client) if isinstance(key, StepKey) else key
        data = client.cached(whole) if whole else None
        if data is None:
            return None
        head = parts.head_in(data)
        kept = wire.decode(Finished, data if head is None else head.note)
        value = kept.value.inline if head is None else _read(client, head)
        if value is None or (isinstance(key, StepKey) and not key.step.put_back(load_data(value))):
            return None
    except (MeshflowError, OSError):
        return None
    return Outcome(kept.state, f"{CACHED}: from run {workflow_of(kept.attempt.run)}", value, kept.limit)


def _read(client: TaskClient, head: parts.Head) -> Parcel | None:
    parcel = filed([])
    return parcel if perform_steps(client.cache, parts.read(CACHE, head, parcel.append)) else None


def keep(client: TaskClient, key: str, job: Job, outcome: Outcome) -> None:
    """Store the result of an attempt, except in these cases: the task has failed or was stopped, or the result
    depends on data outside the key."""
    if outcome.state is not State.COMPLETED:
        return
    if isinstance(key, StepKey):
        if not key.whole or not key.is_right:
            return
        key = key.whole
    elif client.has_heard:
        return
    value, bare = outcome.value, Finished(job.attempt, outcome.state, Value(), outcome.limit, "", 0.0, 0.0)
    with suppress(MeshflowError, OSError):
        if len(value) <= MAX_RESULT_BYTES - MARGIN_BYTES:
            whole = Value(value.flatten() if isinstance(value, Parcel) else value)
            client.keep(key, wire.encode(replace(bare, value=whole)))
        else:
            parcel = value if isinstance(value, Parcel) else filed([value])
            head = parts.Head(parts_name(key, os.urandom(8)), len(parcel), wire.encode(bare))
            perform_steps(client.cache, parts.write(CACHE, key, head, parcel.read))
