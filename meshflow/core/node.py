"""All machines of one node, put together. Only this module knows all of them.

The shell passes messages, answers of the store, reports of task processes, and the time to it. After each batch of
input, the shell calls `flush`. All results are effects, which the shell performs in order. Messages that a node sends
to itself do not leave this module, but are processed by the same code as all others.
"""

import random
from collections import deque
from collections.abc import Collection, Mapping, Sequence
from functools import partial
from typing import TYPE_CHECKING, Unpack

from meshflow.core.lifetime import Lifetime
from meshflow.core.limits.mesh_limits import LimitPurpose, MeshLimits
from meshflow.core.membership.gateway_choice import connect_back
from meshflow.core.membership.membership import MemberFields, Membership
from meshflow.core.membership.relaying import pass_on
from meshflow.core.membership.view import is_living
from meshflow.core.node_settings import NodeSettings
from meshflow.core.notice_relay import NoticeRelay
from meshflow.core.owner.definitions import Definitions
from meshflow.core.owner.owner import Owner
from meshflow.core.standing import MemberEvent, Standing
from meshflow.core.timers import Timers
from meshflow.core.upkeep.node_list import NodeRegistry
from meshflow.core.upkeep.schedules import Calendar
from meshflow.core.upkeep.upkeep import Upkeep, UpkeepPurpose
from meshflow.core.wall_clock import WallClock
from meshflow.core.watch import Watchers
from meshflow.core.worker.backlog import Spool
from meshflow.core.worker.bookings import Capacity
from meshflow.core.worker.inventory import Inventory
from meshflow.core.worker.worker import Worker
from meshflow.ids import NodeId, RunId, calls_of, client_of, is_calls, workflow_of
from meshflow.protocol.asks import (
    LimitScan,
    NodeRegistration,
    OwnerLookup,
    PauseCheck,
    PendingAsks,
    RelayedRequest,
    RunAdmission,
)
from meshflow.protocol.attempts import Attempt
from meshflow.protocol.blob_messages import BlobsDone, BlobsKept, BlobsNeeded, BlobsWanted
from meshflow.protocol.catalog import LIMITS
from meshflow.protocol.client_messages import (
    AskStatus,
    AskWait,
    DiskSpace,
    Drain,
    Draining,
    Health,
    NodeStatus,
    NoticeAck,
    RelayedNotice,
    StoreAnswers,
    StoreAsk,
    StoreFailure,
    Watch,
    Watched,
)
from meshflow.protocol.effects import Compare, Effect, Emit, Send
from meshflow.protocol.events import (
    MemberDied,
    MemberJoined,
    MemberLeft,
    OutdatedRefused,
    Refuted,
)
from meshflow.protocol.jobs import Job
from meshflow.protocol.keys import value_key
from meshflow.protocol.member import NO_STORE, Member, Status
from meshflow.protocol.messages import (
    Booked,
    Cancel,
    Completed,
    ConnectBack,
    Demand,
    Finished,
    Forfeited,
    Gossip,
    Holding,
    Message,
    Offer,
    Output,
    Owned,
    Probe,
    ProbeAck,
    ProbeNack,
    ProbeRequest,
    Relayed,
    Report,
    Reports,
    ReportsAck,
    Returned,
    RunOpen,
    Signal,
    SignalAnswer,
    Stopping,
    Sync,
    Wanted,
    Work,
)
from meshflow.protocol.permits import PermitsGranted, PermitsWanted
from meshflow.protocol.profile import profile_key
from meshflow.protocol.records import RunRecord, Value
from meshflow.protocol.replicas import Replica
from meshflow.protocol.requests import CreateRun, LoadRun
from meshflow.protocol.software import AskFit, Fit, FitAnswer
from meshflow.protocol.structs import replace

if TYPE_CHECKING:
    from meshflow.core.mesh_health import MeshHealth

_REFUSED_S = 600.0
"""For this time the status names a refused node, unless its host has started a new one."""


