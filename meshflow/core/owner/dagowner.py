"""Managing one dag run: from its state to jobs, from reports to its log, and from its end to the workflow run above it.

Invariants:
1. A report about an attempt that is not current (`active_attempts.py`) is acknowledged and discarded.
2. A report is acknowledged only after the log contains it.
3. The start of an `at_most_once` task is in the log before its job is sent. After this entry, there is no second
   attempt.
4. After a take-over, no job is sent until all living members have reported which attempts they have, or `adopt_s` has
   passed. These attempts are adopted, not started again.
5. Instances of a mapped task are sent only when they are in the log, so that a later owner gives them the same numbers.
6. The later tasks of a chain (`chains.py`) are on their node before they start. Such a task counts as started when the
   end of the previous one is known. If it is returned or lost earlier, nothing has happened, and its next
   attempt has the same number.
7. While the workflow run is paused, no job is sent. Tasks become ready as usual, and wait here and not in the queue.
8. Tasks that free memory go before the other tasks of their priority (`order.py`), and then those with the longest
   way to the end (`ranking.py`).
9. No guest gets an `at_most_once` task without a duration, because it might cut it.
10. A node that was declared dead is not heard while one of its attempts may still go on (`absent_nodes.py`). It repeats
    its reports when it is a member again.
11. A change of the owner costs a task no loss, unless a node is gone with it for the first time, which the task may
    have killed.
12. A task whose node does not know of its attempt waits until the log contains the loss. Another owner may have
    completed it, while this one was cut off.
13. After others have taken this node for dead, no job is sent until an append shows that it is still the owner.
"""

import math
from collections.abc import Callable, Iterable, Sequence
from typing import NamedTuple, assert_never

from meshflow.core.dispatch.deadlines import Deadlines
from meshflow.core.dispatch.dispatch import Dispatcher, permanent
from meshflow.core.dispatch.fits import Fits
from meshflow.core.dispatch.queue import Waiting
from meshflow.core.dispatch.run_queue import PLANNED
from meshflow.core.lifetime import needs_after_cut
from meshflow.core.owner.absent_nodes import AbsentNodes
from meshflow.core.owner.active_attempts import ActiveAttempts
from meshflow.core.owner.blob_tracker import BlobTracker
from meshflow.core.owner.inquiry import TakeoverInquiry
from meshflow.core.owner.jobs import JobFactory
from meshflow.core.owner.limits import Limits
from meshflow.core.owner.owner_settings import OwnerSettings
from meshflow.core.owner.ownership import RunLog
from meshflow.core.owner.probes import Probes
from meshflow.core.owner.ranking import Ranking
from meshflow.core.owner.receipts import Receipts
from meshflow.core.owner.remakes import Recall, Remakes
from meshflow.core.owner.setbacks import Blames, Setbacks
from meshflow.core.owner.stop_notices import stop_messages
from meshflow.core.run import order
from meshflow.core.run.dagrun import DagRun, Step
from meshflow.core.run.lineage import with_lost_inputs
from meshflow.core.run.packs import end_entry, packs, split_completed, start_entry
from meshflow.core.run.provenance import dag_provenance
from meshflow.core.run.retries import (
    finished_entry,
    interrupted_entry,
    is_declined,
    lost_entry,
    out_of_memory_entry,
    retry_wait_s,
    returned_entry,
)
from meshflow.core.worker.backlog import rows_bytes
from meshflow.ids import NO_NODE, NodeId, RunId, dag_run_name, workflow_of
from meshflow.protocol.attempts import Attempt
from meshflow.protocol.effects import Effect, Emit, Send
from meshflow.protocol.events import JobRequeued, ResultDiscarded
from meshflow.protocol.graph import DagDefinition
from meshflow.protocol.jobs import DagJob, GroupJob
from meshflow.protocol.member import NO_LINK, SLOW_INPUT, Member
from meshflow.protocol.messages import Cancel, Completed, Finished, Output, Owned, Reports, ReportsAck, Returned, Work
from meshflow.protocol.outcome_adapter import note_entry
from meshflow.protocol.outcomes import Note, Topic
from meshflow.protocol.records import (
    Batch,
    Entry,
    Noted,
    RunRecord,
    State,
    Stop,
    StopAsked,
    TaskEnded,
    TasksQueued,
    TaskStarted,
    Value,
    ValuesLost,
)
from meshflow.protocol.requests import SetFields, UpdateRun
from meshflow.protocol.resources import DURATION, amounts_of
from meshflow.protocol.structs import replace

_ENTRY_BYTES = 96
"""The approximate size of an entry without its value. It only limits the size of a batch."""

_MANY = 64
"""If at least this number of attempts is running, acknowledgements may be collected (`receipts.py`)."""

_FREED_BYTES = 4 * 1024 * 1024
"""Entries are not collected if nodes can delete this much once the log has them."""

_MAX_NUMBER = 2**62
"""The limit for the numbers of attempts that peers report. Numbers that continue from here still fit into 64 bits."""


