"""Divides batches of calls and packs of tasks when one of them takes long, so that the remaining ones run elsewhere.

The node tells the process to start no more of them, and shortly afterwards reads which ones have started
(`system/shared_progress.py`). Only the CPU time of the process counts (`system/usage.py`). Otherwise, short tasks would
seem long on a busy host, and dividing the pack would cost more than its tasks.
"""

import asyncio
from collections.abc import Callable

from meshflow.processes.supervisor.assignment import Assigned
from meshflow.processes.supervisor.task_process import TaskProcess
from meshflow.system.usage import OwnTime

_LONG_S = 0.04
"""A job that takes this long contains a long task or call, because jobs are planned with less work."""

_CROWDED = 4
"""The factor by which the pause grows after each check, for a process that gets little CPU time."""

_SEEN_S = 0.002
"""This time after a process was told to start no more tasks, all started ones are visible."""


def watch(
    loop: asyncio.AbstractEventLoop,
    process: TaskProcess,
    assigned: Assigned,
    pid: int,
    parted: Callable[[int], None],
) -> None:
    """Call `part` if a job takes long. The time counts from the moment at which `process`, with the id `pid`, has
    accepted the job. The timer is `assigned.timeout`."""
    own_time = OwnTime(pid, loop.time())
    assigned.timeout = loop.call_later(_LONG_S, _look, loop, process, assigned, pid, parted, own_time, _LONG_S)


# These functions get all data as arguments. A nested function that refers to itself would keep a pack of 256 attempts
# in memory until the garbage collector runs. A called timer that its job still refers to would do the same.


def _look(
    loop: asyncio.AbstractEventLoop,
    process: TaskProcess,
    assigned: Assigned,
    pid: int,
    parted: Callable[[int], None],
    own_time: OwnTime,
    paused_s: float,
) -> None:
    assigned.timeout = None
    if not process.progress.begun(assigned.first_number):
        watch(loop, process, assigned, pid, parted)
    elif own_time.passed_s(loop.time()) > _LONG_S / 2:
        part(loop, process, assigned, parted)
    else:
        pause_s = _CROWDED * paused_s
        assigned.timeout = loop.call_later(pause_s, _look, loop, process, assigned, pid, parted, own_time, pause_s)


def part(
    loop: asyncio.AbstractEventLoop, process: TaskProcess, assigned: Assigned, parted: Callable[[int], None]
) -> None:
    """Tell `process` to start no more tasks or calls of a job. Then call `parted` with the number of started ones, or a
    larger number if the job has ended."""
    if assigned.timeout is not None:
        assigned.timeout.cancel()
    process.progress.halt(assigned.first_number)
    assigned.timeout = loop.call_later(_SEEN_S, _see, loop, process, assigned, parted)


def _see(
    loop: asyncio.AbstractEventLoop, process: TaskProcess, assigned: Assigned, parted: Callable[[int], None]
) -> None:
    assigned.timeout = None
    if begun_count := process.progress.begun(assigned.first_number):
        parted(begun_count)
    else:
        assigned.timeout = loop.call_later(_LONG_S, _see, loop, process, assigned, parted)
