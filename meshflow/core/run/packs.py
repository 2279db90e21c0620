"""Packs: similar tasks that are sent to a node as one job, and run there one after the other.

If each of many thousand short tasks had its own message, log entry and wake-up, these would cost more than the tasks.
Each task of a pack is still a separate attempt: it ends, is returned, or is lost separately.

Invariants:
1. The tasks of a pack differ only in their numbers and names, and their inputs are sent with the job.
2. A pack contains no task that `grouping.py` excludes.
"""

from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import Any

from meshflow.ids import NodeId
from meshflow.protocol.attempts import Attempt
from meshflow.protocol.jobs import DagJob, PackJob
from meshflow.protocol.messages import Completed, Finished
from meshflow.protocol.records import Entry, PackEnded, PackStarted, SingleEntry, State, TaskEnded, TaskStarted, Value

_MAX_TASKS = 256
"""The maximum number of tasks in a pack. With this number, the cost of a pack is spread over enough tasks, and the work
is still spread over slots."""


def size_for(count: int, slots: int) -> int:
    """The number of tasks in a pack, if `count` tasks go to a node with this number of slots."""
    return max(1, min(_MAX_TASKS, count // max(1, slots)))


def packs(tasks: Sequence[int], kind: Callable[[int], object], size: int) -> Iterator[Sequence[int]]:
    """Divide `tasks` into packs of up to `size`, each of one kind."""
    if size == 1 or not tasks:
        yield from ((task,) for task in tasks)
        return
    kinds = list(map(kind, tasks))
    is_one_kind = kinds.count(kinds[0]) == len(kinds)
    if is_one_kind and len(tasks) <= size:
        del kinds  # There may be a million.
        yield tasks
        return
    starts = [0] if is_one_kind else [0, *(at for at in range(1, len(kinds)) if kinds[at] != kinds[at - 1])]
    for start, end in zip(starts, [*starts[1:], len(kinds)], strict=True):
        yield from (list(tasks[at : min(end, at + size)]) for at in range(start, end, size))


def start_entry(job: DagJob, node: NodeId) -> Entry:
    """The entry for a job that was sent to a node."""
    task, number, epoch = job.attempt.task, job.attempt.attempt, job.attempt.epoch
    if isinstance(job, PackJob):  # In a chain, only the first task has started.
        return PackStarted((task, *job.more), number, epoch, node)
    return TaskStarted(task, number, epoch, node)


def end_entry(
    report: Completed, take: Callable[[Attempt, Sequence[int]], list[bool]], node: str
) -> tuple[PackEnded, tuple[Attempt, ...]]:
    """The entry for attempts that completed on the node of that name, and the attempts that do not belong to it.
    `take` gets the first attempt and all tasks, and returns for each whether it is valid."""
    columns: tuple[tuple[Any, ...], ...] = (report.tasks, report.values, report.started_at, report.ended_at)
    counted = take(report.attempt, report.tasks[: min(map(len, columns))])
    if not all(counted) or len(set(map(len, columns))) > 1:
        columns = tuple(tuple([each[at] for at, counts in enumerate(counted) if counts]) for each in columns)
    tasks, values, started_at, ended_at = columns
    end = PackEnded(tasks, report.attempt.attempt, node, values, started_at, ended_at)
    return end, report.attempt.at([] if tasks == report.tasks else [each for each in report.tasks if each not in tasks])


def split_completed(report: Completed) -> Iterator[Finished]:
    """A separate report for each attempt."""
    rows = zip(report.attempts, report.values, report.started_at, report.ended_at, strict=False)
    for attempt, data, started_at, ended_at in rows:
        value = Value(data, size_bytes=len(data))
        yield Finished(attempt, State.COMPLETED, value, None, "", started_at, ended_at)


def expand_packs(entries: Iterable[Entry]) -> Iterator[SingleEntry]:
    """The entries of a log, with an entry for each task of a pack."""
    for entry in entries:
        match entry:
            case PackStarted(tasks, attempt, epoch, node):
                yield from (TaskStarted(task, attempt, epoch, node) for task in tasks)
            case PackEnded():
                yield from ends_of(entry)
            case _:
                yield entry


def ends_of(entry: PackEnded) -> Iterator[TaskEnded]:
    """The end of each of these tasks."""
    number, node, state = entry.attempt, entry.node, State.COMPLETED
    for task, data, started_at, ended_at in zip(
        entry.tasks, entry.values, entry.started_at, entry.ended_at, strict=False
    ):
        yield TaskEnded(task, number, state, Value(data, size_bytes=len(data)), None, "", started_at, ended_at, node)
