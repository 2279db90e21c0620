"""Creates the jobs for nodes from the tasks of a dag run."""

from collections.abc import Iterator, Mapping, Sequence
from typing import NamedTuple, TypedDict

from meshflow.core.dispatch.constraints import requirements
from meshflow.core.owner.blob_tracker import BlobTracker
from meshflow.core.owner.large_inputs import LargeInputs, inputs_bytes
from meshflow.core.owner.scheduler import DagScheduler
from meshflow.core.owner.task_placement import TaskPlacement
from meshflow.core.run.called_jobs import called_job
from meshflow.core.run.chains import ChainLength, followers
from meshflow.ids import NO_NODE, NodeId
from meshflow.protocol.attempts import Attempt
from meshflow.protocol.dependencies import LAST, PROBE, REMAKE
from meshflow.protocol.folders import BoundFolder
from meshflow.protocol.graph import ONLY, Names
from meshflow.protocol.inbox import WAIT_WORD
from meshflow.protocol.jobs import ChainJob, DagJob, Input, InstanceJob, PackJob, SingleJob, TaskJob
from meshflow.protocol.member import Member
from meshflow.protocol.records import RunRecord, Value
from meshflow.protocol.structs import msgspec
from meshflow.protocol.task_calls import FIRST_ATTEMPT, MAY_LEND

_MAX_CHAIN_INLINE_BYTES = 256 * 1024
"""The maximum size of the inputs that a chain has for its later tasks."""

_MAX_CHAIN_BLOB_BYTES = 256 * 1024 * 1024
"""The maximum size of the large inputs of a chain, because they all stay in memory until its end."""


class PreparedJob(NamedTuple):
    """A job for one or more tasks."""

    job: DagJob
    parent_inputs: tuple[Input, ...]
    """The inputs of its tasks from their parents."""
    waits: bool
    """Whether it must wait until the log contains its start, or the store has the inputs that are too large for a
    message."""


class JobFactory:
    """Creates the jobs for the dag run of `scheduler`."""

    def __init__(
        self,
        scheduler: DagScheduler,
        blobs: BlobTracker,
        record: RunRecord,
        max_inputs_bytes: int,
        placement: TaskPlacement,
    ) -> None:
        self._fits = placement.fits
        self._probes = placement.probes
        self._scheduler, self._placement = scheduler, placement
        self._run = scheduler.fold
        self._abandoned, self._returned = scheduler.active.abandoned, scheduler.active.returned
        self._blobs = blobs
        self._log = scheduler.log
        self._workflow, self._trace = record.workflow, record.trace
        self._initial = record.data
        self._large = LargeInputs(self._log, max_inputs_bytes)
        self._to = NO_NODE
        self.chain_length = ChainLength()
        self.waits_for_log = False
        """Whether every job waits until the log contains its start."""

    def make(
        self, tasks: Sequence[int], pack_size: int, members: Mapping[NodeId, Member], to: NodeId
    ) -> Iterator[PreparedJob]:
        """The jobs for the next attempts at `tasks` on a node, in packs of up to `pack_size`. `members` are alive."""
        self._to = to
        if self._abandoned and not self._abandoned.keys().isdisjoint(tasks):
            pack_size = 1  # The attempts of a pack have one number.
        if self.chain_length.expects_large and tasks and self._run.only_child(tasks[0]) is not None:
            pack_size = 1  # A pack would make all its large values before the first one is read.
        for pack in self._run.packs(tasks, pack_size):
            parent_inputs = self._blobs.inputs(pack[0], members)
            inputs = self._large.fit(parent_inputs)
            initial = None if self._run.has_parents(pack[0]) else self._initial
            waits = self.waits_for_log or self._run.tasks.shapes[pack[0]].at_most_once or inputs != parent_inputs
            has_blobs = any(item.value.blob for item in inputs) or (initial is not None and bool(initial.blob))
            is_caller = pack[0] in self._run.calls.callers
            if len(pack) > 1 and not has_blobs and not is_caller:
                yield PreparedJob(self._pack(pack, inputs, initial), parent_inputs, waits)
                continue
            for task in pack:
                limit = 0 if waits or is_caller else self.chain_length.limit
                more = followers(self._run, task, limit, self._returned.get(task, 0)) if limit else ()
                if more and (chain := self._chain(task, more, inputs, initial, members)):
                    yield PreparedJob(chain, sum(chain.more_inputs, parent_inputs), waits)
                else:
                    yield PreparedJob(self._single(task, inputs, initial), parent_inputs, waits)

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

    def _chain(
        self,
        first: int,
        candidates: Sequence[int],
        inputs: tuple[Input, ...],
        initial: Value | None,
        members: Mapping[NodeId, Member],
    ) -> ChainJob | None:
        """The chain with as many of the `candidates` as the node should get now; None: it should get none."""
        run, shapes = self._run, self._run.tasks.shapes
        more_inputs = self._later_inputs(first, self._scheduler.chainable(candidates), members)
        if not more_inputs or first in self._abandoned:
            return None
        more = tuple(candidates[: len(more_inputs)])
        transient = tuple([task for task in (first, *more) if not shapes[task].persist])
        persist = len(transient) <= len(more)
        chain = ChainJob(
            **self._fields(first, inputs, persist=persist),
            initial=initial,
            more=more,
            more_names=self._names(more),
            more_payloads=tuple([shapes[task].payload for task in more]),
            transient=transient if persist else (),
            maps=tuple(map(run.mapped_name, (first, *more))) if run.mapped_name(more[-1]) else (),
            more_inputs=tuple(more_inputs) if any(more_inputs) else (),
            expects_large=self.chain_length.expects_large,
            more_number=0 if run.attempts[more[0]] == run.attempts[first] else run.attempts[more[0]] + 1,
        )
        blob_bytes = sum({value.blob: value.size_bytes for value in chain.blobs}.values())
        return None if blob_bytes > _MAX_CHAIN_BLOB_BYTES else chain

    def _later_inputs(
        self, previous: int, tasks: Sequence[int], members: Mapping[NodeId, Member]
    ) -> list[tuple[Input, ...]]:
        """The `more_inputs` of a chain. They end before a task that should run elsewhere, or has too much input."""
        found: list[tuple[Input, ...]] = []
        inline_bytes, may_differ = 0, self._fits.revision or self._placement.differs_by_task
        for task in tasks:
            if may_differ and not self._placement.allows(task, self._to):
                break
            inputs: tuple[Input, ...] = ()
            if self._run.parents(task) != [(previous, None)]:
                inputs = self._blobs.inputs(task, members, previous)
                inline_bytes += inputs_bytes(inputs)
                is_local = all(self._blobs.is_at(item.value, self._to) for item in inputs if item.value.blob)
                if not is_local or inline_bytes > _MAX_CHAIN_INLINE_BYTES:
                    break
            found.append(inputs)
            previous = task
        return found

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
        number = max(run.attempts[task], self._abandoned.get(task, 0)) + 1
        return {
            "attempt": Attempt(self._log.run, task, number, self._log.epoch),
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
