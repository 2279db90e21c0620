"""Converts the answers of processes to results and errors, for the futures of ended calls."""

from collections.abc import Callable
from concurrent.futures import InvalidStateError
from typing import Any, Protocol

from meshflow.core.caller.call_batches import Call
from meshflow.core.caller.outcomes import CallResults
from meshflow.errors import UsageError
from meshflow.packing.calls import failure_outcome, is_retryable, load_results, unpack_flat
from meshflow.protocol.outcomes import Outcome


class ResultReceiver(Protocol):
    """The object that receives the result of a call, and is the `mark` of this call. `CallFuture` is one."""

    def set_result(self, result: Any, /) -> None:
        """The call returned."""

    def set_cached(self, result: Any, /) -> None:
        """The call was not made: this is the stored result of an earlier call."""

    def set_exception(self, exception: BaseException, /) -> None:
        """The call raised an exception, or has failed."""

    def abandon(self) -> object:
        """The call was cancelled by the program."""


_SHOWN_BYTES = 2048
"""Arguments up to this size stay with a failed call, so that its error can name them."""


class CallFailed(UsageError):
    """A call has no result: its process died, or its node died too often."""

    _needs_project = False
    """Whether it uses the program's folder, which no node sees."""


def failure_of(call: Call, ended: CallResults) -> CallFailed:
    """The error of a call in a batch that has a `reason`."""
    error = CallFailed(f"call of {call.function.name!r} failed: {ended.reason}")
    error._needs_project = ended.needs_project
    return error


def settle_batch(
    ended: CallResults,
    try_again: Callable[[Call, Outcome], bool] = lambda *_: False,
    succeeded: Callable[[Call], None] = lambda _: None,
) -> int:
    """Pass the results of a batch to its calls. Returns the number of calls that were made, without a `held` one.
    `try_again` gets each failed call with its outcome, and returns whether it waits again. `succeeded` gets the first
    of any successive calls that have returned."""
    count, was_result = 0, False
    try:
        packed = ended.results or unpack_flat(ended.value)
        for call, (is_result, value) in zip(ended.calls, load_results(packed), strict=False):
            if is_result and not was_result:
                succeeded(call)
            was_result = is_result
            if is_result or not try_again(call, _outcome(call, packed[count], value)):
                settle(call, is_result, value)
            count += 1
        if not count and ended.held is None:
            raise ValueError("there is none")
    except Exception as exc:  # Task processes run other people's code, and may send anything.
        for call in ended.calls:
            settle(call, False, CallFailed(f"call of {call.function.name!r} failed: its result is damaged: {exc!r}"))
        return len(ended.calls)
    return count


def _outcome(call: Call, result: object, error: BaseException) -> Outcome:
    outcome, repeats = failure_outcome(result, error), call.function.repeats
    return outcome if repeats is None or is_retryable(repeats.retry_on, error) else outcome.as_permanent()


def settle(call: Call, is_result: bool, value: Any) -> None:
    """Give the future of a call its result or its exception."""
    future: Any = call.mark
    if future is None:
        return
    if is_result or type(call.data) is not bytes or len(call.data) > _SHOWN_BYTES:
        call.data = b""  # A kept future must not keep the arguments.
    call.mark, call.inputs = None, ()
    call.held = call.code_data = call.sent_files = None
    try:  # Every call comes here, and `suppress` would double the time.
        if is_result:
            future.set_result(value)
        else:
            future.set_exception(value)
    except InvalidStateError:  # It was cancelled while it was being sent.
        return
