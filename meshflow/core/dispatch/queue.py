"""A named queue of jobs that wait for a slot: higher priorities first. Runs of one priority share the slots, and the
jobs of a run leave in the order of their arrival, unless they were put first.

The next job belongs to the workflow run with the fewest jobs on nodes. Among equals, a run keeps its turn for
`_TURN_S`, because another run needs another task process. The dag runs of a workflow run take its turns one by one.

If a node has the large inputs of a job, this node is the *home* of the job. Among the first `_WINDOW` jobs of a run, a
node first gets jobs with their home on it, and other nodes first get jobs without a home. A job is passed over at most
`_WINDOW` times.

Behind `_FRONT` jobs of a run, further tasks wait in *blocks*, and become jobs when those have left. So a million
waiting tasks need almost no memory. Tasks in blocks can only be removed with their whole run, so the owner must check
whether a job that it gets is still needed.
"""

import math
from collections import OrderedDict, deque
from collections.abc import Callable, Iterable, Sequence
from typing import NamedTuple, TypeVar

from meshflow.ids import NO_NODE, NodeId, RunId, workflow_of

T = TypeVar("T")

_WINDOW = 32
"""The number of jobs among which one that suits a node is searched, and of runs among which the next is chosen."""

_FRONT = 4096

_TURN_S = 0.1

Load = Callable[[RunId], int]
"""The number of jobs of a dag run that nodes have."""


def no_load(run: RunId) -> int:
    """The load of an owner that does not count its jobs."""
    return 0


class Waiting(NamedTuple):
    """A task of a dag run that waits to be sent to a node."""

    run: RunId
    task: int


def waiting(run: RunId, tasks: Sequence[int]) -> list[Waiting]:
    """These tasks of a run. A loop in C creates them, because there may be a hundred thousand."""
    count = len(tasks)
    return list(map(tuple.__new__, [Waiting] * count, zip([run] * count, tasks, strict=True)))


def _first(items: Iterable[T], count: int) -> list[T]:
    return [item for _, item in zip(range(count), items, strict=False)]


class _RunQueue:
    """The waiting tasks of one dag run with one priority."""

    def __init__(self, run: RunId, priority: int) -> None:
        self.run = run
        self.priority = priority
        self.front: OrderedDict[int, NodeId] = OrderedDict()
        """The next tasks with their homes."""
        self.blocks: deque[tuple[Sequence[int], NodeId]] = deque()
        """The tasks behind them. Those of a block have arrived together, and have one home."""
        self.block_count = 0
        self.has_homes = False
        self._firsts: list[int] = []
        """The tasks that were put first. Some may have left."""
        self._passed_count = 0
        """How often the first task was passed over."""

    def __len__(self) -> int:
        return len(self.front) + self.block_count

    def add(self, tasks: Sequence[int], home: NodeId, *, is_first: bool) -> None:
        self.has_homes |= bool(home)
        if is_first:
            self._firsts += tasks
            for task in reversed(tasks):
                self.front[task] = home
                self.front.move_to_end(task, last=False)
            return
        room = 0 if self.blocks else max(0, _FRONT - len(self.front))
        self.front.update(dict.fromkeys(tasks[:room], home))
        for start in range(room, len(tasks), _FRONT):
            part = list(tasks[start : start + _FRONT])
            row = range(part[0], part[0] + len(part))
            self.blocks.append((row if part == [*row] else part, home))
            self.block_count += len(part)

    def has_first(self) -> bool:
        """Whether a task waits that was put first."""
        while self._firsts and self._firsts[-1] not in self.front:
            self._firsts.pop()
        return bool(self._firsts)

    def refill(self) -> None:
        """Fill an empty front from the next block."""
        if self.blocks and not self.front:
            tasks, home = self.blocks.popleft()
            self.block_count -= len(tasks)
            self.front.update(dict.fromkeys(tasks, home))

    def take(self, takers: Sequence[NodeId]) -> list[int]:
        """A task for each of the first takers."""
        front = self.front
        if self.has_homes:
            return [self._take_for(taker) for taker in takers[: len(front)]]
        tasks = _first(front, len(takers))
        deque(map(front.__delitem__, tasks), maxlen=0)
        return tasks

    def _take_for(self, taker: NodeId) -> int:
        for wanted in (taker, NO_NODE) if self._passed_count < _WINDOW else ():
            for index, (task, home) in zip(range(_WINDOW), self.front.items(), strict=False):
                if home == wanted:
                    self._passed_count = self._passed_count + 1 if index else 0
                    del self.front[task]
                    return task
        self._passed_count = 0
        return self.front.popitem(last=False)[0]


class _Share:
    """The lines of one workflow run with one priority. The first one has the turn."""

    def __init__(self) -> None:
        self.lines: OrderedDict[RunId, _RunQueue] = OrderedDict()
        self.turn_ends_at = math.inf

    @property
    def line(self) -> _RunQueue:
        return next(iter(self.lines.values()))


