"""The large results and temporary files of a stage (`stages.py`) that wait for the tasks of a later stage.

Invariant: a result is in the backlog only if its consumer can start without any further task of the same stage. So a
backlog shrinks even while its stage is throttled (`core/owner/backpressure.py`). The results for an incomplete group,
or for a task that needs every row, are not in it.
"""

from collections import Counter
from collections.abc import Container, Iterator

from meshflow.core.run.dagrun import DagRun
from meshflow.core.run.stages import Stages

_MAX_AWAITED = 16
"""The number of tasks for which a consumer may still wait."""

_TEMPORARY_BYTES = 2**20
"""What the temporary files of an instance count. The log does not have their sizes."""


class Backlog:
    """That of one stage."""

    def __init__(self) -> None:
        self.sizes: dict[int, int] = {}
        """For each task with a waiting result: the bytes that wait for its consumer."""
        self.total_bytes = 0
        self.consumers = Counter[int]()
        """The tasks for which these results wait, each with their number."""
        self._consumer_of: dict[int, int] = {}

    def add(self, producer: int, consumer: int, size_bytes: int) -> None:
        """The result of a task that is not in it waits for this consumer."""
        self.total_bytes += size_bytes
        self.sizes[producer] = size_bytes
        self._consumer_of[producer] = consumer
        self.consumers[consumer] += 1

    def remove(self, producer: int) -> int | None:
        """Returns the consumer for which its result has waited; None: it was not in the backlog."""
        self.total_bytes -= self.sizes.pop(producer, 0)
        consumer = self._consumer_of.pop(producer, None)
        if consumer is not None:
            self.consumers[consumer] -= 1
            if not self.consumers[consumer]:
                del self.consumers[consumer]
        return consumer


def result_bytes(fold: DagRun, task: int) -> int:
    """The room that the result of a task takes until it is consumed."""
    value = fold.held.get(task)
    return (value.size_bytes if value else 0) + _TEMPORARY_BYTES * fold.temporaries.has_files(task)


def tasks_until_consumed(fold: DagRun, stages: Stages, producer: int, known: Container[int]) -> list[int]:
    """A consumer of this task's large result that has not started, and the tasks for which that still waits.
    Empty: the result is in no backlog. The search ends at the `known` consumers of the stage's backlog, so it is short
    even in a long running total."""
    stage = stages.of(producer)
    if stage is None or not result_bytes(fold, producer):
        return []
    if fold.mapped_of(producer) == producer and len(fold.children(producer)) > _MAX_AWAITED:
        return []
    unstarted = (each for each in _row_consumers(fold, producer) if not _has_started(fold, each))
    found: list[int] = []
    for consumer in unstarted:
        tasks = _with_awaited(fold, stages, consumer, stage, known)
        if len(tasks) == 1:
            return tasks
        found = found or tasks
    return found


def next_producers(fold: DagRun, consumer: int) -> list[int]:
    """The tasks with large results for the next link after this consumer, as in a running total."""
    children = fold.children(consumer)
    lists = [fold.parents(child) for child in children] if len(children) <= _MAX_AWAITED else []
    return [
        parent
        for parents in lists
        if len(parents) <= _MAX_AWAITED
        for parent, _ in parents
        if result_bytes(fold, parent)
    ]


def waiting_bytes(fold: DagRun, stages: Stages, producer: int, consumer: int) -> int:
    """Those of the results of the producer's stage for this consumer, which may be a group."""
    stage = stages.of(producer)
    members = (parent for parent, _ in fold.parents(consumer) if stages.of(parent) == stage)
    return sum(result_bytes(fold, each) for each in {producer, *members})


def _row_consumers(fold: DagRun, producer: int) -> Iterator[int]:
    """The tasks that get its result, the last one first, and the maps that will have such instances."""
    yield from reversed(fold.children(producer))
    mapped = fold.mapped_of(producer)
    for child in fold.children(mapped)[:_MAX_AWAITED]:
        if not fold.is_split(child) and mapped in fold.followed(child):
            yield child


def _has_started(fold: DagRun, task: int) -> bool:
    """A split only prepares the real consumers."""
    is_split = fold.tasks.shapes[task].splits is not None
    return fold.states[task].is_final or (task in fold.started_on and not is_split)


def _with_awaited(fold: DagRun, stages: Stages, consumer: int, stage: int, known: Container[int]) -> list[int]:
    """Empty: it may wait for an unstarted task of `stage`, for a person, or for any later step."""
    tasks = [consumer]
    for task in tasks:
        if task in known and task != consumer:
            continue
        shape = fold.tasks.shapes[task]
        needs_release = task not in fold.started_on if stages.of(task) == stage else task == stage
        if needs_release or shape.wait_name or shape.is_remover or task in fold.calls.callers:
            return []
        awaited = [] if fold.is_open(task) else fold.awaited(task, _MAX_AWAITED)
        if len(awaited) < fold.pending_count(task) or len(tasks) > _MAX_AWAITED:
            return []
        if any(_is_awaited_whole(fold, each, shape.follows) for each in awaited):
            return []
        tasks += [each for each in awaited if each not in tasks]
    return tasks


def _is_awaited_whole(fold: DagRun, task: int, follows: tuple[str, ...]) -> bool:
    return fold.tasks.shapes[task].splits is not None and fold.tasks.names[task] not in follows
