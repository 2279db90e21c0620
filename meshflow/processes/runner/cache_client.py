"""In a task process: results that are used instead of running a task. These are the results of `cache=True`, and in a
retry those of the instances of a map whose list has changed. For steps with files, see `receipt_entry.py`.

If anything fails here, the task runs as if there were no such result.
"""

import os
from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress

from meshflow.core.caller.caller_settings import MARGIN_BYTES
from meshflow.core.run.notes import VERSIONS
from meshflow.core.upkeep.result_generations import MAX_RESULT_BYTES, parts_name
from meshflow.dependencies.check import are_valid_locally, differences
from meshflow.dependencies.observer import observer
from meshflow.dependencies.paths import CodeVersion, encode_record
from meshflow.errors import MeshflowError
from meshflow.fingerprints.digest import digest_of
from meshflow.ids import dag_run_name, workflow_of
from meshflow.models.datastore import DataStoreDocument
from meshflow.models.task import BaseTask
from meshflow.models.task_data import MultiTaskData
from meshflow.packing.datasets import dump_data, load_data
from meshflow.pickling import random_streams
from meshflow.processes.runner.node_link import CACHE, TaskClient
from meshflow.protocol import dependencies, parts, wire
from meshflow.protocol.dependencies import OTHER_VERSIONS, Dependency, Kind
from meshflow.protocol.jobs import DagJob, InstanceJob
from meshflow.protocol.keys import reuse_key
from meshflow.protocol.messages import Finished
from meshflow.protocol.records import State, TaskEnded, Usage, Value
from meshflow.protocol.requests import GetBlob, GetField
from meshflow.protocol.structs import Struct, replace
from meshflow.store.base import perform_steps
from meshflow.system.memory_file import MemoryFile, write_memory_file
from meshflow.tasks.mapping import Mappable
from meshflow.tasks.step import Step

CACHED = "cached"
"""The beginning of the reason of a task that did not run, because its result was in the cache."""

_KEY_KINDS = (Kind.INPUT, Kind.INPUTS)
"""The key of a step has its input files."""


class Outcome(Struct):
    """The outcome of an attempt."""

    state: State
    reason: str
    value: bytes | MemoryFile
    limit: tuple[str, ...] | None
    rows: tuple[Value, ...] | None = None
    """The input of each instance of a mapped task. None: this is not a mapped task."""
    files: Mapping[str, int] | None = None
    """The sizes of this task's files on this host, by their declared names. None: it has no files."""
    usage: Usage | None = None
    rows_file: MemoryFile | None = None
    """The file of which large rows are parts."""
    earlier_results: bytes = b""
    """For a batch of calls whose `value` is only the last result: the results before it."""
    dependencies: bytes = b""
    """The record of the attempt."""
    labels: str = ""
    """A line for each of the rows."""
    needs: str = ""
    is_out_of_memory: bool = False
    kept: tuple[TaskEnded, ...] = ()
    """As in `Finished`."""
    is_unloadable: bool = False
    length: int = 0


class CacheEntry:
    """The place in the cache for the result of a task with certain inputs."""

    def __init__(self, client: TaskClient, job: DagJob, task: BaseTask, key: str, inputs: Sequence[Dependency]) -> None:
        """`key` empty: the result is not kept. `inputs` are the files that it stands for."""
        self._client, self._job, self._task, self._key, self._inputs = client, job, task, key, inputs

    def find(self, data: MultiTaskData) -> Outcome | None:
        """The kept result, after its saved files were put into their places. None if there is none that still holds, or
        it is unavailable now."""
        with suppress(MeshflowError, OSError):
            if not self._key or (found := self._client.cached(self._key)) is None:
                return None
            head = parts.parse_head(found)
            cached = wire.decode(Finished, found if head is None else head.note)
            recorded = [
                each for each in dependencies.decode(cached.dependencies).dependencies if not key_inputs([each])
            ]
            if not _still_hold(self._client, self._job, recorded):
                return None
            value = cached.value.inline if head is None else _read(self._client, head)
            if value is None or not _restore_files(recorded):
                return None
            if isinstance(self._task, Step) and self._task.has_declared_inputs_only:
                value = dump_data(self._task.from_cached_result(data, load_data(value)))
            reads = [each for each in observer.events if each.kind is Kind.GET]
            record = encode_record(list(dict.fromkeys([*recorded, *self._inputs, *reads])))
            reason = f"{CACHED}: from run {workflow_of(cached.attempt.run)}"
            return Outcome(cached.state, reason, value, cached.limit, dependencies=record)
        return None

    def save(self, outcome: Outcome) -> None:
        """Store the result of the attempt, if it may be kept."""
        recorded = dependencies.decode(outcome.dependencies).dependencies
        if not self._key or not may_be_kept(self._client, outcome, recorded, self._inputs):
            return
        value = outcome.value
        header = Finished(self._job.attempt, outcome.state, Value(), outcome.limit, "", 0.0, 0.0)
        header = replace(header, dependencies=outcome.dependencies)
        with suppress(MeshflowError, OSError):
            if len(value) + len(outcome.dependencies) <= MAX_RESULT_BYTES - MARGIN_BYTES:
                whole = Value(value.flatten() if isinstance(value, MemoryFile) else value)
                self._client.save_cached(self._key, wire.encode(replace(header, value=whole)))
            else:
                memory_file = value if isinstance(value, MemoryFile) else write_memory_file([value])
                head = parts.Head(parts_name(self._key, os.urandom(8)), len(memory_file), wire.encode(header))
                perform_steps(self._client.cache, parts.write(CACHE, self._key, head, memory_file.read))


