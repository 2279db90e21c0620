"""The states of tasks at their owner, and how an owner reports why tasks wait. `explain` reads these reports.

States and mismatches are sent as plain numbers, so that a later version can add some.
"""

import zlib
from enum import IntEnum
from typing import NamedTuple

from meshflow.ids import RunId


class TaskState(IntEnum):
    """The one state of a task at its owner. `core/owner/task_states.py` has the transitions."""

    UPSTREAM = 0
    """A parent has not ended, or its lost result is being computed again."""
    READY = 1
    """The task is about to pass the holds. No task stays in this state."""
    BACKOFF = 2
    """The delay before a retry has not passed."""
    UNLOGGED = 3
    """A log entry must be stored before the task may start."""
    TAKEOVER = 4
    """A new owner has not yet heard which attempts the nodes have."""
    PAUSED = 5
    """The run is paused."""
    LIMITED = 6
    """The option `concurrency` or `rate` allows no further attempt now."""
    QUEUED = 7
    """The task is offered to the nodes that match its constraints."""
    CHAINED = 8
    """The task was sent together with its parent, which has not ended."""
    RUNNING = 9
    """A node has an attempt, which may still wait for a slot there."""
    ENDED = 10
    """The task has its final state."""
    AWAITING = 11
    """A `wait_for` has neither got its value nor timed out."""
    DEFERRED = 12
    """The task removes temporary files that a kept step may still need."""
    SUSPENDED = 13
    """The task has given up its process, and none of the calls for which it waits has ended."""
    THROTTLED = 14
    """The large results of other instances of its map wait for a slower map."""


class Mismatch(IntEnum):
    """Why a node may not run a job (`core/dispatch/constraints.py`)."""

    QUEUE = 1
    DRAINING = 2
    LIFETIME = 3
    RESOURCES = 4
    UNHEALTHY = 5
    PACKAGES = 6
    AVOIDED = 7
    FOLDER = 8

    @property
    def is_preference(self) -> bool:
        """Whether the node would get the job if there were no better one."""
        return self in (Mismatch.UNHEALTHY, Mismatch.PACKAGES, Mismatch.AVOIDED)


class PassedOver(NamedTuple):
    """Nodes that satisfy the requirements of some queued tasks, but do not get them."""

    queue: str
    tasks: tuple[int, ...]
    """Empty: there are too many to list, and this stands for all further tasks of the queue."""
    nodes: tuple[tuple[str, int, str], ...]
    """For each node: its name, its `Mismatch`, and how its packages differ or which folder it lacks."""


class Waits(NamedTuple):
    """Why the tasks of a dag run wait. There is no report for a run whose ready tasks only wait for any free slot."""

    run: RunId
    packed_states: bytes
    passed_over: tuple[PassedOver, ...] = ()


def pack_states(states: bytearray) -> bytes:
    """One byte for each task, compressed: neighbours mostly have the same state."""
    return zlib.compress(states, 1)


def unpack_states(packed: bytes, count: int) -> bytes:
    """The states of at most the first `count` tasks; none if the bytes are damaged."""
    try:
        return zlib.decompressobj().decompress(packed, max(1, count))
    except zlib.error:
        return b""
