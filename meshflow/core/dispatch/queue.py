"""A named queue of jobs that wait for a slot: higher priorities first, then first in, first out.

If a node has the large inputs of a job, this node is the *home* of the job. Among the first `_WINDOW` jobs, a node
first gets jobs with their home on it, and other nodes first get jobs without a home. A job is passed over at most
`_WINDOW` times.

Removed jobs stay in the queue until it is their turn, or until they outnumber the others.

Behind `_FRONT` jobs of a priority, further tasks wait in *blocks*, and become jobs when the line is empty. So a million
waiting tasks need almost no memory. Tasks in blocks can only be removed with their whole run, so the owner must check
whether a job that it gets is still needed.
"""

from collections import deque
from collections.abc import Iterable, Sequence
from typing import NamedTuple

from meshflow.ids import NO_NODE, NodeId, RunId

_MIN_REMOVED = 64
"""The number of removed jobs up to which the queue is not cleaned up."""


_WINDOW = 32
"""The number of jobs among which one that suits a node is searched."""


_FRONT = 4096


class Waiting(NamedTuple):
    """A task of a dag run that waits to be sent to a node."""

    run: RunId
    task: int


def waiting(run: RunId, tasks: Sequence[int]) -> list[Waiting]:
    """These tasks of a run. A loop in C creates them, because there may be a hundred thousand."""
    count = len(tasks)
    return list(map(tuple.__new__, [Waiting] * count, zip([run] * count, tasks, strict=True)))


class _Block(NamedTuple):
    """Tasks of one run that have arrived together."""

    run: RunId
    tasks: Sequence[int]
    home: NodeId


class JobQueue:
    """A priority queue of `Waiting` in which any job can be removed."""

    def __init__(self) -> None:
        self._lines: dict[int, deque[Waiting]] = {}
        """The waiting jobs in order of arrival, by priority. No queue in it is empty."""
        self._live: dict[Waiting, int] = {}
        """The priority of each job that was not removed."""
        self._removed: dict[tuple[int, Waiting], int] = {}
        """The number of invalid entries for each priority and job. They come before the valid entry of the job."""
        self._removed_count = 0
        self._homes: dict[Waiting, NodeId] = {}
        self._blocks: dict[int, deque[_Block]] = {}
        """By priority. No queue in it is empty, and each has a line in front of it."""
        self._block_count = 0
        """The number of tasks in blocks."""
        self._passed_count = 0
        """How often the first job was passed over."""

    def __len__(self) -> int:
        return len(self._live) + self._block_count

    def __contains__(self, job: Waiting) -> bool:
        return job in self._live

    def push(self, jobs: Iterable[Waiting], priority: int, home: NodeId = NO_NODE) -> None:
        """Add `jobs`. Jobs that are already in the queue keep their places."""
        added = dict.fromkeys(jobs, priority)
        if not added.keys().isdisjoint(self._live.keys()):
            added = {job: priority for job in added if job not in self._live}
        if not added:
            return
        if home:
            self._homes.update(dict.fromkeys(added, home))
        self._live.update(added)
        if priority not in self._lines:
            self._lines[priority] = deque()
        self._lines[priority].extend(added)

    def push_tasks(self, run: RunId, tasks: Sequence[int], priority: int, home: NodeId = NO_NODE) -> None:
        """Add any number of tasks of one run."""
        room = 0 if priority in self._blocks else max(0, _FRONT - len(self._lines.get(priority, ())))
        self.push(waiting(run, tasks[:room]), priority, home)
        for start in range(room, len(tasks), _FRONT):
            part = list(tasks[start : start + _FRONT])
            row = range(part[0], part[0] + len(part))
            self._blocks.setdefault(priority, deque()).append(_Block(run, row if part == [*row] else part, home))
            self._block_count += len(part)
        self._move_up(priority)

    def _move_up(self, priority: int) -> None:
        """Fill an empty line from the next block."""
        while priority in self._blocks and priority not in self._lines:
            run, tasks, home = self._blocks[priority].popleft()
            if not self._blocks[priority]:
                del self._blocks[priority]
            self._block_count -= len(tasks)
            self.push(waiting(run, tasks), priority, home)

    def tasks_of(self, run: RunId) -> list[int]:
        """The waiting tasks of a run, in the order of their arrival for each priority."""
        blocks = [block for line in self._blocks.values() for block in line if block.run == run]
        return [job.task for job in self._live if job.run == run] + [task for each in blocks for task in each.tasks]

    def drop_blocks(self, run: RunId) -> None:
        """Remove the tasks of a run that wait in blocks."""
        left = {priority: deque(each for each in line if each.run != run) for priority, line in self._blocks.items()}
        self._blocks = {priority: line for priority, line in left.items() if line}
        self._block_count = sum(len(each.tasks) for line in left.values() for each in line)

    def homes(self) -> dict[NodeId, None]:
        """The homes of the next jobs."""
        if not self._homes:
            return {}
        line = self._lines[max(self._lines)]
        return {home: None for job, _ in zip(line, range(_WINDOW), strict=False) if (home := self._homes.get(job))}

    def pop_for(self, takers: Sequence[NodeId]) -> list[Waiting]:
        """The next job for each of these takers, as long as there are any."""
        line = self._lines[max(self._lines)] if self._lines else deque()
        if self._homes or self._removed or len(line) <= len(takers):
            return [job for taker in takers if (job := self.pop(taker))]
        jobs = [line.popleft() for _ in takers]
        for job in jobs:
            del self._live[job]
        return jobs

    def pop(self, taker: NodeId = NO_NODE) -> Waiting | None:
        """The next job for `taker`, or None if none waits."""
        while self._lines:
            priority = max(self._lines)
            line = self._lines[priority]
            if self._homes:
                self._bring_forward(line, priority, taker)
            job = line.popleft()
            if not line:
                del self._lines[priority]
            is_valid = not self._removed or not self._was_removed((priority, job))
            if is_valid:
                del self._live[job]
                self._homes.pop(job, None)
            if not line:
                self._move_up(priority)
            if is_valid:
                return job
        return None

    def _bring_forward(self, line: deque[Waiting], priority: int, taker: NodeId) -> None:
        """Move the most suitable job for the taker to the front."""
        for home in (taker, None) if self._passed_count < _WINDOW else ():
            for index, job in zip(range(_WINDOW), line, strict=False):
                if self._homes.get(job) == home and (priority, job) not in self._removed:
                    self._passed_count = self._passed_count + 1 if index else 0
                    del line[index]
                    line.appendleft(job)
                    return
        self._passed_count = 0

    def remove(self, job: Waiting) -> None:
        """Remove `job`, if it is queued."""
        priority = self._live.pop(job, None)
        if priority is None:
            return
        self._homes.pop(job, None)
        entry = (priority, job)
        self._removed[entry] = self._removed.get(entry, 0) + 1
        self._removed_count += 1
        # Jobs of stopped runs must not accumulate here, even if no node serves their queue.
        if self._removed_count > len(self._live) + _MIN_REMOVED:
            self._clean_up()

    def _was_removed(self, entry: tuple[int, Waiting]) -> bool:
        """Whether this entry, which was just removed from its line, is invalid."""
        count = self._removed.pop(entry, 0)
        if count > 1:
            self._removed[entry] = count - 1
        self._removed_count -= count > 0
        return count > 0

    def _clean_up(self) -> None:
        for priority, line in list(self._lines.items()):
            left = deque(job for job in line if not self._was_removed((priority, job)))
            if left:
                self._lines[priority] = left
            else:
                del self._lines[priority]
                self._move_up(priority)
