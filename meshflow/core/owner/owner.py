"""The runs that this node owns, from the claim to the end, and their waiting jobs.

This module routes answers of the store to their run, and reports and signals to their dag run or workflow run. The
decisions about runs are in `dagowner.py`, `relay.py` and `workflowowner.py`.

Invariants:
1. This node has a run here exactly while it believes that it is the owner. After a refused append, the run is removed
   at once, with everything that waited in it.
2. A flush looks only at runs that were touched or are due.
3. If this node manages a workflow run and its last dag run, both ends are decided at once, so that they can be one
   commit. The end of the workflow run is only written after that of the dag run. If that is refused, both are lost.
"""

import math
from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING

from meshflow.core.dispatch.dispatch import Allotment, Dispatcher, DispatchSettings
from meshflow.core.dispatch.fair_share import FairShare
from meshflow.core.dispatch.host_faults import Blames
from meshflow.core.dispatch.queue import Waiting
from meshflow.core.owner.admission import FIRST_EPOCH, Admission, admit
from meshflow.core.owner.agenda import Agenda
from meshflow.core.owner.claims import RECENT_RUNS, Claims, ClaimSettings, Load
from meshflow.core.owner.dagowner import DagOwner
from meshflow.core.owner.definitions import Definitions, at_most_once_tasks
from meshflow.core.owner.large_inputs import inputs_bytes
from meshflow.core.owner.owner_settings import OwnerSettings
from meshflow.core.owner.ownership import RunLog
from meshflow.core.owner.ranking import earlier_of
from meshflow.core.owner.relay import Relay
from meshflow.core.owner.stop_notices import DAG_STOPPED
from meshflow.core.owner.task_states import AWAITING, HELD, QUEUED, SUSPENDED
from meshflow.core.owner.workflowowner import WorkflowOwner
from meshflow.core.run.dagrun import DagRun
from meshflow.core.run.packs import size_for
from meshflow.core.run.workflowrun import WorkflowRun
from meshflow.core.upkeep.node_list import add_member_names
from meshflow.core.wall_clock import WallClock
from meshflow.ids import NodeId, RunId, account_of, dag_run_id, dag_run_name, workflow_of
from meshflow.protocol.asks import (
    BlockedScan,
    DagCreation,
    DagLookup,
    InboxRead,
    LogAppend,
    PendingAsks,
    Purpose,
    RecentRunScan,
    RunClaim,
    RunClosure,
    RunLoad,
    RunLookup,
    RunScan,
)
from meshflow.protocol.attempts import Attempt
from meshflow.protocol.blob_messages import BlobsKept, BlobsNeeded
from meshflow.protocol.client_messages import AskWait, WaitAnswer
from meshflow.protocol.effects import Ask, Effect, Emit, Send
from meshflow.protocol.events import RunClaimed, RunFinished, RunLost
from meshflow.protocol.graph import DagDefinition, WorkflowSpec
from meshflow.protocol.jobs import ChainJob, DagJob
from meshflow.protocol.keys import run_of
from meshflow.protocol.member import Member
from meshflow.protocol.messages import Forfeited, Owned, Reports, RunOpen, Signal, SignalAnswer, Wanted, Work
from meshflow.protocol.needs import NO_NEEDS
from meshflow.protocol.outcome_adapter import read_outcome, read_stop
from meshflow.protocol.outcomes import Outcome
from meshflow.protocol.records import Batch, Entry, RunEnded, RunRecord, State, Stop, StopAsked
from meshflow.protocol.requests import PAUSED_BLOB, CreateRun, LoadRun, PutBlob, Refused, UpdateRun
from meshflow.protocol.software import FitAnswer
from meshflow.protocol.structs import replace
from meshflow.protocol.waits import Waits, pack_states

if TYPE_CHECKING:
    from meshflow.core.owner.deadlock_detector import DeadlockDetector

_FEW = 8
"""A node that manages fewer workflow runs accepts a submitted one even if hashing assigns it to another node."""

_POLLED_INBOXES = 32
"""The number of dag runs that read their inbox at each scan, in turn, because the hint of a sender may be lost."""

_REPORTED = tuple(state for state in HELD if state not in (AWAITING, SUSPENDED))
"""The holds that clients cannot see in the log."""


