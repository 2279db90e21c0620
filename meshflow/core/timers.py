"""The deadlines of the state machines that have nothing to do in most turns of a node.

A deadline is computed once, and again only after the machine has had input or was flushed. The machine itself clears
its `CachedDeadline`, so it does not matter whether the input comes from the node or directly from the shell.

Invariant: a cached deadline is never later than the true one. The simulator checks this (`Timers.outdated`).
"""

import math
from collections.abc import Iterator
from typing import Protocol

from meshflow.protocol.effects import Effect


class CachedDeadline:
    """The last result of a machine's `deadline`. The parts of a machine share one."""

    def __init__(self) -> None:
        self.at: float | None = None
        """None: the deadline must be computed."""

    def clear(self) -> None:
        """Must be called by every method that may make the deadline earlier, and by `flush`."""
        self.at = None


class TimedMachine(Protocol):
    """A state machine that is flushed only at its deadline."""

    cached_deadline: CachedDeadline

    def deadline(self) -> float:
        """When `flush` is next due without any input."""

    def flush(self, now: float) -> list[Effect]:
        """Perform everything that is due."""


class Timers:
    """The deadlines of some machines."""

    def __init__(self, *machines: TimedMachine) -> None:
        self._machines = machines

    def deadline(self) -> float:
        """The earliest deadline."""
        earliest_at = math.inf
        for machine in self._machines:
            cached = machine.cached_deadline
            if cached.at is None:
                cached.at = machine.deadline()
            earliest_at = min(earliest_at, cached.at)
        return earliest_at

    def due(self, now: float) -> Iterator[TimedMachine]:
        """The machines to flush, in order. The flush of one machine may make a later machine due."""
        for machine in self._machines:
            cached = machine.cached_deadline
            if cached.at is None:
                cached.at = machine.deadline()
            if now >= cached.at:
                yield machine

    def outdated(self) -> list[str]:
        """The class names of the machines that break the invariant."""
        return [
            type(machine).__name__
            for machine in self._machines
            if (cached_at := machine.cached_deadline.at) is not None and cached_at > machine.deadline()
        ]
