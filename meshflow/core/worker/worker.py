"""The node's side of the distribution of jobs: slots, credit, the attempts on this node, and unacknowledged reports.

Invariants:
1. The number of running tasks is at most the number of slots, without counting tasks that wait in `join_dags` and have
   freed their slots. The shell is told this number (`Resize`). The additional jobs never contain more than about
   `horizon_s` of work, by the measured duration of tasks, or one brief job. Of these, `ahead_s` or that job are already
   in the task processes, so that they need not ask for each job. These jobs are taken back (`Recall`) if the running
   tasks take longer than expected.
2. Granted credit plus jobs on the node never exceed this limit. If a job arrives after its credit was withdrawn and
   there is no slot, it is returned.
3. A finished attempt stays in its outbox until the owner's log contains it.
4. A job is not accepted if its owner is known to have lost the run.
5. A client is told once for each of its leases that other jobs wait for the slot.
6. Large results count as work (`pace.py`). So the node holds few jobs that make them, and their successors go first.
7. The owner hears of a stuck attempt once it has stood still for a fifth of its time. So a short hitch does not cost
   hours of work.
8. A node that wakes up from a long stop returns the jobs that have waited here or in its sockets. Their owners may have
   given them to other nodes long ago. Until then, it grants no credit and reserves nothing.

`credit.py` decides how much credit each owner gets, and `bookings.py` which jobs with needs the node takes.
"""

import math
from collections import OrderedDict
from collections.abc import Callable, Container, Mapping, Sequence

from meshflow.core.worker.backlog import Backlog, Spool
from meshflow.core.worker.bookings import Bookings
from meshflow.core.worker.callers import Callers
from meshflow.core.worker.credit import Credit
from meshflow.core.worker.held_jobs import NO_OWNER, HeldJob, HeldJobs
from meshflow.core.worker.outbox import FEW_REPORTS, FEW_REPORTS_DELAY, Outbox, Outboxes
from meshflow.core.worker.pace import BRIEF_S, Pace, kind_of, median_s
from meshflow.core.worker.recent import Recent
from meshflow.core.worker.running_times import RunningTimes
from meshflow.core.worker.signals import PendingSignals
from meshflow.core.worker.waiting_callers import WaitingCallers, suspended_report
from meshflow.core.worker.worker_settings import WorkerSettings
from meshflow.ids import NodeId, RunId, calls_of, is_calls, workflow_of
from meshflow.protocol.asks import OwnerLookup, PendingAsks
from meshflow.protocol.attempts import Attempt
from meshflow.protocol.effects import AnswerTask, Effect, FetchBlobs, Kill, NotifyStopping, Recall, Resize, Send, Start
from meshflow.protocol.job_adapter import write_needs
from meshflow.protocol.jobs import ChainJob, DagJob, Job, LeaseJob, PackJob, TaskJob
from meshflow.protocol.messages import (
    Completed,
    Demand,
    Finished,
    Holding,
    Output,
    Report,
    Reports,
    Returned,
    SignalAnswer,
    Work,
)
from meshflow.protocol.needs import NO_NEEDS
from meshflow.protocol.outcome_adapter import read_outcome
from meshflow.protocol.outcomes import Cause
from meshflow.protocol.permits import USE_PERMIT
from meshflow.protocol.records import RunRecord, State, Value
from meshflow.protocol.requests import LoadRun, WriteOutput
from meshflow.protocol.structs import replace
from meshflow.protocol.suspension import AWAIT_SUSPENDABLE
from meshflow.protocol.task_calls import AWAIT_CALLS, CALL, INSTRUMENTS

_MAX_CODES = 256
"""Owners send code again if it is missing. So a node that runs new code all the time need not fill `max_bytes` with
it."""


_MAX_ENDED = 4096
"""The maximum number of attempts that are remembered. These are the attempts of some seconds at the highest rate that a
node reaches."""

_FILES_SHARE = 0.04
"""A short step with files counts with this share of its duration. Even these take milliseconds, and a process must
hold several, so that its node need not wake up for each."""

_PACK_S = 0.01
"""Work in a pack, in seconds. A larger value reduces the cost of each of many short tasks. With a smaller one, a free
slot more often finds jobs that were not passed to other slots."""

_BUSY_FACTOR = 10
"""A job waits for a slot this number of times longer if other nodes are busy, too."""

_PLAIN_TURN_S = 0.1
"""The time for a plain job to arrive after it was its turn, before a job with needs gets the slot."""

