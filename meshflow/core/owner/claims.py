"""Which open runs this node should manage, and how it becomes their owner.

The view of the members proposes, and the log decides. Every node checks all open runs now and then, and at once when a
member dies or a peer sends a hint about a run. If a run has no living owner, rendezvous hashing selects a member among
those that serve its queue, and this member claims it. A suspect or an ailing member is not selected while there is
another one, so that nothing waits for it. A node with a lower `version.BUILD` is not selected either, because it might
not understand the run. If two nodes disagree about the members, both claim the run, and one of the appends is refused.
While no member serves a default queue, all permanent nodes count as serving it (`with_fallback_queues`).

Invariants:
1. A run is not claimed while its owner is a member that is well, or works by its pulse (`pulses.py`). A node that
   stands back claims nothing.
2. A claim is appended directly after the entries that were read before it.
3. A run with a `start_at` is claimed only when the wall clock of this node shows this time, unless the run must be
   ended. So a wrong clock makes it start early or late, but never twice.
4. A run of a foreground command is claimed only to cancel it, and only if its own node has not done so in time.
"""

import math
from collections.abc import Iterator, Sequence

from meshflow.core.dispatch.placement import owner_of
from meshflow.core.owner.agenda import Agenda
from meshflow.core.owner.definitions import Definitions, definition_of
from meshflow.core.owner.pulses import Pulses
from meshflow.core.owner.ranking import earlier_requests
from meshflow.errors import PeerError
from meshflow.ids import NodeId, RunId, dag_run_name, workflow_of
from meshflow.protocol.asks import PendingAsks, RecordRepair, RunClaim, RunLoad
from meshflow.protocol.effects import Effect, Emit, Send
from meshflow.protocol.events import StoreProblem
from meshflow.protocol.graph import DagDefinition, WorkflowSpec
from meshflow.protocol.member import Member, Status, with_fallback_queues
from meshflow.protocol.messages import RunOpen
from meshflow.protocol.outcome_adapter import with_end, with_outcome
from meshflow.protocol.outcomes import Cause, Outcome
from meshflow.protocol.records import Batch, Claimed, Entry, RunEnded, RunRecord, State, Stop
from meshflow.protocol.requests import Append, GetBlob, ListRuns, LoadRun, ReadLog, UpdateRun
from meshflow.protocol.structs import Struct, field

_FIRST_ANSWERS = 3
"""The first look at a run reads its record, its log and its definition; the following ones only more of the log."""

_SCAN_PAUSE_PER_RUN_S = 0.005
"""While all open runs have healthy owners, each run adds this much to the pause between two reads of all runs."""

RECENT_RUNS = ListRuns(is_open=True, limit=32)
"""Meanwhile, this finds new runs whose hints were lost."""

_CANCEL_S = 30.0
"""The time that the node of a foreground run has to cancel the run."""


class ClaimSettings(Struct):
    """How a node finds runs without an owner."""

    scan_s: float = 2.0
    """Seconds between two reads of the open runs. This limits the delay when a hint is lost; each read is one request
    to the store."""
    settle_s: float = 1.0
    """During this number of seconds after its start, a node does not take over runs from owners that it has not heard
    of yet."""


class Load(Struct, frozen=False):
    """The data that was read about a run before it is claimed."""

    run: RunId
    record: RunRecord | None = None
    blob: bytes | None = None
    batches: list[Batch] = field(default_factory=list)
    definition: WorkflowSpec | DagDefinition | None = None
    """The content of `blob`; None before it was read."""
    earlier: bytes = b""
    """The durations of the last run of its dag (`ranking.py`)."""

    @property
    def entries(self) -> Iterator[Entry]:
        """The entries of the log, in order."""
        return (entry for batch in self.batches for entry in batch.entries)

    @property
    def next_seq(self) -> int:
        """The first position after the entries that were read."""
        return self.batches[-1].seq + 1 if self.batches else 0

    @property
    def epoch(self) -> int:
        """The epoch of the last claim, 0 before the first."""
        claims = [entry.epoch for entry in self.entries if isinstance(entry, Claimed)]
        return claims[-1] if claims else 0


