"""Decides which tasks of a dag run go to a node alone, in packs and in chains."""

from collections.abc import Iterator, Mapping, Sequence
from typing import NamedTuple

from meshflow.core.dispatch.constraints import requirements
from meshflow.core.owner.blob_tracker import BlobTracker
from meshflow.core.owner.large_inputs import LargeInputs, inputs_bytes
from meshflow.core.owner.scheduler import DagScheduler
from meshflow.core.owner.task_placement import TaskPlacement
from meshflow.core.run.chains import ChainLength, followers
from meshflow.core.run.grouping import packs_of
from meshflow.core.run.job_builder import JobBuilder
from meshflow.ids import NO_NODE, NodeId
from meshflow.protocol.attempts import Attempt
from meshflow.protocol.directives import FORK_BYTES, Start
from meshflow.protocol.jobs import ChainJob, DagJob, Input, SingleJob
from meshflow.protocol.member import Member
from meshflow.protocol.records import RunRecord
from meshflow.protocol.structs import replace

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
        self._builder = JobBuilder(self._run, record.workflow, record.data, record.trace)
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
        for pack in packs_of(self._run, tasks, pack_size):
            parent_inputs = self._blobs.inputs(pack[0], members)
            inputs = self._large.fit(parent_inputs)
            waits = self.waits_for_log or self._run.tasks.shapes[pack[0]].at_most_once or inputs != parent_inputs
            first = self._single(pack[0], inputs)
            if len(pack) > 1 and not first.blobs:
                yield PreparedJob(self._builder.pack(first, pack[1:]), parent_inputs, waits)
                continue
            for task in pack:
                job = first if task == pack[0] else self._single(task, inputs)
                limit = 0 if waits else self.chain_length.limit
                more = followers(self._run, task, limit, self._returned.get(task, 0)) if limit else ()
                if more and (chain := self._chain(job, more, members)):
                    yield PreparedJob(chain, sum(chain.more_inputs, parent_inputs), waits)
                else:
                    yield PreparedJob(job, parent_inputs, waits)

    def _single(self, task: int, inputs: tuple[Input, ...]) -> SingleJob:
        number = max(self._run.attempts[task], self._abandoned.get(task, 0)) + 1
        attempt = Attempt(self._log.run, task, number, self._log.epoch)
        job = self._builder.job(attempt, inputs, is_probe=self._probes.is_due(task))
        for item in inputs if self._run.held else ():
            if item.value.size_bytes >= FORK_BYTES:
                job = replace(job, directives=replace(job.directives, sole_input=self._sole_input(task)))
                break
        start = self._placement.start_of(task, self._to)
        if start is not Start.ANYWHERE:
            job = replace(job, directives=replace(job.directives, start=start))
        grade = self._fits.refused_grade(requirements(job.queue, job.needs), job.profile, self._to)
        return replace(job, refused_grade=grade) if grade else job

    def _sole_input(self, task: int) -> str:
        """The blob of the largest input that no other task waits for; empty: there is none."""
        run = self._run
        if run.tasks.shapes[task].splits is not None:  # Its rows are parts of the input's file.
            return ""
        values = []
        own_map = run.mapped_name(task)
        for producer in run.producers(task):
            consumers = run.first_consumers(producer, 3)  # the task, its map, and any other
            if producer in run.held and [each for each in consumers if run.tasks.names[each] != own_map] == [task]:
                values.append(run.held[producer])
        return max(values, key=lambda value: value.size_bytes).blob if values else ""

    def _chain(self, first: SingleJob, candidates: Sequence[int], members: Mapping[NodeId, Member]) -> ChainJob | None:
        """The chain with as many of the `candidates` as the node should get now; None: it should get none."""
        task = first.attempt.task
        more_inputs = self._later_inputs(task, self._scheduler.chainable(candidates), members)
        if not more_inputs or task in self._abandoned:
            return None
        more = candidates[: len(more_inputs)]
        chain = self._builder.chain(first, more, more_inputs, expects_large=self.chain_length.expects_large)
        blob_bytes = sum({value.blob: value.size_bytes for value in chain.blobs}.values())
        return None if blob_bytes > _MAX_CHAIN_BLOB_BYTES else chain

    def _later_inputs(
        self, previous: int, tasks: Sequence[int], members: Mapping[NodeId, Member]
    ) -> list[tuple[Input, ...]]:
        """The `more_inputs` of a chain. They end before a task that should run elsewhere, or has too much input."""
        found: list[tuple[Input, ...]] = []
        inline_bytes, may_differ = 0, self._fits.revision or self._placement.differs_by_task
        for task in tasks:
            if may_differ and not self._may_follow(task, previous):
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

    def _may_follow(self, task: int, previous: int) -> bool:
        """All tasks of a chain run on one node, and start in one folder."""
        placement = self._placement
        is_same_start = placement.start_of(task, self._to) is placement.start_of(previous, self._to)
        return is_same_start and placement.allows(task, self._to)
