"""The owner's side of the distribution of jobs: waiting jobs, the credit of the nodes, and the nodes that must be told
about jobs.

A node that wants work grants credit: the total number of jobs that it will take from this owner. If an owner has a
waiting job and credit, it sends the job at once. Without credit, it sends offers to nodes that serve the queue and have
not been told yet. Jobs with needs take no credit: see `needs_queue.py`.

Invariants:
1. A node gets no more jobs than it has granted, and only jobs of its queues.
2. The number of messages for a job is limited in a mesh of any size: `fanout` offers for each job, and the same number
   again after pauses that double, as long as jobs wait. The nodes take turns, and each owner starts with a different
   one.
3. A lost offer is repeated after `reoffer_s`.
4. The work for a job does not grow with the number of nodes.
5. With a long job that takes the last slot of a node, the rest of its credit is *forfeited*. It was granted because
   earlier tasks were short, and further jobs would be stuck there while the slots of others go to less urgent ones.
   So is the credit of a full node when a long job is next, which would get its slot before a more urgent successor.
6. An ailing node gets only jobs that no other node can take. If most nodes have the same ailment, the cause is a
   common one, and it does not count.

Source: credit-based flow control (zguide, chapter 7); a few probes per job, and late binding (Sparrow, SOSP 2013), by
nodes that ask for work when they are free.
"""

import math
from collections.abc import Callable, Container, Iterable, Mapping, Sequence
from typing import Protocol

from meshflow.core.dispatch.needs_queue import NeedsQueue, Order
from meshflow.core.dispatch.queue import JobQueue, Load, Waiting, no_load
from meshflow.core.dispatch.restriction import Grades, best_of, restricted, unrestricted
from meshflow.core.dispatch.run_queue import Free, Ranks
from meshflow.ids import NO_NODE, NodeId, RunId
from meshflow.protocol.member import Member, Status, common_ailment
from meshflow.protocol.resources import DURATION, total_of
from meshflow.protocol.structs import Struct, field, replace

_MAX_CODES_KNOWN = 4096
"""The number of digests that are remembered for each node. When there are more, all are forgotten and the code is sent
again, which costs bytes but does no harm."""


_MIN_CANDIDATES = 16
"""The number of nodes that are checked for an offer, even if only one is needed."""


_PERMANENT = " (on nodes without a lifetime)"


def permanent(queue: str) -> str:
    """The queue that those nodes of `queue` serve which are no guests."""
    return queue + _PERMANENT


def plain_queue(name: str) -> str:
    """The opposite of `permanent`."""
    return name.removesuffix(_PERMANENT)


class DispatchSettings(Struct):
    """How an owner finds nodes for its jobs."""

    reoffer_s: float = 1.0
    """Seconds after which an unanswered offer is repeated. Lower finds lost offers sooner and costs a message each."""
    fanout: int = 8
    """The number of nodes that get an offer for each new job that waits. In a mesh that is 85 % busy, with four slots
    for each node, one of eight nodes has a free slot in 99.5 % of cases."""
    max_offers: int = 256
    """The maximum number of nodes that get an offer at the same time."""
    spread_s: float = 0.002
    """Seconds after which the next nodes get an offer, about one round trip. The time doubles after each round without
    new jobs, up to `reoffer_s`."""
    resync_s: float = 2.0
    """Seconds after which jobs count as lost on the way, if they were sent but their receiver has not counted them."""


class _Peer(Struct, frozen=False):
    granted: int = 0
    sent: int = 0
    sent_at: float = -math.inf
    has_reported: bool = False
    """Whether it has sent its totals since it became a member."""
    is_exact: bool = False
    """Whether it has forfeited credit since its last job, so that new credit stands for free slots."""
    codes: dict[str, None] = field(default_factory=dict)

    @property
    def credit(self) -> int:
        return self.granted - self.sent


class _QueueState(Struct, frozen=False):
    """A queue with jobs, and the nodes that got an offer for it."""

    pause_s: float
    jobs: JobQueue = field(default_factory=JobQueue)
    new_count: int = 0
    """The number of new jobs since the last round of offers."""
    offered_at: float = -math.inf
    """The time of the last round."""
    notified_at: dict[NodeId, float] = field(default_factory=dict)
    """The nodes that know about the backlog and have not granted credit since. They will do so when they can."""
    owed: dict[NodeId, None] = field(default_factory=dict)
    """The nodes that must be told now, because they are new, or believe that no jobs wait here."""

    def due_at(self, spread_s: float) -> float:
        """The time of the next offers."""
        return -math.inf if self.owed else self.offered_at + (spread_s if self.new_count else self.pause_s)