class Claims:
    """The runs that this node may claim."""

    def __init__(
        self, me: NodeId, settings: ClaimSettings, asks: PendingAsks, definitions: Definitions, started_at: float
    ) -> None:
        self.me = me
        self._definitions = definitions
        self._settings = settings
        self._asks = asks
        self.settled_at = started_at + settings.settle_s
        """From this time on, nodes that are not members count as gone."""
        self._loads: dict[RunId, Load] = {}
        self._alive: dict[NodeId, Member] = {}
        self._serving: dict[str, dict[NodeId, None]] = {}
        """The members that may get runs, by the queues that they serve. It is empty until it is needed. With it,
        reading all open runs does not require a check of all members for each run."""
        self._cancel_seen_at: dict[RunId, float] = {}
        self.full_scan_at = -math.inf
        """Before this time, a scan reads only `RECENT_RUNS`."""
        self._scan_pause_s = settings.scan_s
        self.pulses = Pulses()
        self.stands_back = False
        self._starts = Agenda()
        """Runs that start before the next read of all runs, and their times."""

    def set_members(self, members: Sequence[Member]) -> None:
        """Update the living members."""
        self._alive = {member.id: member for member in members}
        self._serving.clear()
        self.full_scan_at = -math.inf

    def _is_in_doubt(self, owner: NodeId, now: float) -> bool:
        if owner in self._alive:
            return bool(self._alive[owner].ailment)
        return now >= self.settled_at or self.pulses.has_ended(owner)

    def is_owned_elsewhere(self, owner: NodeId | None) -> bool:
        """Whether another node manages a run with this owner, as far as this node knows."""
        return owner != self.me and owner in self._alive

    def due(self, now: float) -> tuple[RunId, ...]:
        """Runs that had to start later, and may start now. They must be checked again."""
        self._starts.touch_due(now)
        return self._starts.take()

    def deadline(self) -> float:
        """The time at which `due` may return a run."""
        return self._starts.deadline()

    def scan_request(self, wall_at: float) -> ListRuns:
        """The request for the open runs that may need an action before the next read."""
        return ListRuns(is_open=True, starts_before=wall_at + 2 * self._scan_pause_s)

    def note_scan(self, records: Sequence[RunRecord], now: float) -> None:
        """The store has answered `scan_request`. The next one follows before any run starts that it has left out."""
        scan_s = self._settings.scan_s
        pause_s = min(_SCAN_PAUSE_PER_RUN_S * len(records), 2 * self._scan_pause_s - scan_s / 2)
        if pause_s <= scan_s or any(map(self._may_need_owner, records)):
            pause_s = scan_s
        self._scan_pause_s = pause_s
        self.full_scan_at = now + pause_s - scan_s

    def _may_need_owner(self, record: RunRecord) -> bool:
        if record.foreground:
            return record.stop is Stop.CANCEL
        if record.owner is None:
            return record.start_at is None and bool(self._serving_nodes(record.queue))
        return record.owner not in self._alive or bool(self._alive[record.owner].ailment)

    def consider(
        self, record: RunRecord, hinted_by: NodeId | None, now: float, wall_offset_s: float = 0.0
    ) -> list[Effect]:
        """Decide about an open run that this node does not manage. `hinted_by`: the sender of a hint about it, or None;
        `wall_offset_s`: wall clock minus `now`."""
        if record.run in self._loads or self.stands_back:
            return []
        if record.foreground and not self._is_cancel_overdue(record, now):
            return []
        if record.owner == self.me:
            # A node took it over and died before it changed the record, so all others believe that this node owns it.
            return self._load(record.run)
        if record.owner is not None and not self._is_in_doubt(record.owner, now):
            return []
        serving = self._serving_nodes(record.queue)
        if not serving and record.stop is not Stop.NONE:
            # Any node can end a run, and a user may have stopped it because no node serves its queue.
            serving = {member.id: None for member in self._alive.values() if member.may_own}
        if not serving or (hinted_by is None and self.me not in serving):
            return []
        # The member that sent the hint has chosen this node, so it is not passed on: views may differ for a while.
        is_chosen = self.me in serving and hinted_by in self._alive and hinted_by != self.me
        chosen = self.me if is_chosen else owner_of(record.run, serving)
        if chosen != self.me:
            return [Send(chosen, RunOpen(record.run))] if hinted_by is not None else []
        if now < self.settled_at and record.stop is Stop.NONE and record.queue not in self._alive[self.me].queues:
            return []  # This node is a fallback, and may not have heard of the nodes that serve the queue yet.
        if record.owner is not None and self.pulses.may_work(record.owner, is_member=record.owner in self._alive):
            return []
        start_at = now if record.start_at is None or record.stop is not Stop.NONE else record.start_at - wall_offset_s
        if start_at <= now:
            return self._load(record.run)
        if start_at <= now + self._scan_pause_s:
            self._starts.schedule(record.run, start_at)
        return []

    def _is_cancel_overdue(self, record: RunRecord, now: float) -> bool:
        """The node of a foreground run may be gone for good, as after a backup was restored."""
        return record.stop is Stop.CANCEL and now > self._cancel_seen_at.setdefault(record.run, now) + _CANCEL_S

    def suits(self, run: RunId, queue: str, *, is_free: bool) -> bool:
        """Whether this node may own a new run on this queue. With `is_free`, it may also if hashing selects another
        node."""
        serving = self._serving_nodes(queue)
        return not self.stands_back and self.me in serving and (is_free or owner_of(run, serving) == self.me)

    def _serving_nodes(self, queue: str) -> dict[NodeId, None]:
        if not self._serving:
            ranks: dict[tuple[bool, Status, int, bool], list[Member]] = {}
            for member in with_fallback_queues([*self._alive.values()]):
                if member.may_own:
                    is_far = member.link is not None and member.link.is_far
                    ranks.setdefault((bool(member.ailment), member.status, -member.build, is_far), []).append(member)
            for rank in sorted(ranks):
                found: dict[str, dict[NodeId, None]] = {}
                for member in ranks[rank]:
                    for served in member.queues:
                        found.setdefault(served, {})[member.id] = None
                self._serving = found | self._serving
        return self._serving.get(queue, {})

    def _load(self, run: RunId) -> list[Effect]:
        self._loads[run] = Load(run)
        dag, _, _ = dag_run_name(run).rpartition(":")
        blob = GetBlob(workflow_of(run), f"dag/{dag}" if dag else "workflow")
        return [self._asks.ask(RunLoad(run), LoadRun(run), ReadLog(run), blob)]

    def loaded(self, run: RunId, answers: Sequence[object], wall_at: float) -> list[Effect]:
        """Process the next part of the data of a run: continue reading, or claim the run, unless it has ended or is
        invalid."""
        load = self._loads[run]
        if len(answers) == _FIRST_ANSWERS:
            record, batches, blob = answers
            load.record = record if isinstance(record, RunRecord) else None
            load.blob = blob if isinstance(blob, bytes) else None
        else:
            (batches,) = answers
        more = [batch for batch in batches if isinstance(batch, Batch)] if isinstance(batches, tuple) else []
        load.batches += more
        if more:
            return [self._asks.ask(RunLoad(run), ReadLog(run, since=load.next_seq))]
        return self._decide(load, wall_at)

    def _decide(self, load: Load, wall_at: float) -> list[Effect]:
        if load.record is None or load.record.state.is_final:
            return self._abandon(load)
        ends = [entry for entry in load.entries if isinstance(entry, RunEnded)]
        if ends:
            # Its owner died after it had logged the end, and before the record said so.
            return self._abandon(load, self._end(load, ends[-1], load.batches[-1].at))
        if self._is_just_claimed(load, wall_at):
            return self._abandon(load)
        try:
            load.definition = definition_of(load.run, load.blob, self._definitions)
            load.blob = None  # may be large, and is needed no more
        except PeerError as problem:
            # The run was accepted, so it must end, or report why it cannot.
            end = with_outcome(RunEnded(State.FAILED), Outcome(Cause.UNKNOWN, f"it cannot run: {problem}"))
            event = Emit(StoreProblem(f"run {load.run} has failed: {end.reason}"))
            return self._abandon(load, event, self._end(load, end, wall_at))
        return self._claim(load, wall_at)

    def _is_just_claimed(self, load: Load, wall_at: float) -> bool:
        """Whether another member has claimed the run while this node was reading it. The next scan looks again."""
        for batch in reversed(load.batches):
            for entry in batch.entries:
                if isinstance(entry, Claimed):
                    return self.is_owned_elsewhere(entry.node) and abs(wall_at - batch.at) < self._settings.scan_s
        return False

    def _abandon(self, load: Load, *effects: Effect) -> list[Effect]:
        del self._loads[load.run]
        return list(effects)

    def _end(self, load: Load, end: RunEnded, at: float) -> Effect:
        update = with_end(UpdateRun(load.run, load.epoch, ended_at=at), end)
        return self._asks.ask(RecordRepair(load.run), update)

    def _claim(self, load: Load, wall_at: float) -> list[Effect]:
        """Append the claim after the entries that were read."""
        epoch = load.epoch + 1
        token = f"{self.me}/claim/{load.next_seq}"
        batch = Batch(load.run, load.next_seq, token, (Claimed(self.me, epoch),), wall_at)
        earlier = earlier_requests(load.record.workflow, load.definition, wall_at) if load.record else ()
        return [self._asks.ask(RunClaim(load.run), Append(batch), *earlier)]

    def take(self, run: RunId) -> Load:
        """Remove and return the load of a run whose claim was answered."""
        return self._loads.pop(run)
