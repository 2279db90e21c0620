"""In the process of a called task: the result that a retry offers to it (`core/retry/call_offers.py`)."""

import os
from collections.abc import Sequence
from contextlib import suppress

from meshflow.dependencies.check import trusted
from meshflow.errors import MeshflowError
from meshflow.fingerprints.digest import digest_of
from meshflow.ids import RunId, workflow_of
from meshflow.models.datastore import DataStoreDocument
from meshflow.models.task import BaseTask
from meshflow.models.task_data import MultiTaskData, to_parts
from meshflow.pickling import run_data
from meshflow.processes.runner.cache_client import AttemptEnd, restore_if_valid, view_of, with_versions
from meshflow.processes.runner.node_link import TaskClient
from meshflow.protocol import dependencies, wire
from meshflow.protocol.dependencies import Dependency, Kind
from meshflow.protocol.earlier_calls import EarlierTask
from meshflow.protocol.jobs import CalledAs, SingleJob
from meshflow.protocol.outcome_adapter import read_outcome
from meshflow.protocol.outcomes import Cause, Outcome
from meshflow.protocol.records import State, TaskEnded, Value
from meshflow.protocol.requests import ExtendField, GetBlob, SetFields
from meshflow.protocol.structs import replace
from meshflow.system.memory_file import MemoryFile
from meshflow.tasks.function_task import DecoratedTask
from meshflow.tasks.mapping import Mappable

REPEAT_ADVICE = "to run it again, retry with --rerun-at-most-once (in Python rerun_at_most_once=True)"


class Offer:
    """For a called task that has not run yet, and whose input is `data`."""

    def __init__(
        self, client: TaskClient, job: SingleJob, called: CalledAs, task: BaseTask, data: MultiTaskData
    ) -> None:
        self._client, self._job, self._code, self._task = client, job, called.code, task
        self._run = workflow_of(job.attempt.run)
        self._input_digest = self._digest(data) if job.inputs and task._job_role != "builtin" else ""
        found = client.ask(GetBlob(self._run, called.offer)) if called.offer and not job.directives.must_run else None
        self._earlier = wire.decode(EarlierTask, found) if isinstance(found, bytes) else None
        self.is_forced = self._earlier is not None and self._earlier.is_forced

    def _digest(self, data: MultiTaskData) -> str:
        task = self._task
        row = task.row_identity if isinstance(task, Mappable) else ()
        with suppress(Exception):  # A user's __reduce__ may raise anything.
            if isinstance(task, DecoratedTask):
                return digest_of((row, task.cache_inputs(data, DataStoreDocument(self._client.perform, self._run))))
            return digest_of((row, task.name, to_parts(data)))
        return os.urandom(16).hex()

    def with_digest(self, ended: AttemptEnd) -> AttemptEnd:
        """The end with the digest of the inputs, for the next retry."""
        digest = self._input_digest
        return replace(ended, outcome=replace(ended.outcome, input_digest=digest)) if digest else ended

    def answer(self) -> AttemptEnd | None:
        """The end of the task if it need not run, or must not."""
        if (earlier := self._earlier) is None:
            return None
        if earlier.end is not None and earlier.code == self._code and (kept := self._kept(earlier.end)):
            return kept
        if earlier.is_unrepeatable and self._task.job_options.at_most_once:  # A caller could catch a failure.
            why = f"it has at_most_once, may have run before the retry, and has no result that holds; {REPEAT_ADVICE}"
            return AttemptEnd(State.ABORTED, Outcome(Cause.RAISED, why), b"", None)
        return None

    def _kept(self, end: TaskEnded) -> AttemptEnd | None:
        outcome, recorded = read_outcome(end), dependencies.decode(end.dependencies).dependencies
        changes = [each for each in recorded if each.kind in (Kind.SET, Kind.PUSH)]
        if outcome.input_digest != self._input_digest or not all(each.detail for each in changes):
            return None
        # Seeded random numbers follow from the path and the code.
        view, value = view_of(self._client, self._job, self._task)._replace(stream=trusted), None
        with suppress(MeshflowError, OSError):
            value = _content(end.value) if restore_if_valid(recorded, view) else None
        if value is None:
            return None
        kept = with_versions(AttemptEnd(end.state, outcome, value, None, dependencies=end.dependencies), self._job)
        if kept is not None:
            _repeat_changes(self._client, self._run, changes)
        return kept


def _content(value: Value) -> bytes | MemoryFile | None:
    if not value.blob:
        return value.inline
    found = run_data.fetch_for_task and run_data.fetch_for_task(value.blob, value.size_bytes)
    return found if isinstance(found, MemoryFile) else None


def _repeat_changes(client: TaskClient, run: RunId, changes: Sequence[Dependency]) -> None:
    """The data store of the new run lacks what was written below a caller that runs again."""
    for change in changes:
        values = dependencies.inline_values(change)
        if change.kind is Kind.SET:
            answer = client.perform(SetFields(run, "data", {change.name: values[0]}))
        else:
            answer = client.perform(ExtendField(run, "data", change.name, tuple(values), os.urandom(16).hex()))
        if answer is not True:
            raise MeshflowError(f"the data store refuses {change.name!r}, which the task has written before the retry")