def _with_permanent_queues(member: Member) -> Member:
    return member if member.is_guest else replace(member, queues=(*member.queues, *map(permanent, member.queues)))


def _sparing_ailing(members: Sequence[Member]) -> Sequence[Member]:
    served = {queue: None for each in members if not (each.ailment or each.is_draining) for queue in each.queues}
    return [
        replace(each, queues=tuple([queue for queue in each.queues if queue not in served])) if each.ailment else each
        for each in members
    ]


def _with_restricted_queue(members: Sequence[Member], name: str, grades: Grades) -> list[Member]:
    serving = [member for member in members if unrestricted(name) in member.queues and not member.is_draining]
    best = {member.id: None for member in best_of(serving, grades)}
    return [replace(each, queues=(*each.queues, name)) if each.id in best else each for each in members]


class Allotment(Struct):
    """Jobs that one node gets in one message, and the number of further waiting jobs for each node that could run
    them."""

    to: NodeId
    jobs: tuple[Waiting, ...]
    backlog: int
    needs: str = ""
    """What the node has booked for each job; empty: it has granted credit."""
    forfeited: int | None = None
    """The credit that is given up (invariant 5); None: the node keeps it."""


class Running(Protocol):
    """What an owner knows about the jobs of one of its runs."""

    @property
    def is_long(self) -> Callable[[int], bool] | None:
        """Whether a task is known to be long; None: none is."""

    def count_at(self, node: NodeId) -> int:
        """The number of its tasks on a node."""


class _Round(Struct):
    """One call of `assign`."""

    now: float
    load: Load
    runs: Mapping[RunId, Running]
    jobs: dict[NodeId, list[Waiting]] = field(default_factory=dict)
    forfeited: dict[NodeId, int] = field(default_factory=dict)


