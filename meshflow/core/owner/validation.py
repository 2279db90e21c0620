"""Checks that the task states of a dag run are possible. The simulator does this after every step of a node."""

from collections.abc import Iterator

from meshflow.core.dispatch.dispatch import Dispatcher
from meshflow.core.owner.owner import Owner
from meshflow.core.owner.scheduler import DagScheduler
from meshflow.core.owner.task_states import CHAINED, ENDED, HELD, QUEUED, RUNNING, UPSTREAM
from meshflow.protocol.waits import TaskState

_AS_QUEUED = bytes.maketrans(bytes(HELD), bytes([QUEUED] * len(HELD)))


def violations(owner: Owner) -> Iterator[str]:
    """The transitions that the table lacks, and the contradictions, in all dag runs of a node."""
    for run, dag in owner.dags.items():
        for text in (*dag.scheduler.states.illegal_transitions(), *contradictions(dag.scheduler, owner.dispatcher)):
            yield f"{run}: {text}"


def contradictions(scheduler: DagScheduler, dispatcher: Dispatcher) -> Iterator[str]:
    """The states that contradict the log, the attempts, the holds or the dispatcher. This looks at every task."""
    states, expected = scheduler.states, _expected_states(scheduler)
    if (actual := states.codes.translate(_AS_QUEUED)) != expected:
        for task, (code, right) in enumerate(zip(actual, expected, strict=True)):
            if code != right:
                yield f"task {task} is {TaskState(states.codes[task]).name}, but should be {TaskState(right).name}"
    for state in HELD:
        for task in states.find(state):
            if not scheduler.will_release(task):
                yield f"task {task} is {state.name}, but nothing will release it"
    if queued := states.find(QUEUED):
        entries = {task for _, jobs in dispatcher.lines() for task in jobs.tasks_of(scheduler.log.run)}
        yield from (f"task {task} is QUEUED, but the dispatcher lacks it" for task in queued if task not in entries)
        yield from (f"task {queued[0]} is QUEUED, but its run is {state.name}" for state in scheduler.suspensions)
    for task in scheduler.active.without([*scheduler.fold.started_on]):
        yield f"task {task} runs according to the log, but has no attempt"


def _expected_states(scheduler: DagScheduler) -> bytearray:
    """What follows from the log and the attempts alone. QUEUED stands for the held states too."""
    fold = scheduler.fold
    expected = bytearray([ENDED if state.is_final else UPSTREAM for state in fold.states])
    for task in fold.open_of(range(fold.total_count)):
        expected[task] = QUEUED
    for attempt in scheduler.active.attempts:
        expected[attempt.task] = RUNNING if attempt.task in fold.started_on else CHAINED
    return expected
