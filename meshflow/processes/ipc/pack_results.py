"""The ends of the tasks in a pack, written to memory that a task process shares with its node
(`system/shared_progress.py`).

A separate message for each end would take longer than the task. So the process writes down the ends and reports many
together: after the last task of the pack, after `_WAIT_S`, and before every other message. If the node must know
earlier, it reads the memory itself: when output has arrived, when a task must be killed, or when the process has died.

Invariants:
1. Every end is in this memory or was reported. The node may learn of it twice, but the numbers of the tasks show this.
2. The node never reads an entry that is being changed, because the process takes the memory cell back before it writes
   again.
"""

import math
import struct

from meshflow.errors import PeerError
from meshflow.processes.ipc.frames import TasksCompleted
from meshflow.system.shared_progress import BITS, BUFFERED, Progress

MAX_VALUE_BYTES = 4096
"""Larger values are not noted, so that there is room for others."""

_WAIT_S = 0.1
"""The maximum delay of a report about the end of a task, in seconds, without the duration of the next task. For a pack
with a long task, the node learns of the end earlier, because it divides the pack (`processes/supervisor/split.py`)."""

_HEAD = struct.Struct("=ddI")
"""The start and end of the task, and the size of the value, which follows."""


End = tuple[bytes, float, float]
"""The end of a task in a pack: its value, its start and its end, in wall clock times."""


class ResultBuffer:
    """The notes of a task process that were not sent yet."""

    def __init__(self, progress: Progress) -> None:
        self._cells, self._buffer = progress.cells, progress.buffer
        self._number = 0
        self._size = 0
        self._since = 0.0

    def add(self, number: int, value: bytes, started_at: float, ended_at: float) -> bool:
        """Note the end of task `number`. The numbers since the last `clear` must be consecutive. Returns whether the
        notes must be sent now."""
        size, buffer = self._size, self._buffer
        if not size:
            self._number, self._since = number, started_at
        _HEAD.pack_into(buffer, size, started_at, ended_at, len(value))
        size += _HEAD.size
        self._size = end = size + len(value)
        buffer[size:end] = value
        self._cells[BUFFERED] = (self._number << BITS) + end
        return ended_at - self._since > _WAIT_S or end + _HEAD.size + MAX_VALUE_BYTES > len(buffer)

    def frame(self) -> TasksCompleted | None:
        """The frame with the notes; None: there are none."""
        return TasksCompleted(self._number, bytes(self._buffer[: self._size])) if self._size else None

    def clear(self) -> None:
        """Remove the notes, because they were sent."""
        self._cells[BUFFERED] = self._size = 0


def read_buffered(progress: Progress) -> TasksCompleted | None:
    """Read the notes of a process. None: there are none, or the process is sending them just now."""
    number, size = divmod(progress.cells[BUFFERED], 1 << BITS)
    data = bytes(progress.buffer[:size])
    return TasksCompleted(number, data) if data and progress.cells[BUFFERED] >> BITS == number else None


def parse_ends(completed: TasksCompleted) -> list[End]:
    """The ends of these tasks.

    Raises:
        PeerError: the notes are invalid.
    """
    data, at, found = completed.ends, 0, []
    while at < len(data):
        try:
            started_at, ended_at, size = _HEAD.unpack_from(data, at)
        except struct.error as problem:
            raise PeerError(f"no ends of tasks: {problem}") from None
        if not math.isfinite(ended_at - started_at):
            raise PeerError("no ends of tasks: a time is not finite")
        at += _HEAD.size + size
        found.append((data[at - size : at], started_at, ended_at))
    if at > len(data):
        raise PeerError("no ends of tasks: the last is cut off")
    return found
