"""Spans of OpenTelemetry for calls, in the trace of the program that makes them, and exported by its provider.

Invariants:
1. A program that has not loaded OpenTelemetry pays one look into `sys.modules` for a `submit` or a `map`.
2. A `map` is one span, however many calls it has.
"""

import sys
import threading
import time
from collections import Counter
from collections.abc import Sequence
from typing import TYPE_CHECKING, Any

from meshflow.passwords import hide_passwords

if TYPE_CHECKING:
    from meshflow.session.calls.async_calls import AsyncFuture
    from meshflow.session.calls.future import CallFuture

    _Future = CallFuture[Any] | AsyncFuture[Any]


def traced_since() -> int:
    """The wall clock in nanoseconds, if the caller is in a span; otherwise 0."""
    if "opentelemetry.trace" not in sys.modules:
        return 0
    from opentelemetry import trace

    return time.time_ns() if trace.get_current_span().get_span_context().is_valid else 0


def trace_calls(verb: str, futures: "Sequence[_Future]", since_ns: int) -> None:
    """Start a child of the current span at `since_ns`, which ends with the last of these calls of one function."""
    from opentelemetry import trace

    if not futures:
        return
    function = futures[0].call.function
    facts: dict[str, str | int] = {"meshflow.queue": function.queue, "meshflow.calls": len(futures)}
    tracer = trace.get_tracer("meshflow")
    span = tracer.start_span(f"{verb} {function.name}", None, trace.SpanKind.CLIENT, facts, start_time=since_ns)
    if not span.is_recording():
        return
    lock, counts, total = threading.Lock(), Counter[str](), len(futures)

    def ended(future: Any) -> None:
        error = future._exception  # After `exception()`, asyncio would not warn of an error that nobody has seen.
        end = "cancelled" if future.cancelled() else "returned" if error is None else "failed"
        with lock:
            counts[end] += 1
            if end == "failed" and counts[end] == 1:
                span.set_status(
                    trace.StatusCode.ERROR, hide_passwords(f"{type(error).__name__}: {error}").partition("\n")[0]
                )
            if counts.total() == total:
                span.set_attributes({f"meshflow.{word}": counts[word] for word in counts if word != "returned"})
                span.end()

    for future in futures:
        future.add_done_callback(ended)
