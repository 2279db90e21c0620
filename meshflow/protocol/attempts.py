"""The identity of one attempt at a task."""

from collections.abc import Sequence
from typing import NamedTuple

from meshflow.ids import RunId
from meshflow.protocol.structs import tagged

CONFIRM = "confirm"
"""The signal of an attempt that is about to replace a file. It is answered only while the attempt is current."""


@tagged(43)
class Attempt(NamedTuple):
    """Names one attempt at a task. `epoch` is the epoch of the owner that sent it to a node.

    This is a tuple, because it is the key of many tables, and is looked up there a dozen times for each task.
    """

    run: RunId
    task: int
    attempt: int
    epoch: int

    def at(self, tasks: Sequence[int]) -> tuple["Attempt", ...]:
        """The same attempt at other tasks, for a pack. A loop in C creates them in half the time."""
        count = len(tasks)
        rows = zip([self.run] * count, tasks, [self.attempt] * count, [self.epoch] * count, strict=True)
        return tuple(map(tuple.__new__, [Attempt] * count, rows))
