"""A source of earlier results: the cache of the mesh, for `cache=True`. Steps with files use `receipts.py`."""

from collections.abc import Iterable, Sequence
from contextlib import suppress

from meshflow.attempts.attempt import AttemptEnd, TaskAttempt
from meshflow.attempts.pipeline import with_temporary
from meshflow.attempts.reuse import INPUT_FILES, Apply, Candidate, Source, input_files
from meshflow.attempts.run_client import CACHE, RunClient
from meshflow.core.caller.caller_settings import MARGIN_BYTES
from meshflow.dependencies.check import View
from meshflow.dependencies.observer import observer
from meshflow.dependencies.paths import encode_record
from meshflow.errors import MeshflowError
from meshflow.fingerprints.digest import digest_of
from meshflow.ids import workflow_of
from meshflow.models.task_data import MultiTaskData
from meshflow.packing.datasets import dump_data, load_data
from meshflow.pickling import random_streams
from meshflow.protocol import dependencies, parts, wire
from meshflow.protocol.dependencies import Dependency, Kind
from meshflow.protocol.messages import Finished
from meshflow.protocol.outcomes import Cause, Outcome
from meshflow.protocol.records import State, Value
from meshflow.protocol.requests import PutBlob
from meshflow.protocol.stored_blobs import MAX_RESULT_BYTES
from meshflow.protocol.structs import replace
from meshflow.store.base import perform_steps
from meshflow.system.memory_file import MemoryFile, write_memory_file
from meshflow.tasks.step import Step
from meshflow.values.cached_parts import read_parts, write_parts


class CacheEntry:
    """The place in the cache for the result of a task with certain inputs."""

    def __init__(
        self, attempt: TaskAttempt, client: RunClient, keys: Sequence[str], inputs: Sequence[Dependency]
    ) -> None:
        """`keys` are its key, and then its former key; empty: the result is not kept. `inputs` are the files that they
        stand for."""
        self._attempt = attempt
        self._client = client
        self._inputs = inputs
        self._keys = keys

    def sources(self) -> Iterable[Source]:
        """Where its result may be."""
        return (self.candidate,)

    def candidate(self, data: MultiTaskData, view: View) -> Candidate | None:
        """The result under its key."""
        found = self._stored()
        if found is None:
            return None
        head = parts.parse_head(found)
        cached = wire.decode(Finished, found if head is None else head.note)
        whole = dependencies.decode(cached.dependencies).dependencies
        recorded = [each for each in whole if each.kind not in INPUT_FILES]

        def load() -> Apply | None:
            value = cached.value.inline if head is None else perform_steps(self._client.cache, read_parts(CACHE, head))
            if value is None:
                return None
            reads = [each for each in observer.events if each.kind is Kind.GET]
            record = encode_record(list(dict.fromkeys([*recorded, *self._inputs, *reads])))
            outcome = Outcome(Cause.CACHED, f"cached: from run {workflow_of(cached.attempt.run)}")
            ended = AttemptEnd(cached.state, outcome, value, cached.limit, dependencies=record)
            return adapted(self._attempt, data, ended)

        return Candidate(dependencies=recorded, view=view, load=load)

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
        key = self._keys[0]
        value = ended.value
        header = Finished(self._attempt.job.attempt, ended.state, Value(), ended.limit, "", 0.0, 0.0)
        header = replace(header, dependencies=ended.dependencies)
        with suppress(MeshflowError, OSError):
            if len(value) + len(ended.dependencies) <= MAX_RESULT_BYTES - MARGIN_BYTES:
                whole = Value(value.flatten() if isinstance(value, MemoryFile) else value)
                self._client.save_cached(key, wire.encode(replace(header, value=whole)))
            else:
                memory_file = value if isinstance(value, MemoryFile) else write_memory_file([value])
                perform_steps(self._client.cache, write_parts(CACHE, key, memory_file, wire.encode(header)))


def entry_for(attempt: TaskAttempt, client: RunClient, data: MultiTaskData) -> CacheEntry:
    """The place for the result of a task that has not run yet, and whose input is `data`."""
    with suppress(Exception):  # The task will report the problem, or a user's __reduce__ has raised something.
        return CacheEntry(attempt, client, keys_of(attempt, data), input_files(observer.events))
    return CacheEntry(attempt, client, (), ())


def keys_of(attempt: TaskAttempt, data: MultiTaskData) -> list[str]:
    """The key of a task with this input, and then its former key; empty: the result is not kept.

    Raises all exceptions of pickling, and those of `cache_inputs`.
    """
    fingerprints = attempt.bundle.fingerprints(attempt.defined_as, attempt.job.payload)
    if not all(fingerprints):
        return []
    is_replicate = any(not each.seed for each in random_streams.code_streams)
    own = random_streams.identity() if is_replicate else ""
    inputs = attempt.task.cache_inputs(data, attempt.store)
    return keys_from((each, own, inputs) for each in dict.fromkeys(fingerprints))


def keys_from(contents: Iterable[object]) -> list[str]:
    """The different keys that are made of these values."""
    return [*dict.fromkeys(f"task/{digest_of(each)}" for each in contents)]


def may_be_kept(
    client: RunClient, ended: AttemptEnd, recorded: Sequence[Dependency], inputs: Iterable[Dependency]
) -> bool:
    """Whether the attempt has completed, has not changed its run, and has had the input files of its key."""
    by_name = {each.name: each for each in inputs}
    return (
        ended.state is State.COMPLETED
        and not client.has_effects
        and not any(each.kind is Kind.UNKNOWN for each in recorded)
        and all(by_name.get(each.name) == each for each in input_files(recorded))
    )


def adapted(attempt: TaskAttempt, data: MultiTaskData, ended: AttemptEnd) -> Apply:
    """An earlier end, for this data. A step passes on what it does not name."""
    task = attempt.task
    if not isinstance(task, Step) or not task.has_declared_inputs_only:
        return lambda: with_temporary(attempt, ended)
    result = load_data(ended.value)

    def apply() -> AttemptEnd:
        value = dump_data(task.from_cached_result(data, result))
        return with_temporary(attempt, replace(ended, value=value))

    return apply
