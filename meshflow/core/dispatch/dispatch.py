"""The owner's side of the distribution of jobs: waiting jobs, the credit of the nodes, and the nodes that must be told
about jobs.

A node that wants work grants credit: the total number of jobs that it will take from this owner. If an owner has a
waiting job and credit, it sends the job at once. Without credit, it sends offers to nodes that serve the queue and have
not been told yet. Jobs with needs take no credit: see `needs_queue.py`.

Invariants:
1. A node gets no more jobs than it has granted, and only jobs whose constraints it matches (`constraints.py`).
2. The number of messages for a job is limited in a mesh of any size: `fanout` offers for each job, and the same number
   again after pauses that double, as long as jobs wait. The nodes take turns, and each owner starts with a different
   one.
3. A lost offer is repeated after `reoffer_s`.
4. The work for a job does not grow with the number of nodes.
5. With a long job that takes the last slot of a node, the rest of its credit is *forfeited*. It was granted because
   earlier tasks were short, and further jobs would be stuck there while the slots of others go to less urgent ones.
   So is the credit of a full node when a long job is next, which would get its slot before a more urgent successor.
6. Jobs with equal constraints wait in one *line*. Of the lines that a node matches, the one whose user has the fewest
   slots goes first, then the one with the highest priority, and then the one whose workflow uses the fewest slots.

Source: credit-based flow control (zguide, chapter 7); a few probes per job, and late binding (Sparrow, SOSP 2013), by
nodes that ask for work when they are free.
"""

import math
from collections import Counter
from collections.abc import Callable, Container, Iterator, Mapping, Sequence
from typing import Protocol

from meshflow.core.dispatch.absences import Absences
from meshflow.core.dispatch.constraints import Constraints, Match, match
from meshflow.core.dispatch.fair_share import FairShare
from meshflow.core.dispatch.needs_queue import NeedsQueue, Order
from meshflow.core.dispatch.queue import JobQueue, Waiting
from meshflow.core.dispatch.run_queue import Free, Ranks
from meshflow.core.dispatch.slow_links import SlowLinks
from meshflow.ids import NO_NODE, NodeId, RunId
from meshflow.protocol.job_adapter import write_needs
from meshflow.protocol.member import Member, Status, common_ailment
from meshflow.protocol.messages import Offer
from meshflow.protocol.needs import NO_NEEDS, Needs
from meshflow.protocol.resources import DURATION, total_of
from meshflow.protocol.structs import Struct, field
from meshflow.protocol.waits import Mismatch, PassedOver

_MAX_CODES_KNOWN = 4096
"""The number of digests that are remembered for each node. When there are more, all are forgotten and the code is sent
again, which costs bytes but does no harm."""


_MIN_CANDIDATES = 16
"""The number of nodes that are checked for an offer, even if only one is needed."""

_MAX_MATCHES = 1024
"""The number of constraints whose nodes are cached."""

_MAX_LISTED = 256
"""The most tasks that a `PassedOver` names."""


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