class Owner:
    """All runs that one node manages."""

    def __init__(
        self,
        me: NodeId,
        asks: PendingAsks,
        definitions: Definitions,
        claim_settings: ClaimSettings,
        owner_settings: OwnerSettings,
        dispatch_settings: DispatchSettings,
        wall: WallClock,
        started_at: float,
    ) -> None:
        self.me = me
        self.published: list[Batch] = []
        """Batches that were appended since the last flush, for clients that watch."""
        self.refused_append_count = 0
        self.names: dict[NodeId, str] = {}
        """The names of nodes, including some former ones."""
        self.dispatcher = Dispatcher(dispatch_settings, me, shares=FairShare(self._slots_in_use))
        self.dispatcher.slow_links.job_bytes = self._job_bytes
        self._asks = asks
        self._settings = owner_settings
        self._scan_s = claim_settings.scan_s
        self._claims = Claims(me, claim_settings, asks, definitions, started_at)
        self.pulses = self._claims.pulses
        self.blames = Blames()
        self._definitions = definitions
        self._admissions: dict[RunId, Admission] = {}
        """Runs of clients that the store does not contain yet."""
        self._endings: dict[RunId, list[Ask]] = {}
        """For the dag runs of invariant 3: the last append, and the requests that follow it."""
        self._members: Sequence[Member] = ()
        self._dags: dict[RunId, DagOwner] = {}
        self._relays: dict[RunId, Relay] = {}
        self._dags_of: dict[RunId, dict[RunId, DagOwner]] = {}
        """The dag runs here by their workflow runs."""
        self._with_attempts: dict[RunId, None] = {}
        """The dag runs that had attempts at their last flush. Thousands of others may only wait."""
        self._closed: dict[RunId, None] = {}
        self._workflows: dict[RunId, WorkflowOwner] = {}
        self._hinted_by: dict[RunId, NodeId] = {}
        self._repeat_lookup: dict[RunId, NodeId] = {}
        self._behind: dict[RunId, None] = {}
        """Backpressure: no jobs are sent until the store has written more entries of these dag runs."""
        self._ending_paused: dict[RunId, None] = {}
        self.paused: dict[RunId, float] = {}
        """All paused workflow runs of the mesh, because this node may claim one of their dag runs at any time."""
        self.has_new_pause = False
        """Whether `paused` has grown since the worker has last returned the jobs of these runs."""
        self._polled: dict[RunId, None] = {}
        """The dag runs that have had a `wait_for`, in the order in which they read their inboxes next."""
        self._agenda = Agenda()
        self._deadlocks: DeadlockDetector | None = None
        self._scan_at = started_at
        self._wall = wall

    @property
    def runs(self) -> tuple[RunId, ...]:
        """The runs that this node manages."""
        return (*self._workflows, *self._dags)

    @property
    def has_runs(self) -> bool:
        """Whether there are any."""
        return bool(self._workflows or self._dags)

    @property
    def is_behind(self) -> bool:
        """Whether no jobs are sent, because the store has not written enough of a log."""
        return bool(self._behind)

    @property
    def demand(self) -> tuple[tuple[str, str, int], ...]:
        """As in `NodeStatus`."""
        return (*self.dispatcher.demand_lines, *(line for dag in self._dags.values() for line in dag.row_demand))

    @property
    def dags(self) -> Mapping[RunId, DagOwner]:
        """The dag runs that this node manages."""
        return self._dags

    @property
    def waits(self) -> tuple[Waits, ...]:
        """As in `NodeStatus`."""
        passed_over, found = self.dispatcher.passed_over(), []
        for run, dag in self._dags.items():
            codes = dag.scheduler.states.codes
            holds_answers = dag.scheduler.value_waits is not None and dag.scheduler.value_waits.holds_kept_answer
            if run in passed_over or holds_answers or any(map(codes.__contains__, _REPORTED)):
                found.append(Waits(run, pack_states(codes), tuple(passed_over.get(run, ()))))
        return tuple(found)

    def _slots_in_use(self, run: RunId) -> Mapping[str, int]:
        return self._dags[run].slots_in_use(self._relays[run].waiting_tasks)

    def manages(self, run: RunId) -> bool:
        """Whether this node manages a run."""
        return self._owner_of(run) is not None

    @property
    def is_settled(self) -> bool:
        """Whether the store contains everything that this node must write about its runs."""
        return all((owner := self._owner_of(run)) is None or owner.log.is_idle for run in self.runs)

    # --- the members ---

    def set_members(self, members: Sequence[Member]) -> None:
        """Update the living members."""
        self._members = members
        self._claims.set_members(members)
        add_member_names(self.names, members)
        self.dispatcher.set_members(members)

    def _job_bytes(self, job: Waiting, input_bytes: int) -> int:
        dag = self._dags.get(job.run)
        return 0 if dag is None else dag.placement.job_bytes(job.task, input_bytes)

    def node_silent(self, node: NodeId, now: float) -> None:
        """A far member was declared dead, but its process may still run. `node_gone` follows."""
        self.dispatcher.absences.note_silent(node, now, self._settings.absent_s)

    def node_gone(self, node: NodeId, now: float, guest: Member | None = None) -> list[Effect]:
        """A member is dead or has left. Its attempts here are lost, and this node looks for its runs at once. `guest`
        is its record if it was a guest, and has left in order."""
        self.dispatcher.absences.note_gone(node)
        effects: list[Effect] = []
        for run, dag in self._dags.items():
            self._agenda.touch(run)
            effects += dag.liveness.node_gone(node) if guest is None else dag.liveness.guest_left(guest, now)
        for relay in self._relays.values():
            relay.owner_gone(node)
        self.rescan(now)
        return effects

    def rescan(self, now: float) -> None:
        """Look for runs without a working owner at once."""
        self._scan_at = now
        self._claims.full_scan_at = now

    def stand_back(self, stands_back: bool, now: float) -> bool:
        """Claim no runs, or do so again (`pulses.py`). Returns whether a flush is due for this."""
        is_over, self._claims.stands_back = self._claims.stands_back and not stands_back, stands_back
        if is_over:
            self.rescan(now)
        return is_over

    def doubt(self, now: float) -> None:
        """Others have suspected that this node is dead, so they may have taken its runs."""
        for run, dag in self._dags.items():
            self._agenda.touch(run)
            dag.doubt(now)

    def node_joined(self, node: NodeId, now: float) -> None:
        """A node is a member. It may be one that was declared dead."""
        self.dispatcher.absences.note_joined(node, now)
        for run, dag in self._dags.items():
            if dag.liveness.node_back(node, now):
                self._agenda.touch(run)

    # --- what peers say ---

    def run_open(self, sender: NodeId, run: RunId) -> list[Effect]:
        """A message from `sender` mentions a run that needs attention."""
        if (workflow := self._workflows.get(run)) is not None and workflow.submitter == sender:
            workflow.submitter = None  # It only says that the run exists.
            return []
        if run in self._polled:
            self._poll_inbox(run)
        self._hinted_by[run] = sender
        if self._asks.is_pending(RunLookup(run)):
            self._repeat_lookup[run] = sender  # the data that is being read may be older than the hint
            return []
        return [self._asks.ask(RunLookup(run), LoadRun(run))]

    def find_wait(self, sender: NodeId, ask: AskWait, now: float) -> list[Effect]:
        """Answer a client that sends a value, once the log has all that the answer tells."""
        dag = self._dags.get(ask.run)
        if dag is None or dag.fold.is_done:
            return [Send(sender, WaitAnswer(ask.number, is_owner=False))]
        waits = dag.scheduler.value_waits
        dag.log.add(then=[Send(sender, waits.find(ask, self._wall.at(now)) if waits else WaitAnswer(ask.number))])
        self._agenda.touch(ask.run)
        return []

    def owned_elsewhere(self, sender: NodeId, message: Owned) -> None:
        """`sender` manages a run that may be connected with runs of this node."""
        workflow = self._workflows.get(workflow_of(message.run))
        if message.run != workflow_of(message.run):
            if workflow is not None:
                workflow.dag_owned(dag_run_name(message.run), sender)
            return
        for run in self._dags_of.get(message.run, ()):
            self._relays[run].redirect(sender)
            self._agenda.touch(run)

    def reports(self, sender: NodeId, message: Reports | BlobsKept | FitAnswer, now: float) -> list[Effect]:
        """Process a node's reports about attempts, blobs or its packages."""
        dag = self._dags.get(message.run)
        if dag is None:
            return []
        self._agenda.touch(message.run)
        if isinstance(message, BlobsKept):
            dag.blobs.note_saved(sender, message.keys)
            return []
        if isinstance(message, FitAnswer):
            dag.placement.fits.answered(sender, message, now)
            return []
        return dag.reports(sender, message, now)

    def on_holding(
        self,
        sender: NodeId,
        attempts: Sequence[Attempt],
        now: float,
        answers: RunId | None = None,
        stuck: Sequence[tuple[Attempt, str]] = (),
        running_times: Sequence[tuple[Attempt, float]] = (),
    ) -> list[Effect]:
        """A node lists all its attempts of the runs that this node manages. `answers` is the run about which this node
        has asked; None: it has not asked."""
        by_run: dict[RunId, list[Attempt]] = {}
        for attempt in attempts:
            by_run.setdefault(attempt.run, []).append(attempt)
        # This node does not manage these runs (any more). The sender must find their owners, or their ends.
        effects: list[Effect] = [Send(sender, RunOpen(run)) for run in by_run if run not in self._dags]
        asked = () if answers is None else (answers,)
        for run in dict.fromkeys([*self._with_attempts, *by_run, *asked]):
            dag = self._dags.get(run)
            if dag is not None and (run in by_run or dag.liveness.awaits(sender)):
                self._agenda.touch(run)
                if answers is None:  # Answers have no times.
                    effects += dag.liveness.keep_ahead(sender, dict(running_times), now)
                effects += dag.liveness.on_holding(sender, by_run.get(run, ()), now, is_answer=run == answers)
                effects += dag.liveness.on_stuck(sender, stuck)
        return effects

    def signal(self, sender: NodeId, signal: Signal, now: float) -> list[Effect]:
        """Process a request of a task or a dag run. If this node does not manage the run, it ignores the request, which
        will be repeated and sent to the owner."""
        self._agenda.touch(signal.run)
        relay = self._relays.get(signal.run)
        if relay is not None:
            return relay.from_task(sender, signal, now)
        workflow = self._workflows.get(signal.run)
        if workflow is None:
            return []
        effects = workflow.signal(sender, signal, self._wall.at(now))
        if signal.action == "stop_dag":
            effects = self._stop_here(signal.run, [str(signal.arguments.get("name"))], Stop.STOP, DAG_STOPPED) + effects
        return effects

    def _stop_here(self, workflow: RunId, dags: Sequence[str], stop: Stop, outcome: Outcome) -> list[Effect]:
        """Stop those dag runs that this node manages. So they start no new tasks before they read the stop in their
        records."""
        effects: list[Effect] = []
        for run in [dag_run_id(workflow, name) for name in dags]:
            if run in self._dags:
                self._agenda.touch(run)
                effects += self._dags[run].ask_stop(stop, outcome)
        return effects

    def signal_answered(self, answer: SignalAnswer) -> list[Effect]:
        """The workflow run has answered a dag run of this node."""
        run = run_of(answer.key)
        relay = self._relays.get(run)
        if relay is None:
            return []
        self._agenda.touch(run)
        return relay.answered(answer)

    # --- runs of clients ---

    def admit(self, create: CreateRun, now: float) -> Admission | None:
        """The requests that create a submitted run which this node owns from the beginning. None: this node should not
        own it."""

        def takes(run: RunId, queue: str, is_first: bool) -> bool:
            is_free = is_first and len(self._workflows) + len(self._admissions) < _FEW
            return self._claims.suits(run, queue, is_free=is_free)

        run = create.record.run
        if run in self._admissions or run in self._workflows:  # The client asks again.
            return None
        admission = admit(create, self.me, self._definitions, takes, self._wall.at(now))
        if admission is not None:
            self._admissions[run] = admission
        return admission

    def admission_failed(self, run: RunId) -> None:
        """The store could not be reached to create a run. If the run was created nevertheless, it will be found
        later."""
        del self._admissions[run]

    def admitted(self, run: RunId, answers: Sequence[object], now: float, client: NodeId | None = None) -> list[Effect]:
        """The store has answered the requests of `admit`: start managing the run if it is ours. If another node has
        created or claimed it, it is a normal run."""
        admission = self._admissions.pop(run)
        if answers[0] is not True or answers[1] is not True:
            return [] if isinstance(answers[0], Refused) else self.run_open(self.me, run)
        self.published += [load.batches[0] for load in (admission.workflow, *admission.dags)]
        dags = admission.claimed_dags(answers)
        is_written = len(answers) == len(admission.requests) + len(admission.then)
        effects = self._manage_admitted(admission.workflow, now, [dag_run_name(load.run) for load in dags], is_written)
        self._workflows[run].submitter = client
        return effects + [effect for load in dags for effect in self._manage_admitted(load, now)]

    def _manage_admitted(
        self, load: Load, now: float, claimed: Sequence[str] = (), is_written: bool = False
    ) -> list[Effect]:
        log = RunLog(load.run, self.me, FIRST_EPOCH, load.next_seq, self._asks)
        return self._manage(load, log, now, claimed, is_written)

    # --- what the store says ---

    def answered(self, purpose: Purpose, answers: Sequence[object], now: float) -> list[Effect]:
        """The store has answered the request for `purpose`."""
        match purpose:
            case RunScan():
                return self._on_scan(answers[0], now)
            case RecentRunScan():
                return self._consider_all(_records_in(answers[0]), now)
            case RunLookup(run=run):
                return self._on_lookup(run, answers[0], now)
            case InboxRead(run=run, epoch=epoch) if (owner := self._dags.get(run)) and owner.log.epoch == epoch:
                assert owner.scheduler.value_waits is not None, run
                owner.scheduler.value_waits.note_read(answers[0] if isinstance(answers[0], tuple) else ())
                self._agenda.touch(run)
                return []
            case BlockedScan() if self._deadlocks is not None:
                self._deadlocks.note_scan(answers[-1], now)
                return []
            case RunLoad(run=run):
                return self._claims.loaded(run, answers, self._wall.at(now))
            case RunClaim(run=run):
                return self._claimed(run, answers, now)
            case LogAppend(run=run) if run in self._endings:
                return self._ended(run, answers, now)
            case LogAppend(run=run):
                return self._appended(run, answers, now)
            case DagCreation(run=run, name=name):
                return self._created(run, name)
            case DagLookup(run=run, dag=dag) if run in self._workflows:
                self._agenda.touch(run)
                tasks = at_most_once_tasks(answers[0], self._definitions)
                return self._workflows[run].dag_looked_up(dag, tasks, self._wall.at(now))
            case RunClosure(run=run):
                return self._closed_workflow(run)
            case _:
                return []

    def located(self, run: RunId, record: RunRecord | None) -> list[Effect]:
        """The store has returned the owner of a workflow run that did not answer."""
        effects: list[Effect] = []
        for dag_run in self._dags_of.get(run, ()):
            self._agenda.touch(dag_run)
            effects += self._relays[dag_run].located(record)
        return effects

    def _consider_all(self, records: Sequence[RunRecord], now: float) -> list[Effect]:
        settled_at = self._claims.settled_at
        self._scan_at = min(self._scan_at, now + self._scan_s, settled_at if now < settled_at else math.inf)
        effects: list[Effect] = []
        for record in records:
            self.note_pause(record)
            effects += self._consider(record, None, now)
        for run in [*self._polled][:_POLLED_INBOXES]:
            self._poll_inbox(run)
        return effects

    def _on_scan(self, answer: object, now: float) -> list[Effect]:
        records = _records_in(answer)
        self._claims.note_scan(records, now)
        effects = self._consider_all(records, now)
        open_runs = {record.run: None for record in records}
        self.paused = {run: at for run, at in self.paused.items() if run in open_runs or not isinstance(answer, tuple)}
        missing = [run for run in self.runs if run not in open_runs]
        for workflow in self._workflows.values():
            missing += [dag_run_id(workflow.run, name) for name in workflow.missing_dags(open_runs)]
        return effects + [self._asks.ask(RunLookup(run), LoadRun(run)) for run in dict.fromkeys(missing)]

    def _on_lookup(self, run: RunId, record: object, now: float) -> list[Effect]:
        hinted_by, repeated_by = self._hinted_by.pop(run, None), self._repeat_lookup.pop(run, None)
        effects = [] if repeated_by is None else self.run_open(repeated_by, run)
        if isinstance(record, RunRecord) and not record.state.is_final:
            others = [member.id for member in self._members if member.id != self.me]
            if self.note_pause(record) and hinted_by not in (None, self.me, *others):  # A client has told only us.
                effects += [Send(other, RunOpen(run)) for other in others]
            return effects + self._consider(record, hinted_by, now)
        owner = self._owner_of(run)
        if owner is not None and owner.fold.ended is None:
            # Another node has taken over the run and ended it, or the run was removed.
            effects += self._lose(run, owner.log.epoch)
        workflow = self._workflows.get(workflow_of(run))
        if workflow is not None and workflow.run != run and isinstance(record, RunRecord):
            self._agenda.touch(workflow.run)
            workflow.dag_ended(record.name, record.state, read_outcome(record), record.total, record.done)
        return effects

    def note_pause(self, record: RunRecord) -> bool:
        """Pause the dag runs of a workflow run, or let them continue. Returns whether this is news."""
        is_paused = record.paused_at is not None
        is_ending = is_paused and record.stop is not Stop.NONE
        if record.paused_at == self.paused.get(record.run) and (not is_ending or record.run in self._ending_paused):
            return False
        if is_ending:
            self._ending_paused = {run: None for run in self._ending_paused if run in self.paused} | {record.run: None}
        if record.paused_at is not None:
            self.paused[record.run], self.has_new_pause = record.paused_at, True
            self._confirm_pause(record.run)
        else:
            del self.paused[record.run]
        for run, dag in self._dags_of.get(record.run, {}).items():
            self._agenda.touch(run)
            dag.pause(is_paused, until_stop=is_ending)
        return True

    @property
    def halted(self) -> dict[RunId, None]:
        """The paused runs whose jobs this node refuses. A run that was asked to end only sends its clean-up."""
        return {run: None for run in self.paused if run not in self._ending_paused}

    def _confirm_pause(self, run: RunId) -> None:
        """For a client that cannot reach this node. The next flush writes this, after the worker has obeyed."""
        if run in self._workflows:
            self._workflows[run].log.add(requests=[PutBlob(run, PAUSED_BLOB, repr(self.paused[run]).encode())])
            self._agenda.touch(run)

    def _poll_inbox(self, run: RunId) -> None:
        self._polled[run] = self._polled.pop(run)
        if waits := self._dags[run].scheduler.value_waits:
            waits.wants_read = True
            self._agenda.touch(run)

    def _owner_of(self, run: RunId) -> DagOwner | WorkflowOwner | None:
        return self._dags.get(run) or self._workflows.get(run)

    def _consider(self, record: RunRecord, hinted_by: NodeId | None, now: float) -> list[Effect]:
        if record.run in self._admissions:
            return []
        owner = self._owner_of(record.run)
        if owner is not None and owner.log.epoch < record.epoch:
            # Another node has taken it over while there was nothing to append. If it is dead, this node may be next.
            return [*self._lose(record.run, owner.log.epoch), *self._consider(record, hinted_by, now)]
        if owner is None:
            # A client mentions a dag run when it has sent a value.
            is_for_owner = hinted_by is not None and (
                record.stop is not Stop.NONE or (record.parent is not None and hinted_by not in self.names)
            )
            if not is_for_owner or not self._claims.is_owned_elsewhere(record.owner):
                return self._claims.consider(record, hinted_by, now, self._wall.offset_s)
            assert record.owner is not None
            return [Send(record.owner, RunOpen(record.run))]
        if record.stop is Stop.NONE:
            return []
        self._agenda.touch(record.run)
        return owner.ask_stop(record.stop, read_stop(record))

    # --- claiming ---

    def _claimed(self, run: RunId, answers: Sequence[object], now: float) -> list[Effect]:
        load = self._claims.take(run)
        if answers[0] is not True:
            return []
        load.earlier = earlier_of(answers[1:])
        assert load.record is not None, run
        epoch = load.epoch + 1
        log = RunLog(run, self.me, epoch, load.next_seq + 1, self._asks)
        wall_at = self._wall.at(now)
        log.add(requests=[UpdateRun(run, epoch, state=State.RUNNING, owner=self.me, started_at=wall_at)])
        if load.record.started_at is None:
            load.record = replace(load.record, started_at=wall_at)
        return self._manage(load, log, now)

    def _manage(
        self, load: Load, log: RunLog, now: float, claimed: Sequence[str] = (), is_written: bool = False
    ) -> list[Effect]:
        """Start managing a run that this node has claimed, together with those of its dag runs that it has claimed."""
        assert load.record is not None, load.run
        self._agenda.touch(load.run)
        event = Emit(RunClaimed(load.run, log.epoch, log.epoch > FIRST_EPOCH))
        if isinstance(load.definition, DagDefinition):
            return [event, *self._begin_dag(load, load.definition, load.record, log, now)]
        assert isinstance(load.definition, WorkflowSpec), load.run
        fold = WorkflowRun(load.definition)
        for entry in load.entries:
            fold.apply(entry)
        owner = self._workflows[load.run] = WorkflowOwner(load.record, fold, log, self._asks)
        if load.run in self.paused:
            self._confirm_pause(load.run)
        members = [member.id for member in self._members]
        return [event, *owner.begin(members, log.epoch > FIRST_EPOCH, self._wall.at(now), claimed, is_written)]

    def _begin_dag(
        self, load: Load, definition: DagDefinition, record: RunRecord, log: RunLog, now: float
    ) -> list[Effect]:
        keeps_ends = len(definition.spec.tasks) <= self._settings.max_provenance_tasks
        fold = DagRun(definition.spec, keeps_ends=keeps_ends, keep_going=record.keep_going)
        for entry in load.entries:
            fold.apply(entry)
        dag = DagOwner(
            record, definition, fold, log, self.dispatcher, self._settings, self.names, load.earlier, self.blames
        )
        self.dispatcher.shares.add(load.run, record.workflow, account_of(record.user))
        if dag.parent in self.paused:
            dag.pause(True, until_stop=dag.parent in self._ending_paused)
        relay = Relay(dag, self._asks, self._settings.resend_s)
        self._dags[load.run], self._relays[load.run] = dag, relay
        self._dags_of.setdefault(dag.parent, {})[load.run] = dag
        parent = self._workflows.get(dag.parent)
        if parent is not None:
            relay.redirect(self.me)
            parent.dag_owned(dag_run_name(load.run), self.me)
        return dag.begin([member.id for member in self._members], log.epoch > 1, now, self._wall.at(now))

    # --- the log ---

    def _appended(self, run: RunId, answers: Sequence[object], now: float) -> list[Effect]:
        owner = self._owner_of(run)
        if owner is None:
            return []
        self._agenda.touch(run)
        batch, effects = owner.log.answered(answers)
        if isinstance(owner, DagOwner):
            effects = owner.logged(effects, now)
        if owner.log.is_lost:
            self.refused_append_count += 1
            return self._lose(run, owner.log.epoch)
        if batch is None:
            return effects
        self.published.append(batch)
        if isinstance(owner, WorkflowOwner) and any(map(_is_stop, batch.entries)):
            effects = self._stop_here(run, owner.fold.open_dags, owner.fold.stop, owner.stop_outcome()) + effects
        if run in self._relays:
            self._relays[run].logged(batch)
        if run in self._dags and any(isinstance(entry, RunEnded) for entry in batch.entries):
            self._closed[run] = None
            end = self._dags[run].fold.final_entry()
            effects.append(Emit(RunFinished(run, end.state.value, end.reason)))
        return effects

    def _lose(self, run: RunId, epoch: int) -> list[Effect]:
        """Another node now manages this run, or has ended it."""
        self._drop(run)
        effects: list[Effect] = [Emit(RunLost(run, epoch))]
        if (asks := self._endings.pop(run, None)) and (parent := self._workflows.get(workflow_of(run))):
            for ask in asks[1:]:  # The state of the workflow run is ahead of its log (invariant 3).
                self._asks.take(ask.token)
            effects += self._lose(parent.run, parent.log.epoch) + self.run_open(self.me, parent.run)
        return effects

    def _end_together(self, dag: DagOwner, parent: WorkflowOwner, last: Ask, wall_at: float) -> Ask:
        """End the workflow run with its dag run, whose last batch is in `last`."""
        end, counts = dag.fold.final_entry(), dag.fold.counts
        parent.dag_ended(dag_run_name(dag.run), end.state, read_outcome(end), counts.total, counts.done)
        dag.log.follow_with(parent.flush(wall_at))
        later = [*dag.log.next_asks, *parent.log.next_asks]
        self._endings[dag.run] = [last, *later]
        return replace(last, then=tuple(request for ask in later for request in ask.requests))

    def _ended(self, run: RunId, answers: Sequence[object], now: float) -> list[Effect]:
        """The store has answered the Ask of `_end_together`. What it has performed already is not asked again."""
        last, *later = self._endings[run]
        effects = self._appended(run, answers[: len(last.requests)], now)
        self._endings.pop(run, None)
        rest = answers[len(last.requests) :]
        for ask in later:
            mine, rest = rest[: len(ask.requests)], rest[len(ask.requests) :]
            if mine and ask in effects and (purpose := self._asks.take(ask.token)) is not None:
                effects.remove(ask)
                effects += self.answered(purpose, mine, now)
        return effects

    def _drop(self, run: RunId) -> None:
        dag = self._dags.pop(run, None)
        if dag is not None:
            del self._dags_of[dag.parent][run]
            if not self._dags_of[dag.parent]:
                del self._dags_of[dag.parent]
            self._with_attempts.pop(run, None)
            self.dispatcher.remove_run(run)
            self.dispatcher.shares.remove(run)
        self._relays.pop(run, None)
        self._closed.pop(run, None)
        self._polled.pop(run, None)
        self._workflows.pop(run, None)
        self._behind.pop(run, None)
        self._agenda.drop(run)

    def _created(self, run: RunId, name: str) -> list[Effect]:
        self._agenda.touch(run)
        workflow = self._workflows.get(run)
        return [] if workflow is None else workflow.created(name)

    def _closed_workflow(self, run: RunId) -> list[Effect]:
        workflow = self._workflows.get(run)
        if workflow is None:
            return []
        end = workflow.fold.final_entry()
        self._drop(run)
        return [
            Emit(RunFinished(run, end.state.value, end.reason, workflow.name, workflow.arguments or None, end.facts))
        ]

    # --- moving on ---

    def flush(self, now: float) -> list[Effect]:
        """Send all jobs for which there is credit, and the collected messages. Called after every batch of input."""
        effects: list[Effect] = []
        self._agenda.touch_due(now)
        if self._deadlocks is not None and now >= self._deadlocks.due_at:
            effects += self._deadlocks.flush(self._members, now)
        for run in self._agenda.touched:
            dag = self._dags.get(run)
            if dag is not None:
                effects += dag.wake(now)
                limits = dag.scheduler.limits
                if limits and dag.fold.calls.callers and (limits.has_concurrency or dag.fold.calls.holds):
                    self._watch_for_deadlock(run, now)
                if waits := dag.scheduler.value_waits:
                    self._polled[run] = None
                    dag.scheduler.release_awaiting(now, self._wall.offset_s, dag.calls)
                    if request := waits.request(now):
                        effects.append(self._asks.ask(InboxRead(run, dag.log.epoch), request))
                self.dispatcher.shares.invalidate(run)
                if dag.log.backlog_count > self._settings.max_backlog:
                    self._behind[run] = None
                else:
                    self._behind.pop(run, None)
        if not self._behind and self.dispatcher.is_active:
            effects += dispatch_jobs(self.dispatcher, self._dags, self._agenda, now)
        for run in self._agenda.take():
            effects += self._flush_run(run, now)
        effects += [self._asks.ask(RunLookup(run), LoadRun(run)) for run in self._claims.due(now)]
        if now >= self._scan_at:
            self._scan_at = math.inf  # until the answer has come
            if now >= self._claims.full_scan_at:
                effects.append(self._asks.ask(RunScan(), self._claims.scan_request(self._wall.at(now))))
            else:
                effects.append(self._asks.ask(RecentRunScan(), RECENT_RUNS))
        return effects

    def _flush_run(self, run: RunId, now: float) -> list[Effect]:
        wall_at = self._wall.at(now)
        workflow = self._workflows.get(run)
        if workflow is not None:
            return workflow.flush(wall_at)
        dag = self._dags.get(run)
        if dag is None:
            return []
        if dag.fold.started_on or dag.active:
            self._with_attempts[run] = None
        else:
            self._with_attempts.pop(run, None)
        relay = self._relays[run]
        parent = self._workflows.get(dag.parent) if dag.fold.is_done and relay.parent_owner == self.me else None
        is_last = parent is not None and parent.fold.clears_after(dag_run_name(run))
        effects = dag.flush(now, wall_at, is_last=is_last)
        if parent is not None and effects and isinstance(last := effects[-1], Ask) and dag.log.is_ending:
            is_clean = dag.fold.ended is State.COMPLETED and parent.ends_with(dag_run_name(run))
            if is_clean and relay.skip_end():
                effects[-1] = self._end_together(dag, parent, last, wall_at)
        effects += relay.flush(run in self._closed, now)
        if relay.is_done and dag.log.is_idle:
            self._drop(run)
            return effects
        self._agenda.schedule(run, min(dag.deadline(), relay.deadline()))
        return effects

    def _watch_for_deadlock(self, run: RunId, now: float) -> None:
        if self._deadlocks is None:
            from meshflow.core.owner.deadlock_detector import DeadlockDetector  # Few runs need it.

            self._deadlocks = DeadlockDetector(self.me, self._dags, self._asks, self._agenda.touch)
        self._deadlocks.watch(run, now)

    def deadline(self) -> float:
        """When `flush` is next due without any input."""
        due = min(self._scan_at, self._agenda.deadline(), self._claims.deadline())
        if self._deadlocks is not None:
            due = min(due, self._deadlocks.due_at)
        return due if self._behind else min(due, self.dispatcher.deadline())


