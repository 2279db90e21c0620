"""Knows whether a caller that starts again finds its instruments as it has left them.

Each unit has a list of its last holders: a caller, then the caller that has last borrowed the unit from that one, and
so on. Each is the attempt since which only this task and its calls have had the unit.

Invariant: before a job gets a unit, the holders from the job's depth on are erased, unless the first is its own task.
"""

from collections.abc import Sequence

from meshflow.protocol.attempts import Attempt
from meshflow.protocol.needs import Unit


class Instruments:
    """The units of a node that shares them with nobody. `node/host_instruments.py` adds locks and files."""

    def __init__(self) -> None:
        self._holders: dict[Unit, list[Attempt]] = {}

    def acquire(self, unit: Unit, *, is_booked: bool = False) -> bool:
        """Whether a job may get this free unit now. `is_booked`: the job need not let other processes go first."""
        return True

    @property
    def held_elsewhere(self) -> list[tuple[str, str]]:
        """As in `NodeStatus`."""
        return []

    def in_order_for(self, attempt: Attempt, units: Sequence[Unit], depth: int) -> list[Unit]:
        """First the units that the task has had, then those that no caller would miss."""

        def rank(unit: Unit) -> tuple[bool, bool]:
            holders = self._read(unit)[depth:]
            return not _begins_with(attempt, holders), bool(holders)

        return sorted(units, key=rank)

    def assign(self, attempt: Attempt, unit: Unit, depth: int) -> None:
        """A job gets a unit. `depth` is the number of its callers that have the unit too."""
        if not _begins_with(attempt, self._read(unit)[depth:]):
            self._truncate(unit, depth)

    def token(self, attempt: Attempt, unit: Unit, depth: int) -> str:
        """A text that two attempts at a caller share only if no other job has had the unit between them."""
        holders = self._read(unit)
        own = holders[depth] if _begins_with(attempt, holders[depth:]) else attempt
        if len(holders) == depth:
            self._append(unit, own)
        return f"{unit.name}/{unit.number}/{own.attempt}.{own.epoch}"

    def _read(self, unit: Unit) -> list[Attempt]:
        return self._holders.get(unit, [])

    def _append(self, unit: Unit, holder: Attempt) -> None:
        self._holders.setdefault(unit, []).append(holder)

    def _truncate(self, unit: Unit, count: int) -> None:
        del self._read(unit)[count:]


def _begins_with(attempt: Attempt, holders: Sequence[Attempt]) -> bool:
    return bool(holders) and holders[0].run == attempt.run and holders[0].task == attempt.task
