"""One dag run at its owner. This module only connects the parts, each of which has one responsibility:

scheduler.py        the state of each task, and the holds that keep a ready task back
task_placement.py   where a task may run
project_placement.py  which tasks must see the project folder
task_queueing.py    the order of the queued tasks, and data locality
jobs.py             what a node is sent
attempts.py         starting and ending attempts
reports.py          what the reports of nodes mean
liveness.py         attempts that are lost or stuck
takeover.py         the attempts of earlier owners
call_handler.py     tasks that call tasks
dag_writer.py       when the log is written
"""

import math
from collections import Counter
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import TYPE_CHECKING

from meshflow.core.dispatch.constraints import requirements
from meshflow.core.dispatch.dispatch import Dispatcher
from meshflow.core.dispatch.host_faults import Blames
from meshflow.core.owner.active_attempts import ActiveAttempts
from meshflow.core.owner.attempts import Attempts
from meshflow.core.owner.blob_tracker import BlobTracker
from meshflow.core.owner.dag_writer import DagWriter
from meshflow.core.owner.jobs import JobFactory
from meshflow.core.owner.liveness import Liveness
from meshflow.core.owner.owner_settings import OwnerSettings
from meshflow.core.owner.ownership import RunLog
from meshflow.core.owner.project_placement import project_placement
from meshflow.core.owner.ranking import Ranking
from meshflow.core.owner.reports import ReportHandler
from meshflow.core.owner.scheduler import DagScheduler
from meshflow.core.owner.takeover import Takeover
from meshflow.core.owner.task_placement import TaskPlacement
from meshflow.core.owner.task_queueing import TaskQueueing
from meshflow.core.owner.task_states import PAUSED, QUEUED, TAKEOVER
from meshflow.core.run.dagrun import DagRun
from meshflow.core.run.retries import open_delays
from meshflow.ids import NodeId, workflow_of
from meshflow.protocol.attempts import Attempt
from meshflow.protocol.effects import Effect
from meshflow.protocol.graph import DagDefinition
from meshflow.protocol.job_adapter import read_needs
from meshflow.protocol.jobs import DagJob
from meshflow.protocol.member import Member
from meshflow.protocol.messages import Reports
from meshflow.protocol.needs import NO_NEEDS, Needs
from meshflow.protocol.noted_adapter import (
    TimeoutStarted,
    as_noted,
)
from meshflow.protocol.outcome_adapter import read_stop, with_outcome
from meshflow.protocol.outcomes import Note, Outcome, Topic, timed_out
from meshflow.protocol.records import RunRecord, State, Stop, StopAsked

if TYPE_CHECKING:
    from meshflow.core.owner.call_handler import CallHandler

_TIMEOUT_LAG_S = 1.0
"""Without a restart, the caller's node should be first, because only the node can say where the task was."""

_DOUBT_S = 10.0
"""A takeover may follow this long after a suspicion, if the others do not hear the refutation."""