_WAKING_S = 0.5
"""The time in which a node that was stopped reads the messages that have waited for it."""

STUCK_S = 6.0
"""Without progress for this time, an attempt is stuck."""

_STUCK_SHARE = 0.2

_MAX_EPOCHS = 4096
"""The maximum number of runs whose epochs are remembered. With them, this node recognizes the claim of an outdated
owner."""


class Worker:
    """The part of a node that fetches and runs jobs."""

    def __init__(self, settings: WorkerSettings, asks: PendingAsks, spool: Spool | None = None) -> None:
        self.settings = settings
        self.is_draining, self.done_count = False, 0
        self.has_hosts = False
        """Whether the members are on several hosts, so that a round trip to an owner takes time."""
        self.stuck: Mapping[Attempt, str] = {}
        """The attempts that make no progress, each with the cause."""
        self._stuck_since: dict[Attempt, float] = {}
        self._held = HeldJobs()
        self.running_times = RunningTimes(self._held)
        self._credit = Credit(settings.linger_s, self._held.count_by_owner)
        self.user_turns = self._credit.user_turns
        self.bookings = Bookings(settings.slots, settings.capacity)
        self._plain_until = -math.inf
        self._deferred: list[Effect] = []
        self._leases: dict[Attempt, NodeId] = {}
        """The leases whose clients were not told that others wait."""
        self._is_overfull = False
        """Whether a large result has shown that the jobs on this node may be too many."""
        self._announced_slots = settings.slots
        """The number of slots that the shell knows."""
        self._ahead_since = math.inf
        """The time since which jobs are started in advance, or at which these were last looked at."""
        self._waking_until: float | None = None
        """No job starts until this time (invariant 8)."""
        self.waiting_callers = WaitingCallers(settings)
        self._signals = PendingSignals(self.waiting_callers)
        self.backlog = Backlog(spool, settings.max_backlog_bytes)
        """The storage for waiting reports and values, with a common limit for their memory."""
        self._outboxes = Outboxes(self.backlog)
        self._ended: Recent[Attempt, None] = Recent(_MAX_ENDED)
        """Attempts that recently ran here or were returned. If their job arrives a second time, it is recognized."""
        self._epochs: Recent[RunId, int] = Recent(_MAX_EPOCHS)
        self._codes = CodeCache(settings.max_code_bytes)
        self._pace = Pace(settings.horizon_s, settings.max_prefetch)
        self._ended_at = -math.inf
        """The time at which the last task ended."""
        self._share = 1.0
        """The share of its duration that has counted. The jobs behind it wait so much longer than they seem to."""
        self._sent_at = -math.inf
        """The time at which reports and credit were last sent."""
        self._holding_at = math.inf
        self._lookups = OwnerLookups(asks, settings.locate_s)
        self.callers = Callers()
        """The clients whose calls may be on this node. The node reports their messages here."""

    # --- what others ask ---

    @property
    def running(self) -> list[tuple[Attempt, str, float]]:
        """The attempts in task processes: the attempt, the name of its task, and the time of its start. For a pack,
        only the running one. Short jobs also wait in the processes; these are the latest, and are left out."""
        return self._held.running()[: self.settings.slots + 2 * self._signals.lent_count]

    @property
    def booked(self) -> tuple[tuple[Attempt, str, bool], ...]:
        """The attempts that have needs or lend their slots, as in `NodeStatus`."""
        lending = self._signals.lending
        jobs = dict.fromkeys(lending, NO_NEEDS) | self.bookings.jobs
        return tuple(
            [
                (attempt, write_needs(needs), attempt in lending)
                for attempt, needs in jobs.items()
                if attempt in self._held
            ]
        )

    def blobs_of(self, attempt: Attempt) -> list[Value]:
        """The large inputs of an attempt on this node."""
        if (held := self._held.get(attempt)) is None:
            return []
        return held.job.blobs if held.last_result is None else [held.last_result]

    def owner_of(self, attempt: Attempt) -> NodeId:
        """The owner of an attempt on this node."""
        return NO_OWNER if (held := self._held.get(attempt)) is None else held.owner

    def is_idle(self, *, is_last: bool = False) -> bool:
        """Whether this node has no jobs, and nothing to send. The last node that accepts tasks also counts as idle if
        all its own tasks wait for other tasks, because these can run on no other node."""
        is_over = not self._held and self._signals.is_empty
        return not self._outboxes and (is_over or (is_last and len(self._held) == self._signals.lent_count))

    def offered(
        self, sender: NodeId, share: int, priority: int | None = 0, users: Mapping[str, int] | None = None
    ) -> None:
        """An owner offers `share` jobs for each node."""
        self._credit.offered(sender, share, priority, users)

    def work(self, sender: NodeId, work: Work, now: float) -> None:
        """Jobs have arrived. A job that is already here is a repeated one and changes nothing."""
        if not work.jobs or work.jobs[0].needs == NO_NEEDS:
            self._credit.arrived(sender, sum(job.width for job in work.jobs), work.backlog, work.priority, work.users)
            self.bookings.was_last, self._plain_until = False, -math.inf
        self._codes.add(work.codes)
        for job in work.jobs:
            attempt = job.attempt
            if attempt in self._ended or attempt.epoch < self._epochs.get(attempt.run, 0):
                continue
            if not job.is_sound or self._held.has_any(job.attempts):
                continue
            self._epochs.note(attempt.run, attempt.epoch)
            codes = self._codes.find(job.payloads)
            if (self.is_draining and not job.needs.borrowed) or codes is None:
                for each in job.attempts:
                    self._note_returned(job, each)
                    self._report(Returned(each, lacks_code=codes is None), sender)
                continue
            if job.needs != NO_NEEDS:
                self._accept(job, codes, sender, now)
                continue
            self._pace.set_kind(kind_of(job))
            for part in job.parts(self._pace.jobs_in(_PACK_S)) if isinstance(job, PackJob) else (job,):
                held = self._held.add(part, codes, sender, now)
                if len(self._held) > self._slots and not self._credit.may_wait(sender, part.width):
                    self._return_job(held)  # at once: a slot of another node may be free

    def forfeited(self, sender: NodeId, count: int, share: int) -> None:
        """An owner gives up credit, because its next job is long. No jobs are taken in advance for now."""
        self._credit.arrived(sender, max(0, count), share)
        self._pace.raise_estimate(2 * max(BRIEF_S, self.settings.horizon_s * self.settings.slots))

    def needed(self, run: RunId, values: tuple[Value, ...]) -> None:
        """A job that may come next needs these values. Those of the jobs that are here are fetched first."""
        self._deferred += [] if self.is_draining else [FetchBlobs(run, values)]

    def _accept(self, job: Job, codes: dict[str, bytes], owner: NodeId, now: float) -> None:
        granted = self.bookings.accept(owner, job.attempt, job.needs, self._slots - len(self._held), now)
        held = self._held.add(replace(job, needs=granted or job.needs), codes, owner, now)
        if granted is None:
            self._return_job(held)

    def cancel(self, attempts: Sequence[Attempt]) -> list[Effect]:
        """End these attempts for their owner. Those that have not started are returned, and running ones are killed."""
        effects: list[Effect] = []
        for attempt in attempts:
            held = self._held.get(attempt)
            if held is not None and held.is_started:
                held.is_cancelled = True
                effects.append(Kill(attempt, "cancelled", self.settings.kill_grace_s))
            elif held is not None:
                self._return_job(held)
        return effects

    def refuse(self, attempts: Sequence[Attempt]) -> None:
        """Ignore the jobs of these attempts if they still arrive. Those that are here may have another owner by now."""
        for attempt in [each for each in attempts if each not in self._held]:
            self._ended.note(attempt, None)

    def woke_up(self, now: float) -> None:
        """This node was stopped for so long that it may have been declared dead."""
        self._waking_until = now + _WAKING_S

    def interrupt(self, grace_s: float) -> list[Effect]:
        """End the running tasks that go on from their checkpoints elsewhere. They have this time to write one."""
        resumable = [held for _, held in self._held.items() if held.is_started and held.job.is_resumable]
        for held in resumable:
            held.is_cancelled = True
        return [Kill(held.job.attempt, "interrupted", grace_s) for held in resumable]

    def stopping(self, run: RunId) -> list[Effect]:
        """A dag run was asked to stop. Tell its running tasks, and start no further task of its chains."""
        own = [(attempt, held) for attempt, held in self._held.items() if attempt.run == run]
        notices = [NotifyStopping(attempt) for attempt, held in own if held.is_started]
        return [*self._halt([each for each in own if isinstance(each[1].job, ChainJob)]), *notices]

    def owned(self, sender: NodeId, run: RunId, epoch: int) -> list[Effect]:
        """`sender` manages the run in `epoch`: everything about the run is sent to it from now on, beginning with the
        attempts on this node."""
        if epoch >= self._epochs.get(run, 0):
            self._redirect(run, sender, epoch)
        return [self.holding(sender, run)]

    def holding(self, owner: NodeId, answers: RunId | None = None) -> Send:
        """Send an owner the list of its attempts on this node."""
        held = self._held.by_owner(self._outboxes)
        return Send(owner, Holding(held.get(owner, ()), *self._credit.totals(owner), answers))

    def owner_gone(self, peer: NodeId, now: float) -> None:
        """A node is dead or has left, so its credit is void. Attempts and reports of its runs wait for a message of
        their next owner. In case this message is lost, the store is asked."""
        self._credit.gone(peer)
        self.bookings.wanted(peer, (), now)
        orphans = [attempt.run for attempt, held in self._held.items() if held.owner == peer]
        orphans += [outbox.run for outbox in self._outboxes if outbox.owner == peer]
        for run in orphans:
            self._lookups.postpone(run, now)

    def caller_gone(self, client: NodeId) -> list[Effect]:
        """A client is gone: end its calls, and drop their results."""
        self._credit.gone(client)
        self.bookings.wanted(client, (), 0.0)
        for attempt, held in self._held.items():
            if attempt.run == calls_of(client):
                held.owner = NO_OWNER
        return self.located(calls_of(client), None)

    def check_owner(self, run: RunId, now: float) -> None:
        """A node reports that it does not manage `run`. If this node has attempts of it, ask the store who the owner
        is."""
        if self._has_work_of(run):
            self._lookups.begin(run, now)

    def _has_work_of(self, run: RunId) -> bool:
        return run in self._outboxes or any(attempt.run == run for attempt in self._held)

    # --- what task processes say ---

    def output(self, attempt: Attempt, chunk: WriteOutput) -> None:
        """An attempt printed something."""
        if (held := self._held.get(attempt)) is not None:
            self._report(Output(attempt, chunk), held.owner)

    def finished(self, report: Finished, now: float) -> None:
        """An attempt has ended, so its slot is free."""
        if report.attempt in self._signals.suspended and read_outcome(report).cause is Cause.KILLED:
            report = suspended_report(report)
        own_s = report.ended_at - report.started_at
        is_short_step = report.files and own_s < min(BRIEF_S, self._stale_s)  # Otherwise jobs would become stale.
        if (held := self._end((report.attempt,), own_s, now, _FILES_SHARE if is_short_step else 1.0)) is None:
            return
        if report.state is State.COMPLETED:
            self.running_times.note_completed(report.attempt, own_s)
        if held.is_cancelled and report.state is State.FAILED:
            # An owner has ended it. If another owner still counts it, this must not look like a failure.
            report = replace(report, state=State.CANCELLED)
        if report.rows is not None and isinstance(held.job, TaskJob) and any(item.count for item in held.job.inputs):
            report = replace(report, follows=True)
        if report.value.holder:
            self._pace.note_result_size(report.value.size_bytes)
            self._is_overfull = True
        if report.value.holder and isinstance(held.job, ChainJob):
            held.last_result = report.value
        self._report(report, held.owner)

    def completed(self, report: Completed, now: float) -> None:
        """Attempts of a pack have completed."""
        if held := self._end(report.attempts, median_s(report.started_at[0], report.ended_at), now):
            self._report(report, held.owner)

    def _end(self, attempts: Sequence[Attempt], own_s: float, now: float, share: float = 1.0) -> HeldJob | None:
        """Attempts of a job have ended. `own_s` is the duration of each in its process, of which `share` counts.
        Returns the data of the job; None: the attempts are not on this node."""
        ended = self._held.end(attempts)
        if not ended:
            return None
        self._ended.note(attempts[0], None)  # A repeated pack is recognized by its first attempt.
        self._signals.ended(*attempts)
        self.done_count += len(ended)
        self._ended_at, self._share = now, share
        if self.bookings.is_active:
            self.bookings.note_duration(attempts[0], own_s, now)
        turn_s = (now - ended[0].since) / ended[0].turn
        if isinstance(job := ended[0].job, ChainJob):  # Its tasks take one unit of credit together.
            own_s *= 1 + len(job.more)
        self._pace.note_duration(turn_s, share * own_s, len(ended), kind_of(ended[0].job))
        return ended[0]

    def returned(self, attempt: Attempt, lacks: tuple[str, ...] = (), started_count: int = 0) -> None:
        """A job that was recalled, or that `lacks` an input, is returned to its owner. For a batch, these are the calls
        that have not started."""
        if (held := self._held.get(attempt)) is None:
            return
        if not started_count:
            self._held.end((attempt,))
            self._note_returned(held.job, attempt)
        self._report(Returned(attempt, lacks=lacks, started_count=started_count), held.owner)

    def signal(
        self, attempt: Attempt, call: int, action: str, arguments: dict[str, object], data: Value | None, now: float
    ) -> None:
        """Process a request of a task to its run."""
        if action == USE_PERMIT and isinstance(settle_s := arguments.get("settle_s"), float):
            self._deferred.append(AnswerTask(attempt, call, self.bookings.use_permit(attempt, settle_s, now)))
        elif (held := self._held.get(attempt)) is not None:
            if action in (AWAIT_CALLS, AWAIT_SUSPENDABLE):
                depth = held.job.called.depth if isinstance(held.job, DagJob) and held.job.called else 0
                self.waiting_callers.begin_wait(attempt, depth, now, may_suspend=action == AWAIT_SUSPENDABLE)
                action = AWAIT_CALLS
            if action == CALL and self.bookings.is_active and (token := self.bookings.token(attempt)):
                arguments = {**arguments, INSTRUMENTS: token}
            self._signals.add(attempt, call, action, arguments, data)

    def signal_answered(self, answer: SignalAnswer) -> list[Effect]:
        """The run has answered. A repeated answer changes nothing."""
        return self._signals.answered(answer)

    # --- delivering ---

    def acknowledged(self, sender: NodeId, run: RunId, upto: int) -> None:
        """The owner of `run` has logged the reports with numbers below `upto`."""
        self._outboxes.acknowledged(sender, run, upto)

    def located(self, run: RunId, record: RunRecord | None) -> list[Effect]:
        """The store has returned the owner of a run that did not acknowledge reports. If the run has ended, its reports
        are removed."""
        if record is not None and not record.state.is_final:
            if record.owner is not None and record.epoch >= self._epochs.get(run, 0):
                self._redirect(run, record.owner, record.epoch)
            return []
        self._outboxes.drop(run)
        self._lookups.end(run)
        self._signals.run_ended(run)
        return self.cancel([attempt for attempt in self._held if attempt.run == run])

    def flush(self, now: float) -> list[Effect]:
        """Start jobs in free slots, and send the collected reports, credit and signals. Called after every batch of
        input."""
        effects = self._probe_callers(now) if now >= self.callers.deadline() else []
        if self._waking_until is not None and now >= self._waking_until:
            self._waking_until = None
            self._return_waiting()
        if now >= self.waiting_callers.due_at:
            effects += self._signals.ask_to_suspend(now)
        if self._is_overfull:
            effects += self._shed_jobs()
        if self.bookings.is_active and self._waking_until is None:
            effects += self._book(now)
        slots = self._slots
        effects += self._fill(max(0, slots), now)
        if self._has_surplus:
            effects += self._return_surplus(now)
        effects += self._deferred
        self._deferred.clear()
        if not self.is_draining and self._waking_until is None:
            self._credit.grant(slots - len(self._held), self._prefetch(now), now)
        if self._leases:
            effects += self._shorten_leases()
        has_signals = now >= self._signals.deadline()  # In a chain, only the reports show that their task has started.
        if has_signals or now >= self._gathers_until(slots):
            effects.extend(self._send_updates(now))
        if has_signals:
            calls = [(self._held.get(call.attempt), call.signal) for call in self._signals.due(now)]
            effects.extend(Send(held.owner, signal) for held, signal in calls if held is not None)
        if now >= self._lookups.deadline():
            effects.extend(self._lookups.due(now, self._has_work_of))
        if now >= self._holding_at or self._holding_at == math.inf:
            effects.extend(self._send_holding(now))
        return effects

    def deadline(self) -> float:
        """When `flush` is next due without any input."""
        grant_at = self._credit.deadline() if self._waking_until is None else self._waking_until
        due = min(self._holding_at, grant_at, self._signals.deadline())
        due = min(due, self._lookups.deadline(), self.callers.deadline(), self.waiting_callers.due_at)
        if self.bookings.is_active and self._waking_until is None:
            due = min(due, self.bookings.deadline(), self._plain_until if self._plain_until > -math.inf else due)
        if self._has_surplus:
            stale_s = self._stale_s
            due = min(due, self._ahead_since + stale_s, self._stuck_at(stale_s))
        send_at = -math.inf if any(self._credit.unsent()) else self._outboxes.deadline()
        return due if due <= send_at else min(due, max(send_at, self._gathers_until(self._slots)))

    # --- inside ---

    def _book(self, now: float) -> list[Effect]:
        if self.is_draining:
            self.bookings.clear()
        if now >= self._plain_until:
            self._plain_until = -math.inf
        while self.bookings.lacks_slots and (first := self._held.first) and now >= first.since + self.settings.stale_s:
            self._return_job(first)  # There may be seconds of them, if they were taken for shorter.
        idle_slots = self.settings.slots + self._signals.lent_count - len(self._held)
        plain_waits = self._credit.is_wanted or now < self._plain_until
        rivals = self._credit.top_priority, self.callers, self.user_turns.users
        booked = self.bookings.book(self._held, self._signals.lending, idle_slots, plain_waits, now, *rivals)
        if self._credit.is_wanted and self._slots > len(self._held):
            self._plain_until = now + _PLAIN_TURN_S
        return [Send(owner, self.bookings.message(owner, needs)) for owner, needs in booked.items()]

    def _probe_callers(self, now: float) -> list[Effect]:
        effects: list[Effect] = []
        for client in self.callers.gone(now):
            # If the client is still alive, it must not use credit that is void.
            effects += [*self.caller_gone(client), Send(client, Demand(0, 0))]
        return effects + [self.holding(client) for client in self.callers.to_probe(now)]

    def _report(self, report: Report, owner: NodeId) -> None:
        if owner != NO_OWNER:
            self._outboxes.add(report, owner, self._epochs.get(report.attempt.run, 0))

    def _return_job(self, held: HeldJob) -> None:
        """Return a job that waits here."""
        for attempt in self._held.remove(held):
            self._note_returned(held.job, attempt)
            self._report(Returned(attempt), held.owner)

    def _note_returned(self, job: Job, attempt: Attempt) -> None:
        """Note that an attempt was returned. If it was behind others in a chain, it is forgotten, because it may arrive
        again."""
        if attempt in job.attempts[: job.width]:
            self._ended.note(attempt, None)

    def return_all(self) -> list[Effect]:
        """Return every job that has not started, and accept no more (drain)."""
        self.is_draining = True
        self.waiting_callers.drain()
        self._return_waiting()
        return self._recall()

    def return_jobs_of(self, runs: Container[RunId]) -> list[Effect]:
        """Return every task of these workflow runs that has not started (pause)."""
        return self._halt([each for each in self._held.items() if workflow_of(each[0].run) in runs])

    def _halt(self, own: Sequence[tuple[Attempt, HeldJob]]) -> list[Effect]:
        for attempt, held in own:
            if not held.is_started and attempt == held.job.attempt:
                self._return_job(held)
        started = tuple([attempt for attempt, held in own if held.is_started])
        return [Recall(started, halts=True)] if started else []

    def _return_waiting(self) -> None:
        while held := self._held.first:
            self._return_job(held)

    @property
    def _slots(self) -> int:
        """The number of jobs that may run. It is below 0 while wide tasks take back what they have lent."""
        return self.settings.slots + self._signals.lent_count - self.bookings.kept_slots

    def _fill(self, slots: int, now: float) -> list[Effect]:
        effects: list[Effect] = []
        if slots != self._announced_slots:
            self._announced_slots = slots
            effects.append(Resize(slots))
        room = self._room(slots, now) if self._held.waiting_count and self._waking_until is None else 0
        while self._held.started_count < room and self._held.waiting_count:
            held = self._held.start(slots, now)
            effects.append(Start(held.job, held.codes))
            if isinstance(held.job, LeaseJob):
                self._leases[held.job.attempt] = held.owner
        if self._held.started_count <= slots:
            self._ahead_since = math.inf
        elif self._ahead_since == math.inf:
            self._ahead_since = now
        return effects

    def _room(self, slots: int, now: float) -> int:
        """The number of jobs that the task processes may hold."""
        return slots + max(self._pace.jobs_in(self.settings.ahead_s * slots), self._least_ahead(slots, now))

    def _shorten_leases(self) -> list[Effect]:
        is_crowded = len(self._held) > self._slots or self.bookings.lacks_slots
        leases = {lease: client for lease, client in self._leases.items() if lease in self._held}
        clients = {client: None for client in leases.values() if is_crowded or self._credit.others_wait(client)}
        self._leases = {lease: client for lease, client in leases.items() if client not in clients}
        return [Send(client, Demand(*self._credit.totals(client), others_wait=True)) for client in clients]

    def _shed_jobs(self) -> list[Effect]:
        """Return the jobs that were accepted while tasks seemed short, although other nodes may be busy too. Their
        owner knows which of them can wait."""
        self._is_overfull = False
        most = 2 * (self._slots + self._pace.prefetch(self._slots))
        while len(self._held) > most and (last := self._held.last):
            self._return_job(last)
        return self._recall() if len(self._held) > most else []

    def _recall(self) -> list[Effect]:
        return [Recall(started)] if (started := self._held.started()) else []

    @property
    def _has_surplus(self) -> bool:
        """Whether a job waits for a slot, here or in a task process."""
        return self._ahead_since < math.inf or self._held.waiting_count > 0

    def _return_surplus(self, now: float) -> list[Effect]:
        """Return jobs that this node cannot run soon, so that an idle node can have them. There may be too many because
        credit was withdrawn while they were sent, or because tasks take longer now. Jobs that are stuck behind long
        tasks are returned too."""
        stale_s = self._stale_s
        if self._held.waiting_count and self._pace.is_measured and not self._credit.has_backlog:
            most = 2 * self._prefetch(now)
            while self._held.waiting_count > most and (last := self._held.last):
                self._return_job(last)
        while now >= self._stuck_at(stale_s) and (first := self._held.first):
            self._pace.raise_estimate(stale_s)  # the measured duration is wrong for the running tasks
            self._return_job(first)
        if now < self._ahead_since + stale_s:
            return []
        self._ahead_since = now
        if self._held.old_count(now - stale_s) <= self._slots:
            return []
        self._pace.raise_estimate(stale_s)
        return self._recall()

    @property
    def _stale_s(self) -> float:
        """The time after which a waiting job should run elsewhere. It is much longer if no other node is idle."""
        return self.settings.stale_s * (_BUSY_FACTOR if self._credit.has_backlog else 1)

    def _stuck_at(self, stale_s: float) -> float:
        """The time at which the next job has waited for too long without the end of any task. As long as tasks end, the
        queue is moving."""
        first = self._held.first
        return math.inf if first is None else max(first.since, self._ended_at) + stale_s

    def _prefetch(self, now: float) -> int:
        """The number of jobs worth holding beyond the slots. A slot with a task that already takes long may not be free
        soon."""
        slots = 0 if self.bookings.lacks_slots else max(0, self.settings.slots - self.bookings.kept_slots)
        most = self._pace.prefetch(slots)
        stuck_count = self._held.stuck_count(now - self.settings.stale_s / self._share) if most else 0
        if stuck_count:  # Tasks that wait for others are old too, but have no slot. Many would bring further ones.
            most = self._pace.prefetch(max(0, slots - stuck_count + min(self._signals.lent_count, stuck_count, slots)))
        return max(most, self._least_ahead(slots, now))

    def _least_ahead(self, slots: int, now: float) -> int:
        """One job waits behind brief ones that keep ending, as long as no other node is idle. Several owners could not
        share it fairly."""
        if not self.has_hosts or self._credit.backlog_count != 1 or now >= self._ended_at + self.settings.stale_s:
            return 0
        return min(slots, self.settings.max_prefetch, int(self._pace.is_brief))

    def _gathers_until(self, slots: int) -> float:
        """The time until which reports and credit are collected. While a quarter of the jobs fetched in advance is
        left, no slot becomes idle because of the delay, and a message for each short task would cost more than the
        tasks."""
        ahead_count = len(self._held) - slots
        if ahead_count <= 0 or not 4 * ahead_count > self._pace.prefetch(self.settings.slots) > 0:
            return -math.inf
        unsent = self._outboxes.unsent_counts()
        may_delay = sum(unsent.values()) < FEW_REPORTS and all(owner in unsent for owner in self._credit.unsent())
        return self._sent_at + (FEW_REPORTS_DELAY if may_delay else 1) * self.settings.gather_s

    def _send_updates(self, now: float) -> list[Effect]:
        effects = [effect for outbox in self._outboxes for effect in self._deliver(outbox, now)]
        effects += [Send(owner, Demand(*self._credit.totals(owner))) for owner in list(self._credit.unsent())]
        if effects:
            self._sent_at = now
        return effects

    def _deliver(self, outbox: Outbox, now: float) -> list[Effect]:
        if outbox.stalled_s(now) > self.settings.locate_s:
            self._lookups.begin(outbox.run, now)
        return [
            Send(outbox.owner, Reports(outbox.run, first, outbox.first, reports, *self._credit.totals(outbox.owner)))
            for first, reports in outbox.due(now)
        ]

    def _send_holding(self, now: float) -> list[Effect]:
        self.running_times.keep_only(attempt for outbox in self._outboxes for attempt in outbox.ended)
        if not self._held and not self._outboxes:
            self._holding_at = math.inf
            return []
        recipients = {} if self._holding_at == math.inf else self._held.by_owner(self._outboxes)  # Not at once.
        self._holding_at = now + self.settings.holding_s
        stuck = self._hopeless(now)
        effects: list[Effect] = []
        for owner, attempts in recipients.items():
            times = self.running_times.of(attempts, now)
            holding = Holding(attempts, *self._credit.totals(owner), None, tuple(stuck.get(owner, ())), times)
            effects.append(Send(owner, holding))
        return effects

    def _hopeless(self, now: float) -> dict[NodeId, list[tuple[Attempt, str]]]:
        """The stuck attempts of each owner that are not worth waiting for (invariant 7)."""
        self._stuck_since = {each: self._stuck_since.get(each, now) for each in self.stuck if each in self._held}
        found: dict[NodeId, list[tuple[Attempt, str]]] = {}
        for attempt, since in self._stuck_since.items():
            if (held := self._held.get(attempt)) and now - since + STUCK_S >= _STUCK_SHARE * (since - held.since):
                found.setdefault(held.owner, []).append((attempt, self.stuck[attempt]))
        return found

    def _redirect(self, run: RunId, owner: NodeId, epoch: int) -> None:
        self._epochs.note(run, max(epoch, self._epochs.get(run, 0)))
        self._lookups.end(run)
        for attempt, held in self._held.items():
            if attempt.run == run:
                held.owner = owner
        self._signals.resend(run)
        self._outboxes.redirect(run, owner, epoch)


