"""Calls in the trace of their caller."""

import asyncio
from collections.abc import Iterator
from typing import Any, cast

import pytest
from opentelemetry import trace
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import SimpleSpanProcessor
from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter

from meshflow.session.calls.async_calls import AsyncCallScope
from meshflow.session.calls.calls import CallOptions, Calls, CallScope, CallSender
from tests.session.test_async_calls import FakeSender, run, settle


@pytest.fixture
def exported(monkeypatch: pytest.MonkeyPatch) -> Iterator[InMemorySpanExporter]:
    """The spans that have ended."""
    provider, exporter = TracerProvider(), InMemorySpanExporter()
    provider.add_span_processor(SimpleSpanProcessor(exporter))
    monkeypatch.setattr(trace, "get_tracer", provider.get_tracer)
    yield exporter
    provider.shutdown()


def told(exported: InMemorySpanExporter) -> list[tuple[str, dict[str, Any], str | None]]:
    """The names, attributes and errors of the children of a span."""
    spans = [span for span in exported.get_finished_spans() if span.parent is not None]
    return [(span.name, dict(span.attributes or {}), span.status.description) for span in spans]


def test_call_or_map_span_lasts_until_last_result(exported: InMemorySpanExporter) -> None:
    sender = FakeSender()
    scope = CallScope(Calls(lambda: cast(CallSender, sender)), CallOptions())
    scope.submit(abs, 0)
    with trace.get_tracer("program").start_as_current_span("request"):
        scope.submit(abs, 1)
        scope.map(abs, [2, 3, 4])[2].cancel()
        scope.map(abs, [])
    for call, outcome in zip(sender.calls, [0, 1, ValueError("cold")], strict=False):
        settle(call, outcome)
    assert told(exported) == [("call abs", {"meshflow.queue": "task", "meshflow.calls": 1}, None)]
    settle(sender.calls[3], 3)
    facts = {"meshflow.queue": "task", "meshflow.calls": 3, "meshflow.failed": 1, "meshflow.cancelled": 1}
    assert told(exported)[1:] == [("map abs", facts, "ValueError: cold")]
    assert len(exported.get_finished_spans()) == 3  # The first call was made outside of any span.


def test_async_calls_and_maps_create_spans(exported: InMemorySpanExporter) -> None:
    async def act(scope: AsyncCallScope, sender: FakeSender) -> None:
        with trace.get_tracer("program").start_as_current_span("request"):
            futures = [scope.submit(abs, 1), *await scope.map(abs, [2, 3])]
        for call in sender.calls:
            settle(call, 1)
        await asyncio.gather(*futures)

    assert run(act) == []
    assert [name for name, _, _ in told(exported)] == ["call abs", "map abs"]
