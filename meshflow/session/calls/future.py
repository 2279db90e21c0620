"""The future of one call: a `concurrent.futures.Future` that is cheap enough for a hundred thousand calls.

Most of the time and memory of a `Future` is for its condition variable. It is needed only if somebody waits for the
future, or adds a callback, before it has ended. So it is created on first use.

Invariants:
1. One lock for all futures protects the check for the condition variable and its creation. So a thread that ends a
   future without one, under this lock, has nobody to notify.
2. After it was created, everything works as in any `Future`.
"""

import threading
from concurrent.futures import Future
from concurrent.futures._base import CANCELLED, FINISHED, PENDING
from typing import TYPE_CHECKING, Any, Generic, NoReturn, TypeVar

from meshflow.core.caller.call_batches import Call
from meshflow.moved import former_names

if TYPE_CHECKING:
    from meshflow.session.calls.calls import Calls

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
        return f"returned {type(self._result).__name__}"

    def running(self: Any) -> bool:
        """Whether the call is on its way to a node, or runs there."""
        return bool(self.call.batch) and not self.done()


class CallFuture(CallStatus, Future[T], Generic[T]):
    """The result of one call, a `concurrent.futures.Future`."""

    is_cached: bool = False
    """Whether this is the stored result of an earlier call (`cache=True`)."""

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
        self.call.is_cancelled = True
        with self._condition:
            if self._state == CANCELLED:  # Otherwise it was already cancelled, and waiting threads were informed.
                self.set_running_or_notify_cancel()
        return True

    def result(self, timeout: float | None = None) -> T:
        """The result of the call. Waits for it, for at most `timeout` seconds.

        Raises:
            TimeoutError: the call has not ended by then.
            CancelledError: the call was cancelled.
            Any exception that the call raised.
        """
        if self._state != FINISHED or self._exception is not None:
            __tracebackhide__ = True  # Users of notebooks look for their own lines.
            error = self.exception(timeout)
            if error is not None:
                try:
                    raise error
                finally:
                    self = error = None  # type: ignore[assignment]  # Its traceback holds what is named here.
        result: T = self._result
        return result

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