def entry_for(client: TaskClient, job: DagJob, task: BaseTask, fingerprint: str, data: MultiTaskData) -> CacheEntry:
    """The place for the result of a task that has not run yet, and whose input is `data`."""
    key = ""
    with suppress(Exception):  # The task will report the problem, or a user's __reduce__ has raised something.
        store = DataStoreDocument(client.perform, workflow_of(job.attempt.run))
        is_replicate = any(not each.seed for each in random_streams.code_streams)
        own = random_streams.identity() if is_replicate else ""
        key = fingerprint and f"task/{digest_of((fingerprint, own, task.cache_inputs(data, store)))}"
    return CacheEntry(client, job, task, key, key_inputs(observer.events))


def may_be_kept(
    client: TaskClient, outcome: Outcome, recorded: Sequence[Dependency], inputs: Iterable[Dependency]
) -> bool:
    """Whether the attempt has completed, has not changed its run, and has had the input files of its key."""
    by_name = {each.name: each for each in inputs}
    return (
        outcome.state is State.COMPLETED
        and not client.has_effects
        and not any(each.kind is Kind.UNKNOWN for each in recorded)
        and all(by_name.get(each.name) == each for each in key_inputs(recorded))
    )


def version_notes(recorded: Iterable[Dependency]) -> str:
    """The notes for a kept result with this record."""
    with observer.paused():
        return "".join(map(VERSIONS.note, observer.versions.differences(recorded).values()))


def with_versions(kept: Outcome | None, job: DagJob) -> Outcome | None:
    """A kept result with the notes on its versions; None if it must be made again for them."""
    if kept is None or not (notes := version_notes(dependencies.decode(kept.dependencies).dependencies)):
        return kept
    return None if OTHER_VERSIONS in job.forced else replace(kept, reason=kept.reason + notes)


def read_key(client: TaskClient, job: DagJob, key: str) -> Dependency:
    """The current value of a key of the document, as a dependency."""
    return dependencies.get_dependency(key, client.ask(GetField(workflow_of(job.attempt.run), "data", key)))


def _still_hold(client: TaskClient, job: DagJob, recorded: Sequence[Dependency]) -> bool:
    if any(each.kind is Kind.GET and read_key(client, job, each.name) != each for each in recorded):
        return False
    return are_valid_locally(recorded, CodeVersion.active())


def key_inputs(found: Iterable[Dependency]) -> list[Dependency]:
    """Those that the key of a step stands for."""
    return [each for each in found if each.kind in _KEY_KINDS]


def _has_same_inputs(recorded: Iterable[Dependency]) -> bool:
    if not (inputs := key_inputs(recorded)):
        return True
    from meshflow.volumes.recorded_files import Volumes  # Few tasks need it.

    return not differences(inputs, Volumes().state_of)


def _restore_files(recorded: Iterable[Dependency]) -> bool:
    saved = [each for each in recorded if each.kind is Kind.SAVED]
    if not saved:
        return True
    from meshflow.volumes.recorded_files import restore  # Few tasks need it.

    return restore(saved)


def _read(client: TaskClient, head: parts.Head) -> MemoryFile | None:
    memory_file = write_memory_file([])
    return memory_file if perform_steps(client.cache, parts.read(CACHE, head, memory_file.append)) else None


def find_reused(client: TaskClient, job: InstanceJob, task: Mappable, data: MultiTaskData) -> Outcome | None:
    """The result that an instance with this row had in the run that is retried; None if there is none that holds."""
    run = job.attempt.run
    with suppress(Exception):  # A user's __reduce__ may raise anything.
        key = reuse_key(dag_run_name(run), job.mapped, digest_of(task.row_identity))
        found = client.ask(GetBlob(workflow_of(run), key))
        if isinstance(found, bytes):
            end = wire.decode(TaskEnded, found)
            recorded = dependencies.decode(end.dependencies).dependencies
            if not (_still_hold(client, job, recorded) and _has_same_inputs(recorded) and _restore_files(recorded)):
                return None
            value = client.ask(GetBlob(workflow_of(run), end.value.blob)) if end.value.blob else end.value.inline
            if isinstance(value, bytes):
                if isinstance(task, Step) and task.has_declared_inputs_only:  # The instance may have another number.
                    task.files(data, DataStoreDocument(client.perform, workflow_of(run)))
                    own = dump_data(
                        task.from_cached_result(
                            data, load_data(write_memory_file([value]) if end.value.blob else value)
                        )
                    )
                    return Outcome(end.state, end.reason, own, end.limit, dependencies=end.dependencies)
                large = write_memory_file([value]) if end.value.blob else value
                return Outcome(end.state, end.reason, large, end.limit, dependencies=end.dependencies)
    return None
