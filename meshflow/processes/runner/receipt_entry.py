"""In a task process: the result of a step with files and `cache=True`, which is in its receipt. The cache of the mesh
has only what a receipt cannot hold.

If anything fails here, the step runs as if it had no receipt.
"""

import logging
from collections.abc import Iterable
from contextlib import suppress
from functools import cached_property

from meshflow.dependencies.observer import observer
from meshflow.dependencies.paths import encode_record
from meshflow.errors import MeshflowError
from meshflow.ids import workflow_of
from meshflow.models.datastore import DataStoreDocument
from meshflow.models.task_data import MultiTaskData
from meshflow.packing.bundles import Bundle
from meshflow.packing.datasets import dump_data, load_data
from meshflow.processes.runner.cache_client import AttemptEnd, CacheEntry, key_inputs, may_be_kept, view_of
from meshflow.processes.runner.node_link import TaskClient
from meshflow.protocol import dependencies
from meshflow.protocol.dependencies import Dependency, Kind
from meshflow.protocol.jobs import DagJob
from meshflow.protocol.outcomes import Cause, Outcome, Topic
from meshflow.protocol.records import State
from meshflow.tasks.step import Step
from meshflow.tasks.step_receipt import Result, StepReceipt, Verdict
from meshflow.tasks.temporary_files import made_by
from meshflow.volumes import remarks
from meshflow.volumes.connection import version_key
from meshflow.volumes.keys import format_keys

_log = logging.getLogger(__name__)


class ReceiptEntry:
    """The receipt of a step with certain inputs."""

    def __init__(
        self, client: TaskClient, job: DagJob, step: Step, bundle: Bundle, name: str, data: MultiTaskData
    ) -> None:
        """The step has not run yet, and `data` is its input. `name` is its name in the bundle."""
        self._client, self._job, self._step = client, job, step
        self._fingerprints = bundle.fingerprints(name, job.payload)
        self._receipt: StepReceipt | None = None
        """None: the result is not kept."""
        with suppress(Exception), observer.only_added():  # The step will report the problem.
            store = DataStoreDocument(client.perform, workflow_of(job.attempt.run))
            self._receipt = StepReceipt(step, bundle.receipt_parts(name) or {}, data, store, bundle.script_folder)
        self._inputs = key_inputs(observer.events)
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
        keys = zip(self._fingerprints, self._receipt.keys, strict=True)
        return CacheEntry(self._client, self._job, self._step, keys, self._inputs)

    def find(self, data: MultiTaskData) -> AttemptEnd | None:
        """As `CacheEntry.find`."""
        receipt = self._receipt
        if receipt is None or receipt.is_new:
            return None
        with suppress(MeshflowError, OSError):
            reads = [each for each in observer.events if each.kind is Kind.GET]
            with observer.paused():
                verdict = receipt.check(view_of(self._client, self._job, self._step))
                if verdict.receipt is None and receipt.has_named_outputs:
                    return None
                if verdict.receipt is None or verdict.result is None:  # The volume may be for reading only.
                    return self._in_store.find(data)
                if receipt.use(verdict):
                    self._tell_edits(receipt)
                    return cached_end(self._step, data, receipt, verdict, [*self._inputs, *reads])
        return None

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
            if self._receipt.save(result, recorded, f"from run {workflow_of(self._job.attempt.run)}"):
                return
        except Exception as problem:  # The result must not be lost.
            if self._receipt.has_named_outputs:
                _log.warning("task %r will run again, because it has no receipt: %s", self._step.name, problem)
        self._in_store.save(ended)


def cached_end(
    step: Step, data: MultiTaskData, receipt: StepReceipt, verdict: Verdict, used: Iterable[Dependency]
) -> AttemptEnd:
    """That of a step whose receipt holds and has its result. `used` is what was read to find it."""
    assert verdict.receipt is not None
    assert verdict.result is not None
    value = dump_data(step.result_with(data, verdict.result.values, verdict.result.outputs))
    record = encode_record([*dict.fromkeys([*receipt.dependencies(verdict.receipt), *used])])
    temporary = made_by(step, verdict.absent) if step._temporary or verdict.absent else None
    return AttemptEnd(
        State.COMPLETED,
        Outcome(Cause.CACHED, f"cached: {verdict.receipt.origin}"),
        value,
        verdict.result.limit,
        dependencies=record,
        temporary=temporary,
    )
