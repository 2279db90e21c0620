"""Divides batches of calls and packs of tasks when one of them takes long, so that the remaining ones run elsewhere.

The node tells the process to start no more of them, and shortly afterwards reads which ones have started
(`system/shared_progress.py`). Only the CPU time of the process counts (`system/usage.py`). Otherwise, short tasks would
seem long on a busy host, and dividing the pack would cost more than its tasks.
"""

import asyncio
from collections.abc import Callable, Iterator

from meshflow.processes.supervisor.assignment import Assignment
from meshflow.processes.supervisor.task_process import TaskProcess
from meshflow.system.usage import ProcessClock

_LONG_S = 0.04
"""A job that takes this long contains a long task or call, because jobs are planned with less work."""

_LARGE_FACTOR = 12
"""A chain that expects large values is planned with so much more work (`core/run/chains.py`)."""

_BACKOFF = 4
"""The factor by which the pause grows after each check, for a process that gets little CPU time."""

_VISIBLE_S = 0.002
"""This time after a process was told to start no more tasks, all started ones are visible."""


def watch(
    loop: asyncio.AbstractEventLoop,
    process: TaskProcess,
    assignment: Assignment,
    pid: int,
    on_split: Callable[[int], None],
    expects_large: bool = False,
) -> None:
    """Divide a job if it takes long. The time counts from the moment at which `process`, with the id `pid`, has
    accepted the job. The timer is `assignment.timeout`."""
    long_s = _LONG_S * _LARGE_FACTOR if expects_large else _LONG_S

    def watching() -> Iterator[float]:
        own_time, pause_s = ProcessClock(pid, loop.time()), long_s
        while True:
            yield pause_s
            if not process.progress.started_count(assignment.first_number):
                own_time, pause_s = ProcessClock(pid, loop.time()), long_s
            elif own_time.passed_s(loop.time()) > long_s / 2:
                break
            else:
                pause_s *= _BACKOFF
        yield from _dividing(process, assignment, on_split)

    _advance(loop, assignment, watching())


def divide(
    loop: asyncio.AbstractEventLoop, process: TaskProcess, assignment: Assignment, on_split: Callable[[int], None]
) -> None:
    """Tell `process` to start no more tasks or calls of a job. Then call `on_split` with the number of started ones, or
    a larger number if the job has ended."""
    if assignment.timeout is not None:
        assignment.timeout.cancel()
    _advance(loop, assignment, _dividing(process, assignment, on_split))


def _advance(loop: asyncio.AbstractEventLoop, assignment: Assignment, pauses_s: Iterator[float]) -> None:
    """Run a generator that yields its pauses. A called timer that its job still refers to would keep a pack of 256
    attempts in memory until the garbage collector runs."""
    assignment.timeout = None
    if (pause_s := next(pauses_s, None)) is not None:
        assignment.timeout = loop.call_later(pause_s, _advance, loop, assignment, pauses_s)


def _dividing(process: TaskProcess, assignment: Assignment, on_split: Callable[[int], None]) -> Iterator[float]:
    process.progress.halt(assignment.first_number)
    yield _VISIBLE_S
    while not (started_count := process.progress.started_count(assignment.first_number)):
        yield _LONG_S
    on_split(started_count)
