"""A source of earlier results: the receipts of steps with files and `cache=True`. The cache of the mesh has only what
a receipt cannot hold."""

import logging
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from functools import cached_property, partial

from meshflow.attempts.attempt import AttemptEnd, TaskAttempt
from meshflow.attempts.cache import CacheEntry, keys_from, may_be_kept
from meshflow.attempts.reuse import Apply, Candidate, Source, input_files
from meshflow.attempts.run_client import RunClient
from meshflow.dependencies.check import View
from meshflow.dependencies.observer import observer
from meshflow.dependencies.paths import encode_record
from meshflow.errors import MeshflowError
from meshflow.models import task_notes
from meshflow.models.task_data import MultiTaskData
from meshflow.packing.datasets import dump_data, load_data
from meshflow.protocol import dependencies
from meshflow.protocol.dependencies import Dependency, Kind
from meshflow.protocol.outcomes import Cause, Note, Outcome, Topic
from meshflow.protocol.records import State
from meshflow.tasks.step import Step
from meshflow.tasks.step_receipt import FoundReceipt, Result, StepReceipt
from meshflow.tasks.temporary_files import made_by
from meshflow.volumes import remarks
from meshflow.volumes.connection import version_key
from meshflow.volumes.keys import format_keys
from meshflow.volumes.storage import Access

_log = logging.getLogger(__name__)


class ReceiptEntry:
    """The receipt of a step with certain inputs."""

    def __init__(self, attempt: TaskAttempt, step: Step, client: RunClient, data: MultiTaskData) -> None:
        """The step has not run yet, and `data` is its input."""
        self._attempt = attempt
        self._step = step
        self._client = client
        self._receipt: StepReceipt | None = None
        """None: the result is not kept."""
        with suppress(Exception), observer.only_added():  # The step will report the problem.
            self._receipt = receipt_of(attempt, data, Access.FULL)
        self._inputs = input_files(observer.events)
        self._lacks_value = False
        """Whether the receipt holds, but only the cache can have what the step returns."""
        self._edited: dict[str, str] = {}
        if self._receipt is not None and self._receipt.latest is not None:
            with suppress(MeshflowError), observer.paused():
                self._edited = self._receipt.edited_outputs()

    def _tell_edits(self, receipt: StepReceipt) -> None:
        """Say where the edited outputs are that were replaced."""
        with suppress(MeshflowError), observer.paused():
            replaced = [key for key, sha256 in self._edited.items() if receipt.storage.checksum(key) != sha256]
            if places := [f"{key} is now {version_key(self._edited[key])}" for key in replaced]:
                remarks.tell(Topic.EDITED, self._step.name, format_keys(places, 3))

    @cached_property
    def _in_store(self) -> CacheEntry:
        assert self._receipt is not None
        attempt = self._attempt
        fingerprints = attempt.bundle.fingerprints(attempt.defined_as, attempt.job.payload)
        keys = keys_from(zip(fingerprints, self._receipt.keys, strict=True))
        return CacheEntry(attempt, self._client, keys, self._inputs)

    def sources(self) -> Iterator[Source]:
        """Where its result may be. The second is only needed after the first has failed."""
        receipt = self._receipt
        if receipt is None or receipt.is_new:
            return
        yield self._candidate
        if self._lacks_value or not receipt.has_named_outputs:  # The volume may be for reading only.
            yield self._in_store.candidate

    def _candidate(self, data: MultiTaskData, view: View) -> Candidate | None:
        receipt = self._receipt
        assert receipt is not None
        reads = [each for each in observer.events if each.kind is Kind.GET]

        def load(found: FoundReceipt) -> Apply | None:
            self._lacks_value = found.result is None
            with observer.paused():
                if self._lacks_value or not receipt.use(found):
                    return None
            self._tell_edits(receipt)
            return partial(apply, found)

        def apply(found: FoundReceipt) -> AttemptEnd:
            with observer.paused():
                return cached_end(self._step, data, receipt, found, [*self._inputs, *reads])

        with observer.paused():
            found = receipt.find()
            return None if found is None else candidate_of(receipt, found, view, partial(load, found))

    def save(self, ended: AttemptEnd) -> None:
        """Write the receipt of the attempt, if its result may be kept."""
        if self._receipt is not None and self._edited:
            self._tell_edits(self._receipt)
        recorded = dependencies.decode(ended.dependencies).dependencies
        if self._receipt is None or not may_be_kept(self._client, ended, recorded, self._inputs):
            return
        try:
            values, outputs = self._step.own_result(lambda: load_data(ended.value))
            result = Result(values, ended.limit, outputs)
            if self._receipt.save(result, recorded, f"from run {self._attempt.run}"):
                return
        except Exception as problem:  # The result must not be lost.
            if self._receipt.has_named_outputs:
                _log.warning("task %r will run again, because it has no receipt: %s", self._step.name, problem)
        self._in_store.save(ended)


def receipt_of(attempt: TaskAttempt, data: MultiTaskData, access: Access) -> StepReceipt:
    """For a step that has not run yet. Raises as `StepReceipt`."""
    assert isinstance(attempt.task, Step), attempt.task
    parts = attempt.bundle.receipt_parts(attempt.defined_as) or {}
    return StepReceipt(attempt.task, parts, data, attempt.store, attempt.bundle.script_folder, access)


def candidate_of(
    receipt: StepReceipt, found: FoundReceipt, view: View, load: Callable[[], Apply | None] = lambda: None
) -> Candidate:
    """A receipt in the form for `validate`."""
    used: list[Dependency] = []
    if not found.damage:
        used, view = receipt.to_check(found.receipt, view)
    return Candidate(dependencies=used, view=view, load=load, keys=(found.receipt, receipt.now), damage=found.damage)


def cached_end(
    step: Step, data: MultiTaskData, receipt: StepReceipt, found: FoundReceipt, used: Iterable[Dependency]
) -> AttemptEnd:
    """That of a step whose receipt holds and has its result. `used` is what was read to find it."""
    assert found.result is not None
    made = {file.key for files in found.result.outputs.values() for file in files}
    if missed := receipt.not_supplied(found.receipt) - made:
        remarks.tell(Topic.MISSED_FILE, step.name, format_keys(missed, 3))
    for topic, detail in receipt.lasting_notes(found.receipt):
        task_notes.add(Note(topic, detail, step.name.partition("[")[0]))
    value = dump_data(step.result_with(data, found.result.values, found.result.outputs))
    record = encode_record([*dict.fromkeys([*receipt.dependencies(found.receipt), *used])])
    temporary = made_by(step, found.absent) if step._temporary or found.absent else None
    return AttemptEnd(
        State.COMPLETED,
        Outcome(Cause.CACHED, f"cached: {found.receipt.origin}"),
        value,
        found.result.limit,
        dependencies=record,
        temporary=temporary,
    )
