"""Calls that use the results of other calls as arguments. They start when all these results exist.

    total = client.submit(sum, client.map(count, paths))

Invariants:
1. All other arguments are pickled when the call is submitted, so later changes in the program have no effect.
2. Errors and cancellations are passed on at once, even through a chain of thousands of calls.
3. The future of such a call always ends, even if the client is closed while it waits.
4. A call lets go of the futures as soon as it has their results, and a call with large results among its arguments goes
   before the calls that make more of these (`Function.rank`). So a chain holds few values that the program does not.
"""

import threading
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Any

from meshflow.core.caller.call_batches import MAX_DEPTH, Call
from meshflow.packing.calls import dump_arguments
from meshflow.packing.placeholders import Blank, is_future, replaced
from meshflow.pickling import manager_proxies
from meshflow.pickling.buffers import LARGE_BYTES, load
from meshflow.protocol.structs import replace
from meshflow.session.connection.call_results import CallFailed

if TYPE_CHECKING:
    from meshflow.session.calls.calls import PreparedFunction


class AwaitedCall:
    """A call that waits for `futures`."""

    def __init__(self, prepared: "PreparedFunction", arguments: tuple[Any, ...], keywords: Any) -> None:
        """Raises PickleFailed: something else among its arguments cannot be pickled."""
        self.futures: list[Any] = []
        self.call = prepared.blank()
        self._prepared = prepared
        managed_count = manager_proxies.pickled_count
        positional, named = replaced((arguments, dict(keywords or {})), self._blank)
        self._rest = dump_arguments(positional, named, uses=[])
        if managed_count != manager_proxies.pickled_count:
            self.call.held = arguments, keywords

    def _blank(self, part: Any) -> Any:
        if not is_future(part):
            return part
        self.futures.append(part)
        return Blank(len(self.futures) - 1)

    def fill(self) -> None:
        """Create the arguments from the results of the futures, which have all ended. Raises PickleFailed."""
        arguments, keywords = replaced(
            load(self._rest), lambda part: self.futures[part.number].result() if type(part) is Blank else part
        )
        self._prepared.fill(self.call, arguments, keywords)
        if len(self.call.data) > LARGE_BYTES:
            depth = max([each.call.function.depth for each in self.futures if hasattr(each, "call")], default=0)
            self.call.function = replace(self.call.function, depth=min(depth + 1, MAX_DEPTH))

    def forget(self) -> None:
        """Let go of the arguments. The futures refer to this object as long as they exist."""
        self.futures, self._rest = [], b""


class PickledCall(AwaitedCall):
    """A call with pickled arguments that waits for something else."""

    def __init__(self, call: Call) -> None:
        self.futures = []
        self.call = call

    def fill(self) -> None:
        """Do nothing: the call already has its arguments."""


class AwaitedCalls:
    """The waiting calls of one client. Futures may end in any thread."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._left: dict[AwaitedCall, int] = {}
        """The waiting calls, and the number of futures for which each waits."""
        self._ready: dict[int, deque[Callable[[], None]]] = {}
        """What each thread has to do. If one did the work of others, these would make further values meanwhile."""

    def add(self, awaited: AwaitedCall, outcome: Any, hand_over: Callable[[], None]) -> None:
        """Call `hand_over` when the arguments are available. `outcome` is the future of the call."""
        futures = dict.fromkeys(awaited.futures)
        with self._lock:
            self._left[awaited] = len(futures)
        for future in futures:
            future.add_done_callback(partial(self._ended, awaited, outcome, hand_over))

    def close(self) -> None:
        """Give up all waiting calls."""
        with self._lock:
            left = list(self._left)
            self._left.clear()
        for awaited in left:
            name = awaited.call.function.name
            _fail(awaited.call, CallFailed(f"call of {name!r} failed: its client was closed"))

    def _ended(self, awaited: AwaitedCall, outcome: Any, hand_over: Callable[[], None], future: Any) -> None:
        has_failed = future.cancelled() or future.exception() is not None
        with self._lock:
            if awaited not in self._left:
                return
            self._left[awaited] -= 1
            if self._left[awaited] and not has_failed:
                return
            del self._left[awaited]
        thread = threading.get_ident()
        is_nested = thread in self._ready
        ready = self._ready.setdefault(thread, deque())
        ready.append(partial(_go_on, awaited, outcome, hand_over, future if has_failed else None))
        if is_nested:
            return
        # The end of one call may complete others, and so on. They are processed one after the other in this loop, and
        # not recursively.
        try:
            while ready:
                ready.popleft()()
        finally:
            del self._ready[thread]


def _go_on(awaited: AwaitedCall, outcome: Any, hand_over: Callable[[], None], failed: Any) -> None:
    try:
        if outcome.done():  # It was cancelled.
            return
        if failed is None:
            awaited.fill()
            hand_over()
        elif failed.cancelled():
            outcome.cancel()
        else:
            _fail(awaited.call, failed.exception())
    except Exception as problem:  # A result cannot be pickled, or the client is closed.
        _fail(awaited.call, problem)
    finally:
        awaited.forget()


def _fail(call: Call, problem: BaseException) -> None:
    outcome: Any = call.mark
    call.mark = None
    if outcome is not None:
        with suppress(Exception):  # It was cancelled at this moment.
            outcome.set_exception(problem)
