"""The future of one call: a `concurrent.futures.Future` that is cheap enough for a hundred thousand calls.

Most of the time and memory of a `Future` is for its condition variable. It is needed only if somebody waits for the
future, or adds a callback, before it has ended. So it is created on first use.

Invariants:
1. One lock for all futures protects the check for the condition variable and its creation. So a thread that ends a
   future without one, under this lock, has nobody to notify.
2. After it was created, everything works as in any `Future`.
3. A future may end while its large result is still on a node (`held`). `result` then fetches it. One with a callback of
   the program ends only when the result is here, because callbacks read it where they must not wait.
"""

import threading
from collections.abc import Callable
from concurrent.futures import Future
from concurrent.futures._base import CANCELLED, CANCELLED_AND_NOTIFIED, FINISHED, PENDING
from typing import TYPE_CHECKING, Any, Generic, NoReturn, TypeVar

from meshflow.config.durations import Duration, wait_s
from meshflow.core.caller.call_batches import Call
from meshflow.moved import former_names

if TYPE_CHECKING:
    from meshflow.session.calls.calls import Calls
    from meshflow.session.connection.references import HeldResult

T = TypeVar("T")

_lock = threading.Lock()


@former_names(told="describe")
class CallStatus:
    """What both kinds of future say about their `call`."""

    def __repr__(self: Any) -> str:
        return f"<{type(self).__name__} of {self.call.function.name!r}: {self.describe()}>"

    def _ipython_display_(self: Any) -> None:
        """In a notebook: the state of the call, which is updated in place until its end."""
        from meshflow.views.notebook import show_call

        show_call(self)

    def describe(self: Any) -> str:
        """The state of the call, in a word or two."""
        if not self.done():
            return "runs, or is about to" if self.running() else "waits"
        if self.cancelled():
            return "was cancelled"
        if self._exception is not None:
            return f"raised {type(self._exception).__name__}"
        if (held := self._held) is not None:
            return f"returned {held.reference.value.size_bytes:,} bytes, which are on a node"
        return f"returned {type(self._result).__name__}"

    def running(self: Any) -> bool:
        """Whether the call is on its way to a node, or runs there."""
        return bool(self.call.batch) and not self.done()