def _records_in(answer: object) -> list[RunRecord]:
    return [each for each in answer if isinstance(each, RunRecord)] if isinstance(answer, tuple) else []


def _is_stop(entry: Entry) -> bool:
    return isinstance(entry, StopAsked) and entry.stop is not Stop.NONE


# --- waiting jobs, in messages of a limited size ---

_MAX_MESSAGE_BYTES = 8 * 1024 * 1024
"""A message that is larger than this carries one job."""


def dispatch_jobs(dispatcher: Dispatcher, dags: Mapping[RunId, DagOwner], agenda: Agenda, now: float) -> list[Effect]:
    """Send jobs to nodes with credit, and offers to nodes that should grant some."""
    effects: list[Effect] = []
    for allotment in dispatcher.assign(now, dags):
        jobs: list[DagJob] = []
        is_booked = allotment.needs != NO_NEEDS
        pack_size = 1 if is_booked else size_for(len(allotment.jobs), dispatcher.slots(allotment.to))
        of_runs: dict[RunId, list[int]] = {}
        for waiting in allotment.jobs:
            of_runs.setdefault(waiting.run, []).append(waiting.task)
        for run, tasks in of_runs.items():
            open_tasks = dags[run].sendable(tasks, allotment.needs)
            for _ in range(0 if is_booked else len(tasks) - len(open_tasks)):
                dispatcher.refund(allotment.to)
            if len(open_tasks) < len(tasks):
                dispatcher.shares.invalidate(run)
            jobs += dags[run].make_jobs(open_tasks, allotment.to, now, pack_size)
            agenda.touch(run)
        if allotment.forfeited is not None:  # First, or the node would grant new credit in between.
            effects.append(Send(allotment.to, Forfeited(allotment.forfeited, allotment.backlog)))
        effects += _messages(dispatcher, dags, jobs, allotment)
    for to, (run, task) in dispatcher.upcoming():
        if (dag := dags.get(run)) and dag.scheduler.states.codes[task] == QUEUED:
            values = dag.blobs.lacking(task, to, dispatcher.members)
            effects += [Send(to, BlobsNeeded(run, values))] if values else []
    effects += [Send(to, offer) for to, offer in dispatcher.offers(now)]
    if dispatcher.with_needs.is_active:
        effects += [Send(to, Wanted(wants)) for to, wants in dispatcher.with_needs.wants(now)]
    return effects