class DagOwner:
    """One dag run that this node manages. `earlier` has the durations of the last run of its dag."""

    def __init__(
        self,
        record: RunRecord,
        definition: DagDefinition,
        fold: DagRun,
        log: RunLog,
        dispatcher: Dispatcher,
        settings: OwnerSettings,
        names: dict[NodeId, str],
        earlier: bytes = b"",
        blames: Blames | None = None,
    ) -> None:
        self.run, self.parent, self.fold, self.log = record.run, workflow_of(record.run), fold, log
        self.created_at = record.created_at
        self._payloads = definition.payloads
        self._calls: CallHandler | None = None
        self._record, self._dispatcher, self._settings = record, dispatcher, settings
        self._has_needs = definition.spec.has_needs
        self._placement_revision = 0
        self._pauses_until_stop = False
        self._doubt_until = math.inf

        self.active = ActiveAttempts(settings.lost_s)
        self.blobs = blobs = BlobTracker(record.run, fold, settings.keep_s)
        self._ranking = ranking = Ranking(fold, definition, earlier)
        host = fold.spec.project
        project = None if host is None else project_placement(host, fold, dispatcher, earlier)
        self.placement = placement = TaskPlacement(record.run, fold, dispatcher, blames or Blames(), project, earlier)
        ranking.remembered = lambda: [*(project.remembered if project else ()), *placement.sizes.lines]
        queueing = TaskQueueing(record.run, fold, dispatcher, placement, blobs, ranking)
        self.scheduler = scheduler = DagScheduler(fold, log, self.active, queueing)
        self._attempts = attempts = Attempts(scheduler, names, settings.max_losses)
        self._jobs = jobs = JobFactory(scheduler, blobs, record, settings.max_inputs_bytes, placement)
        self._reports = ReportHandler(scheduler, attempts, placement, dispatcher, blobs, ranking, jobs.chain_length)
        self._takeover = Takeover(scheduler, attempts, self._reports, dispatcher)
        receipts = self._reports.receipts
        self.liveness = Liveness(scheduler, attempts, self._takeover, placement, dispatcher, receipts, settings)
        self.writer = DagWriter(record, scheduler, dispatcher, receipts, blobs, ranking, names, settings)

    @property
    def calls(self) -> "CallHandler":
        """It is made when a task calls a task."""
        if self._calls is None:
            from meshflow.core.owner.call_handler import CallHandler

            self._calls = CallHandler(self.scheduler, self._attempts, self._dispatcher, self._settings)
        return self._calls

    @property
    def members(self) -> Iterable[Member]:
        """The living nodes."""
        return self._dispatcher.members.values()

    def codes_of(self, job: DagJob) -> Mapping[str, bytes]:
        """The pickled code by digest, among it that of a job."""
        return self._payloads if job.called is None else self.fold.calls.of_task[job.attempt.task].payloads

    # --- input ---

    def begin(self, members: Sequence[NodeId], is_takeover: bool, now: float, wall_at: float) -> list[Effect]:
        """Continue the run from the state of the fold. `members` are alive."""
        self.scheduler.wall_offset_s = wall_at - now
        if self._record.owner == self.log.me:  # No entry is urgent, so a short run writes everything at once.
            self.writer.gather(now, is_first=True)
        for task, (attempt, epoch, node) in self.fold.started_on.items():
            self.active.put(Attempt(self.run, task, attempt, epoch), node, now)
        for task, rest_s in open_delays(self.fold, wall_at).items():
            self.scheduler.delay(task, now + rest_s)
        effects = self._takeover.begin(members, self._settings.adopt_s, now) if is_takeover else []
        if self._record.stop is not Stop.NONE:
            effects += self.ask_stop(self._record.stop, read_stop(self._record))
        effects += self._reports.recall_outdated()
        self.scheduler.make_ready(self.fold.ready())
        for node in self.active.nodes:
            if node not in members:
                effects += self.liveness.node_gone(node)
        return effects

    def reports(self, sender: NodeId, message: Reports, now: float) -> list[Effect]:
        """Process the reports of a node about its attempts."""
        if self.liveness.absent.is_awaited(sender):
            return []
        handler = self._takeover if TAKEOVER in self.scheduler.suspensions else self._reports
        return handler.accept(sender, message, now)

    def logged(self, effects: Sequence[Effect], now: float) -> list[Effect]:
        """The log has written a batch, for which `effects` have waited. Returns the effects to perform now."""
        self.scheduler.release_logged()
        return self._attempts.release(effects, now)

    def start_timeout(self, task: int, now: float) -> None:
        """A caller with its own `timeout` is about to make its first call."""
        timeout_s = self.fold.tasks.shapes[task].timeout_s
        if timeout_s is not None and task not in (self.fold.history.timeouts or ()):
            timeout_at = now + self.scheduler.wall_offset_s + timeout_s + _TIMEOUT_LAG_S
            self.scheduler.record(as_noted(TimeoutStarted(task, timeout_at)))

    def _end_late_callers(self, tasks: Sequence[int]) -> None:
        for task in tasks:
            if task in self.fold.calls.callers:
                self.calls.end_caller(task, timed_out(self.fold.tasks.shapes[task].timeout_s or 0.0))

    def pause(self, is_paused: bool, *, until_stop: bool = False) -> None:
        """Send no more jobs, or continue. Repeating this changes nothing. `until_stop`: the user has also ended the
        run, so its clean-up may start."""
        self._pauses_until_stop = until_stop
        if is_paused:
            self.scheduler.suspend(PAUSED)
        else:
            self.scheduler.resume(PAUSED)

    def doubt(self, now: float) -> None:
        """Others have taken this node for dead, and may take the run now or soon. Until that time has passed, each job
        waits for the append of its start, which only the owner can make."""
        self._doubt_until = now + _DOUBT_S
        self._jobs.waits_for_log = True
        self._confirm_ownership()

    def _confirm_ownership(self) -> None:
        """Send no job until an append shows that this node is still the owner."""
        if not self.fold.is_done:
            self.scheduler.hold_until_logged(range(self.fold.total_count))
            self.scheduler.requeue_all()

    def ask_stop(self, stop: Stop, outcome: Outcome) -> list[Effect]:
        """End the run early. Repeating this changes nothing, except that CANCEL replaces STOP."""
        if self.fold.ended is not None or self.fold.stop is Stop.CANCEL or self.fold.stop is stop:
            return []
        state = State.CANCELLED if stop is Stop.CANCEL else State.STOPPED
        self.scheduler.record(with_outcome(StopAsked(stop, state, ""), outcome))
        return self._attempts.stop_messages()

    # --- for the dispatcher ---

    @property
    def is_long(self) -> Callable[[int], bool] | None:
        """Whether a task is known to be long; None: none is."""
        return self._ranking.is_long

    def count_at(self, node: NodeId) -> int:
        """The number of its tasks on a node. Those that wait in long chains need no slots, and do not count."""
        if self._jobs.chain_length.expects_large:
            return self.active.count_among(self.fold.started_on, node)
        return self.active.count_at(node)

    def slots_in_use(self, waiting: Iterable[int]) -> Counter[str]:
        """The number of its running tasks by queue, without the tasks that are `waiting` and have lent their slots."""
        shapes, lending = (
            self.fold.tasks.shapes,
            dict.fromkeys([*waiting, *(self._calls.waiters if self._calls else ())]),
        )
        return Counter([shapes[task].queue for task in self.fold.started_on if task not in lending])

    @property
    def row_demand(self) -> list[tuple[str, str, int]]:
        """The queue, needs and number of the instances that only wait for their split, for pools. The split itself
        stands for one of them."""
        lines = []
        for task in () if PAUSED in self.scheduler.suspensions else self.fold.unsplit():
            spec = self.fold.spec_of(task)
            if (
                not spec.limit
                and not requirements(spec.queue, read_needs(spec.needs), spec.at_most_once).needs_permanent_node
            ):
                count = self.fold.ready_rows(task, self._reports.list_lengths)
                lines.append((spec.queue, spec.needs, max(0, count - 1)))
        return lines

    def sendable(self, tasks: Sequence[int], needs: Needs = NO_NEEDS) -> list[int]:
        """Of the tasks that the dispatcher has given to a node, those that are still queued, and still have the `needs`
        that the node has reserved. A task whose needs have changed is queued again."""
        queued = self.scheduler.states.select(tasks, QUEUED)
        if not self._has_needs and not self.fold.needs.own and not self.fold.calls.callers:
            return queued
        changed = {task: None for task in queued if self.placement.probes.needs(task) != needs}
        self.scheduler.requeue([*changed])
        return [task for task in queued if task not in changed]

    def make_jobs(self, tasks: Sequence[int], to: NodeId, now: float, pack_size: int = 1) -> list[DagJob]:
        """Start attempts at `tasks` on a node. Returns the jobs to send now; the others are sent by the log."""
        jobs: list[DagJob] = []
        for prepared in self._jobs.make(tasks, pack_size, self._dispatcher.members, to):
            self.blobs.note_sent(prepared.parent_inputs, to)
            self._attempts.start(prepared, to, self.codes_of(prepared.job), now)
            if not prepared.waits:
                jobs.append(prepared.job)
        return jobs

    # --- time ---

    def wake(self, now: float) -> list[Effect]:
        """Do what is due before jobs are sent."""
        fits, faults = self.placement.fits, self.placement.faults
        effects = fits.flush(now) if fits.revision else []
        if now >= self._doubt_until:
            self._doubt_until = math.inf
            self._jobs.waits_for_log = False
            self._confirm_ownership()
        if self._pauses_until_stop and self.fold.stop is not Stop.NONE:
            self.pause(False)
        if faults.excluded:
            faults.readmit(now)
        if TAKEOVER in self.scheduler.suspensions:
            effects += self._takeover.advance(now)
        if self._placement_revision != fits.revision + faults.revision:
            self._placement_revision = fits.revision + faults.revision
            self.scheduler.requeue_all()
        if self.fold.calls.callers and self.fold.stop is Stop.CANCEL:
            self.calls.endings.limit_cleanup(now)
        if self.fold.history.timeouts:
            self._end_late_callers(self.fold.history.timeouts.pop_due(now + self.scheduler.wall_offset_s))
        if self.fold.calls.changed or now >= self._attempts.dying.give_up_at:
            self.calls.advance(now)
        self.scheduler.release_due(now)
        if ranks := self._ranking.update(now):
            self._dispatcher.rerank(self.run, ranks)
        if now >= self.liveness.deadline():
            effects += self.liveness.ask_silent(now)
        return effects

    def flush(self, now: float, wall_at: float, *, is_last: bool = False) -> list[Effect]:
        """Write the log, after jobs were sent. `is_last` is as in `DagWriter.flush`."""
        self.scheduler.wall_offset_s = wall_at - now
        for topic, notes in ((Topic.PACKAGES, self.placement.fits.notes), (Topic.HOSTS, self.placement.faults.notes)):
            while notes and not self.writer.is_ending:
                self.log.add(as_noted(Note(topic, notes.pop(0))))
        project = self.placement.project
        while project is not None and project.notes and not self.writer.is_ending:
            self.scheduler.record(as_noted(project.notes.pop(0)))
        return self.writer.flush(now, wall_at, is_last=is_last)

    def deadline(self) -> float:
        """When `wake` and `flush` are next due without any input."""
        fits, faults = self.placement.fits, self.placement.faults
        due = min(self.scheduler.deadline(), self.liveness.deadline(), self.writer.deadline(), self._doubt_until)
        if self.fold.history.timeouts:
            due = min(due, self.scheduler.monotonic(self.fold.history.timeouts.next_at()))
        if self._calls is not None:
            due = min(due, self._calls.endings.give_up_at, self._attempts.dying.give_up_at)
        if TAKEOVER in self.scheduler.suspensions:
            due = min(due, self._takeover.deadline())
        return min(due, fits.deadline(), faults.deadline()) if fits.revision or faults.excluded else due