class CallFuture(CallStatus, Future[T], Generic[T]):
    """The result of one call, a `concurrent.futures.Future`."""

    is_cached: bool = False
    """Whether this is the stored result of an earlier call (`cache=True`)."""
    _held: "HeldResult | None" = None
    """The result, while it is on a node and not here."""
    _dependents: "list[Callable[[HeldResult | None], object]] | None" = None

    def __init__(self, call: Call, owner: "Calls") -> None:
        # This replaces `__init__` of Future, which creates the condition and two lists. Only a thread that waits needs
        # them.
        self._lazy_condition: threading.Condition | None = None
        self._state = PENDING
        self._result: Any = None
        self._exception: BaseException | None = None
        self.call = call
        """The call to which this future belongs."""
        self.owner = owner
        """The object that has submitted the call, and can end it."""

    if not TYPE_CHECKING:  # For type checkers it is the attribute that every Future has.

        @property
        def _condition(self) -> threading.Condition:
            if self._lazy_condition is None:
                with _lock:
                    if self._lazy_condition is None:
                        self._waiters: list[Any] = []
                        self._done_callbacks: list[Any] = []
                        self._lazy_condition = threading.Condition()
            return self._lazy_condition

    def __reduce__(self) -> NoReturn:
        raise TypeError("the future of a call cannot be sent to another process; send its result()")

    def cancel(self) -> bool:
        """Cancel the call if it is still waiting here. False: it is not; `Client.cancel` also ends running calls."""
        return not (self.call.batch and not self.cancelled()) and self.abandon()

    def abandon(self) -> bool:
        """Cancel the future although the call may be running; for code that ends the call itself. False: the call has
        already ended."""
        if not super().cancel():
            return False
        self.call.is_cancelled, self.call.inputs, self._held = True, (), None
        with self._condition:
            if self._state == CANCELLED:  # Otherwise it was already cancelled, and waiting threads were informed.
                self.set_running_or_notify_cancel()
        return True

    def exception(self, timeout: Duration | None = None) -> BaseException | None:
        """The error of the call; None: it has returned. Waits as `result`."""
        return super().exception(wait_s(timeout))

    def result(self, timeout: Duration | None = None) -> T:
        """The result of the call. Waits for at most `timeout` until it is here; with 0, only the call must have ended.

        Raises:
            TimeoutError: the result has not arrived by then.
            CancelledError: the call was cancelled.
            Any exception that the call raised.
        """
        if self._state != FINISHED or self._held is not None or self._exception is not None:  # In this order.
            __tracebackhide__ = True  # Users of notebooks look for their own lines.
            self.call.is_wanted = True
            self.call.is_awaited = True
            if timeout is None and self._state == PENDING:
                self.owner.check_wait()
            timeout_s = None if timeout is None else wait_s(timeout)
            super().exception(timeout_s)
            self._fetch(timeout_s)
            error = self._exception
            if error is not None:
                try:
                    raise error
                finally:
                    self = error = None  # type: ignore[assignment]  # Its traceback holds what is named here.
        result: T = self._result
        return result

    def _fetch(self, timeout_s: float | None = None) -> None:
        if (held := self._held) is not None:
            held.owner.wait(held, timeout_s)

    def _want(self) -> None:
        """Let the result come to the program as soon as it exists."""
        self.call.is_wanted = True
        if (held := self._held) is not None:
            held.owner.ask(held)

    def add_done_callback(self, fn: Callable[[Future[T]], object]) -> None:
        """Call `fn` with this future when the call has ended, and its result is here."""
        self.call.is_wanted = True
        if self._state == FINISHED:
            self._fetch()
        super().add_done_callback(fn)

    def _when_done(self, then: Callable[[Future[T]], object]) -> None:
        """As `add_done_callback`, for code that does not read the result."""
        super().add_done_callback(then)

    def _when_here(self, then: Callable[[], object]) -> None:
        """As `add_done_callback`, but this never waits."""
        self.call.is_wanted = True
        self._when_done(lambda _: then() if (held := self._held) is None else held.owner.ask(held, then))

    def _when_made(self, then: "Callable[[HeldResult | None], object]") -> None:
        """Call `then` with the result as soon as it is on a node; or with None when the future has ended otherwise."""
        with self._condition:
            held, is_first = self._held, self._dependents is None
            if is_waiting := held is None and self._state not in (FINISHED, CANCELLED, CANCELLED_AND_NOTIFIED):
                self._dependents = self._dependents or []
                self._dependents.append(then)
        if not is_waiting:
            then(held)
        elif is_first:
            self._when_done(_tell_dependents)

    def _set_held(self, held: "HeldResult") -> None:
        """The call has returned a result that stays on its node. The future may end later."""
        with self._condition:
            self._held = held
        _tell_dependents(self)

    def _set_fetched(self, is_result: bool, value: Any) -> None:
        """The `held` result is here, or the error that it cannot be had."""
        self._result, self._exception = (value, None) if is_result else (None, value)
        self._held = None

    def set_result(self, result: T) -> None:
        """The call returned."""
        if not self._finish_unobserved(result, None):
            super().set_result(result)

    def set_cached(self, result: T) -> None:
        """The call was not made: this is the stored result of an earlier call."""
        self.is_cached = True
        self.set_result(result)

    def set_exception(self, exception: BaseException | None) -> None:
        """The call raised an exception, or has failed."""
        if not self._finish_unobserved(None, exception):
            super().set_exception(exception)

    def _finish_unobserved(self, result: Any, exception: BaseException | None) -> bool:
        """End the future quickly, if no thread waits for it. False: this is not possible."""
        with _lock:
            if self._lazy_condition is not None or self._state == FINISHED:
                return False
            self._result, self._exception = result, exception
            self._state = FINISHED
            return True


def _tell_dependents(future: Any) -> None:
    with future._condition:
        dependents, future._dependents, held = future._dependents, None, future._held
    for then in dependents or ():
        then(held)
