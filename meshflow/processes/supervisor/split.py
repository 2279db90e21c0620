"""Divides batches of calls and packs of tasks when one of them takes long, so that the remaining ones run elsewhere.

The node tells the process to start no more of them, and shortly afterwards reads which ones have started
(`system/shared_progress.py`). Only the CPU time of the process counts (`system/usage.py`). Otherwise, short tasks would
seem long on a busy host, and dividing the pack would cost more than its tasks.
"""

import asyncio
from collections.abc import Callable

from meshflow.processes.supervisor.assignment import Assignment
from meshflow.processes.supervisor.task_process import TaskProcess
from meshflow.system.usage import ProcessClock

_LONG_S = 0.04
"""A job that takes this long contains a long task or call, because jobs are planned with less work."""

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
) -> None:
    """Call `divide` if a job takes long. The time counts from the moment at which `process`, with the id `pid`, has
    accepted the job. The timer is `assigned.timeout`."""
    own_time = ProcessClock(pid, loop.time())
    assignment.timeout = loop.call_later(_LONG_S, _check, loop, process, assignment, pid, on_split, own_time, _LONG_S)


# These functions get all data as arguments. A nested function that refers to itself would keep a pack of 256 attempts
# in memory until the garbage collector runs. A called timer that its job still refers to would do the same.


def _check(
    loop: asyncio.AbstractEventLoop,
    process: TaskProcess,
    assignment: Assignment,
    pid: int,
    on_split: Callable[[int], None],
    own_time: ProcessClock,
    paused_s: float,
) -> None:
    assignment.timeout = None
    if not process.progress.started_count(assignment.first_number):
        watch(loop, process, assignment, pid, on_split)
    elif own_time.passed_s(loop.time()) > _LONG_S / 2:
        divide(loop, process, assignment, on_split)
    else:
        pause_s = _BACKOFF * paused_s
        assignment.timeout = loop.call_later(
            pause_s, _check, loop, process, assignment, pid, on_split, own_time, pause_s
        )


def divide(
    loop: asyncio.AbstractEventLoop, process: TaskProcess, assignment: Assignment, on_split: Callable[[int], None]
) -> None:
    """Tell `process` to start no more tasks or calls of a job. Then call `on_split` with the number of started ones, or
    a larger number if the job has ended."""
    if assignment.timeout is not None:
        assignment.timeout.cancel()
    process.progress.halt(assignment.first_number)
    assignment.timeout = loop.call_later(_VISIBLE_S, _read_progress, loop, process, assignment, on_split)


def _read_progress(
    loop: asyncio.AbstractEventLoop, process: TaskProcess, assignment: Assignment, on_split: Callable[[int], None]
) -> None:
    assignment.timeout = None
    if started_count := process.progress.started_count(assignment.first_number):
        on_split(started_count)
    else:
        assignment.timeout = loop.call_later(_LONG_S, _read_progress, loop, process, assignment, on_split)
