"""The jobs with needs that wait at an owner, and what nodes are told about them.

Credit counts equal slots, so these jobs go another way. The owner tells nodes what its jobs need (`Wanted`). A node
sets the amounts aside (`Booked`, see `core/worker/bookings.py`), and gets one job for each booking. Only the node knows
what is free, so nothing that is lost or repeated here can overbook it.

A *line* has the jobs with equal constraints and priority. Lines that differ only a little in memory and duration are of
one *kind*, and take turns to be among the `_WINDOW` of which nodes are told.

Invariants:
1. A node is only told of jobs that fit into all that it has. Lines that fit no node cause no work.
2. When a line has got no booking for `HOLD_S`, one node is asked to hold, and one more whenever the wait doubles.
3. The work for a job does not grow with the number of jobs, or of the lines of a kind.
4. A node gets no job while plain ones wait that it could run, and that go first. Those of another user take turns.
5. The lines of a run go by the ranks of their next jobs. A line does not hold against those that rightly pass it.
6. A node that keeps GPUs for a run gets a job of this run out of turn (`core/worker/device_turns.py`), unless its user
   has jobs with the same needs and a higher priority.
"""

import math
from bisect import bisect_left, insort
from collections import OrderedDict
from collections.abc import Callable, Iterator, Sequence
from typing import NamedTuple

from meshflow.core.dispatch.constraints import Constraints, match
from meshflow.core.dispatch.fair_share import FairShare
from meshflow.core.dispatch.queue import JobQueue, Waiting
from meshflow.core.dispatch.run_queue import Ranks
from meshflow.core.dispatch.slow_links import SlowLinks
from meshflow.ids import NodeId, RunId
from meshflow.protocol.job_adapter import read_needs, write_needs
from meshflow.protocol.member import Member
from meshflow.protocol.messages import Want
from meshflow.protocol.needs import NO_NEEDS, Needs, WaitingRun
from meshflow.protocol.resources import CPUS, DURATION, MAX_AMOUNT, MEMORY, Amounts, amounts_of, pools_of, total_of
from meshflow.protocol.structs import Struct, field, replace

HOLD_S = 5.0

_WINDOW = 16

_FIRST_PAUSE_S, _REPEAT_S = 0.002, 1.0
"""The pause between two rounds of messages doubles from the first to the second."""

_MIN_TOLD, _MAX_TOLD = 16, 256
"""The number of nodes that are told of a kind in one round."""

_MAX_DEVICE_RUNS = 32
"""The number of runs that are remembered to have had the GPUs of a node."""

_ANY_RUN = RunId("")


class Order(NamedTuple):
    """The place of the next job of a line."""

    priority: int
    is_first: bool
    """Whether it was put first in its run, because it frees memory."""
    rank: float | None
    """None: it cannot be compared."""
    is_of_other_user: bool = False


class _Line(Struct, frozen=False, eq=False):
    constraints: Constraints
    priority: int
    jobs: JobQueue
    since: float = math.inf
    """The time of its last booking, or of the first round after its first job."""
    nodes: dict[NodeId, None] = field(default_factory=dict)
    """Those that fit it, in the order in which they are asked to hold. Lines with the same nodes share this."""
    holders: Sequence[NodeId] = ()

    @property
    def kind(self) -> tuple[object, ...]:
        amounts = self.constraints.needs.amounts.items()
        rough = [(name, count.bit_length() if name in (MEMORY, DURATION) else count) for name, count in amounts]
        return self.constraints._replace(needs=NO_NEEDS), self.priority, self.constraints.needs.borrowed, *rough


