"""A named queue of jobs that wait for a slot: higher priorities first. Runs of one priority share the slots, and
`run_queue.py` has the order of the jobs of a run.

The next job belongs to the workflow run with the fewest jobs on nodes. Among equals, a run keeps its turn for
`_TURN_S`, because another run needs another task process. The dag runs of a workflow run take its turns one by one.

A slot waits for the home of a job only if no jobs of other runs or priorities wait here.
"""

import math
from collections import OrderedDict
from collections.abc import Callable, Iterable, Sequence
from typing import NamedTuple, TypeVar

from meshflow.core.dispatch.run_queue import Free, Ranks, RunQueue
from meshflow.ids import NO_NODE, NodeId, RunId, workflow_of

T = TypeVar("T")

_WINDOW = 32
"""The number of runs among which the next is chosen."""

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


class _Share:
    """The lines of one workflow run with one priority. The first one has the turn."""

    def __init__(self) -> None:
        self.lines: OrderedDict[RunId, RunQueue] = OrderedDict()
        self.turn_ends_at = math.inf

    @property
    def line(self) -> RunQueue:
        return next(iter(self.lines.values()))


class JobQueue:
    """A priority queue of `Waiting` in which any job can be removed."""

    def __init__(self) -> None:
        self._lines: dict[RunId, dict[int, RunQueue]] = {}
        """By dag run and priority. No line is empty."""
        self._shares: dict[int, OrderedDict[RunId, _Share]] = {}
        """By priority and workflow run, in the order of their turns."""
        self._count = 0
        self.waits_until = math.inf
        """When the node that `pop_for` has left without a job gets one."""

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

    @property
    def next_task(self) -> int:
        """The task of that run whose turn it probably is."""
        return self._next_share(no_load).line.first

    def short_count(self, most: int, is_long: Callable[[int], bool]) -> int:
        """How many of the next jobs, up to `most`, are sure to be tasks of `next_run` that are not long."""
        if len(self._lines) > 1:
            return 0
        tasks = self._next_share(no_load).line.leading(most)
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
            self._shares.setdefault(priority, OrderedDict()).setdefault(workflow_of(run), _Share()).lines[run] = line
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

    def homes(self, load: Load = no_load) -> dict[NodeId, None]:
        """The homes of the next jobs."""
        return self._next_share(load).line.homes if self._count else {}

    def upcoming(self, run: RunId, slots: Callable[[NodeId], int]) -> list[tuple[NodeId, Waiting]]:
        """As `RunQueue.upcoming`."""
        return [(node, Waiting(run, task)) for line in self._lines_of(run) for node, task in line.upcoming(slots)]

    def pop_for(
        self, takers: Sequence[NodeId], load: Load = no_load, now: float = 0.0, free_slots: Free | None = None
    ) -> list[Waiting]:
        """The next job for each of these takers, as long as there are any. With `free_slots`, they end before a node
        that should leave the jobs to their homes for now."""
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
            tasks = line.take(takers[len(jobs) : len(jobs) + count], now, free_slots if before == self._count else None)
            if not tasks:
                self.waits_until = line.waits_until
                break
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