def _messages(
    dispatcher: Dispatcher, dags: Mapping[RunId, DagOwner], jobs: Sequence[DagJob], allotment: Allotment
) -> list[Effect]:
    to, backlog, priority = allotment.to, allotment.backlog, allotment.priority
    messages: list[Effect] = []
    batch: list[DagJob] = []
    codes: dict[str, bytes] = {}
    known: dict[str, None] = {}
    """The digests of code that the node has, or gets with these messages."""
    size_bytes = 0
    for job in jobs:
        more_bytes = len(job.profile) + (inputs_bytes(job.inputs) if job.inputs else 0)
        if isinstance(job, ChainJob):
            more_bytes += sum(map(inputs_bytes, job.more_inputs))
        needed: dict[str, bytes] = {}
        if unknown := [digest for digest in job.payloads if digest not in known]:
            known.update(dict.fromkeys(unknown))
            own = dags[job.attempt.run].codes_of(job)
            needed = {digest: own[digest] for digest in dispatcher.codes_to_send(to, unknown)}
            more_bytes += sum(map(len, needed.values()))
        if batch and size_bytes + more_bytes > _MAX_MESSAGE_BYTES:
            messages.append(Send(to, Work(tuple(batch), codes, backlog, priority, allotment.users)))
            batch, codes, size_bytes = [], {}, 0
        batch.append(job)
        codes |= needed
        size_bytes += more_bytes
    if batch:
        messages.append(Send(to, Work(tuple(batch), codes, backlog, priority, allotment.users)))
    return messages