class Node:
    """One node. `definitions` reads the definitions that `submit` has stored. `version` is part of the answer to status
    requests. `spool` stores the reports that are too many for memory. Without a `calendar`, the node creates no runs of
    schedules."""

    def __init__(
        self,
        me: Member,
        settings: NodeSettings,
        definitions: Definitions,
        rng: random.Random,
        now: float,
        version: str = "",
        spool: Spool | None = None,
        calendar: Calendar | None = None,
    ) -> None:
        self.id = me.id
        self.membership = Membership(me, settings.membership, rng)
        self.wall = WallClock()
        self.store_error = ""
        """The reason why the store does not answer, according to the shell; empty while it answers."""
        self.children: tuple[int, ...] = ()
        """The process ids of the task processes, according to the shell."""
        self.progress: tuple[tuple[Attempt, float, float], ...] = ()
        self.folder_waits: tuple[tuple[Attempt, str], ...] = ()
        self.builds: tuple[tuple[Attempt, str], ...] = ()
        self.replicas: tuple[Replica, ...] = ()
        self.disks: tuple[DiskSpace, ...] = ()
        self.replica_problem = ""
        """As in `NodeStatus`, according to the shell."""
        self.health: MeshHealth | None = None
        """The shell sets and polls this machine. None: the node belongs to one program."""
        self.notices = NoticeRelay(self.membership)
        self._refused: dict[str, tuple[Member, float]] = {}
        """By host, the last outdated node, and when it came."""
        self._asks = PendingAsks()
        self._version = version
        self._started_at = now
        self._worker = Worker(settings.worker, self._asks, spool)
        self.bookings = self._worker.bookings
        self.backlog = self._worker.backlog
        """The results that wait here. Large values that wait for the store count with them."""
        cut_at = settings.worker.capacity.ends_at
        self.lifetime = Lifetime(me.lifetime_s, cut_at, settings.idle_s, rng, now) if me.is_guest else None
        self.is_cut = False
        """Whether the time of this guest is over. The shell must end its tasks, and leave."""
        self.inventory = Inventory(self._asks, settings.worker.check_s, self._has_calls)
        """The large values on this node. The shell reports fetched and saved ones."""
        self._runs = Owner(
            me.id, self._asks, definitions, settings.claims, settings.owner, settings.dispatch, self.wall, now
        )
        self._runs.dispatcher.shares.count_other_owners = partial(self._worker.user_turns.count_other_owners, me.id)
        self._callers = self._worker.callers
        self._watchers = Watchers()
        self._clients = Watchers()
        self._loopback: deque[Message] = deque()
        names, pulses = self._runs.names, self._runs.pulses
        self._registry = NodeRegistry(self._asks, self.membership, names, pulses, settings.register_s, now)
        self._standing = Standing(self.membership, self._registry, self._runs, now)
        self.hindrances = self._standing.hindrances
        self._upkeep = Upkeep(self.membership, self._asks, self._registry, settings, calendar, self.wall, now)
        self.limits = self._new_limits(settings.command_lock, now)
        self.timers = Timers(self.membership, self._upkeep, self.inventory, self.limits)
        self._jobs_at = now
        """The time at which runs and tasks are next due. It is now after any message except gossip."""
        self._refresh_members()

    def _new_limits(self, command_lock: str, now: float) -> MeshLimits:
        permits = self.bookings.permits
        if not command_lock:
            return MeshLimits(self.membership, self._asks, permits, self._runs.pulses.has_ended, self.wall, now)
        from meshflow.core.limits.command_limits import CommandLimits

        return CommandLimits(self.membership, self._asks, permits, command_lock, self.wall, now)

    # --- life ---

    def start(self, seeds: Sequence[str], now: float) -> list[Effect]:
        """Join the mesh through the addresses in `seeds`. Without any, this node is the first."""
        return self._propagate(self.membership.join(seeds, now), now)

    def update_self(self, now: float, **fields: Unpack[MemberFields]) -> list[Effect]:
        """Change what this node says about its host and its store."""
        effects = self._propagate(self.membership.update_self(now, **fields), now)
        self._jobs_at = now
        self._refresh_members()
        return effects

    def set_capacity(self, capacity: Capacity, now: float) -> list[Effect]:
        """This node has more than before, or less time. The others are told."""
        self.bookings.capacity, self._jobs_at = capacity, now
        resources = capacity.text(self.membership.me.slots, now)
        effects = self._propagate(self.membership.update_self(now, resources=resources), now)
        self._refresh_members()
        return effects

    def set_stuck(self, attempts: Mapping[Attempt, str], ailment: str = "") -> None:
        """These attempts make no progress here, each for this cause. `ailment` is for the node's record, if its host
        is the cause."""
        self._worker.stuck, self._standing.host_ailment = attempts, ailment

    @property
    def waiting_callers(self) -> Collection[Attempt]:
        """The attempts that wait for their calls in a process here."""
        return self._worker.waiting_callers.waiting

    def has_waited_for_calls(self, attempt: Attempt) -> bool:
        """Whether an attempt on this node is a caller."""
        return attempt in self._worker.waiting_callers.known

    def note_memory_shortage(self, now: float) -> None:
        """Suspend some of the waiting callers."""
        self._jobs_at = now
        self._worker.waiting_callers.note_memory_shortage()

    def drain(self, now: float) -> list[Effect]:
        """Accept no new jobs, return jobs that have not started, and let the others finish. Then `is_drained` is
        true."""
        if self._worker.is_draining:
            return []
        self._jobs_at = now
        self.inventory.is_leaving = True
        effects = self._worker.return_all()
        if self.lifetime is not None:
            effects += self._worker.interrupt(max(0.0, self.lifetime.cut_at - now))
        return effects + self._propagate(self.membership.update_self(now, is_draining=True), now)

    @property
    def is_drained(self) -> bool:
        """Whether a drain is complete: no job that can end is running here, every result is delivered, every log is
        written, and the store has all data of this node that others need."""
        if not self._worker.is_draining:
            return False
        is_last = all(member.is_draining for member in self.membership.nodes())
        return self._worker.is_idle(is_last=is_last) and self.inventory.is_safe and self._runs.is_settled

    def leave(self, now: float) -> list[Effect]:
        """Tell the other nodes that this node leaves. They take over its runs at once."""
        return [self._upkeep.leave(self.id), *self._propagate(self.membership.leave(now), now)]

    @property
    def is_draining(self) -> bool:
        """Whether `drain` was called, here or by a message."""
        return self._worker.is_draining

    @property
    def owner(self) -> Owner:
        """The runs that this node manages, for checks."""
        return self._runs

    @property
    def status(self) -> NodeStatus:
        """The state of this node at the last flush."""
        return self.status_at(self._started_at)

    def status_at(self, now: float, number: int = 0) -> NodeStatus:
        """The answer to the AskStatus with this number."""
        running = tuple((attempt, name, now - since) for attempt, name, since in self._worker.running)
        return NodeStatus(
            number,
            self.membership.me,
            self._version,
            running,
            self._runs.dispatcher.waiting,
            self._runs.runs,
            tuple(member for member in self.membership.members.values() if not member.is_keeper),
            self._worker.done_count,
            now - self._started_at,
            self._runs.refused_append_count,
            self.store_error,
            self.children,
            {node: name for node, name in self._runs.names.items() if node not in self.membership.members},
            self.wall.at(now),
            self._runs.is_behind,
            self._callers.calls(now),
            self._worker.booked,
            self.replicas,
            self.replica_problem,
            refused=tuple(member for member, at in self._refused.values() if now < at + _REFUSED_S),
            builds=self.builds,
            folder_waits=self.folder_waits,
            hindrances=self._standing.hindrances(now),
            waiting_for_permanent=self._runs.dispatcher.waiting_for_permanent,
            waits=self._runs.waits,
            progress=self.progress,
            disks=self.disks,
            lost=None if self.health is None else self.health.lost,
            held_elsewhere=(*self.limits.held_elsewhere, *self.bookings.instruments.held_elsewhere),
        )

    # --- input ---

    def handle(self, sender: NodeId, message: Message, now: float) -> list[Effect]:
        """Process a message from a peer or a client."""
        match message:
            case Probe() | ProbeAck() | ProbeRequest() | ProbeNack() | Gossip() | Sync():
                return self._propagate(self.membership.handle(sender, message, now), now)
            case ConnectBack():
                return connect_back(self.membership, sender)
            case Relayed():
                return pass_on(self.membership, sender, message)
            case _:
                self._jobs_at = now
                if not isinstance(message, Owned):  # A deaf owner repeats it for each run, and must not seem healthy.
                    self.membership.note_contact(sender, now)
                self._callers.note_contact(sender, now)
                return self._handle_work(sender, message, now)

    def _handle_work(self, sender: NodeId, message: Message, now: float) -> list[Effect]:
        match message:
            case Reports(granted=granted, received=received):
                self._runs.dispatcher.demand(sender, granted, received, now)
                return [*self._runs.reports(sender, message, now), *self._watchers.notify_output(message, now)]
            case Work(jobs=jobs):
                if any(is_calls(job.attempt.run) for job in jobs):
                    self._callers.add(sender, now)  # from a client that was silent for too long without knowing it
                self._worker.work(sender, message, now)
                self._check_owner(sender, now)
                if self._runs.paused:
                    return self._refuse_paused(jobs)
            case Demand(granted=granted, received=received):
                self._runs.dispatcher.demand(sender, granted, received, now)
            case Offer(queues=queues, is_caller=True) if not queues:
                self._callers.remove(sender)
                return [*self._worker.caller_gone(sender), *self.inventory.located(calls_of(sender), None)]
            case Offer(queues=queues, is_caller=is_caller):
                # A stranger must introduce itself first. Otherwise, its credit would be kept forever.
                if is_caller:
                    self._callers.add(sender, now)
                if is_caller or self._is_member(sender):
                    priority = None if is_caller else message.priority
                    self._worker.offered(sender, sum(queues.values()), priority, message.users)
            case ReportsAck(calls=calls) if calls is not None:
                self._callers.reported(sender, calls, now)
            case ReportsAck(run=run, upto=upto):
                self._worker.acknowledged(sender, run, upto)
            case Holding(attempts=attempts, granted=granted, received=received, answers=answers):
                self._runs.dispatcher.demand(sender, granted, received, now)
                stuck = [each for each in message.stuck if each[1] != NO_STORE or self._standing.is_steady(now)]
                return self._runs.on_holding(sender, attempts, now, answers, stuck, message.running_times)
            case Cancel(attempts=attempts, are_lost=True):
                self._worker.refuse(attempts)
            case Cancel(attempts=attempts):
                return self._worker.cancel(attempts)
            case Stopping(run=run):
                return self._worker.stopping(run)
            case Wanted(wants=wants, is_caller=is_caller):
                if is_caller and wants:
                    self._callers.add(sender, now)
                if is_caller or self._is_member(sender):
                    self.bookings.wanted(sender, wants, now)
            case Booked(needs=needs, runs=runs):
                self._runs.dispatcher.with_needs.booked(sender, needs, runs)
            case PermitsWanted() | PermitsGranted():
                self.limits.handle(sender, message, now)
            case _:
                return self._handle_run(sender, message, now)
        return []

    def _handle_run(self, sender: NodeId, message: Message, now: float) -> list[Effect]:
        match message:
            case RunOpen(run=run):
                self._worker.check_owner(run, now)
                return self._runs.run_open(sender, run)
            case Owned(run=run, epoch=epoch):
                self._runs.owned_elsewhere(sender, message)
                effects = self._worker.owned(sender, run, epoch)
                self._check_owner(sender, now)
                return effects
            case Signal():
                return self._runs.signal(sender, message, now)
            case BlobsDone() | BlobsWanted():
                return self.inventory.handle(sender, message)
            case Forfeited(count=count, backlog=backlog):
                self._worker.forfeited(sender, count, backlog)
                return []
            case BlobsNeeded(run=run, values=values):
                self._worker.needed(run, values)
                return []
            case AskFit():
                return [Compare(sender, message)]
            case BlobsKept() | FitAnswer():
                return self._runs.reports(sender, message, now)
            case SignalAnswer():
                return self._worker.signal_answered(message) + self._runs.signal_answered(message)
            case StoreAsk(number=number) if refusal := message.refusal_reason(self.membership.me):
                return [Send(sender, StoreAnswers(number, (), refusal))]
            case StoreAsk(number=number, requests=(CreateRun() as create,)) if admission := self._runs.admit(
                create, now
            ):
                ask = self._asks.ask(RunAdmission(sender, number, create.record.run), *admission.requests)
                return [replace(ask, then=admission.then)]
            case StoreAsk(number=number, requests=requests):
                return [self._asks.ask(RelayedRequest(sender, number), *requests)]
            case Watch():
                return self._watch(sender, message, now)
            case Watched():
                return [*self._clients.forward(message, now)]
            case AskStatus(number=number, paused_run=paused) if paused is not None:
                return [self._asks.ask(PauseCheck(sender, number), LoadRun(paused))]
            case AskStatus(number=number, reloads_limits=True):
                return [self._asks.ask(LimitScan(sender, number), LIMITS.all())]
            case AskStatus(number=number, with_demand=True):
                return [Send(sender, replace(self.status_at(now, number), demand=self._runs.demand))]
            case AskStatus(number=number):
                return [Send(sender, self.status_at(now, number))]
            case AskWait():
                return self._runs.find_wait(sender, message, now)
            case Health() if self.health is not None:
                return [*self.health.handle(sender, message)]
            case RelayedNotice() | NoticeAck():
                return [*self.notices.handle(sender, message)]
            case Drain(number=number):
                return [Send(sender, Draining(number)), *self.drain(now)]
            case _:
                # Answers to clients (NodeStatus, StoreAnswers, Draining) mean nothing to a node.
                return []

    def note_store_progress(self, now: float) -> None:
        """A large request or answer is crossing a slow link, so other requests only wait behind it."""
        self._standing.store_answered(now)

    def answered(self, token: int, answers: Sequence[object], now: float) -> list[Effect]:
        """The store has performed the requests of an Ask."""
        self._jobs_at = now
        self._standing.store_answered(now)
        purpose = self._asks.take(token)
        match purpose:
            case None:
                return []
            case _ if isinstance(purpose, UpkeepPurpose):
                if self._runs.pulses.is_wanted and isinstance(purpose, NodeRegistration):
                    self._runs.rescan(now)
                effects, addresses = self._upkeep.answered(purpose, answers, now)
                return effects + self.membership.contact(addresses)
            case RelayedRequest(to=to, number=number):
                return [Send(to, StoreAnswers(number, tuple(answers)))]
            case RunAdmission(to=to, number=number, run=run):
                return [Send(to, StoreAnswers(number, tuple(answers[:1]))), *self._runs.admitted(run, answers, now, to)]
            case OwnerLookup(run=run):
                record = answers[0] if isinstance(answers[0], RunRecord) else None
                effects = self._worker.located(run, record) + self._runs.located(run, record)
                effects += self.inventory.located(run, record)
                if record is not None and record.owner is not None:
                    self._check_owner(record.owner, now)
                return effects
            case _ if isinstance(purpose, LimitPurpose):
                return self._limits_answered(purpose, answers, now)
            case PauseCheck(to=to, number=number):
                if isinstance(answers[0], RunRecord):
                    self._runs.note_pause(answers[0])
                return [*self._obey_pauses(), Send(to, self.status_at(now, number))]
            case _:
                effects = self._runs.answered(purpose, answers, now)
                return self._obey_pauses() + effects if self._runs.has_new_pause else effects

    def _limits_answered(self, purpose: LimitPurpose, answers: Sequence[object], now: float) -> list[Effect]:
        before = self.membership.me
        effects = self._propagate(self.limits.answered(purpose, answers, now), now)
        if self.membership.me is not before:
            self._refresh_members()
        if isinstance(purpose, LimitScan) and purpose.to is not None:
            effects.append(Send(purpose.to, self.status_at(now, purpose.number)))
        return effects

    def _obey_pauses(self) -> list[Effect]:
        self._runs.has_new_pause = False
        return self._worker.return_jobs_of(self._runs.halted)

    def _refuse_paused(self, jobs: Sequence[Job]) -> list[Effect]:
        """Return the jobs of paused runs. Their owner may know of a resume, so the records are read again."""
        halted = self._runs.halted
        runs = {run: None for job in jobs if (run := workflow_of(job.attempt.run)) in halted}
        lookups = [effect for run in runs for effect in self._runs.run_open(self.id, run)]
        return self._worker.return_jobs_of(runs) + lookups if runs else []

    def refused(self, token: int, reason: str, now: float, failure: StoreFailure = StoreFailure.OTHER) -> list[Effect]:
        """The store cannot be reached, and this Ask will not be repeated. This happens only for requests of clients,
        which get an error."""
        purpose = self._asks.take(token)
        if isinstance(purpose, RunAdmission):
            self._runs.admission_failed(purpose.run)
        if isinstance(purpose, RelayedRequest | RunAdmission):
            return [Send(purpose.to, StoreAnswers(purpose.number, (), reason, failure))]
        return []

    def is_for_client(self, token: int) -> bool:
        """Whether an Ask belongs to a client that waits for the answer and can receive an error."""
        return isinstance(self._asks.purpose(token), RelayedRequest | RunAdmission)

    def reported(self, report: Report, now: float) -> None:
        """Reports about attempts on this node: output, an end, a returned job, or several completed tasks of a pack. A
        large result may stay here; then it names this node as its holder."""
        self._jobs_at = now
        match report:
            case Completed():
                self._worker.completed(report, now)
            case Finished(value=value):
                if value.holder:
                    self.inventory.note_created(report.attempt.run, value.blob, now, self._work_s(report))
                elif report.rows:
                    key = value_key(report.attempt, persist=False)
                    if any(row.holder and row.blob.startswith(key) for row in report.rows):
                        self.inventory.note_created(report.attempt.run, key, now)
                self._worker.finished(report, now)
            case Output(attempt=attempt, chunk=chunk):
                self._worker.output(attempt, chunk)
            case Returned(attempt=attempt, lacks=lacks, started_count=started_count):
                self._worker.returned(attempt, lacks, started_count)

    def differs(self, job: Job, fit: Fit) -> list[Effect]:
        """Tell the owner of a job on this node how its packages differ."""
        owner = self._worker.owner_of(job.attempt)
        return [Send(owner, FitAnswer(0, job.attempt.run, profile_key(job.profile), fit))] if owner else []

    def has_caller(self, client: NodeId) -> bool:
        """Whether this is a client that makes calls on this node, and is not gone."""
        return client in self._callers

    def _has_calls(self, run: RunId) -> bool:
        return client_of(run) in self._callers

    def must_store(self, report: Finished) -> bool:
        """Whether the large result of an attempt must be in the store before its end is reported. A guest may be killed
        without warning, so it holds no only copy of long work."""
        return self.lifetime is not None and self._work_s(report) >= self.lifetime.long_work_s

    def _work_s(self, report: Finished) -> float:
        before_s = self.inventory.work_in(report.attempt.run, self._worker.blobs_of(report.attempt))
        return before_s + report.ended_at - report.started_at

    def task_signal(
        self, attempt: Attempt, call: int, action: str, arguments: dict[str, object], data: Value | None, now: float
    ) -> None:
        """Process a request of a task to its run. The answer comes as AnswerTask."""
        self._jobs_at = now
        self._worker.signal(attempt, call, action, arguments, data, now)

    def disconnected(self, peer: NodeId, now: float) -> list[Effect]:
        """The connection to a peer broke. This is a reason to probe the peer, but proves nothing."""
        return self._propagate(self.membership.disconnected(peer, now), now)

    def connection_lost(self, now: float) -> None:
        """A connection that a peer or a client had opened has ended."""
        self._callers.connection_lost(now)
        self._jobs_at = now

    def send_failed(self, peer: NodeId) -> None:
        """A message to a peer or client could not be sent, because there is no connection."""
        self._callers.send_failed(peer)

    # --- time ---

    def loop_was_late(self, seconds: float, now: float, worked_s: float = 0.0) -> None:
        """This node could not run for `seconds`; `worked_s` is as in `Membership.loop_was_late`. A node that is stopped
        again and again keeps its jobs, because it might never start one otherwise."""
        self.membership.loop_was_late(seconds, now, worked_s)
        self._worker.running_times.note_stop(seconds - worked_s, now)
        if self.membership.may_seem_dead(seconds - worked_s) and not self.membership.is_starved(now):
            self._worker.woke_up(now)
            self._runs.doubt(now)
            self._jobs_at = now

    def flush(self, now: float) -> list[Effect]:
        """Perform everything that is due, and send the collected messages. Must be called after each batch of input,
        and at `deadline`."""
        effects: list[Effect] = []
        for machine in self.timers.due(now):
            effects += self.perform(self._propagate(machine.flush(now), now))
        effects += self._update_standing(now)
        if self._loopback or now >= self._jobs_at:
            effects += self._flush_jobs(now)
        if self.lifetime is not None:
            is_alone = all(member.is_guest for member in self.membership.alive()) and not self._worker.running
            self.lifetime.update(now, is_idle=self._worker.is_idle(), is_alone=is_alone)
            effects += self.drain(now) if self.lifetime.reason else ()
            self.is_cut = now >= self.lifetime.cut_at
        return effects

    def deadline(self) -> float:
        """When `flush` is next due without any input; `math.inf` for never."""
        due = min(self._jobs_at, self._standing.deadline(), self.timers.deadline())
        return due if self.lifetime is None or self.is_cut else min(due, self.lifetime.deadline())

    def _update_standing(self, now: float) -> list[Effect]:
        effects: list[Effect] = []
        if self._runs.stand_back(self._registry.stands_back, now):
            self._jobs_at = now
        for node in self._standing.update(now):
            self._jobs_at = now
            self._refresh_members()
            effects += self._runs.node_gone(node, now)
        meter = self.membership.meter
        if now >= meter.due_at and (link := meter.link(self.membership.me, now)) != self.membership.me.link:
            effects += self._propagate(self.membership.update_self(now, link=link), now)
            self._refresh_members()
        if (ailment := self._standing.ailment(now)) != self.membership.me.ailment:
            effects += self._propagate(self.membership.update_self(now, ailment=ailment), now)
            self._refresh_members()
            for member in self.membership.nodes():  # The link to the store may be cut.
                if ailment and member.has_store and not self.membership.me.has_store:
                    self.membership.links.expect(member.id)
        return effects

    def _flush_jobs(self, now: float) -> list[Effect]:
        """Flush runs and tasks, which exchange many messages. Their deadlines are only updated here, because this
        requires a look at each of them, which would take too long for every gossip message."""
        effects: list[Effect] = []
        is_over = False
        while not is_over:
            while self._loopback:
                effects += self.perform(self.handle(self.id, self._loopback.popleft(), now))
            flushed = self._runs.flush(now)
            published, self._runs.published = self._runs.published, []
            for update in published:
                flushed += self._watchers.notify(update.run, update, (), now)
            effects += self.perform(flushed + self._worker.flush(now))
            is_over = not self._loopback
        self._jobs_at = min(self._runs.deadline(), self._worker.deadline())
        self._registry.note_runs(self._runs.has_runs, now)
        return effects

    # --- inside ---

    def perform(self, effects: Sequence[Effect]) -> list[Effect]:
        """The part of `effects` for the shell: everything except messages of this node to itself, which are kept for
        the next flush."""
        outward: list[Effect] = []
        for effect in effects:
            if isinstance(effect, Send) and effect.to == self.id:
                self._loopback.append(effect.message)
            else:
                outward.append(effect)
        return outward

    def _propagate(self, effects: Sequence[Effect], now: float) -> list[Effect]:
        """Inform the other machines about the events of membership."""
        result: list[Effect] = []
        events = [each.event for each in effects if isinstance(each, Emit) and isinstance(each.event, MemberEvent)]
        spared = [event.member.id for event in events if self._standing.spares(event, now)]
        if events:
            self._refresh_members()
        for effect in effects:
            result.append(effect)
            if not isinstance(effect, Emit):
                continue
            self._jobs_at = now
            match effect.event:
                case OutdatedRefused(member=member):
                    self._refused[member.host] = member, now
                case Refuted():
                    self._runs.doubt(now)
                case MemberJoined(member=member):
                    self._refused.pop("" if member.is_keeper else member.host, None)
                    self._runs.node_joined(member.id, now)
                case MemberDied(member=member) | MemberLeft(member=member):
                    self._worker.owner_gone(member.id, now)
                    self._watchers.forget(member.id)
                    if self.health is not None and member.status is Status.DEAD:
                        self.health.died(member, self.wall.at(now))
                    has_cut = member.is_guest and member.status is Status.LEFT
                    if member.id not in spared:
                        result += self._runs.node_gone(member.id, now, member if has_cut else None)
                    elif self._registry.stands_back:  # This node is cut off, so others may have taken its runs.
                        self._runs.doubt(now)
                case _:
                    pass
        return result

    def _is_member(self, peer: NodeId) -> bool:
        member = self.membership.members.get(peer)
        return member is not None and is_living(member)

    def _check_owner(self, owner: NodeId, now: float) -> None:
        """Report an owner as gone if it is not a living member. Its death was reported only once, and attempts and
        reports that have turned to it since then must look for its successor."""
        member = self.membership.members.get(owner)
        if owner not in self._callers and (member is None or member.status > Status.SUSPECT):
            self._worker.owner_gone(owner, now)

    def _refresh_members(self) -> None:
        self._runs.set_members(self._standing.members)
        self._worker.has_hosts = self._runs.dispatcher.has_hosts

    def _watch(self, sender: NodeId, watch: Watch, now: float) -> list[Effect]:
        if sender in self.membership.members:
            self._watchers.watch(sender, watch, now)
            return []
        self._clients.watch(sender, watch, now)
        if not watch.with_tasks and self._runs.manages(watch.run):  # No other node has news about the run.
            return [Send(self.id, watch)]
        return [Send(member.id, watch) for member in self.membership.nodes()]
