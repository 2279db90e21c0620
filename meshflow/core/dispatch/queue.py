"""A line of jobs that wait for a slot: users share the slots. A user's higher priorities go first. Within a priority,
workflows share the slots, and then their runs (`fair_share.py`). `run_queue.py` has the order of the jobs of a run.

The jobs form a tree: user, priority, workflow, workflow run, dag run. The next job comes from the account that uses
the fewest slots. Among equals, a branch keeps its turn for `_TURN_S`, because another run needs another task
process. The dag runs of a workflow run only take turns.

A slot waits for the home of a job only if no jobs of other runs or priorities wait here.
"""

import math
from collections import OrderedDict
from collections.abc import Callable, Collection, Iterable, Sequence
from typing import NamedTuple, TypeVar

from meshflow.core.dispatch.fair_share import Account, FairShare
from meshflow.core.dispatch.run_queue import Free, Ranks, RunQueue
from meshflow.ids import NO_NODE, NodeId, RunId
from meshflow.protocol.structs import Struct, field

T = TypeVar("T")

_WINDOW = 32
"""The number of branches among which the next is chosen."""

_TURN_S = 0.1

_PACE_JOBS = 256
"""About so many of the latest jobs show how fast the line moves."""

_NO_USER = Account(("",))
"""Stands for the user of jobs without accounts, such as the calls of a client."""


class Waiting(NamedTuple):
    """A task of a dag run that waits to be sent to a node."""

    run: RunId
    task: int


class NextJob(NamedTuple):
    """A job with the node that has its large inputs, and their bytes there."""

    job: Waiting
    holder: NodeId
    input_bytes: int


def waiting(run: RunId, tasks: Sequence[int]) -> list[Waiting]:
    """These tasks of a run. A loop in C creates them, because there may be a hundred thousand."""
    count = len(tasks)
    return list(map(tuple.__new__, [Waiting] * count, zip([run] * count, tasks, strict=True)))


def _first(items: Iterable[T], count: int) -> list[T]:
    return [item for _, item in zip(range(count), items, strict=False)]


class _Branch(Struct, frozen=False):
    """The jobs of one account, or of one priority of a user. The first child or line has the turn."""

    children: OrderedDict[Account, "_Branch"] = field(default_factory=OrderedDict)
    lines: OrderedDict[RunId, RunQueue] = field(default_factory=OrderedDict)
    """Only a branch without children has some."""
    turn_ends_at: float = math.inf
    priorities: dict[int, "_Branch"] = field(default_factory=dict)
    """The branch of a user has these in place of children."""