class CodeCache:
    """Pickled code from owners, by digest: up to `max_bytes`, and `_MAX_CODES` codes. The code that was not used for
    longest is removed first. The latest codes are always kept, even if they are larger."""

    def __init__(self, max_bytes: int) -> None:
        self._max_bytes = max_bytes
        self._codes: OrderedDict[str, bytes] = OrderedDict()
        self._size_bytes = 0

    def add(self, codes: dict[str, bytes]) -> None:
        """Add these codes."""
        for digest, code in codes.items():
            self._size_bytes += len(code) - len(self._codes.pop(digest, b""))
            self._codes[digest] = code
        while len(self._codes) > len(codes) and (self._size_bytes > self._max_bytes or len(self._codes) > _MAX_CODES):
            _, dropped = self._codes.popitem(last=False)
            self._size_bytes -= len(dropped)

    def find(self, digests: Sequence[str]) -> dict[str, bytes] | None:
        """`{digest: code}` for all these digests; None if one is missing."""
        found: dict[str, bytes] = {}
        for digest in digests:
            if digest not in self._codes:
                return None
            self._codes.move_to_end(digest)
            found[digest] = self._codes[digest]
        return found


class OwnerLookups:
    """Asks the store regularly for the owners of runs that this node needs and does not know. `pause_s`: seconds
    between two requests for the same run."""

    def __init__(self, asks: PendingAsks, pause_s: float) -> None:
        self._asks = asks
        self._pause_s = pause_s
        self._due_at: dict[RunId, float] = {}

    def __len__(self) -> int:
        return len(self._due_at)

    def begin(self, run: RunId, at: float) -> None:
        """Look for the owner from then on, unless a search is already running."""
        self._due_at.setdefault(run, at)

    def postpone(self, run: RunId, now: float) -> None:
        """Continue the search after a pause, because the owner is about to send a message."""
        self._due_at[run] = now + self._pause_s

    def end(self, run: RunId) -> None:
        """End the search, because the owner is known or there is none."""
        self._due_at.pop(run, None)

    def due(self, now: float, is_wanted: Callable[[RunId], bool]) -> list[Effect]:
        """The requests to the store that are due now, for runs whose owner is still needed."""
        effects: list[Effect] = []
        for run in [run for run, at in self._due_at.items() if now >= at]:
            if not is_wanted(run):
                del self._due_at[run]
                continue
            self._due_at[run] = now + self._pause_s
            if not is_calls(run) and not self._asks.is_pending(OwnerLookup(run)):
                effects.append(self._asks.ask(OwnerLookup(run), LoadRun(run)))
        return effects

    def deadline(self) -> float:
        """The next time at which `due` returns something."""
        return min(self._due_at.values(), default=math.inf)