class Dispatcher:
    """All jobs that wait at the owner `me`, for any of its dag runs. Plain jobs have `ranks` priorities for each
    one of the others."""

    def __init__(self, settings: DispatchSettings, me: NodeId, ranks: int = 1) -> None:
        self.settings = settings
        self.with_needs = NeedsQueue(me, self._plain_order)
        self._ranks = ranks
        self.guests: dict[NodeId, None] = {}
        """The members with a lifetime, from the one that ends first."""
        self.expects_guests = False
        """Whether there are guests, or pools that start some."""
        self.has_hosts = False
        """Whether the members are on several hosts, so that it takes time to move a value."""
        self._me = me
        self._waits_until = math.inf
        """When a node gets a job that it has left to its home so far."""
        self._moved: dict[tuple[JobQueue, RunId], None] = {}
        """The queues and runs whose jobs have come or gone since the last `upcoming`."""
        self._queues: dict[NodeId, tuple[str, ...]] = {}
        """The queues of each member."""
        self._members: Sequence[Member] = ()
        self._records: dict[NodeId, Member] = {}
        self._has_common_ailment = False
        self._restricted = self.with_needs.grades
        self._serving: dict[str, list[NodeId]] = {}
        """The nodes that serve each queue. `_turns` contains the position of the next one for an offer."""
        self._turns: dict[str, int] = {}
        self._lines: dict[str, _QueueState] = {}
        self._peers: dict[NodeId, _Peer] = {}
        """Members that have sent their totals, or have received something."""
        self._with_credit: dict[NodeId, None] = {}
        self._emptied: dict[str, _QueueState] = {}
        """Queues without waiting jobs, if some nodes with an offer do not know this yet."""

    @property
    def members(self) -> Container[NodeId]:
        """The living members."""
        return self._queues

    @property
    def waiting(self) -> dict[str, int]:
        """The number of waiting jobs by queue. Queues without jobs are left out."""
        counts = self.with_needs.waiting
        for name, line in self._lines.items():
            counts[unrestricted(name)] = counts.get(unrestricted(name), 0) + len(line.jobs)
        return counts

    @property
    def demand_lines(self) -> tuple[tuple[str, str, int], ...]:
        """The waiting jobs as queue, needs and number, for pools. Those that no guest may get have another queue."""
        plain = [(unrestricted(name), "", len(line.jobs)) for name, line in self._lines.items()]
        return (*plain, *self.with_needs.demand_lines)

    def _plain_order(self, queues: Sequence[str], run: RunId) -> Order | None:
        lines = [self._lines[name].jobs for name in queues if name in self._lines]
        orders = [Order(jobs.priority // self._ranks, *jobs.urgency(run)) for jobs in lines if len(jobs)]
        return max(orders, key=lambda order: (*order[:2], order.rank or 0.0), default=None)

    def set_members(self, members: Sequence[Member]) -> None:
        """Update the living members and their queues. Peers that are gone lose their credit."""
        self._members, self._records = members, {member.id: member for member in members}
        guests = sorted((total_of(member).get(DURATION, 0), member.id) for member in members if member.is_guest)
        self.guests = {guest: None for _, guest in guests}
        self.expects_guests = bool(guests) or any(member.pools for member in members)
        ailing_count = sum(bool(member.ailment) for member in members)
        common = common_ailment(members)
        self._has_common_ailment = bool(common)
        if common:
            members = [replace(member, ailment="") if member.ailment == common else member for member in members]
        if self.expects_guests or any(_PERMANENT in name for name in self.waiting):
            members = [_with_permanent_queues(member) for member in members]
        given, members = members, _sparing_ailing(members) if ailing_count else members
        for name, grades in self._restricted.items():
            self._restricted[name] = grades.among(self._records)
            members = _with_restricted_queue(members, name, self._restricted[name])
        self.with_needs.set_members([old if old.ailment else new for old, new in zip(given, members, strict=True)])
        before = self._queues
        self._queues = {member.id: () if member.is_draining else member.queues for member in members}
        self.has_hosts = len({member.host for member in members if member.slots}) > 1
        self._serving = {}
        for member, queues in self._queues.items():
            for queue in queues:
                self._serving.setdefault(queue, []).append(member)
        for gone in [peer for peer in self._peers if peer not in self._queues]:
            del self._peers[gone]
            self._with_credit.pop(gone, None)
        for name, line in self._lines.items():
            line.notified_at = {peer: at for peer, at in line.notified_at.items() if peer in self._queues}
            serving = self._serving.get(name, ())
            line.owed = {peer: None for peer in serving if peer in line.owed or name not in before.get(peer, ())}

    def restrict(self, queue: str, key: str, grades: Grades) -> str:
        """The name of a queue that only those nodes of `queue` serve which have the best of these `grades`, now and
        after any change of the members. The same `key` gives the same queue."""
        name = restricted(queue, key)
        self._restricted[name] = grades
        self.set_members(self._members)
        return name

    def release(self, queues: Iterable[str]) -> None:
        """These restricted queues are no longer needed."""
        for name in queues:
            del self._restricted[name]
            self._turns.pop(name, None)
            self.set_members(self._members)

    def able(self, queue: str, needs: str) -> Sequence[NodeId]:
        """The nodes that take jobs of this queue with these needs."""
        return [member.id for member in self.with_needs.able(queue, needs)] if needs else self.serving(queue)

    def name(self, member: NodeId) -> str:
        """The name of a node."""
        return self._records[member].name if member in self._records else member

    def is_member(self, member: NodeId) -> bool:
        """Whether a node is among the living ones."""
        return member in self._records

    def is_leaving(self, member: NodeId) -> bool:
        """Whether a node is draining, or gone."""
        return member not in self._records or self._records[member].is_draining

    def is_well(self, member: NodeId) -> bool:
        """Whether a node is alive and has no ailment, and there is no common one (invariant 6)."""
        record = self._records.get(member)
        return record is not None and record.status is Status.ALIVE and not (record.ailment or self._has_common_ailment)

    def ailing(self, ailment: str) -> list[NodeId]:
        """The nodes with this ailment."""
        return [node for node, record in self._records.items() if record.ailment == ailment]

    def host(self, member: NodeId) -> str:
        """The host of a node; empty: it is gone."""
        return self._records[member].host if member in self._records else ""

    def serving(self, queue: str) -> Sequence[NodeId]:
        """The nodes that take jobs of this queue."""
        return self._serving.get(queue, ())

    def slots(self, member: NodeId) -> int:
        """The number of tasks that a node runs at the same time."""
        return self._records[member].slots if member in self._records else 1

    def push_tasks(
        self,
        run: RunId,
        tasks: Sequence[int],
        queue: str,
        priority: int,
        home: NodeId = NO_NODE,
        needs: str = "",
        *,
        home_bytes: int = 0,
        is_first: bool = False,
        ranks: Ranks | None = None,
    ) -> None:
        """Add tasks of one run that wait for slots. They run best at their `home`, which has `home_bytes` of the large
        inputs of each. Without a home, these bytes are on no node. `is_first`: they go before the run's other tasks of
        this priority."""
        home = home if queue in self._queues.get(home, ()) else NO_NODE
        if needs:
            jobs = self.with_needs.line_for(run, tasks, queue, priority, needs)
        else:
            jobs = self._line_for(queue, len(tasks)).jobs
        jobs.push_tasks(run, tasks, priority, home, home_bytes * self.has_hosts, is_first=is_first, ranks=ranks)
        if self.has_hosts:
            self._moved[jobs, run] = None

    def rerank(self, run: RunId, ranks: Ranks) -> None:
        """The ranks of the tasks of a run have changed."""
        for line in self._lines.values():
            line.jobs.rerank(run, ranks)
        self.with_needs.rerank(run, ranks)

    def upcoming(self) -> list[tuple[NodeId, Waiting]]:
        """The waiting jobs with large inputs that nodes will probably get next, so that they can fetch these while
        their slots work. Each is returned once. Must be called after `assign`."""
        moved, self._moved = self._moved, {}
        found = [each for jobs, run in moved for each in jobs.upcoming(run, self.slots)]
        return [(node, job) for node, job in found if node in self._records]

    def _line_for(self, queue: str, new_count: int) -> _QueueState:
        line = self._lines.get(queue)
        if line is None:
            line = self._emptied.pop(queue, None) or _QueueState(self.settings.spread_s)
            self._lines[queue] = line
        line.new_count += new_count
        return line

    def remove(self, job: Waiting) -> None:
        """The job no longer waits."""
        if self.with_needs.is_active:
            self.with_needs.remove(job)
        for name, line in self._lines.items():
            if job in line.jobs:
                line.jobs.remove(job)
                if not len(line.jobs):
                    self._close(name)
                return

    def drop_blocks(self, run: RunId) -> None:
        """No task of the run waits any more. `remove` only finds those at the front of a queue."""
        self.with_needs.remove_run(run)
        for name, line in list(self._lines.items()):
            line.jobs.drop_blocks(run)
            if not len(line.jobs):
                self._close(name)

    def remove_run(self, run: RunId) -> list[int]:
        """Remove and return all waiting tasks of a run."""
        tasks = [task for line in self._lines.values() for task in line.jobs.tasks_of(run)]
        tasks += self.with_needs.remove_run(run)
        self.drop_blocks(run)
        for task in tasks:
            self.remove(Waiting(run, task))
        return tasks

    def _close(self, name: str) -> None:
        line = self._lines.pop(name)
        if line.notified_at:
            self._emptied[name] = line

    def demand(self, sender: NodeId, granted: int, received: int, now: float) -> None:
        """Update the running totals of a node. Jobs that were sent long ago and have never arrived no longer count
        against its credit."""
        queues = self._queues.get(sender)
        if queues is None:
            return
        peer = self._peers.setdefault(sender, _Peer())
        for line in [self._lines[name] for name in queues if name in self._lines]:
            if granted > peer.granted:
                line.notified_at.pop(sender, None)
            elif granted < peer.granted:
                # The node took back credit that was not used in time, and believes that no jobs wait here.
                line.owed[sender] = None
        peer.granted = granted
        # A node that was considered gone still has its old totals, and the jobs sent to it then count as lost.
        if not peer.has_reported or (peer.sent > received and now - peer.sent_at > self.settings.resync_s):
            peer.sent, peer.has_reported = received, True
        self._note_credit(sender, peer)

    def refund(self, peer: NodeId) -> None:
        """Return the credit for a job that `assign` gave to the peer, but that was not sent."""
        if peer in self._peers:
            self._peers[peer].sent -= 1
            self._note_credit(peer, self._peers[peer])

    def _note_credit(self, peer: NodeId, state: _Peer) -> None:
        if state.credit > 0:
            self._with_credit[peer] = None
        else:
            self._with_credit.pop(peer, None)

    def forget_codes(self, peer: NodeId) -> None:
        """Forget which code was sent to the node, because it lacks some. All code is sent again when it is needed."""
        if peer in self._peers:
            self._peers[peer].codes.clear()

    def codes_to_send(self, peer: NodeId, digests: Sequence[str]) -> list[str]:
        """The digests that this owner has not sent to the node yet. They count as sent from now on."""
        known = self._peers.setdefault(peer, _Peer()).codes
        if len(known) > _MAX_CODES_KNOWN:
            known.clear()
        missing = [digest for digest in dict.fromkeys(digests) if digest not in known]
        known.update(dict.fromkeys(missing))
        return missing

    def assign(self, now: float, load: Load = no_load, runs: Mapping[RunId, Running] | None = None) -> list[Allotment]:
        """Give waiting jobs to nodes with credit. Nodes with the most credit come first, and take turns, so that the
        work is spread. Queues take turns too."""
        made = _Round(now, load, runs or {})
        self._waits_until = math.inf
        for name, line in list(self._lines.items()):
            takers = [peer for peer in self._with_credit if name in self._queues[peer]]
            if not takers:
                continue
            self._lines[name] = self._lines.pop(name)
            takers.sort(key=lambda peer: -self._peers[peer].credit)
            if homes := line.jobs.homes(load) if len(takers) > 1 else ():
                takers.sort(key=lambda peer: peer not in homes)
            for group in self._in_order(takers, homes) if self.guests else (takers,):
                self._distribute(line.jobs, group, made)
            if not len(line.jobs):
                self._close(name)
        allotments = [
            Allotment(to, tuple(given), self._backlog_for(to, now), "", made.forfeited.get(to))
            for to, given in made.jobs.items()
        ]
        if self.with_needs.is_active:
            allotments += [Allotment(to, (*given,), 0, needs) for to, needs, given in self.with_needs.assign(now, load)]
        return allotments

    def _in_order(self, takers: Sequence[NodeId], homes: Container[NodeId]) -> list[list[NodeId]]:
        """The nodes that share jobs, and then one guest after the other, so that spare guests become idle and leave."""
        later = {peer: None for peer in takers if peer in self.guests and peer not in homes}
        return [[peer for peer in takers if peer not in later], *([peer] for peer in self.guests if peer in later)]

    def _distribute(self, queue: JobQueue, takers: list[NodeId], made: _Round) -> None:
        while takers and len(queue):
            run = made.runs.get(queue.next_run)
            if run and run.is_long and run.is_long(queue.next_task):
                free_slots = self._free_slots(run, made)
                for taker in [each for each in takers if free_slots(each) <= 0 and not self._peers[each].is_exact]:
                    self._forfeit(taker, made)
                if not (takers := [taker for taker in takers if taker in self._with_credit]):
                    return
            # As many rounds at once as the credit of each node allows.
            rounds = min(1 + len(queue) // len(takers), *[self._peers[taker].credit for taker in takers])
            if run and run.is_long:
                rounds = max(1, queue.short_count(rounds * len(takers), run.is_long) // len(takers))
            turns = (takers * rounds)[: len(queue)]
            popped = queue.pop_for(turns, made.load, made.now, self._free_slots(run, made))
            if self.has_hosts:
                self._moved.update({(queue, job.run): None for job in popped[:1] + popped[-1:]})
            for place, taker in enumerate(takers[: len(popped)]):
                self._give(taker, popped[place :: len(takers)], made)
            waits = turns[len(popped)] if len(popped) < len(turns) and len(queue) else None
            if waits:
                self._waits_until = min(self._waits_until, queue.waits_until)
            takers = [taker for taker in takers if taker in self._with_credit and taker != waits]

    def _free_slots(self, run: Running | None, made: _Round) -> Free:
        """Other runs and owners may use some of them, and tasks that wait lend theirs."""
        return lambda node: self.slots(node) - len(made.jobs.get(node, ())) - (run.count_at(node) if run else 0)

    def _give(self, taker: NodeId, given: Sequence[Waiting], made: _Round) -> None:
        jobs, state = made.jobs.setdefault(taker, []), self._peers[taker]
        jobs += given
        state.sent += len(given)
        state.sent_at, state.is_exact = made.now, False
        run = made.runs.get(given[-1].run)
        if run and run.is_long and run.is_long(given[-1].task) and self._free_slots(run, made)(taker) <= 0:
            self._forfeit(taker, made)
        self._note_credit(taker, state)

    def _forfeit(self, taker: NodeId, made: _Round) -> None:
        state = self._peers[taker]
        made.jobs.setdefault(taker, [])
        made.forfeited[taker] = made.forfeited.get(taker, 0) + state.credit
        state.sent, state.sent_at, state.is_exact = state.granted, made.now, True
        self._note_credit(taker, state)

    def _backlog_for(self, peer: NodeId, now: float) -> int:
        """The number of further waiting jobs, for a message to the peer that contains jobs. The peer then needs no
        separate offer."""
        backlog = 0
        for name in self._queues[peer]:
            line = self._lines.get(name)
            if line is not None:
                line.notified_at[peer] = now
                backlog += self._share(name, line)
        return backlog

    def _share(self, name: str, line: _QueueState) -> int:
        """The number of waiting jobs for each node that serves the queue, rounded up. A node may take this many beyond
        its free slots without leaving another node idle."""
        return -(-len(line.jobs) // max(1, len(self._serving.get(name, ()))))

    def offers(self, now: float) -> list[tuple[NodeId, dict[str, int]]]:
        """The nodes that must get an offer now, with their share of the waiting jobs. Must be called after `assign`."""
        offers: dict[NodeId, dict[str, int]] = {}
        for name, line in self._lines.items():
            if now >= line.due_at(self.settings.spread_s):
                for peer in self._next_to_notify(name, line, now):
                    line.notified_at[peer] = now
                    offers.setdefault(peer, {})[name] = self._share(name, line)
        for name, line in self._emptied.items():
            for peer in line.notified_at:
                # Otherwise, a free slot there would be reserved for jobs that other nodes have got.
                offers[peer] = self._backlog_of(peer) | {name: 0}
        self._emptied = {}
        return list(offers.items())

    def _backlog_of(self, peer: NodeId) -> dict[str, int]:
        queues = [name for name in self._queues.get(peer, ()) if name in self._lines]
        return {name: self._share(name, self._lines[name]) for name in queues}

    def _next_to_notify(self, name: str, line: _QueueState, now: float) -> list[NodeId]:
        notified = [peer for peer in line.owed if peer not in self._with_credit]
        line.owed = {}
        if now < line.due_at(self.settings.spread_s):
            return notified
        count, fanout = len(line.jobs), self.settings.fanout
        if line.new_count:
            count = fanout * min(count, line.new_count)
            line.pause_s = self.settings.spread_s
        else:
            count = max(count, 2 * fanout)
            line.pause_s = min(2 * line.pause_s, self.settings.reoffer_s)
        line.new_count, line.offered_at = 0, now
        return notified + self._round_robin(name, line, min(count, self.settings.max_offers), now)

    def _round_robin(self, name: str, line: _QueueState, count: int, now: float) -> list[NodeId]:
        """Up to `count` nodes that have not received an offer recently. The search begins at the node whose last offer
        is the oldest, so only a few nodes must be checked."""
        serving = self._serving.get(name, [])
        turn = self._turns.get(name, int.from_bytes(self._me.encode(), "big"))
        found: list[NodeId] = []
        for _ in range(min(len(serving), 4 * count + _MIN_CANDIDATES)):
            peer = serving[turn % len(serving)]
            turn = turn % len(serving) + 1
            if peer not in self._with_credit and line.notified_at.get(peer, -math.inf) + self.settings.reoffer_s <= now:
                found.append(peer)
                if len(found) == count:
                    break
        self._turns[name] = turn
        return found

    def deadline(self) -> float:
        """The time at which `assign` and `offers` are next due."""
        if self._emptied:
            return -math.inf
        due = min((line.due_at(self.settings.spread_s) for line in self._lines.values()), default=math.inf)
        due = min(due, self._waits_until)
        return min(due, self.with_needs.deadline()) if self.with_needs.is_active else due