class JobQueue:
    """A priority queue of `Waiting` in which any job can be removed. Its jobs take slots of the queue `name`."""

    def __init__(self, shares: FairShare, name: str) -> None:
        self._shares, self._name = shares, name
        self._lines: dict[RunId, dict[int, RunQueue]] = {}
        """By dag run and priority. No line is empty."""
        self._root = _Branch()
        self._users = self._root.children
        self._count = 0
        self.waits_until = math.inf
        """When the node that `pop_for` has left without a job gets one."""
        self._moving_since = math.inf
        self._taken_count = 0
        """The jobs that have left since then."""

    def __len__(self) -> int:
        return self._count

    def __contains__(self, job: Waiting) -> bool:
        return any(job.task in line.front for line in self._lines_of(job.run))

    @property
    def priority(self) -> int:
        """That of the next job. The queue must not be empty."""
        return max(self._users[self._next_user() if len(self._users) > 1 else next(iter(self._users))].priorities)

    @property
    def user_priorities(self) -> dict[str, int]:
        """The highest priority of each user with jobs."""
        return {user.key[0]: max(branch.priorities) for user, branch in self._users.items()}

    @property
    def precedence(self) -> list[int]:
        """Of several queues that a node serves, the one with the smallest value goes first. The queue must not be
        empty."""
        line = self.next_line()
        user, *accounts = self._shares.paths.get(line.run, [_NO_USER])
        found = [self._shares.total_load(user), user.last_turn, -line.priority]
        for account in accounts:
            found += self._shares.load(account, self._name), account.last_turn
        return found

    @property
    def next_run(self) -> RunId:
        """The dag run whose turn it is. The queue must not be empty."""
        return self.next_line().run

    @property
    def counts(self) -> dict[RunId, int]:
        """The number of jobs of each dag run that has some."""
        return {run: sum(map(len, lines.values())) for run, lines in self._lines.items()}

    @property
    def runs(self) -> Collection[RunId]:
        """The dag runs that have jobs."""
        return self._lines.keys()

    def next_line(self) -> RunQueue:
        """The jobs of the dag run whose turn it is. The queue must not be empty."""
        priorities = self._users[self._next_user() if len(self._users) > 1 else next(iter(self._users))].priorities
        branch = priorities[max(priorities)]
        while children := branch.children:
            account = next(iter(children))
            if len(children) > 1 and self._shares.load(account, self._name):
                account = min(_first(children, _WINDOW), key=lambda each: self._shares.load(each, self._name))
            branch = children[account]
        return next(iter(branch.lines.values()))

    def _next_user(self) -> Account:
        def load(user: Account) -> float:
            return self._shares.load_in_mesh(user, self._name, max(self._users[user].priorities))

        return min(_first(self._users, _WINDOW), key=load)

    def short_count(self, most: int, is_long: Callable[[int], bool]) -> int:
        """How many of the next jobs, up to `most`, are sure to be tasks of `next_run` that are not long."""
        if len(self._lines) > 1:
            return 0
        tasks = self.next_line().leading(most)
        return next((place for place, task in enumerate(tasks) if is_long(task)), len(tasks))

    def urgency(self, run: RunId) -> tuple[bool, float | None]:
        """Whether tasks of a dag run wait that were put first, and the rank of its next; None: it has no tasks here."""
        return max((line.urgency for line in self._lines_of(run)), default=(False, None))

    def _lines_of(self, run: RunId) -> list[RunQueue]:
        return list(self._lines.get(run, {}).values())

    def push_tasks(
        self,
        run: RunId,
        tasks: Sequence[int],
        priority: int,
        home: NodeId = NO_NODE,
        home_bytes: int = 0,
        *,
        is_first: bool = False,
        ranks: Ranks | None = None,
    ) -> None:
        """Add any number of tasks of one run. Those that already wait keep their places, unless `is_first` puts them
        before its other tasks."""
        for other in () if is_first else self._lines_of(run):
            if not other.front.keys().isdisjoint(tasks):
                tasks = [task for task in tasks if task not in other.front]
        if not tasks:
            return
        line = self._lines.setdefault(run, {}).get(priority)
        if line is None:
            line = self._lines[run][priority] = RunQueue(run, priority)
            user, *accounts = self._shares.paths.get(run, [_NO_USER])
            branch = self._users.setdefault(user, _Branch()).priorities.setdefault(priority, _Branch())
            for account in accounts:
                branch = branch.children.setdefault(account, _Branch())
            branch.lines[run] = line
        before, line.ranks = len(line), ranks
        line.add(tasks, home, home_bytes, is_first=is_first)
        self._changed(line, before)

    def rerank(self, run: RunId, ranks: Ranks) -> None:
        """The ranks of the tasks of a run have changed."""
        for line in self._lines_of(run):
            before = len(line)
            line.rerank(ranks)
            self._changed(line, before)

    def _changed(self, line: RunQueue, count_before: int) -> None:
        line.refill()
        self._count += len(line) - count_before
        if not self._count:
            self._moving_since = math.inf
        if line.front:
            return
        run, priority = line.run, line.priority
        del self._lines[run][priority]
        if not self._lines[run]:
            del self._lines[run]
        user, *accounts = self._shares.paths.get(run, [_NO_USER])
        priorities = self._users[user].priorities
        branches = [priorities[priority]]
        for account in accounts:
            branches.append(branches[-1].children[account])
        del branches[-1].lines[run]
        while branches and not (branches[-1].lines or branches[-1].children):
            branches.pop()
            if branches:
                del branches[-1].children[accounts[len(branches) - 1]]
            else:
                del priorities[priority]
        if not priorities:
            del self._users[user]

    def tasks_of(self, run: RunId) -> list[int]:
        """The waiting tasks of a run, in their order for each priority."""
        return [task for line in self._lines_of(run) for task in line.tasks]

    def drop_blocks(self, run: RunId) -> None:
        """Remove the tasks of a run that wait in blocks."""
        for line in self._lines_of(run):
            self._count -= len(line) - len(line.front)
            line.drop_blocks()

    def remove(self, job: Waiting) -> None:
        """Remove `job`, if it is queued."""
        for line in self._lines_of(job.run):
            if job.task in line.front:
                before = len(line)
                line.remove(job.task)
                self._changed(line, before)

    def homes(self) -> dict[NodeId, None]:
        """The homes of the next jobs."""
        return self.next_line().homes if self._count else {}

    def upcoming(self, run: RunId, slots: Callable[[NodeId], int]) -> list[tuple[NodeId, Waiting]]:
        """As `RunQueue.upcoming`."""
        return [(node, Waiting(run, task)) for line in self._lines_of(run) for node, task in line.upcoming(slots)]

    def pop_for(self, takers: Sequence[NodeId], now: float = 0.0, free_slots: Free | None = None) -> list[Waiting]:
        """The next job for each of these takers, as long as there are any. With `free_slots`, they end before a node
        that should leave the jobs to their homes for now."""
        jobs: list[Waiting] = []
        while self._count and len(jobs) < len(takers):
            line = self.next_line()
            if not (part_count := self._use_turn(line, now)):
                continue
            before, count = len(line), -(-(len(takers) - len(jobs)) // part_count)
            tasks = line.take(takers[len(jobs) : len(jobs) + count], now, free_slots if before == self._count else None)
            if not tasks:
                self.waits_until = line.waits_until
                break
            self._changed(line, before)
            self._shares.charge(line.run, self._name, len(tasks))
            self._taken_count += len(tasks)
            jobs += waiting(line.run, tasks)
        return jobs

    def pop_of(self, run: RunId, taker: NodeId, now: float) -> Waiting:
        """The next job of a dag run that has some, even if it is the turn of another."""
        lines = self._lines[run]
        line = lines[max(lines)]
        before = len(line)
        (task,) = line.take((taker,), now, None)
        self._changed(line, before)
        self._shares.charge(run, self._name, 1)
        self._taken_count += 1
        return Waiting(run, task)

    def next_for(self, taker: NodeId) -> NextJob:
        """As `RunQueue.next_for`. The queue must not be empty."""
        line = self.next_line()
        task, holder, input_bytes = line.next_for(taker)
        return NextJob(Waiting(line.run, task), holder, input_bytes)

    def pop(self, job: Waiting) -> None:
        """A node gets this job."""
        self.remove(job)
        self._shares.charge(job.run, self._name, 1)
        self._taken_count += 1

    def watch_pace(self, now: float) -> None:
        """Measure how fast the jobs leave, from now on or further."""
        if self._moving_since == math.inf:
            self._moving_since = now
            self._taken_count = 0
        elif self._taken_count > _PACE_JOBS and now > self._moving_since + _TURN_S:
            self._moving_since = (self._moving_since + now) / 2
            self._taken_count //= 2

    def waits_longer_at(self, seconds: float, now: float) -> float:
        """The time from which the last job is expected to wait longer than this, if no job leaves until then."""
        return min(self._moving_since, now) + seconds * max(1, self._taken_count) / self._count

    def _use_turn(self, line: RunQueue, now: float) -> int:
        """Returns into how many parts the free slots are divided, of which the line gets one. 0: the turn of a branch
        above the line is over, and that branch has moved behind its rivals."""
        parent, part_count = self._root, 1
        for account in self._shares.paths.get(line.run, ()):
            branch = parent.children[account]
            if now >= branch.turn_ends_at:
                branch.turn_ends_at = math.inf
                parent.children.move_to_end(account)
                if branch.lines:
                    branch.lines.move_to_end(line.run)
                return 0
            branch.turn_ends_at = min(branch.turn_ends_at, now + _TURN_S)
            parent, part_count = branch.priorities.get(line.priority, branch), part_count * len(parent.children)
        return part_count