class JobQueue:
    """A priority queue of `Waiting` in which any job can be removed."""

    def __init__(self) -> None:
        self._lines: dict[RunId, dict[int, _RunQueue]] = {}
        """By dag run and priority. No line is empty."""
        self._shares: dict[int, OrderedDict[RunId, _Share]] = {}
        """By priority and workflow run, in the order of their turns."""
        self._count = 0

    def __len__(self) -> int:
        return self._count

    def __contains__(self, job: Waiting) -> bool:
        return any(job.task in line.front for line in self._lines_of(job.run))

    @property
    def priority(self) -> int:
        """That of the next job. The queue must not be empty."""
        return max(self._shares)

    @property
    def next_run(self) -> RunId:
        """The dag run whose turn it is. The queue must not be empty."""
        return self._next_share(no_load).line.run

    def has_first(self, run: RunId) -> bool:
        """Whether tasks of a dag run wait that were put first."""
        return any(line.has_first() for line in self._lines_of(run))

    def _lines_of(self, run: RunId) -> list[_RunQueue]:
        return list(self._lines.get(run, {}).values())

    def push(self, jobs: Iterable[Waiting], priority: int, home: NodeId = NO_NODE) -> None:
        """Add `jobs`. Jobs that are already in the queue keep their places."""
        for job in jobs:
            self.push_tasks(job.run, (job.task,), priority, home)

    def push_tasks(
        self, run: RunId, tasks: Sequence[int], priority: int, home: NodeId = NO_NODE, *, is_first: bool = False
    ) -> None:
        """Add any number of tasks of one run. `is_first`: before its other tasks, even if they already wait."""
        for other in () if is_first else self._lines_of(run):
            if not other.front.keys().isdisjoint(tasks):
                tasks = [task for task in tasks if task not in other.front]
        if not tasks:
            return
        line = self._lines.setdefault(run, {}).get(priority)
        if line is None:
            line = self._lines[run][priority] = _RunQueue(run, priority)
            self._shares.setdefault(priority, OrderedDict()).setdefault(workflow_of(run), _Share()).lines[run] = line
        before = len(line)
        line.add(tasks, home, is_first=is_first)
        self._changed(line, before)

    def _changed(self, line: _RunQueue, count_before: int) -> None:
        line.refill()
        self._count += len(line) - count_before
        if line.front:
            return
        run, priority, workflow = line.run, line.priority, workflow_of(line.run)
        shares = self._shares[priority]
        del self._lines[run][priority], shares[workflow].lines[run]
        if not self._lines[run]:
            del self._lines[run]
        if not shares[workflow].lines:
            del shares[workflow]
        if not shares:
            del self._shares[priority]

    def tasks_of(self, run: RunId) -> list[int]:
        """The waiting tasks of a run, in their order for each priority."""
        parts = [part for line in self._lines_of(run) for part in (line.front, *(each for each, _ in line.blocks))]
        return [task for part in parts for task in part]

    def drop_blocks(self, run: RunId) -> None:
        """Remove the tasks of a run that wait in blocks."""
        for line in self._lines_of(run):
            self._count -= line.block_count
            line.blocks.clear()
            line.block_count = 0

    def remove(self, job: Waiting) -> None:
        """Remove `job`, if it is queued."""
        for line in self._lines_of(job.run):
            if job.task in line.front:
                before = len(line)
                del line.front[job.task]
                self._changed(line, before)

    def homes(self, load: Load = no_load) -> dict[NodeId, None]:
        """The homes of the next jobs."""
        if not self._count or not (line := self._next_share(load).line).has_homes:
            return {}
        return {home: None for home in _first(line.front.values(), _WINDOW) if home}

    def pop(self, taker: NodeId = NO_NODE) -> Waiting | None:
        """The next job for `taker`, or None if none waits."""
        return next(iter(self.pop_for((taker,))), None)

    def pop_for(self, takers: Sequence[NodeId], load: Load = no_load, now: float = 0.0) -> list[Waiting]:
        """The next job for each of these takers, as long as there are any."""
        jobs: list[Waiting] = []
        counts: dict[RunId, int] = {}
        while self._count and len(jobs) < len(takers):
            share = self._next_share(lambda run: load(run) + counts.get(run, 0))
            line = share.line
            shares = self._shares[line.priority]
            if now >= share.turn_ends_at:
                share.turn_ends_at = math.inf
                share.lines.move_to_end(line.run)
                shares.move_to_end(workflow_of(line.run))
                continue
            share.turn_ends_at = min(share.turn_ends_at, now + _TURN_S)
            before, count = len(line), -(-(len(takers) - len(jobs)) // len(shares))
            tasks = line.take(takers[len(jobs) : len(jobs) + count])
            self._changed(line, before)
            counts[line.run] = counts.get(line.run, 0) + len(tasks)
            jobs += waiting(line.run, tasks)
        return jobs

    def _next_share(self, load: Load) -> _Share:
        """The workflow run that gets the next job. The queue must not be empty."""
        shares = self._shares[max(self._shares)].values()
        first = next(iter(shares))
        if len(shares) == 1 or not load(first.line.run):
            return first
        return min(_first(shares, _WINDOW), key=lambda share: load(share.line.run))
