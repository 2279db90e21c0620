"""Pauses the calls whose large results pile up before slower calls, so that memory does not grow with a chain of maps.

Invariant, because of which nothing deadlocks: a backlog consists of calls that have all their arguments, and a node
that can run them. It pauses only lines that are earlier in their chain (`sources_of`), and never the last one.
"""

from collections.abc import Iterable, Mapping

from meshflow.core.backlog_limits import BACKLOG_BYTES, SPARE_COUNT
from meshflow.core.caller.call_batches import Call, CallQueue, Function
from meshflow.core.dispatch.dispatch import Dispatcher

_MAX_SOURCES = 8


def sources_of(call: Call, producers: Iterable[Call]) -> tuple[Function, ...]:
    """The lines that a call with large arguments from these producers may pause, the nearest ones first."""
    earlier = {function: None for each in producers for function in (each.function, *each.sources)}
    lines = (each for each in earlier if not each.has_references)
    return tuple([each for each in lines if call.inputs or each.depth < call.function.depth][:_MAX_SOURCES])


class Backlogs:
    """Those of one client."""

    def __init__(self, dispatcher: Dispatcher) -> None:
        self._dispatcher = dispatcher
        self.consumers: dict[Function, dict[Function, CallQueue]] = {}
        """For each producer: the lines in which its results may wait."""
        self.paused: dict[Function, None] = {}

    def add(self, line: CallQueue, calls: Iterable[Call]) -> None:
        """These calls have begun to wait."""
        for call in calls:
            for source in call.sources:
                self.consumers.setdefault(source, {})[line.function] = line

    def update(self, lines: Mapping[Function, CallQueue], slots: Mapping[str, int]) -> list[Function]:
        """Decide which of these lines are paused. Returns those that have changed."""
        before = self.paused
        self.paused = {}
        for producer in [*self.consumers]:
            line = lines.get(producer)
            if line is None or not line.waiting:
                del self.consumers[producer]
            elif not line.waiting[0].is_awaited and self._is_full(producer, slots):
                self.paused[producer] = None
        return [each for each in before | self.paused if (each in before) != (each in self.paused) and each in lines]

    def _is_full(self, producer: Function, slots: Mapping[str, int]) -> bool:
        consumers = self.consumers[producer]
        for function in [function for function, line in consumers.items() if not line.waiting]:
            del consumers[function]
        count = 0
        total_bytes = 0
        for function, line in consumers.items():
            if not self._dispatcher.match(function.requirements).nodes:
                continue
            count += len(line.waiting)
            total_bytes += len(line.waiting) * line.waiting[0].source_bytes
            if total_bytes >= BACKLOG_BYTES and count >= slots.get(function.queue, 0) + SPARE_COUNT:
                return True
        return False
