"""Calls that use the results of other calls as arguments. They start when all these results exist.

    total = client.submit(sum, client.map(count, paths))

Invariants:
1. All other arguments are pickled when the call is submitted, so later changes in the program have no effect.
2. Errors and cancellations are passed on at once, even through a chain of thousands of calls.
3. The future of such a call always ends, even if the client is closed while it waits.
4. A call releases the futures as soon as it has their results, and a call with large results among its arguments goes
   before the calls that make more of these (`Function.rank`), or pauses them (`core/caller/backlogs.py`). So a chain
   holds few values that the program does not.
5. A result that is on a node stays there, unless the program itself needs the arguments of the call.
"""

import threading
from collections import deque
from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING, Any

from meshflow.core.caller.backlogs import sources_of
from meshflow.core.caller.call_batches import MAX_DEPTH, Call
from meshflow.packing.calls import dump_arguments
from meshflow.packing.placeholders import FuturePlaceholder, is_future, map_leaves
from meshflow.packing.references import input_placeholder
from meshflow.pickling import manager_proxies
from meshflow.pickling.buffers import LARGE_BYTES, load
from meshflow.pickling.kept_value import KeptValue
from meshflow.protocol.structs import replace
from meshflow.session.calls.failed_call import name_source
from meshflow.session.calls.future import CallFuture
from meshflow.session.calls.running_totals import RunningTotals
from meshflow.session.connection.call_results import CallFailed, settle

if TYPE_CHECKING:
    from meshflow.session.calls.calls import PreparedFunction
    from meshflow.session.connection.references import HeldResult


class DeferredCall:
    """A call that waits for `futures`."""

    def __init__(self, prepared: "PreparedFunction", arguments: tuple[Any, ...], keywords: Any) -> None:
        """Raises PickleFailed: something else among its arguments cannot be pickled."""
        self.futures: list[Any] = []
        self.inputs: dict[Any, HeldResult] = {}
        """The results of those that are on nodes."""
        self._kept: list[KeptValue[Any]] = []
        self.call = prepared.empty_call()
        self._prepared = prepared
        managed_count = manager_proxies.pickled_count
        positional, named = map_leaves((arguments, dict(keywords or {})), self._placeholder)
        self._other_arguments = dump_arguments(positional, named, uses=[])
        if managed_count != manager_proxies.pickled_count:
            self.call.held = arguments, keywords

    def _placeholder(self, part: Any) -> Any:
        if type(part) is KeptValue:  # It cannot change, and need not be unpickled here.
            self._kept.append(part)
            return FuturePlaceholder(-len(self._kept))
        if not is_future(part):
            return part
        self.futures.append(part)
        return FuturePlaceholder(len(self.futures) - 1)

    def fill(self) -> None:
        """Create the arguments from the results of the futures, which have all ended. Raises PickleFailed."""
        inputs = {future: input_placeholder(number) for number, future in enumerate(self.inputs)}

        def value_of(part: Any) -> Any:
            if type(part) is not FuturePlaceholder:
                return part
            if part.number < 0:
                return self._kept[-1 - part.number]
            future = self.futures[part.number]
            return inputs.get(future) or future.result()

        self._prepared.fill(self.call, *map_leaves(load(self._other_arguments), value_of))
        self.call.inputs = tuple(self.inputs.values())
        is_large = len(self.call.data) > LARGE_BYTES
        if is_large or self.inputs:
            self._join_chain(is_large=is_large)

    @property
    def producers(self) -> list[Call]:
        """The calls of its futures."""
        return [each.call for each in self.futures if hasattr(each, "call")]

    def _join_chain(self, *, is_large: bool) -> None:
        call = self.call
        producers = self.producers
        if is_large:
            depth = max([each.function.depth for each in producers], default=0)
            call.function = replace(call.function, depth=min(depth + 1, MAX_DEPTH))
        call.sources = sources_of(call, producers)
        call.source_bytes = len(call.data) + sum(each.reference.value.size_bytes for each in call.inputs)

    def may_refer_to(self, owner: object) -> bool:
        """Whether the call can take a result that `owner` has made where it is."""
        return owner is getattr(self.call.mark, "owner", None) and not self._prepared.reads_arguments

    def release(self) -> None:
        """Release the arguments. The futures refer to this object as long as they exist."""
        self.futures, self.inputs, self._kept, self._other_arguments = [], {}, [], b""


class DeferredCalls:
    """The waiting calls of one client. Futures may end in any thread."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._remaining: dict[DeferredCall, int] = {}
        """The waiting calls, and the number of futures for which each waits."""
        self._totals = RunningTotals()
        self._ready: dict[int, deque[Callable[[], None]]] = {}
        """What each thread has to do. If one did the work of others, these would make further values meanwhile."""

    def add(self, deferred: DeferredCall, send: Callable[[], None]) -> None:
        """Call `send` when the call has its arguments."""
        futures = dict.fromkeys(deferred.futures)
        with self._lock:
            self._remaining[deferred] = len(futures)
            if len(futures) > 1:
                self._totals.add(deferred.call, deferred.producers)
        for future in futures:
            if isinstance(future, CallFuture):
                future._when_made(partial(self._on_made, deferred, send, future))
            else:
                future.add_done_callback(partial(self._on_done, deferred, send))

    def close(self) -> None:
        """Fail all waiting calls."""
        with self._lock:
            remaining = list(self._remaining)
            self._remaining.clear()
        for deferred in remaining:
            name = deferred.call.function.name
            settle(deferred.call, False, CallFailed(f"call of {name!r} failed: its client was closed"))

    def _on_made(
        self, deferred: DeferredCall, send: Callable[[], None], future: CallFuture[Any], held: "HeldResult | None"
    ) -> None:
        if held is None or deferred.may_refer_to(future.owner):
            self._on_done(deferred, send, future, held)
        else:
            future._when_here(partial(self._on_done, deferred, send, future))

    def _on_done(
        self, deferred: DeferredCall, send: Callable[[], None], future: Any, held: "HeldResult | None" = None
    ) -> None:
        has_failed = held is None and (future.cancelled() or future.exception() is not None)
        with self._lock:
            if deferred not in self._remaining:
                return
            if held is not None:
                deferred.inputs[future] = held
            self._remaining[deferred] -= 1
            if self._remaining[deferred] and not has_failed:
                self._totals.note_result(deferred.call, getattr(future, "call", None), self._remaining[deferred])
                return
            self._totals.remove(deferred.call)
            del self._remaining[deferred]
        thread = threading.get_ident()
        is_nested = thread in self._ready
        ready = self._ready.setdefault(thread, deque())
        ready.append(partial(_resume, deferred, send, future if has_failed else None))
        if is_nested:
            return
        # The end of one call may complete others, and so on. They are processed one after the other in this loop, and
        # not recursively.
        try:
            while ready:
                ready.popleft()()
        finally:
            del self._ready[thread]


def _resume(deferred: DeferredCall, send: Callable[[], None], failed: Any) -> None:
    future: Any = deferred.call.mark
    try:
        if future is None or future.done():  # It was cancelled.
            return
        if failed is None:
            deferred.fill()
            send()
        elif failed.cancelled():
            future.cancel()
        else:
            name_source(error := failed.exception(), failed)
            settle(deferred.call, False, error)
    except Exception as problem:  # A result cannot be pickled, or the client is closed.
        settle(deferred.call, False, problem)
    finally:
        deferred.release()
