"""In a task process: results that are used instead of running a task. These are the results of `cache=True`, and in a
retry those of the instances of a map whose list has changed. For steps with files, see `receipt_entry.py`.

If anything fails here, the task runs as if there were no such result.
"""

from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import suppress

from meshflow.core.caller.caller_settings import MARGIN_BYTES
from meshflow.dependencies.check import View, first_change, own_view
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
from meshflow.protocol.dependencies import Dependency, Kind
from meshflow.protocol.jobs import DagJob, InstanceJob
from meshflow.protocol.keys import reuse_key
from meshflow.protocol.messages import Finished
from meshflow.protocol.outcome_adapter import read_outcome
from meshflow.protocol.outcomes import Cause, Note, Outcome, Topic
from meshflow.protocol.records import Links, RowInputs, State, TaskEnded, Temporary, Usage, Value
from meshflow.protocol.requests import Answer, GetBlob, GetField, PutBlob
from meshflow.protocol.stored_blobs import MAX_RESULT_BYTES
from meshflow.protocol.structs import Struct, replace
from meshflow.store.base import perform_steps
from meshflow.system.memory_file import MemoryFile, write_memory_file
from meshflow.tasks.mapping import Mappable
from meshflow.tasks.step import Step
from meshflow.values.cached_parts import read_parts, write_parts
from meshflow.volumes import run_folders

_KEY_KINDS = (Kind.INPUT, Kind.INPUTS)
"""The key of a step has its input files."""


class AttemptEnd(Struct):
    """All that an attempt has produced."""

    state: State
    outcome: Outcome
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
    kept: tuple[TaskEnded, ...] = ()
    """As in `Finished`."""
    length: int = 0
    error: bytes = b""
    links: Links | None = None
    temporary: Temporary | None = None
    inputs: RowInputs | None = None


class CacheEntry:
    """The place in the cache for the result of a task with certain inputs."""

    def __init__(
        self, client: TaskClient, job: DagJob, task: BaseTask, keys: Iterable[object], inputs: Sequence[Dependency]
    ) -> None:
        """`keys` has what its key is made of, and then the same for its former key; empty: the result is not kept.
        `inputs` are the files that they stand for."""
        self._client, self._job, self._task, self._inputs = client, job, task, inputs
        self._keys = [*dict.fromkeys(f"task/{digest_of(each)}" for each in keys)]

    def find(self, data: MultiTaskData) -> AttemptEnd | None:
        """The kept result, after its saved files were put into their places. None if there is none that still holds, or
        it is unavailable now."""
        with suppress(MeshflowError, OSError):
            if (found := self._stored()) is None:
                return None
            head = parts.parse_head(found)
            cached = wire.decode(Finished, found if head is None else head.note)
            recorded = [
                each for each in dependencies.decode(cached.dependencies).dependencies if not key_inputs([each])
            ]
            if first_change(recorded, view_of(self._client, self._job, self._task)):
                return None
            value = cached.value.inline if head is None else perform_steps(self._client.cache, read_parts(CACHE, head))
            if value is None or not _restore_files(recorded):
                return None
            reads = [each for each in observer.events if each.kind is Kind.GET]
            record = encode_record(list(dict.fromkeys([*recorded, *self._inputs, *reads])))
            outcome = Outcome(Cause.CACHED, f"cached: from run {workflow_of(cached.attempt.run)}")
            return AttemptEnd(cached.state, outcome, _own(self._task, data, value), cached.limit, dependencies=record)
        return None

    def _stored(self) -> bytes | None:
        """A result under the former key gets the present one too."""
        for key in self._keys:
            found = self._client.cached(key)
            if found is None:
                continue
            if key != self._keys[0] and parts.parse_head(found):
                self._client.cache.perform([PutBlob(CACHE, self._keys[0], found)])
            elif key != self._keys[0]:
                self._client.save_cached(self._keys[0], found)
            return found
        return None

    def save(self, ended: AttemptEnd) -> None:
        """Store the result of the attempt, if it may be kept."""
        recorded = dependencies.decode(ended.dependencies).dependencies
        if not self._keys or not may_be_kept(self._client, ended, recorded, self._inputs):
            return
        key, value = self._keys[0], ended.value
        header = Finished(self._job.attempt, ended.state, Value(), ended.limit, "", 0.0, 0.0)
        header = replace(header, dependencies=ended.dependencies)
        with suppress(MeshflowError, OSError):
            if len(value) + len(ended.dependencies) <= MAX_RESULT_BYTES - MARGIN_BYTES:
                whole = Value(value.flatten() if isinstance(value, MemoryFile) else value)
                self._client.save_cached(key, wire.encode(replace(header, value=whole)))
            else:
                memory_file = value if isinstance(value, MemoryFile) else write_memory_file([value])
                perform_steps(self._client.cache, write_parts(CACHE, key, memory_file, wire.encode(header)))