class _Place(NamedTuple):
    """Where a task waits."""

    queue: str
    priority: int
    needs: str
    home: NodeId
    """The node that suits it best."""
    home_bytes: int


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
        self.run = record.run
        self.parent = workflow_of(record.run)
        self.fold = fold
        self.log = log
        self.active = ActiveAttempts(settings.lost_s)
        self._absent = AbsentNodes(fold, self.active)
        self._lengths: dict[int, int] = {}
        """Those of the lists that tasks have returned. They are only a hint for pools, and not in the log."""
        self.blobs = BlobTracker(record.run, fold, settings.keep_s)
        self.fits = Fits(record.run, dispatcher)
        self.limits = Limits(fold) if fold.spec.limits else None
        self._setbacks = Setbacks(fold, dispatcher, blames or Blames())
        self._probes = Probes(fold, dispatcher)
        self._remakes = Remakes(fold)
        self._jobs = JobFactory(fold, self.blobs, log, record, settings.max_inputs_bytes, self.fits, self._probes)
        self._ranking = Ranking(fold, definition, earlier)
        self._has_needs = definition.spec.has_needs
        self._record = record
        self._definition = definition
        self._dispatcher = dispatcher
        self._settings = settings
        self._names = names
        self._delayed: Deadlines[int] = Deadlines()
        self._paused_tasks: list[int] | None = None
        """The ready tasks while the run is paused; None: it is not."""
        self._logged_count = fold.total_count
        """The number of tasks that the log contains (invariant 5)."""
        self._receipts = Receipts()
        self._takeover = TakeoverInquiry()
        self._doubted_count = 0
        """The number of answers of the store for which all jobs wait (invariant 13)."""
        self._disowned: dict[int, None] = {}
        """The tasks that wait for the log (invariant 12)."""
        self._cancelled: dict[Attempt, None] = {}
        """Outdated attempts that were told to end, and must not be adopted later."""
        self._progress = ProgressWriter(record.run, log.epoch, fold, settings.progress_s)
        self._asked_at = self._appended_at = -math.inf
        self._is_ending = self._is_gathering = False
        """Whether the last `flush` left something to a later one."""
        self._offset_s = 0.0

    # --- taking charge ---

    def begin(self, members: Sequence[NodeId], is_takeover: bool, now: float) -> list[Effect]:
        """Continue the run from the state of the fold. `members` are alive."""
        effects: list[Effect] = []
        if self._record.owner == self.log.me:  # No message is urgent, so a short run sends everything at once.
            self._appended_at = now
        for task, (attempt, epoch, node) in self.fold.started_on.items():
            self.active.put(Attempt(self.run, task, attempt, epoch), node, now)
        if is_takeover and self.limits:
            self.limits.take_over(now)
        if is_takeover:
            self._takeover.begin(members, now + self._settings.adopt_s)
            effects += [Send(member, Owned(self.run, self.log.epoch)) for member in members]
        if self._record.stop is not Stop.NONE:
            effects += self.ask_stop(self._record.stop, self._record.stop_reason)
        effects += self._recall(self._remakes.outdated())
        self._enqueue(self.fold.ready())
        alive = dict.fromkeys(members)
        for node in self.active.nodes:
            if node not in alive:
                effects += self.node_gone(node)
        return effects

    def _enqueue(self, tasks: Sequence[int]) -> None:
        if self._logged_count < self.fold.total_count:
            tasks = [task for task in tasks if task < self._logged_count]
        if not tasks:
            return
        self._record_entry(TasksQueued(tuple(tasks)))
        if not self._takeover.hold_back(tasks):
            self._push(tasks)

    def _push(self, tasks: Sequence[int]) -> None:
        if self._paused_tasks is not None:
            self._paused_tasks += tasks
            return
        if self._disowned:
            tasks = [task for task in tasks if task not in self._disowned]
        fold, tasks = self.fold, self._admitted(tasks)
        self._ranking.note_ready(len(tasks))
        if fold.held or fold.total_count > len(fold.spec.tasks):
            first = {task: None for task in tasks if order.frees_memory(fold, task)}
            self._push_first([*first])
            tasks = [task for task in tasks if task not in first]
        are_unlike = self.blobs.has_homes or fold.needs.own or self._setbacks.is_active or self._probes.examined
        kind = self._place if are_unlike else fold.tasks.shapes.__getitem__
        places: dict[_Place, list[int]] = {}
        for group in packs(tasks, kind, len(tasks)):
            places.setdefault(self._place(group[0]), []).extend(group)
        for place, group in places.items():
            self._queue(self._plan(group, place), place)

    def _admitted(self, tasks: Sequence[int]) -> Sequence[int]:
        return self.limits.admit(tasks) if self.limits else tasks

    def _plan(self, tasks: Sequence[int], place: _Place) -> Sequence[int]:
        """Queue tasks that will meet for the same node, before their results have to travel. Returns the others."""
        dispatcher, nodes = self._dispatcher, self._dispatcher.serving(place.queue)
        if place.home_bytes or not (dispatcher.has_hosts and self.fold.spec.edges and 1 < len(nodes) < len(tasks)):
            return tasks
        planned: dict[int, None] = {}
        slots = {node: max(1, dispatcher.slots(node)) for node in nodes}
        for home, share in paths.divide(tasks, slots) if (paths := self._ranking.paths) else ():
            self._queue(share, place._replace(home=home, home_bytes=PLANNED))
            planned.update(dict.fromkeys(share))
        return [task for task in tasks if task not in planned]

    def _queue(self, tasks: Sequence[int], place: _Place, *, is_first: bool = False) -> None:
        queue, priority, needs, home, home_bytes = place
        if tasks:
            self._dispatcher.push_tasks(
                self.run,
                tasks,
                queue,
                priority,
                home,
                needs,
                home_bytes=home_bytes,
                is_first=is_first,
                ranks=self._ranking.ranks,
            )

    def _push_first(self, tasks: Sequence[int], meeting: NodeId = NO_NODE) -> None:
        for group in reversed([*packs(tasks, self._place, len(tasks))]):
            place = self._place(group[0])
            if meeting and self._dispatcher.has_hosts and not place.home_bytes:
                place = place._replace(home=meeting, home_bytes=PLANNED)
            self._queue(group, place, is_first=True)

    def _prioritize(self, tasks: Sequence[int], meeting: NodeId = NO_NODE) -> None:
        """Move those of these tasks to the front that wait in the queue. Their results are needed at `meeting`."""
        if tasks and self._paused_tasks is None and not self._takeover.hold_back(()):
            logged = [task for task in self.waiting_of(tasks) if task < self._logged_count]
            self._push_first(self._admitted(logged), meeting)

    def pause(self, is_paused: bool) -> None:
        """Send no more jobs, or continue. Repeating this changes nothing."""
        if is_paused and self._paused_tasks is None:
            self._paused_tasks = self._dispatcher.remove_run(self.run)
        elif not is_paused and self._paused_tasks is not None:
            paused_tasks, self._paused_tasks = self._paused_tasks, None
            self._push(self.waiting_of(paused_tasks))

    def _place(self, task: int) -> _Place:
        spec = self.fold.tasks.shapes[task]
        needs = self._probes.needs(task)
        queue = self._queue_of(task)
        if self.fits.is_restricted or self._setbacks.is_active:
            queue = self.fits.queue(queue, self.fold.profile_of(spec), spec.payload, self._setbacks.avoided(task))
        home = self.blobs.home(task, len(self._dispatcher.serving(spec.queue)))
        return _Place(queue, spec.priority + self._probes.is_due(task), needs, *home)

    def _candidates(self, task: int) -> list[NodeId]:
        """The nodes that could make a further attempt at a task."""
        spec = self.fold.tasks.shapes[task]
        if spec.at_most_once or self.fold.stop is not Stop.NONE:
            return []
        nodes = self.fits.candidates((self._queue_of(task), self.fold.needs.of(task, spec)), self.fold.profile_of(spec))
        return [node for node in nodes if self._dispatcher.is_well(node)]

    def _queue_of(self, task: int) -> str:
        queue = self.fold.tasks.shapes[task].queue
        return permanent(queue) if self._dispatcher.expects_guests and self._needs_permanent_node(task) else queue

    def _needs_permanent_node(self, task: int) -> bool:
        spec = self.fold.tasks.shapes[task]
        return spec.at_most_once and spec.splits is None and DURATION not in amounts_of(self.fold.needs.of(task, spec))

    def _record_entry(self, entry: Entry, weight: int = 0, then: Sequence[Effect] = ()) -> Step:
        """Apply an entry to the fold, and add it to the log."""
        self.log.add(entry, then=then, size_bytes=weight + _ENTRY_BYTES)
        step = self.fold.apply(entry)
        if self.limits:
            self.limits.note(entry, *step.ended)
        return step

    # --- handing out ---

    @property
    def is_behind(self) -> bool:
        """Whether no more jobs may be sent before the store has written the log."""
        return self.log.backlog_count > self._settings.max_backlog or self._doubted_count > 0

    def doubt(self) -> None:
        """Another node may have taken the run (invariant 13)."""
        if not self.fold.is_done:
            self._doubted_count = 1 + self.log.is_appending
            self.log.add(checks_ownership=True)

    @property
    def is_long(self) -> Callable[[int], bool] | None:
        """Whether a task is known to be long; None: none is."""
        return self._ranking.is_long

    @property
    def row_demand(self) -> list[tuple[str, str, int]]:
        """The queue, needs and number of the instances that only wait for their split, for pools. The split itself
        stands for one of them."""
        lines = []
        for task in self.fold.unsplit() if self._paused_tasks is None else ():
            spec = self.fold.spec.tasks[task]
            if not spec.limit and (not spec.at_most_once or DURATION in amounts_of(spec.needs)):  # invariant 9
                lines.append((spec.queue, spec.needs, max(0, self.fold.ready_rows(task, self._lengths) - 1)))
        return lines

    def count_at(self, node: NodeId) -> int:
        """The number of its tasks on a node."""
        return self.active.count_at(node)

    def is_waiting(self, task: int) -> bool:
        """Whether the task still needs an attempt."""
        return bool(self.waiting_of((task,)))

    def waiting_of(self, tasks: Sequence[int]) -> list[int]:
        """Those of the tasks that need an attempt now, each once."""
        found = self.fold.open_of(self.active.without(tasks))
        return [task for task in found if task not in self._delayed] if self._delayed else found

    def runnable_on(self, tasks: Sequence[int], to: NodeId, needs: str = "") -> list[int]:
        """Those of the tasks that need an attempt now, and can have it on that node, which has booked these `needs`.
        The others wait for another node if they need one (invariant 9)."""
        found = [*self._admitted(self.waiting_of(tasks))]
        if self._has_needs and (others := [task for task in found if bool(self._probes.needs(task)) != bool(needs)]):
            self._push(others)  # One has become a probe, or is none any more.
            found = [task for task in found if bool(self._probes.needs(task)) == bool(needs)]
        if needs and (own := self.fold.needs.own):  # A task that needs more by now waits in another line too.
            found = [task for task in found if own.get(task, needs) == needs]
        if to not in self._dispatcher.guests:
            return found
        self._push([task for task in found if self._needs_permanent_node(task)])
        return [task for task in found if not self._needs_permanent_node(task)]

    def make_jobs(self, tasks: Sequence[int], to: NodeId, now: float, pack_size: int = 1) -> list[DagJob]:
        """The jobs for attempts at `tasks` on node `to`, which are noted in the log. Some jobs are sent later and are
        not returned: after the log contains their start (invariant 3), or after the store has the inputs that are too
        large for a message."""
        jobs: list[DagJob] = []
        for job, parent_inputs, waits in self._jobs.make(tasks, pack_size, self._dispatcher.members, to):
            self.blobs.note_sent(parent_inputs, to)
            self.active.put(job.attempt, to, now, job.more if isinstance(job, GroupJob) else (), is_sent=not waits)
            late = [Send(to, Work((job,), {job.payload: self.code(job.payload)}, 0))] if waits else []
            self._record_entry(start_entry(job, to), then=late)
            jobs += [] if waits else [job]
        return jobs

    def logged(self, batch: Batch | None, effects: Sequence[Effect], now: float) -> list[Effect]:
        """The log contains `batch`, for which `effects` have waited. Returns those that are still right, to be
        performed now."""
        self._doubted_count = max(0, self._doubted_count - 1)
        released: list[Effect] = []
        for effect in effects:
            match effect:
                case Send(message=Work(jobs=jobs)):
                    for attempt in [attempt for job in jobs for attempt in job.attempts]:
                        self.active.note_sent(attempt, now)
                case Send(to=node, message=Cancel(attempts=attempts)):  # invariant 6: it may be current again
                    stale = tuple(attempt for attempt in attempts if not self.active.is_current(attempt, node))
                    effect = Send(node, Cancel(stale))
            released.append(effect)
        for entry in batch.entries if batch is not None else ():
            if isinstance(entry, TaskEnded) and entry.state is State.LOST and entry.task in self._disowned:
                del self._disowned[entry.task]
                self._push(self.waiting_of((entry.task,)))
            if isinstance(entry, TaskEnded) and entry.rows:  # invariant 5
                instances = self.fold.instances(entry.task)
                self._logged_count = max(self._logged_count, instances[-1] + 1)
                if len(self.fold.followed(entry.task)) > 1:
                    freeing = [each for each in instances if order.frees_memory(self.fold, each)]
                    self._prioritize(order.blockers(self.fold, freeing))
                self._enqueue(self.waiting_of(instances))
        return released

    def code(self, digest: str) -> bytes:
        """The pickled code for that digest."""
        return self._definition.payloads[digest]

    # --- what nodes tell ---

    def reports(self, sender: NodeId, message: Reports, now: float) -> list[Effect]:
        """Accept the new reports. After a missing one, accept none, so that they are sent again."""
        if self._absent.is_awaited(sender):  # invariant 10
            return []
        effects: list[Effect] = []
        for report in self._receipts.take(sender, self._takeover.ripe_part(sender, message)):
            match report:
                case Finished():
                    effects += self._finished(sender, report, now)
                case Completed():
                    effects += self._completed(sender, report, now)
                case Output(chunk=chunk):
                    self.log.add(requests=[chunk], size_bytes=len(chunk.data))
                case Returned():
                    effects += self._returned(sender, report)
                case _:
                    assert_never(report)
        self.active.note_contact(sender, now)
        return effects

    def _finished(self, sender: NodeId, report: Finished, now: float) -> list[Effect]:
        attempt = report.attempt
        if not self.active.is_current(attempt, sender):
            self.blobs.discard(attempt.task, report.value)
            return [Emit(ResultDiscarded(self.run, attempt.task, attempt.attempt, attempt.epoch, sender))]
        if report.state is State.CANCELLED and self.fold.stop is not Stop.CANCEL:
            return self._lose(attempt.task, "an owner that did not count it had it ended", is_cut=True, is_excused=True)
        if report.is_unloadable and self.fold.stop is Stop.NONE:
            spec = self.fold.tasks.shapes[attempt.task]
            line = self._queue_of(attempt.task), self.fold.needs.of(attempt.task, spec)
            if self.fits.hand_back(sender, line, spec.payload, report.reason, self.fold.profile_of(spec)):
                return self._returned(sender, Returned(attempt))
        self.active.take(attempt.task)
        if attempt.task not in self.fold.started_on:  # The result of the previous task in the chain is invalid.
            return [Emit(ResultDiscarded(self.run, attempt.task, attempt.attempt, attempt.epoch, sender))]
        if is_declined(report):
            return self._declined(report)
        if report.state is State.COMPLETED:
            self._jobs.chain_length.note_duration(report.ended_at - report.started_at)
        if report.length:
            self._lengths[attempt.task] = report.length
        if report.files:
            self.blobs.files.note(sender, report.files)
        end = finished_entry(report, self.fold, self._names.get(sender, sender))
        if report.is_out_of_memory:
            nodes = self._dispatcher.with_needs.totals(self.fold.tasks.shapes[attempt.task].queue)
            end = out_of_memory_entry(end, self.fold, nodes)
        elif end.state is State.COMPLETED:
            self._setbacks.completed((end.task,), sender, now)
        elif end.state is State.FAILED:
            if self._setbacks.failed(end.task, sender, end.reason, self._candidates(end.task)):
                end = replace(end, retry=True, is_excused=True)
            elif not end.retry:
                end = replace(end, reason=self._setbacks.with_first_cause(end.task, end.reason))
        self.blobs.freed = sender
        self._ranking.note_end(end)
        effects = self._end_attempt(end)
        if end.rows and not end.follows:
            effects += self._end_kept(end, report.kept)
        if end.temporary is not None:
            effects += self._recall(self._remakes.after(end))
        if end.retry and (end.needs or end.is_excused):
            self._delayed.set(attempt.task, now)
        elif end.retry:
            wait_s = retry_wait_s(self.fold.tasks[attempt.task], self.fold.failures[attempt.task])
            self._delayed.set(attempt.task, now + wait_s)
        return effects

    def _declined(self, report: Finished) -> list[Effect]:
        """A probe has found no result, or a split needs all rows."""
        task = report.attempt.task
        effects = self._end_attempt(finished_entry(report, self.fold, ""))
        if report.temporary is not None:
            self._probes.examined[task] = None
            effects += self._recall(self._remakes.for_reader(task, report.temporary.absent))
            self._enqueue(self.waiting_of((task,)))
        return effects

    def _recall(self, recalls: Iterable[Recall]) -> list[Effect]:
        effects: list[Effect] = []
        for tasks, why, entry in recalls:
            self._probes.forget(tasks)
            effects += self._take_back(tasks, why)
            self._follow(self._record_entry(entry))
            effects += self._stop_messages() if isinstance(entry, StopAsked) else []
        return effects

    def _take_back(self, tasks: Sequence[int], why: str) -> list[Effect]:
        """End the current attempts at these tasks, through no fault of theirs."""
        effects: list[Effect] = []
        for task in [task for task in tasks if task in self.active]:
            attempt, node = self.active.get(task)
            effects += self._lose(task, why, is_excused=True)
            self._cancelled[attempt] = None
            self.log.add(then=[Send(node, Cancel((attempt,)))])
        return effects

    def _end_kept(self, split: TaskEnded, kept: Sequence[TaskEnded]) -> list[Effect]:
        """Log the ends of the instances that their split has answered from receipts."""
        instances, effects = self.fold.instances(split.task), list[Effect]()
        for each in kept:
            if 0 <= each.task < len(instances) and self.fold.is_open(task := instances[each.task]):
                fields = Value(each.value.inline, size_bytes=len(each.value.inline)), each.limit, each.reason
                end = TaskEnded(task, 1, State.COMPLETED, *fields, each.started_at, each.ended_at, split.node)
                end = replace(end, dependencies=each.dependencies, temporary=each.temporary, facts=each.facts)
                self._follow(self._record_entry(end, len(end.value.inline) + len(end.dependencies)))
                effects += self._recall(self._remakes.after(end))
        return effects

    def _completed(self, sender: NodeId, report: Completed, now: float) -> list[Effect]:
        if not self.fold.started_on.keys() >= set(report.tasks):  # invariant 6: each follows from the last
            return [effect for each in split_completed(report) for effect in self._finished(sender, each, now)]
        end, stale = end_entry(
            report, lambda first, tasks: self.active.take_pack(sender, first, tasks), self._names.get(sender, sender)
        )
        if end.tasks:
            self._ranking.note_end(end)
            self._setbacks.completed(end.tasks, sender, now)
            self._follow(self._record_entry(end, sum(map(len, end.values))))
        return [Emit(ResultDiscarded(*attempt, sender)) for attempt in stale]

    def _end_attempt(self, end: TaskEnded) -> list[Effect]:
        was, weight = self.fold.stop, len(end.value.inline) + len(end.reason) + len(end.labels) + len(end.needs)
        if end.inputs:
            weight += sum(map(len, end.inputs.values()))
        step = self._record_entry(end, weight + rows_bytes(end.rows or end.new_rows))
        self._prioritize(order.memory_blockers(self.fold, end.task), end.value.holder)
        if end.rows:
            self.log.add(checks_ownership=True)  # The instances wait for it (invariant 5).
        self._follow(step)
        for name in step.unknown_limits:
            self.log.add(Noted(f"limit names {name!r}, which is no successor of the task; it is ignored", end.task))
        return self._stop_messages() if self.fold.stop is not was else []

    def _stop_messages(self, *nodes: NodeId) -> list[Effect]:
        return [] if self.fold.is_cleaning_up else stop_messages(self.run, self.fold.stop, self.active, *nodes)

    def _follow(self, step: Step) -> None:
        if step.ended and self.fold.stop is not Stop.NONE:
            self._dispatcher.drop_blocks(self.run)
        for end in step.ended:
            self._dispatcher.remove(Waiting(self.run, end.task))
            self.log.add(end, size_bytes=_ENTRY_BYTES)
        if len(step.ready) == 1 and step.ready[0] in self.active:  # invariant 6
            attempt, node = self.active.get(step.ready[0])
            self._record_entry(TasksQueued(step.ready))  # Clients that watch get each state.
            self._record_entry(TaskStarted(attempt.task, attempt.attempt, attempt.epoch, node))
        else:
            self._enqueue(step.ready)

    def _returned(self, sender: NodeId, report: Returned) -> list[Effect]:
        if report.lacks_code:
            self._dispatcher.forget_codes(sender)
        if not self.active.is_current(report.attempt, sender):
            return []
        attempt, _ = self.active.take(report.attempt.task)
        if attempt.task not in self.fold.started_on:  # invariant 6
            return []
        end, rerun = returned_entry(attempt, report.lacks, self.fold, self._settings.max_losses)
        effects = self._end_attempt(end)
        if rerun:
            self._follow(self._record_entry(ValuesLost(rerun)))
        self._enqueue((attempt.task,) if self.fold.is_open(attempt.task) else ())
        return effects

    def awaits(self, node: NodeId) -> bool:
        """Whether it matters if the node lists no attempt of this run."""
        return self._takeover.awaits(node) or self.active.has(node)

    def on_holding(
        self, sender: NodeId, listed: Sequence[Attempt], now: float, *, is_answer: bool = True
    ) -> list[Effect]:
        """A node lists its attempts of this run: adopt unknown ones, declare missing ones lost, and cancel outdated
        ones. Unless this is an answer to this owner, the node may not know the new owner yet, and may still report
        these attempts to the previous one."""
        if self._absent.is_awaited(sender):  # invariant 10
            return []
        self.active.note_contact(sender, now)
        unknown = [attempt for attempt in listed if not self.active.is_current(attempt, sender)]
        # A later owner decides about attempts of a later epoch.
        mine = [attempt for attempt in unknown if attempt.epoch <= self.log.epoch]
        effects: list[Effect] = []
        for attempt in filter(self._supersedes, mine):
            effects += self._lose(attempt.task, "the last owner has given it up", is_excused=True)
        stale = tuple(attempt for attempt in mine if not self._adopt_or_keep(sender, attempt, now))
        if is_answer or listed:
            self._takeover.settle(sender)
        if stale and (self.log.is_idle or any(attempt not in self._cancelled for attempt in stale)):
            # The log may not contain the reason yet, so another owner might still have to accept them.
            self._cancelled.update(dict.fromkeys(stale))
            self.log.add(then=[Send(sender, Cancel(stale))])
        epoch = 0 if self._takeover.awaits(sender) else self.log.epoch
        missing = [
            self.active.get(task)[0] for task in self.active.missing(sender, listed, epoch, now, is_answer=is_answer)
        ]
        lost = tuple([attempt for attempt in missing if attempt.task in self.fold.started_on])
        if lost and self._dispatcher.is_member(sender):
            effects.append(Send(sender, Cancel(lost, are_lost=True)))  # The question may have overtaken their jobs.
        if lost:
            self._disowned |= dict.fromkeys(attempt.task for attempt in lost)
            self.log.add(checks_ownership=True)
        for attempt in missing:
            effects += self._lose(
                attempt.task, "its node does not know of it", is_excused=attempt.epoch < self.log.epoch
            )
        return effects + self._stop_messages(sender)

    def on_stuck(self, sender: NodeId, stuck: Sequence[tuple[Attempt, str]]) -> list[Effect]:
        """These attempts make no progress. Give up those that another host can make."""
        effects: list[Effect] = []
        if any(cause == SLOW_INPUT and attempt.run == self.run for attempt, cause in stuck):
            self._remake_values_of([node for node in self._dispatcher.ailing(NO_LINK) if node != sender])
        for attempt, cause in stuck:
            task = attempt.task
            if not self.active.is_current(attempt, sender):
                continue
            candidates = self._candidates(task)
            # An ailing node does not get it again, and one whose input is made anew will get that quickly.
            is_safe = sender in self._dispatcher.ailing(cause) if self.fold.is_open(task) else cause == SLOW_INPUT
            if (candidates and is_safe and self._dispatcher.has_hosts) or self._setbacks.leaves(
                task, sender, candidates
            ):
                effects += self._take_back([task], f"it was given up, because its node {cause}")
        return effects

    def _remake_values_of(self, holders: Sequence[NodeId]) -> None:
        """Take the needed values on these nodes for lost, if other nodes can make them."""
        fold = self.fold
        tasks = [task for task, value in fold.held.items() if value.holder in holders] if holders else ()
        tasks = [task for task in tasks if any(not fold.states[each].is_final for each in fold.consumers(task))]
        rerun = with_lost_inputs(fold, tasks)
        if rerun and all(self._candidates(task) and not fold.losses[task] for task in rerun):
            self._follow(self._record_entry(ValuesLost(rerun)))

    def _supersedes(self, attempt: Attempt) -> bool:
        """Whether the previous owner has started this attempt in place of the one that its log shows."""
        if attempt.task not in self.active or attempt.epoch >= self.log.epoch or attempt in self._cancelled:
            return False
        logged, _ = self.active.get(attempt.task)
        return logged.epoch <= attempt.epoch and logged.attempt < attempt.attempt < _MAX_NUMBER

    def _is_inherited(self, attempt: Attempt) -> bool:
        """Whether the previous owner may have started an attempt that the log lacks."""
        task = attempt.task
        if not 0 <= task < self.fold.total_count or attempt.epoch >= self.log.epoch or task in self.active:
            return False
        return attempt not in self._cancelled and self.fold.attempts[task] < attempt.attempt < _MAX_NUMBER

    def _adopt_or_keep(self, sender: NodeId, attempt: Attempt, now: float) -> bool:
        """Returns whether a listed attempt is adopted, or may still be (`inquiry.py`)."""
        if attempt in self._takeover.early or self._adopt(sender, attempt, now):
            return True
        if not (self._takeover.is_open and self._is_inherited(attempt)) or self.fold.states[attempt.task].is_final:
            return False
        self._takeover.note_early(attempt, sender, now)
        return True

    def _adopt_early(self, now: float) -> list[Effect]:
        """Adopt the early attempts whose turn has come, and accept their reports, which may make others ready."""
        takeover = self._takeover
        effects: list[Effect] = []
        before: tuple[int, int] | None = None
        while before != (before := (len(takeover.early), self.fold.done_count)):
            for attempt, node in [*takeover.early.items()]:
                if node in self._dispatcher.members and self._adopt(node, attempt, now):
                    takeover.note_adopted(attempt, now)
            self._cancelled.update(dict.fromkeys(takeover.give_up(now)))
            for sender, message in takeover.take_deferred():
                effects += self.reports(sender, message, now)
        return effects

    def _adopt(self, sender: NodeId, attempt: Attempt, now: float) -> bool:
        """An attempt of the previous owner whose start is not in the log continues, and is now a current attempt."""
        task = attempt.task
        if not self._is_inherited(attempt):
            return False
        if not self.fold.is_open(task):
            # In a chain, it is behind a task whose end is not known yet (invariant 6). Otherwise, the end of its parent
            # did not reach the log either, so the parent runs again, and this task after it.
            source = self.fold.only_parent(task)
            if source is None or not self.active.is_current(attempt._replace(task=source), sender):
                return False
            self.active.put(attempt, sender, now)
            return True
        self._dispatcher.remove(Waiting(self.run, task))
        self.active.put(attempt, sender, now)
        self._record_entry(TaskStarted(task, attempt.attempt, attempt.epoch, sender))
        return True

    def node_gone(self, node: NodeId) -> list[Effect]:
        """A node is dead. Its attempts are lost."""
        self._takeover.settle(node)
        self._receipts.gone(node)
        self._absent.gone(node)
        effects: list[Effect] = []
        for task, attempt in self.active.at(node):
            if is_repeated := (task, node) in self.fold.lost_on:
                self._setbacks.leaves(task, node, ())
            effects += self._lose(task, "its node is gone", is_excused=is_repeated and attempt.epoch < self.log.epoch)
        return effects

    def node_back(self, node: NodeId, now: float) -> bool:
        """A node is a member, perhaps again. Returns whether attempts that were lost with it go on."""
        if resumed := self._absent.back(node, now):
            self.log.add(Noted(f"node {self._names.get(node, node)} is back, and its attempts go on"))
        for attempt in resumed:
            self._dispatcher.remove(Waiting(self.run, attempt.task))
            self._record_entry(TaskStarted(attempt.task, attempt.attempt, attempt.epoch, node))
        return bool(resumed)

    def guest_left(self, guest: Member, now: float) -> list[Effect]:
        """A guest has left, and has cut its attempts. Their tasks get more time."""
        effects: list[Effect] = []
        for task, _ in self.active.at(guest.id):
            needs = self.fold.needs.of(task, self.fold.tasks.shapes[task])
            more = needs_after_cut(needs, now - self.active.sent_at(task), guest.lifetime_s)
            effects += self._lose(task, "its node was stopped, or its time was over", more, is_cut=True)
        return effects + self.node_gone(guest.id)

    def _lose(
        self, task: int, why: str, needs: str = "", *, is_cut: bool = False, is_excused: bool = False
    ) -> list[Effect]:
        attempt, node = self.active.take(task)
        if task not in self.fold.started_on:  # invariant 6
            return []
        name, most = self._names.get(node, node), self._settings.max_losses
        end = lost_entry(attempt, why, self.fold, name, most, needs, is_excused=is_excused)
        if is_cut and self.fold.tasks.shapes[task].resumes:
            end = interrupted_entry(attempt, self.fold, end.node)
        requeued = Emit(JobRequeued(self.run, self.fold.tasks[task].name, attempt.attempt, node, end.reason))
        effects = [requeued, *self._end_attempt(end)]
        self._enqueue((task,) if self.fold.is_open(task) else ())
        return effects

    # --- stopping and ending ---

    def ask_stop(self, stop: Stop, reason: str) -> list[Effect]:
        """End the run early. Repeating this changes nothing, except that CANCEL replaces STOP."""
        if self.fold.ended is not None or self.fold.stop is Stop.CANCEL or self.fold.stop is stop:
            return []
        state = State.CANCELLED if stop is Stop.CANCEL else State.STOPPED
        self._follow(self._record_entry(StopAsked(stop, state, reason)))
        return self._stop_messages()

    def write_provenance(self, wall_at: float | None) -> None:
        """Write the timings so far to the `meta` section with the next batch. `wall_at` is the end of the run."""
        if self.fold.total_count > self._settings.max_provenance_tasks:
            return
        started_at = self._record.started_at or self._record.created_at
        running = {
            task: (self._names.get(on, on), at + self._offset_s)
            for task, on, at in self.active.in_flight
            if task in self.fold.started_on
        }
        tree = dag_provenance(self.fold, self._record.queue, started_at, wall_at, running)
        self.log.add(requests=[SetFields(self.parent, "meta", {f"log.{dag_run_name(self.run)}": tree})])

    def _end(self, wall_at: float, *, is_last: bool) -> None:
        self._is_ending = True
        end = self.fold.final_entry()
        # Not together with the append, because such a request is performed even if the append is refused.
        last = [self.log.final_ask(self._progress.update(end.state, end.reason, wall_at)), *self.blobs.drop_all()]
        self.log.add(requests=self._ranking.save_requests(self._record.workflow, wall_at))
        self._record_entry(end, then=last)
        if not (is_last and end.state is State.COMPLETED):
            self.write_provenance(wall_at)

    # --- time ---

    def wake(self, now: float) -> list[Effect]:
        """Queue and rank tasks that are due, and ask nodes that have not mentioned their attempts for some time."""
        effects = self.fits.flush(now) if self.fits.is_restricted else []
        if self._takeover.early:
            effects += self._adopt_early(now)
        if self.fits.has_changed or self._setbacks.has_changed:
            self.fits.has_changed = self._setbacks.has_changed = False
            self._push(self.waiting_of(self._dispatcher.remove_run(self.run)))
        self._push(self.waiting_of(self._takeover.release(now)))
        self._enqueue(self.waiting_of(self._delayed.pop_due(now)))
        if self.limits:
            self._push(self.waiting_of(self.limits.release(now)))
        if ranks := self._ranking.update(now):
            self._dispatcher.rerank(self.run, ranks)
        if now >= self._ask_at():
            self._asked_at = now
            silent = self.active.ask(now - self._settings.silent_s, now)
            effects += [Send(node, Owned(self.run, self.log.epoch)) for node in silent]
        return effects

    def _ask_at(self) -> float:
        silent_at = self.active.earliest_contact_at + self._settings.silent_s
        return max(silent_at, self._asked_at + self._settings.resend_s)

    def flush(self, now: float, wall_at: float, *, is_last: bool = False) -> list[Effect]:
        """End the run if it is complete, and send the next batch of the log. `is_last`: if it completes, the document
        of the workflow run is removed, so nobody can read its timings."""
        self._offset_s = wall_at - now
        while self.fits.notes and not self._is_ending:
            self.log.add(note_entry(Note(Topic.PACKAGES, self.fits.notes.pop(0))))
        while self._setbacks.notes and not self._is_ending:
            self.log.add(note_entry(Note(Topic.HOSTS, self._setbacks.notes.pop(0))))
        self._is_gathering = now < self._gathers_until()
        if self._is_gathering:
            return []
        if not self.log.is_appending:  # otherwise, there would be one acknowledgement after the other
            owed = self._receipts.due(now, is_busy=len(self.active) >= _MANY)
            if owed:
                self.log.add(then=[Send(node, ReportsAck(self.run, upto)) for node, upto in owed])
            if drops := self.blobs.drop():
                self.log.add(then=drops)
        effects: list[Effect] = []
        if self.fold.is_done and not self._is_ending and not self.active:
            effects = self.blobs.save_needed(self._dispatcher.members, now)
            if self.blobs.is_saved:
                self._end(wall_at, is_last=is_last)
        elif not self._is_ending and (counts := self._progress.due(now)):
            self.log.add(requests=counts)
        if not self.log.is_appending:
            self._appended_at = now
        return effects + self.log.flush(wall_at)

    def _gathers_until(self) -> float:
        """The time until which the log collects entries, because an append for each of many short tasks would cost more
        than the tasks."""
        is_awaited = self.fold.is_done or self.log.is_urgent or self.fold.unneeded_bytes >= _FREED_BYTES
        return -math.inf if is_awaited else self._appended_at + self._settings.gather_s

    def deadline(self) -> float:
        """When `flush` is next due without any input."""
        due = min(self._delayed.next_at(), self._ask_at(), self.blobs.deadline(), self._takeover.deadline())
        due = min(due, self.fits.deadline()) if self.fits.is_restricted else due
        due = min(due, self.limits.deadline()) if self.limits else due
        if self._is_gathering:  # Everything in the next batch waits for this one.
            return min(due, self._gathers_until())
        due = min(due, math.inf if self._is_ending else self._progress.deadline())
        return min(due, math.inf if self.log.is_appending else self._receipts.deadline())


class ProgressWriter:
    """The counts of one dag run in its record, which the owner of that epoch writes at most every `pause_s` seconds."""

    def __init__(self, run: RunId, epoch: int, fold: DagRun, pause_s: float) -> None:
        self._run = run
        self._epoch = epoch
        self._fold = fold
        self._pause_s = pause_s
        self._next_at = 0.0
        self._written_count = -1

    def due(self, now: float) -> list[UpdateRun]:
        """The requests that must be written now. They count as written afterwards."""
        if now < self.deadline():
            return []
        self._next_at, self._written_count = now + self._pause_s, self._fold.done_count
        return [self.update()]

    def update(self, state: State | None = None, reason: str | None = None, ended_at: float | None = None) -> UpdateRun:
        """The request that updates the counts, together with the other fields. Fields that are None do not change."""
        done, total = self._fold.counts.done, self._fold.counts.total
        return UpdateRun(self._run, self._epoch, state=state, reason=reason, ended_at=ended_at, total=total, done=done)

    def deadline(self) -> float:
        """The next time at which `due` returns something."""
        return math.inf if self._fold.done_count == self._written_count else self._next_at
