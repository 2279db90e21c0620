"""Pauses the calls whose large results pile up before slower calls, so that memory does not grow with a chain of maps.

Invariant, because of which nothing deadlocks: a backlog consists of calls that have all their arguments, and a node
that can run them, or of the rest of a running total behind such a call. It pauses only lines that are earlier in their
chain (`sources_of`), and never the last one.
"""

from collections.abc import Iterable, Mapping

from meshflow.core.backlog_limits import BACKLOG_BYTES, SPARE_COUNT
from meshflow.core.caller.call_batches import Call, CallQueue, Function
from meshflow.core.dispatch.dispatch import Dispatcher

_MAX_SOURCES = 8
_MAX_TOTALS = 4
"""The number of consuming functions for which a producer remembers a call. Each lambda of a loop may have new code."""


def sources_of(call: Call, producers: Iterable[Call]) -> tuple[Function, ...]:
    """The lines that a call with large arguments from these producers may pause, the nearest ones first."""
    earlier: dict[Function, None] = {}
    for producer in producers:
        earlier[producer.function] = None
        earlier |= {each: None for each in producer.sources if each.digest != call.function.digest}
    lines = (each for each in earlier if not each.has_references)
    return tuple([each for each in lines if call.inputs or each.depth < call.function.depth][:_MAX_SOURCES])


class Backlogs:
    """Those of one client."""

    def __init__(self, dispatcher: Dispatcher) -> None:
        self._dispatcher = dispatcher
        self.consumers: dict[Function, dict[Function, CallQueue]] = {}
        """For each producer: the lines in which its results may wait."""
        self._latest: dict[Function, dict[str, Call]] = {}
        """For each producer: the last call of each code that has got its results. It may lead a running total."""
        self.paused: dict[Function, None] = {}

    def add(self, line: CallQueue, calls: Iterable[Call]) -> None:
        """These calls have begun to wait."""
        for call in calls:
            for source in call.sources:
                self.consumers.setdefault(source, {})[line.function] = line
                self._latest.setdefault(source, {})[line.function.digest] = call

    def update(self, lines: Mapping[Function, CallQueue], slots: Mapping[str, int]) -> list[Function]:
        """Decide which of these lines are paused. Returns those that have changed."""
        before = self.paused
        self.paused = {}
        for producer in [*self.consumers]:
            line = lines.get(producer)
            if line is None or not line.waiting:
                del self.consumers[producer]
                del self._latest[producer]
            elif not line.waiting[0].is_awaited:
                self._prune(producer)
                if self._is_full(producer, slots):
                    self.paused[producer] = None
        return [each for each in before | self.paused if (each in before) != (each in self.paused) and each in lines]

    def room(self, line: CallQueue, slots: int) -> int:
        """How many more batches a producer in `consumers` may have on nodes. For quick calls, nodes grant far
        more credit than a backlog may hold."""
        size_bytes = max(call.source_bytes for call in self._latest[line.function].values())
        limit = max(2 * slots + SPARE_COUNT, BACKLOG_BYTES // max(1, size_bytes))
        return max(0, limit - line.out_count)

    def _is_full(self, producer: Function, slots: Mapping[str, int]) -> bool:
        count = 0
        total_bytes = 0
        for first, length in self._backlogs_of(producer):
            if not self._dispatcher.match(first.function.requirements).nodes:
                continue
            count += length
            total_bytes += length * first.source_bytes
            if total_bytes >= BACKLOG_BYTES and count >= slots.get(first.function.queue, 0) + SPARE_COUNT:
                return True
        return False

    def _prune(self, producer: Function) -> None:
        """Forget its empty lines, and its oldest calls."""
        lines = self.consumers[producer]
        self.consumers[producer] = {function: line for function, line in lines.items() if line.waiting}
        latest = self._latest[producer]
        for digest in [*latest][:-_MAX_TOTALS]:
            del latest[digest]

    def _backlogs_of(self, producer: Function) -> list[tuple[Call, int]]:
        """The first call and the length of each, after `_prune`."""
        backlogs = [(line.waiting[0], len(line.waiting)) for line in self.consumers[producer].values()]
        for digest, call in self._latest[producer].items():
            if digest != producer.digest and (total := call.total) is not None:
                backlogs.append((call, total.waiting_count))
        return backlogs