def entry_for(
    client: TaskClient, job: DagJob, task: BaseTask, fingerprints: Sequence[str], data: MultiTaskData
) -> CacheEntry:
    """The place for the result of a task that has not run yet, and whose input is `data`."""
    with suppress(Exception):  # The task will report the problem, or a user's __reduce__ has raised something.
        store = DataStoreDocument(client.perform, workflow_of(job.attempt.run))
        is_replicate = any(not each.seed for each in random_streams.code_streams)
        own = random_streams.identity() if is_replicate else ""
        keys = []
        if all(fingerprints):
            inputs = task.cache_inputs(data, store)
            keys = [(each, own, inputs) for each in dict.fromkeys(fingerprints)]
        return CacheEntry(client, job, task, keys, key_inputs(observer.events))
    return CacheEntry(client, job, task, (), ())


def may_be_kept(
    client: TaskClient, ended: AttemptEnd, recorded: Sequence[Dependency], inputs: Iterable[Dependency]
) -> bool:
    """Whether the attempt has completed, has not changed its run, and has had the input files of its key."""
    by_name = {each.name: each for each in inputs}
    return (
        ended.state is State.COMPLETED
        and not client.has_effects
        and not any(each.kind is Kind.UNKNOWN for each in recorded)
        and all(by_name.get(each.name) == each for each in key_inputs(recorded))
    )


def version_notes(recorded: Iterable[Dependency]) -> list[Note]:
    """The notes for a kept result with this record."""
    with observer.paused():
        return [Note(Topic.VERSIONS, each) for each in observer.versions.differences(recorded).values()]


def with_versions(kept: AttemptEnd | None, job: DagJob) -> AttemptEnd | None:
    """A kept result with the notes on its versions; None if it must be made again for them."""
    if kept is None or job.directives.is_unbuilt:  # The versions of the node are not those of the environment.
        return kept
    if not (notes := version_notes(dependencies.decode(kept.dependencies).dependencies)):
        return kept
    return None if job.directives.needs_same_versions else replace(kept, outcome=kept.outcome.with_notes(notes))


def view_of(client: TaskClient, job: DagJob, task: BaseTask, read: Callable[[str], Answer] | None = None) -> View:
    """What the running task finds. `read` gives a key of the document; None: the store is asked each time."""
    run = workflow_of(job.attempt.run)
    read = read or (lambda key: client.ask(GetField(run, "data", key)))
    view = own_view(CodeVersion.active())._replace(is_traced=task.is_traced(job.directives))
    view = run_folders.active.view(view) if run_folders.active else view
    return view._replace(document=lambda each: dependencies.get_dependency(each.name, read(each.name)).state)


def key_inputs(found: Iterable[Dependency]) -> list[Dependency]:
    """Those that the key of a step stands for."""
    return [each for each in found if each.kind in _KEY_KINDS]


def _own(task: BaseTask, data: MultiTaskData, kept: bytes | MemoryFile) -> bytes | MemoryFile:
    """The result for this data. A step passes on what it does not name."""
    if isinstance(task, Step) and task.has_declared_inputs_only:
        return dump_data(task.from_cached_result(data, load_data(kept)))
    return kept


def _restore_files(recorded: Iterable[Dependency]) -> bool:
    saved = [each for each in recorded if each.kind is Kind.SAVED]
    if not saved:
        return True
    from meshflow.volumes.recorded_files import restore  # Few tasks need it.

    return restore(saved)


def restore_if_valid(recorded: Sequence[Dependency], view: View) -> bool:
    """Whether a result of the retried run with these dependencies holds. If so, its saved files are put back."""
    if key_inputs(recorded):
        from meshflow.volumes.recorded_files import Volumes  # Few tasks need it.

        view = view._replace(inputs=Volumes().state_of)
    return not first_change(recorded, view) and _restore_files(recorded)


def find_reused(client: TaskClient, job: InstanceJob, task: Mappable, data: MultiTaskData) -> AttemptEnd | None:
    """The result that an instance with this row had in the run that is retried; None if there is none that holds."""
    run = workflow_of(job.attempt.run)
    with suppress(Exception):  # A user's __reduce__ may raise anything.
        key = reuse_key(dag_run_name(job.attempt.run), job.mapped, digest_of(task.row_identity))
        found = client.ask(GetBlob(run, key))
        if not isinstance(found, bytes):
            return None
        end = wire.decode(TaskEnded, found)
        if not restore_if_valid(dependencies.decode(end.dependencies).dependencies, view_of(client, job, task)):
            return None
        value = client.ask(GetBlob(run, end.value.blob)) if end.value.blob else end.value.inline
        if not isinstance(value, bytes):
            return None
        if isinstance(task, Step) and task.has_declared_inputs_only:  # The instance may have another number.
            task.files(data, DataStoreDocument(client.perform, run))
        own = _own(task, data, write_memory_file([value]) if end.value.blob else value)
        return AttemptEnd(end.state, read_outcome(end), own, end.limit, dependencies=end.dependencies)
    return None
