"""Creates the jobs for nodes from the tasks of a dag run."""

from collections.abc import Container, Iterator, Sequence
from typing import NamedTuple, TypedDict

from meshflow.core.dispatch.constraints import requirements
from meshflow.core.owner.blob_tracker import BlobTracker
from meshflow.core.owner.large_inputs import LargeInputs
from meshflow.core.owner.ownership import RunLog
from meshflow.core.owner.task_placement import TaskPlacement
from meshflow.core.run.called_jobs import called_job
from meshflow.core.run.chains import ChainLength, followers
from meshflow.core.run.dagrun import DagRun
from meshflow.ids import NO_NODE, NodeId
from meshflow.protocol.attempts import Attempt
from meshflow.protocol.dependencies import LAST, PROBE, REMAKE
from meshflow.protocol.folders import BoundFolder
from meshflow.protocol.graph import ONLY, Names
from meshflow.protocol.inbox import WAIT_WORD
from meshflow.protocol.jobs import ChainJob, DagJob, Input, InstanceJob, PackJob, SingleJob, TaskJob
from meshflow.protocol.records import RunRecord, Value
from meshflow.protocol.structs import msgspec
from meshflow.protocol.task_calls import FIRST_ATTEMPT, MAY_LEND


class PreparedJob(NamedTuple):
    """A job for one or more tasks."""

    job: DagJob
    parent_inputs: tuple[Input, ...]
    """The inputs of its tasks from their parents."""
    waits: bool
    """Whether it must wait until the log contains its start, or the store has the inputs that are too large for a
    message."""


class JobFactory:
    """Creates the jobs of one dag run for the owner with this log."""

    def __init__(
        self,
        run: DagRun,
        blobs: BlobTracker,
        log: RunLog,
        record: RunRecord,
        max_inputs_bytes: int,
        placement: TaskPlacement,
    ) -> None:
        self._fits = placement.fits
        self._probes = placement.probes
        self._run = run
        self._blobs = blobs
        self._log = log
        self._workflow, self._trace = record.workflow, record.trace
        self._initial = record.data
        self._large = LargeInputs(log, max_inputs_bytes)
        self._to = NO_NODE
        self.chain_length = ChainLength()

    def make(
        self, tasks: Sequence[int], pack_size: int, members: Container[NodeId], to: NodeId
    ) -> Iterator[PreparedJob]:
        """The jobs for the next attempts at `tasks` on a node, in packs of up to `pack_size`. `members` are alive."""
        self._to = to
        for pack in self._run.packs(tasks, pack_size):
            parent_inputs = self._blobs.inputs(pack[0], members)
            inputs = self._large.fit(parent_inputs)
            initial = None if self._run.has_parents(pack[0]) else self._initial
            waits = self._run.tasks.shapes[pack[0]].at_most_once or inputs != parent_inputs
            has_blobs = any(item.value.blob for item in inputs) or (initial is not None and bool(initial.blob))
            if has_blobs or pack[0] in self._run.calls.callers:
                yield from (PreparedJob(self._single(task, inputs, initial), parent_inputs, waits) for task in pack)
            elif len(pack) > 1:
                yield PreparedJob(self._pack(pack, inputs, initial), parent_inputs, waits)
            elif not waits and (more := followers(self._run, pack[0], self.chain_length.limit)):
                yield PreparedJob(self._chain(pack[0], more, inputs, initial), parent_inputs, waits)
            else:
                yield PreparedJob(self._single(pack[0], inputs, initial), parent_inputs, waits)

    def _single(self, task: int, inputs: tuple[Input, ...], initial: Value | None) -> SingleJob:
        run = self._run
        spec = run.tasks.shapes[task]
        # A result that cannot be created again must not only be on a node. A split can always be repeated.
        persist = (spec.persist or spec.at_most_once) and spec.splits is None
        fields = self._fields(task, inputs, persist=persist)
        needs, timeout_s = self._probes.needs(task), spec.timeout_s
        job: SingleJob
        if mapped := run.mapped_name(task):
            is_reusing = mapped in run.spec.reusing
            job = InstanceJob(**fields, needs=needs, mapped=mapped, timeout_s=timeout_s, is_reusing=is_reusing)
        else:
            job = TaskJob(**fields, needs=needs, initial=initial, timeout_s=timeout_s)
        return called_job(job, run) if task in run.calls.of_task else job

    def _pack(self, tasks: Sequence[int], inputs: tuple[Input, ...], initial: Value | None) -> PackJob:
        first, more = tasks[0], tuple(tasks[1:])
        fields = self._fields(first, inputs, persist=self._run.tasks.shapes[first].persist)
        return PackJob(**fields, initial=initial, more=more, more_names=self._names(more))

    def _chain(self, first: int, more: tuple[int, ...], inputs: tuple[Input, ...], initial: Value | None) -> ChainJob:
        shapes = self._run.tasks.shapes
        transient = tuple([task for task in (first, *more) if not shapes[task].persist])
        persist = len(transient) <= len(more)
        return ChainJob(
            **self._fields(first, inputs, persist=persist),
            initial=initial,
            more=more,
            more_names=self._names(more),
            more_payloads=tuple([shapes[task].payload for task in more]),
            transient=transient if persist else (),
        )

    def _names(self, tasks: Sequence[int]) -> tuple[str, ...]:
        names = self._run.tasks.names
        return tuple(names.at(tasks) if isinstance(names, Names) else map(names.__getitem__, tasks))

    def _fields(self, task: int, inputs: tuple[Input, ...], *, persist: bool) -> "_Fields":
        run = self._run
        spec = run.tasks.shapes[task]
        is_probe = self._probes.is_due(task)
        needs = "" if is_probe else run.needs.of(task, spec)
        own = (PROBE,) * is_probe + (REMAKE,) * (task in run.temporaries.remade)
        if spec.has_files and any(word.startswith(ONLY) for word in run.spec.forced) and run.is_last(task):
            own += (LAST,)
        if task in run.calls.callers:
            own += (f"{FIRST_ATTEMPT}{run.calls.callers[task].first_attempt}",)
        if spec.may_lend:
            own += (MAY_LEND,)
        if spec.wait_name:
            own += (WAIT_WORD + msgspec.json.encode(run.value_waits[task]).decode(),)
        return {
            "attempt": Attempt(self._log.run, task, run.attempts[task] + 1, self._log.epoch),
            "name": run.tasks.names[task],
            "queue": spec.queue,
            "profile": (profile := run.profile_of(spec)),
            "refused_grade": self._fits.refused_grade(requirements(spec.queue, needs), profile, self._to),
            "workflow": self._workflow,
            "payload": spec.payload,
            "inputs": inputs,
            "persist": persist,
            "trace": self._trace,
            "forced": run.spec.forced + own,
            "folders": run.spec.folders,
            "is_resumable": spec.resumes > 0,
        }


class _Fields(TypedDict):
    """The fields that all jobs of a dag run have."""

    attempt: Attempt
    name: str
    queue: str
    profile: bytes
    refused_grade: int
    is_resumable: bool
    workflow: str
    payload: str
    inputs: tuple[Input, ...]
    persist: bool
    trace: str
    forced: tuple[str, ...]
    folders: tuple[BoundFolder, ...]