class NeedsQueue:
    """The waiting jobs with needs of the owner `me`. `plain_order` returns the highest order of its plain jobs that
    a node matches, for a job of a dag run; None: none waits."""

    def __init__(
        self, me: NodeId, shares: FairShare, plain_order: Callable[[NodeId, RunId], Order | None], slow_links: SlowLinks
    ) -> None:
        self._slow_links = slow_links
        self._turn = self._offset = int.from_bytes(me.encode(), "big")
        self._plain_order = plain_order
        self._shares = shares
        self._members: Sequence[Member] = ()
        self._by_id: dict[NodeId, Member] | None = None
        self._fitting: dict[tuple[NodeId, ...], dict[NodeId, None]] = {}
        self._lines: dict[Needs, dict[tuple[Constraints, int], _Line]] = {}
        """By needs, and by constraints and priority."""
        self._kinds: dict[tuple[object, ...], OrderedDict[_Line, None]] = {}
        """The lines that fit a node."""
        self._places: dict[RunId, dict[int, _Line]] = {}
        self._bookings: dict[NodeId, list[tuple[Needs, RunId]]] = {}
        self._device_runs: dict[NodeId, dict[RunId, None]] = {}
        """The dag runs whose jobs have lately got GPUs of each node. The latest is the last."""
        self._last_sent: dict[NodeId, tuple[object, float]] = {}
        """What each node was told last, and when."""
        self._owed: dict[NodeId, None] = {}
        """The nodes that must be told now."""
        self._deferred: dict[NodeId, list[_Line]] = {}
        """The lines of which each node was told that plain jobs go first."""
        self._ranked: dict[NodeId, dict[_Line, int]] = {}
        """The lines of which each node was told last, with their `Want.place`."""
        self._round_at = self._last_round_at = -math.inf
        self._pause_s = _FIRST_PAUSE_S
        self.is_active = False
        """False: nothing waits, and there is nothing to say."""

    def lines(self) -> list[tuple[Constraints, JobQueue]]:
        """All waiting jobs, with their constraints."""
        return [(line.constraints, line.jobs) for line in self._all_lines()]

    @property
    def unmet(self) -> list[Constraints]:
        """The constraints of the jobs that fit no node."""
        return [line.constraints for line in self._all_lines() if not line.nodes]

    @property
    def demand_lines(self) -> list[tuple[Constraints, int]]:
        """The constraints with their numbers of jobs. Of many lines of one kind, a few stand for the others."""
        kinds: dict[tuple[object, ...], list[_Line]] = {}
        for line in self._all_lines():
            kinds.setdefault(line.kind, []).append(line)
        found = []
        for lines in kinds.values():
            step = -(-len(lines) // _WINDOW)
            parts = [lines[start : start + step] for start in range(0, len(lines), step)]
            found += [(part[0].constraints, sum(len(line.jobs) for line in part)) for part in parts]
        return found

    def _all_lines(self) -> Iterator[_Line]:
        return (line for lines in self._lines.values() for line in lines.values())

    def set_members(self, members: Sequence[Member]) -> None:
        """Update the living members."""
        self._members, self._by_id, self._fitting = members, None, {}
        self._device_runs = {node: runs for node, runs in self._device_runs.items() if node in self._nodes}
        if self.is_active:
            self._last_sent = {node: sent for node, sent in self._last_sent.items() if node in self._nodes}
            self._deferred = {node: lines for node, lines in self._deferred.items() if node in self._nodes}
            self._kinds, self._ranked = {}, {}
            for line in sorted(self._all_lines(), key=lambda line: line.since):
                self._match(line)
            self._hurry()

    @property
    def _nodes(self) -> dict[NodeId, Member]:
        """The members that know needs. Each owner begins with another one."""
        if self._by_id is None:
            members = [member for member in self._members if member.resources]
            first = self._offset % max(1, len(members))
            self._by_id = {member.id: member for member in (*members[first:], *members[:first])}
        return self._by_id

    def totals(self, queue: str) -> list[Amounts]:
        """What each node that serves a queue has, and the jobs of each pool for it whose memory is known."""
        pools = [pool for member in self._members for pool in pools_of(member) if queue in pool.queues]
        jobs = [amounts_of(pool.resources) for pool in pools if not pool.is_paused]
        nodes = [total_of(member) for member in self._members if queue in member.queues]
        return nodes + [each for each in jobs if each.get(MEMORY, 0) < MAX_AMOUNT]

    def _match(self, line: _Line) -> None:
        fitting = tuple(filter(match(line.constraints, self._members).nodes.__contains__, self._nodes))
        line.nodes = self._fitting.setdefault(fitting, dict.fromkeys(fitting))
        if fitting:
            self._kinds.setdefault(line.kind, OrderedDict())[line] = None

    def _hurry(self) -> None:
        self.is_active, self._pause_s = True, _FIRST_PAUSE_S
        self._round_at = self._last_round_at + _FIRST_PAUSE_S

    # --- jobs ---

    def line_for(self, run: RunId, tasks: Sequence[int], constraints: Constraints, priority: int) -> JobQueue:
        """The jobs to which the caller must add these tasks of a run."""
        lines = self._lines.setdefault(constraints.needs, {})
        if (line := lines.get((constraints, priority))) is None:
            jobs = JobQueue(self._shares, constraints.queue_option)
            line = lines[constraints, priority] = _Line(constraints, priority, jobs)
            self._match(line)
        self._places.setdefault(run, {}).update(dict.fromkeys(tasks, line))
        self._hurry()
        return line.jobs

    def rerank(self, run: RunId, ranks: Ranks) -> None:
        """The ranks of the tasks of a run have changed."""
        for line in dict.fromkeys(self._places.get(run, {}).values()):
            line.jobs.rerank(run, ranks)
            self._hurry()

    def remove(self, job: Waiting) -> None:
        """The job no longer waits."""
        if (line := self._forget(job)) is not None:
            line.jobs.remove(job)
            self._close_if_empty(line)

    def _forget(self, job: Waiting) -> _Line | None:
        places = self._places.get(job.run, {})
        line = places.pop(job.task, None)
        if not places:
            self._places.pop(job.run, None)
        return line

    def remove_run(self, run: RunId) -> list[int]:
        """Remove and return all waiting tasks of a run."""
        places = dict(self._places.get(run, {}))
        for line in dict.fromkeys(places.values()):
            line.jobs.drop_blocks(run)
        for task in places:
            self.remove(Waiting(run, task))
        return list(places)

    def _close_if_empty(self, line: _Line) -> None:
        needs, key = line.constraints.needs, (line.constraints, line.priority)
        if len(line.jobs) or self._lines.get(needs, {}).get(key) is not line:
            return
        self._release_holders(line)
        del self._lines[needs][key]
        if not self._lines[needs]:
            del self._lines[needs]
        if line.nodes:
            del self._kinds[kind := line.kind][line]
            if not self._kinds[kind]:
                del self._kinds[kind]
        if not self._kinds:
            self._owed.update(dict.fromkeys(self._last_sent))

    def _release_holders(self, line: _Line) -> None:
        self._owed.update(dict.fromkeys(line.holders))
        line.holders = ()

    # --- nodes ---

    def booked(self, node: NodeId, needs: Sequence[str], runs: Sequence[RunId] = ()) -> None:
        """A node has set aside what these jobs need, as its `Booked` says."""
        if node in self._nodes:
            asked = runs if len(runs) == len(needs) else [_ANY_RUN] * len(needs)
            self._bookings.setdefault(node, []).extend(zip(map(read_needs, needs), asked, strict=True))
            self.is_active = True

    def assign(self, now: float) -> Iterator[tuple[NodeId, Needs, list[Waiting]]]:
        """Use the bookings: each node with the needs that it has booked, and the jobs for them."""
        bookings, self._bookings = self._bookings, {}
        for node, booked in bookings.items():
            self._owed[node] = None  # So it learns which of its bookings were not needed.
            jobs: dict[Needs, list[Waiting]] = {}
            for needs, run in booked:
                if (job := self._pop(node, needs, run, now)) is not None:
                    jobs.setdefault(needs, []).append(job)
                    if needs.gpus:
                        self._note_device_run(node, job.run)
            yield from ((node, needs, given) for needs, given in jobs.items())

    def _note_device_run(self, node: NodeId, run: RunId) -> None:
        runs = self._device_runs.setdefault(node, {})
        runs.pop(run, None)
        runs[run] = None
        if len(runs) > _MAX_DEVICE_RUNS:
            del runs[next(iter(runs))]

    def _lines_out_of_turn(self, run: RunId, lines: Sequence[_Line], node: NodeId) -> list[_Line]:
        """Those of these lines with equal needs from which a node may ask for a job of a run (invariant 6)."""
        own = [line for line in lines if run in line.jobs.runs]
        if not own:
            return []
        user = self._shares.user_of(run)
        highest = max(line.priority for line in lines if user in line.jobs.user_priorities)
        return [line for line in own if line.priority == highest and self._precedence(line, node) >= 0]

    def _pop(self, node: NodeId, needs: Needs, run: RunId, now: float) -> Waiting | None:
        while lines := [line for line in self._lines.get(needs, {}).values() if node in line.nodes]:
            asked = self._lines_out_of_turn(run, lines, node) if run else []
            line = min(asked or lines, key=lambda line: (line.jobs.precedence, line.since))
            if self._precedence(line, node) < 0:
                return None
            if self._slow_links.links and not asked and self._slow_links.applies(line.jobs, node, line.nodes):
                job = self._slow_links.pop(line.jobs, node, line.nodes, now)
            else:
                job = line.jobs.pop_of(run, node, now) if asked else line.jobs.pop_for((node,), now)[0]
            if job is None:  # The node books again.
                return None
            places = self._ranked.get(node, {})
            behind = [each for each, place in places.items() if place > places.get(line, place) and len(each.jobs)]
            for each in (line, *(each for each in behind if each.jobs.next_run == job.run)):  # invariant 5
                each.since = now
                self._release_holders(each)
            self._kinds[line.kind].move_to_end(line)
            self._close_if_empty(line)
            if self._places.get(job.run, {}).get(job.task) is line:  # A removed job may have stayed in a block.
                self._forget(job)
                return job
        return None

    def _precedence(self, line: _Line, node: NodeId) -> int:
        """As in `Want`."""
        own, plain = self._order(line, node), self._plain_order(node, line.jobs.next_run)
        if plain is not None and plain.is_of_other_user:
            return 0
        if plain is None:
            return int(own[:2] > (0, False))
        size = 2 if own.rank is None or plain.rank is None or own.is_first else 3
        return (own[:size] > plain[:size]) - (own[:size] < plain[:size])

    def _order(self, line: _Line, node: NodeId) -> Order:
        """Ranks say who should get a slot. Jobs that something else limits on that node would leave it unused while
        they wait for their rank, so they take turns."""
        is_first, rank = line.jobs.urgency(line.jobs.next_run)
        total = total_of(self._nodes[node])
        needs = line.constraints.needs
        used = [(name, count) for name, count in needs.amounts.items() if name != DURATION]
        is_limited = any(count * total.get(CPUS, 1) > needs.slots * total.get(name, 0) for name, count in used)
        return Order(line.priority, is_first, None if is_limited or needs.borrowed else rank)

    def wants(self, now: float) -> list[tuple[NodeId, tuple[Want, ...]]]:
        """The nodes that must be told now what waits for them. Must be called after `assign`."""
        for node, deferred in self._deferred.items():
            if any(not len(line.jobs) or self._precedence(line, node) >= 0 for line in deferred):
                self._owed[node] = None
        if now < self.deadline():
            return []
        windows = [[line for line, _ in zip(lines, range(_WINDOW), strict=False)] for lines in self._kinds.values()]
        lines = [line for window in windows for line in window]
        owed, self._owed = self._owed, {}
        chosen = self._round(windows, now) if now >= self._round_at else {}
        messages = []
        for node in [node for node in {**owed, **chosen} if node in self._nodes]:
            wants = self._wants_of(self._nodes[node], lines, now)
            content = [replace(want, waited_s=0.0) for want in wants]
            before, sent_at = self._last_sent.get(node, ([], -math.inf))
            if node in owed or content != before or (wants and now - sent_at >= _REPEAT_S / 2):
                messages.append((node, wants))
                self._last_sent[node] = content, now
            if not wants:
                self._last_sent.pop(node, None)
                self._ranked.pop(node, None)
        self.is_active = bool(self._lines)
        return messages

    def _round(self, windows: Sequence[Sequence[_Line]], now: float) -> dict[NodeId, None]:
        """The nodes whose turn it is, and those that hold."""
        self._last_round_at, self._round_at = now, now + self._pause_s
        self._pause_s = min(2 * self._pause_s, _REPEAT_S)
        self._turn += _MIN_TOLD
        chosen: dict[NodeId, None] = {}
        for window in windows:
            count = min(_MAX_TOLD, max(_MIN_TOLD, sum(len(line.jobs) for line in window)))
            nodes = list(max(window, key=lambda line: len(line.nodes)).nodes)
            chosen.update({nodes[(self._turn + step) % len(nodes)]: None for step in range(min(count, len(nodes)))})
            for line in window:
                line.since = min(line.since, now)
                if holder_count := int((now - line.since) / HOLD_S).bit_length():
                    line.holders = [node for node, _ in zip(line.nodes, range(holder_count), strict=False)]
                    chosen.update(dict.fromkeys(line.holders))
        return chosen

    def _wants_of(self, member: Member, lines: Sequence[_Line], now: float) -> tuple[Want, ...]:
        self._deferred.pop(member.id, None)
        wants: dict[Needs, Want] = {}
        places = self._ranked[member.id] = self._places_of(
            [line for line in lines if member.id in line.nodes], member.id
        )
        for line in sorted(places, key=lambda line: (*line.jobs.precedence[:2], -line.priority, line.since)):
            needs = line.constraints.needs
            if needs not in wants:
                count, waited_s = min(len(line.jobs), member.slots), max(0.0, now - line.since)
                if (precedence := self._precedence(line, member.id)) < 0:
                    self._deferred.setdefault(member.id, []).append(line)
                user = self._shares.user_of(line.jobs.next_run)
                wants[needs] = Want(
                    write_needs(needs),
                    count,
                    line.priority,
                    precedence,
                    waited_s,
                    member.id in line.holders,
                    places[line],
                    user,
                )
                if needs.gpus:
                    wants[needs] = self._with_runs(wants[needs], needs, member.id)
        return tuple(wants.values())

    def _with_runs(self, want: Want, needs: Needs, node: NodeId) -> Want:
        lines = [line for line in self._lines[needs].values() if node in line.nodes]
        runs = [
            WaitingRun(run, self._shares.user_of(run), line.priority)
            for run in self._device_runs.get(node, ())
            for line in self._lines_out_of_turn(run, lines, node)
        ]
        return replace(want, run_count=sum(len(line.jobs.runs) for line in lines), runs=tuple(runs))

    def _places_of(self, lines: Sequence[_Line], node: NodeId) -> dict[_Line, int]:
        """For each line, the number of those whose next jobs are of the same run, and have a higher rank."""
        keys = {
            line: ((line.jobs.next_run, *order[:2]), order.rank)
            for line in lines
            for order in [self._order(line, node)]
        }
        ranks: dict[object, list[float]] = {}
        for rivals, rank in keys.values():
            if rank is not None:
                insort(ranks.setdefault(rivals, []), -rank)
        return {line: 0 if rank is None else bisect_left(ranks[rivals], -rank) for line, (rivals, rank) in keys.items()}

    def deadline(self) -> float:
        """The time at which `assign` and `wants` are next due."""
        if self._owed or self._bookings:
            return -math.inf
        return self._round_at if self._kinds else math.inf
