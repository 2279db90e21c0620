"""The states of tasks at their owner, and how an owner reports why tasks wait. `explain` reads these reports.

States and mismatches are sent as plain numbers, so that a later version can add some.
"""

import zlib
from enum import IntEnum
from typing import NamedTuple

from meshflow.ids import RunId


class TaskState(IntEnum):
    """The one state of a task at its owner. `core/owner/task_states.py` has the meanings and the transitions."""

    UPSTREAM = 0
    READY = 1
    BACKOFF = 2
    UNLOGGED = 3
    TAKEOVER = 4
    PAUSED = 5
    LIMITED = 6
    QUEUED = 7
    CHAINED = 8
    RUNNING = 9
    ENDED = 10
    AWAITING = 11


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
