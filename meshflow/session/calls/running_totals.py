"""Counts the calls of running totals that could start if the total were further (`core/caller/backlogs.py`).

    total = client.submit(add, total, client.submit(load, path))

Invariant: a call has a `total` only until it ends. So the work that this total pauses always goes on again.
"""

from collections.abc import Iterable

from meshflow.core.caller.call_batches import Call, RunningTotal
from meshflow.protocol.structs import Struct


class _Link(Struct, frozen=False):
    total: RunningTotal
    previous: Call
    is_counted: bool = False


class RunningTotals:
    """Those of one client. Its user holds a lock."""

    def __init__(self) -> None:
        self._links: dict[Call, _Link] = {}
        """The calls that wait for the one before them."""

    def add(self, call: Call, producers: Iterable[Call]) -> None:
        """A call begins to wait for these. It is part of a total if just one of them has its own function."""
        own = [each for each in producers if each.function.digest == call.function.digest]
        if len(own) != 1:
            return
        (previous,) = own
        total = self._links[previous].total if previous in self._links else RunningTotal()
        previous.total = total
        self._links[call] = _Link(total, previous)

    def note_result(self, call: Call, producer: object, remaining_count: int) -> None:
        """A call has got the result of a producer, and waits for so many others."""
        link = self._links.get(call)
        if link is None:
            return
        if producer is link.previous:
            self.remove(call)
        elif remaining_count == 1:
            link.is_counted = True
            link.total.waiting_count += 1

    def remove(self, call: Call) -> None:
        """It no longer waits for the call before it."""
        link = self._links.pop(call, None)
        if link is not None:
            link.previous.total = None
            link.total.waiting_count -= link.is_counted
