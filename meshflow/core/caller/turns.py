"""The order of functions that wait on queues: higher ranks first, and functions with the same rank in turns.
The work for a function does not grow with the number of functions."""

from collections import OrderedDict
from collections.abc import Iterator

from meshflow.core.caller.call_batches import Function


class Turns:
    """Functions in the order of their turns, by queue. `has_one_queue`: the functions of all queues are in a single
    line, under the queue ""."""

    def __init__(self, *, has_one_queue: bool = False) -> None:
        self._has_one_queue = has_one_queue
        # Not plain dicts: after many removals, the search for the first key has to pass all the gaps.
        self._queues: dict[str, dict[int, OrderedDict[Function, None]]] = {}

    @property
    def queues(self) -> tuple[str, ...]:
        """The queues that have functions."""
        return tuple(self._queues)

    def join(self, function: Function) -> None:
        """Add a function at the end of its line, unless it is already there."""
        self._queues.setdefault(self._queue_of(function), {}).setdefault(function.rank, OrderedDict())[function] = None

    def leave(self, function: Function) -> None:
        """Remove a function from its line."""
        queue = self._queue_of(function)
        ranks, rank = self._queues.get(queue, {}), function.rank
        line = ranks.get(rank, OrderedDict())
        line.pop(function, None)
        if not line and ranks.pop(rank, None) is not None and not ranks:
            del self._queues[queue]

    def had_turn(self, function: Function) -> None:
        """Move a function behind the others, because it had its turn."""
        self.leave(function)
        self.join(function)

    def in_order(self, queue: str = "") -> Iterator[Function]:
        """The functions of a queue, beginning with the next one. Nothing may be changed during the iteration."""
        for _, line in sorted(self._queues.get(queue, {}).items(), reverse=True):
            yield from line

    def all_of(self, queue: str) -> dict[Function, None]:
        """All functions of a queue."""
        return {function: None for line in self._queues.get(queue, {}).values() for function in line}

    def first(self, queue: str) -> Function:
        """The next function of a queue. The queue must have one."""
        ranks = self._queues[queue]
        return next(iter(ranks[max(ranks)]))

    def _queue_of(self, function: Function) -> str:
        return "" if self._has_one_queue else function.queue