class _Line(Struct, frozen=False):
    """The jobs with equal constraints, and the nodes that got an offer for them."""

    pause_s: float
    jobs: JobQueue
    nodes: dict[NodeId, None]
    """The nodes that match the constraints."""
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

    @property
    def share(self) -> int:
        """The number of jobs for each node, rounded up. A node may take this many beyond its free slots without leaving
        another node idle."""
        return -(-len(self.jobs) // max(1, len(self.nodes)))


class Allotment(Struct):
    """Jobs that one node gets in one message, and the number of further waiting jobs for each node that could run
    them."""

    to: NodeId
    jobs: tuple[Waiting, ...]
    backlog: int
    needs: Needs = NO_NEEDS
    """What the node has booked for each job; empty: it has granted credit."""
    forfeited: int | None = None
    """The credit that is given up (invariant 5); None: the node keeps it."""
    priority: int = 0
    """The highest priority in the backlog."""
    users: dict[str, int] = field(default_factory=dict)
    """As in `Offer`."""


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
    runs: Mapping[RunId, Running]
    jobs: dict[NodeId, list[Waiting]] = field(default_factory=dict)
    forfeited: dict[NodeId, int] = field(default_factory=dict)


class Dispatcher:
    """All jobs that wait at the owner `me`, for any of its dag runs. Plain jobs have `ranks` priorities for each
    one of the others."""

    def __init__(self, settings: DispatchSettings, me: NodeId, ranks: int = 1, shares: FairShare | None = None) -> None:
        self.settings = settings
        self.shares = shares or FairShare()
        self.slow_links = SlowLinks(me)
        self.with_needs = NeedsQueue(me, self.shares, self._plain_order, self.slow_links)
        self._ranks = ranks
        self.guests: dict[NodeId, None] = {}
        """The members with a lifetime, from the one that ends first."""
        self.has_hosts = False
        """Whether the members are on several hosts, so that it takes time to move a value."""
        self._me = me
        self._waits_until = math.inf
        """When a node gets a job that it has left to its home so far."""
        self._moved: dict[tuple[JobQueue, RunId], None] = {}
        """The queues and runs whose jobs have come or gone since the last `upcoming`."""
        self.members: dict[NodeId, Member] = {}
        """The living members."""
        self.absences = Absences()
        self._has_common_ailment = False
        self._matches: dict[Constraints, Match] = {}
        self._turns: dict[str, int] = {}
        """By queue, the position of the next node for an offer."""
        self._lines: dict[Constraints, _Line] = {}
        self._peers: dict[NodeId, _Peer] = {}
        """Members that have sent their totals, or have received something."""
        self._with_credit: dict[NodeId, None] = {}
        self._emptied: dict[Constraints, _Line] = {}
        """Lines without waiting jobs, if some nodes with an offer do not know this yet."""

    @property
    def is_active(self) -> bool:
        """Whether jobs wait, or nodes must still be told that none do."""
        return bool(self._lines or self._emptied or self._moved) or self.with_needs.is_active

    def lines(self) -> Iterator[tuple[Constraints, JobQueue]]:
        """All waiting jobs, with their constraints."""
        yield from ((constraints, line.jobs) for constraints, line in self._lines.items())
        yield from self.with_needs.lines()

    @property
    def waiting(self) -> dict[str, int]:
        """The number of waiting jobs by queue. Queues without jobs are left out."""
        return self._count_by_queue(lambda _: True)

    @property
    def waiting_for_permanent(self) -> dict[str, int]:
        """The part of `waiting` that no node with a lifetime may run."""
        return self._count_by_queue(lambda constraints: constraints.needs_permanent_node)

    def _count_by_queue(self, is_counted: Callable[[Constraints], bool]) -> dict[str, int]:
        counts = Counter[str]()
        for constraints, jobs in self.lines():
            if is_counted(constraints):
                counts[constraints.queue_option] += len(jobs)
        return dict(counts)

    @property
    def demand_lines(self) -> list[tuple[str, str, int]]:
        """The waiting jobs that the nodes of a pool could run, as queue, needs and number."""
        counts = [*((each, len(line.jobs)) for each, line in self._lines.items()), *self.with_needs.demand_lines]
        return [
            (each.queue_option, write_needs(each.needs), count)
            for each, count in counts
            if not each.needs_permanent_node
        ]

    def passed_over(self) -> dict[RunId, list[PassedOver]]:
        """By dag run, the nodes that could run waiting jobs, but are worse than others or lack a folder."""
        found: dict[RunId, list[PassedOver]] = {}
        has_unhealthy = any(member.ailment for member in self.members.values())
        for constraints, jobs in self.lines():
            has_preferences = constraints.packages or constraints.avoided or constraints.exclusions
            if not (has_unhealthy or has_preferences or constraints.folders or constraints.project):
                continue
            differences = constraints.packages.differences if constraints.packages else {}
            folder = constraints.unserved_folder(self.members.values())
            nodes = tuple(
                (self.name(node), int(mismatch), folder if mismatch is Mismatch.FOLDER else differences.get(node, ""))
                for node, mismatch in self.match(constraints).mismatches.items()
                if mismatch.is_preference or mismatch is Mismatch.FOLDER
            )
            for run, count in jobs.counts.items() if nodes else ():
                tasks = jobs.tasks_of(run) if count <= _MAX_LISTED else []
                found.setdefault(run, []).append(PassedOver(constraints.queue_option, tuple(tasks), nodes))
        return {run: each[:_MAX_LISTED] for run, each in found.items()}

    def _plain_order(self, node: NodeId, run: RunId) -> Order | None:
        lines = [line.jobs for line in self._lines.values() if node in line.nodes]
        if any(user != self.shares.user_of(run) for jobs in lines for user in jobs.user_priorities):
            return Order(0, False, None, is_of_other_user=True)
        orders = [Order(jobs.priority // self._ranks, *jobs.urgency(run)) for jobs in lines if len(jobs)]
        return max(orders, key=lambda order: (*order[:2], order.rank or 0.0), default=None)

    def set_members(self, members: Sequence[Member]) -> None:
        """Update the living members. Peers that are gone lose their credit."""
        self.members = {member.id: member for member in members}
        self.slow_links.set_members(self.members)
        guests = sorted((total_of(member).get(DURATION, 0), member.id) for member in members if member.is_guest)
        self.guests = {guest: None for _, guest in guests}
        self._has_common_ailment = bool(common_ailment(members))
        self.has_hosts = len({member.host for member in members if member.slots}) > 1
        for gone in [peer for peer in self._peers if peer not in self.members]:
            del self._peers[gone]
            self._with_credit.pop(gone, None)
        self.rematch()

    def rematch(self) -> None:
        """Match all waiting jobs again, because the members, their grades or their exclusions have changed."""
        self._matches = {}
        self.with_needs.set_members([*self.members.values()])
        for constraints, line in (*self._lines.items(), *self._emptied.items()):
            before, line.nodes = line.nodes, self.match(constraints).nodes
            line.notified_at = {peer: at for peer, at in line.notified_at.items() if peer in self.members}
            line.owed = {peer: None for peer in line.nodes if peer in line.owed or peer not in before}

    def match(self, constraints: Constraints) -> Match:
        """The members that may run a job with these constraints."""
        if (found := self._matches.get(constraints)) is None:
            if len(self._matches) >= _MAX_MATCHES:
                self._matches = {}
            found = self._matches[constraints] = match(constraints, [*self.members.values()])
        return found

    def name(self, member: NodeId) -> str:
        """The name of a node."""
        return self.members[member].name if member in self.members else member

    def is_member(self, member: NodeId) -> bool:
        """Whether a node is among the living ones."""
        return member in self.members

    def is_leaving(self, member: NodeId) -> bool:
        """Whether a node is draining, or gone."""
        return member not in self.members or self.members[member].is_draining

    def healthy_nodes(self, constraints: Constraints) -> list[NodeId]:
        """The matching nodes that are neither suspected nor unhealthy; none if most nodes have the same problem."""
        members = [] if self._has_common_ailment else [self.members[node] for node in self.match(constraints).nodes]
        return [member.id for member in members if member.status is Status.ALIVE and not member.ailment]

    def ailing(self, ailment: str) -> list[NodeId]:
        """The nodes with this ailment."""
        return [node for node, record in self.members.items() if record.ailment == ailment]

    def host(self, member: NodeId) -> str:
        """The host of a node; empty: it is gone."""
        return self.members[member].host if member in self.members else ""

    def slots(self, member: NodeId) -> int:
        """The number of tasks that a node runs at the same time."""
        return self.members[member].slots if member in self.members else 1

    def push_tasks(
        self,
        run: RunId,
        tasks: Sequence[int],
        constraints: Constraints,
        priority: int,
        home: NodeId = NO_NODE,
        *,
        home_bytes: int = 0,
        is_first: bool = False,
        ranks: Ranks | None = None,
    ) -> None:
        """Add tasks of one run that wait for slots. They run best at their `home`, which has `home_bytes` of the large
        inputs of each. Without a home, these bytes are on no node. `is_first`: they go before the run's other tasks of
        this priority."""
        if home and home not in self.match(constraints._replace(needs=NO_NEEDS)).nodes:
            home = NO_NODE
        if constraints.needs != NO_NEEDS:
            jobs = self.with_needs.line_for(run, tasks, constraints, priority)
        else:
            user = self.shares.users[run].key[0] if run in self.shares.users else ""
            jobs = self._line_for(constraints, len(tasks), user, priority // self._ranks).jobs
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
        return [(node, job) for node, job in found if node in self.members]

    def _line_for(self, constraints: Constraints, new_count: int, user: str, priority: int) -> _Line:
        line = self._lines.get(constraints) or self._emptied.pop(constraints, None)
        if line is None:
            jobs = JobQueue(self.shares, constraints.queue_option)
            line = _Line(self.settings.spread_s, jobs, self.match(constraints).nodes)
        elif line.notified_at and len(line.jobs):
            announced = line.jobs.user_priorities.get(user)
            if announced is None or priority > announced // self._ranks:
                line.notified_at = dict.fromkeys(line.notified_at, -math.inf)  # The earlier offers are outdated.
        self._lines[constraints] = line
        line.new_count += new_count
        return line

    def remove(self, job: Waiting) -> None:
        """The job no longer waits."""
        if self.with_needs.is_active:
            self.with_needs.remove(job)
        for constraints, line in self._lines.items():
            if job in line.jobs:
                line.jobs.remove(job)
                if not len(line.jobs):
                    self._close(constraints)
                return

    def drop_blocks(self, run: RunId) -> None:
        """No task of the run waits any more. `remove` only finds those at the front of a queue."""
        self.with_needs.remove_run(run)
        for constraints, line in list(self._lines.items()):
            line.jobs.drop_blocks(run)
            if not len(line.jobs):
                self._close(constraints)

    def remove_run(self, run: RunId) -> list[int]:
        """Remove and return all waiting tasks of a run."""
        tasks = [task for line in self._lines.values() for task in line.jobs.tasks_of(run)]
        tasks += self.with_needs.remove_run(run)
        self.drop_blocks(run)
        for constraints, line in [*self._lines.items()]:
            for task in line.jobs.tasks_of(run):
                line.jobs.remove(Waiting(run, task))
            if not len(line.jobs):
                self._close(constraints)
        return tasks

    def _close(self, constraints: Constraints) -> None:
        line = self._lines.pop(constraints)
        if line.notified_at:
            self._emptied[constraints] = line

    def demand(self, sender: NodeId, granted: int, received: int, now: float) -> None:
        """Update the running totals of a node. Jobs that were sent long ago and have never arrived no longer count
        against its credit."""
        if sender not in self.members or granted < 0 or received < 0:
            return
        peer = self._peers.setdefault(sender, _Peer())
        for line in self._lines.values():
            if sender not in line.nodes:
                continue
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

    def assign(self, now: float, runs: Mapping[RunId, Running] | None = None) -> list[Allotment]:
        """Give waiting jobs to nodes with credit. Nodes with the most credit come first, and take turns, so that the
        work is spread. Lines of equal precedence take turns too."""
        made = _Round(now, runs or {})
        self._waits_until = math.inf
        for _, jobs in self.lines() if self.slow_links.links else ():
            jobs.watch_pace(now)
        for constraints, line in self._lines_with_takers() if self._with_credit else ():
            takers = [peer for peer in self._with_credit if peer in line.nodes]
            if not takers:
                continue
            self._lines[constraints] = self._lines.pop(constraints)
            homes: Container[NodeId] = ()
            if len(takers) > 1:
                homes = line.jobs.homes()
                takers.sort(key=lambda peer: (peer not in homes, -self._peers[peer].credit))
            far = [
                peer
                for peer in takers
                if self.slow_links.links and self.slow_links.applies(line.jobs, peer, line.nodes)
            ]
            takers = [peer for peer in takers if peer not in far] if far else takers
            for group in self._in_order(takers, homes) if self.guests else (takers,):
                self._distribute(line.jobs, group, made)
            for taker in far:
                self._give_over_slow_link(line, taker, made)
            if not len(line.jobs):
                self._close(constraints)
        allotments = []
        for to, given in made.jobs.items():
            shares, priority, users = self._announce_backlog(to, now)
            allotments.append(
                Allotment(to, tuple(given), sum(shares.values()), NO_NEEDS, made.forfeited.get(to), priority, users)
            )
        if self.with_needs.is_active:
            allotments += [Allotment(to, (*given,), 0, needs) for to, needs, given in self.with_needs.assign(now)]
        return allotments

    def _lines_with_takers(self) -> list[tuple[Constraints, _Line]]:
        """In the order of invariant 6."""
        lines = [*self._lines.items()]
        if len(lines) > 1:
            lines = [each for each in lines if not each[1].nodes.keys().isdisjoint(self._with_credit.keys())]
            lines.sort(key=lambda each: each[1].jobs.precedence)
        return lines

    def _in_order(self, takers: Sequence[NodeId], homes: Container[NodeId]) -> list[list[NodeId]]:
        """The nodes that share jobs, and then one guest after the other, so that spare guests become idle and leave."""
        later = {peer: None for peer in takers if peer in self.guests and peer not in homes}
        return [[peer for peer in takers if peer not in later], *([peer] for peer in self.guests if peer in later)]

    def _distribute(self, queue: JobQueue, takers: list[NodeId], made: _Round) -> None:
        while takers and len(queue):
            line = queue.next_line()
            run = made.runs.get(line.run)
            is_long = run.is_long if run else None
            if is_long and is_long(line.first):
                free_slots = self._free_slots(run, made)
                for taker in [each for each in takers if free_slots(each) <= 0 and not self._peers[each].is_exact]:
                    self._forfeit(taker, made)
                if not (takers := [taker for taker in takers if taker in self._with_credit]):
                    return
            # As many rounds at once as the credit of each node allows.
            rounds = min(1 + len(queue) // len(takers), *[self._peers[taker].credit for taker in takers])
            if is_long:
                rounds = max(1, queue.short_count(rounds * len(takers), is_long) // len(takers))
            turns = (takers * rounds)[: len(queue)]
            popped = queue.pop_for(turns, made.now, self._free_slots(run, made))
            if self.has_hosts:
                self._moved.update({(queue, job.run): None for job in popped[:1] + popped[-1:]})
            for place, taker in enumerate(takers[: len(popped)]):
                self._give(taker, popped[place :: len(takers)], made)
            waits = turns[len(popped)] if len(popped) < len(turns) and len(queue) else None
            if waits:
                self._waits_until = min(self._waits_until, queue.waits_until)
            takers = [taker for taker in takers if taker in self._with_credit and taker != waits]

    def _give_over_slow_link(self, line: _Line, taker: NodeId, made: _Round) -> None:
        while len(line.jobs) and taker in self._with_credit:
            job = self.slow_links.pop(line.jobs, taker, line.nodes, made.now)
            if job is None:
                self._waits_until = min(self._waits_until, self.slow_links.waits_until)
                return
            self._give(taker, [job], made)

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

    def _announce_backlog(self, peer: NodeId, now: float) -> tuple[dict[str, int], int, dict[str, int]]:
        """For a message to the peer: its share of the waiting jobs by queue, their highest priority, and that of each
        user. The peer then needs no further offer."""
        shares: dict[str, int] = {}
        users: dict[str, int] = {}
        for constraints, line in self._lines.items():
            if peer in line.nodes:
                line.notified_at[peer] = now
                shares[constraints.queue] = shares.get(constraints.queue, 0) + line.share
                for user, ranked in line.jobs.user_priorities.items():
                    priority = ranked // self._ranks
                    users[user] = max(priority, users.get(user, priority))
        return shares, max(users.values(), default=0), users if any(users) else {}

    def offers(self, now: float) -> list[tuple[NodeId, Offer]]:
        """The offers that nodes must get now. Must be called after `assign`."""
        due: dict[NodeId, dict[str, int]] = {}
        for constraints, line in self._lines.items():
            if now >= line.due_at(self.settings.spread_s):
                for peer in self._next_to_notify(constraints.queue, line, now):
                    due[peer] = {}
        for constraints, line in self._emptied.items():
            for peer in line.notified_at:
                # Otherwise, a free slot there would be reserved for jobs that other nodes have got.
                due.setdefault(peer, {})[constraints.queue] = 0
        self._emptied = {}
        offers = []
        for peer, emptied in due.items():
            shares, priority, users = self._announce_backlog(peer, now)
            offers.append((peer, Offer(emptied | shares, priority=priority, users=users)))
        return offers

    def _next_to_notify(self, name: str, line: _Line, now: float) -> list[NodeId]:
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

    def _round_robin(self, name: str, line: _Line, count: int, now: float) -> list[NodeId]:
        """Up to `count` nodes that have not received an offer recently. The search begins at the node whose last offer
        is the oldest, so only a few nodes must be checked."""
        serving = [*line.nodes]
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
        due = math.inf
        for line in self._lines.values():
            due = min(due, line.due_at(self.settings.spread_s), self._waits_until)
        return min(due, self.with_needs.deadline()) if self.with_needs.is_active else due
