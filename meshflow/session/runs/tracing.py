"""Traces for OpenTelemetry: the span in which a run is submitted, and the export of the spans of an ended run.

    the caller's span ─ submit WORKFLOW ─ run WORKFLOW ─ dag NAME ─ task NAME ─ spans of the task itself

A program that submits loads nothing for this, and exports nothing. The node's monitor makes all spans from the logs.
"""

import os
import sys
from collections.abc import Iterable, Iterator
from itertools import islice
from typing import TYPE_CHECKING, NamedTuple

from meshflow.core.spans import Parent, parent_of, parse_traceparent, span_id
from meshflow.ids import dag_run_id
from meshflow.passwords import hide_passwords
from meshflow.protocol.outcomes import PLAIN, Outcome
from meshflow.protocol.records import RunRecord, State
from meshflow.queue.const import JobType
from meshflow.queue.models import JobEvent
from meshflow.views.run import event_outcome

if TYPE_CHECKING:
    from meshflow.views.run import RunView

_BATCH_COUNT = 512

_ERRORS = (State.FAILED.value, State.ABORTED.value, State.LOST.value)


def current_traceparent() -> str:
    """The current span of this program, or else the one in `TRACEPARENT`; empty: there is none."""
    if "opentelemetry.trace" in sys.modules:  # Otherwise the program has no spans.
        from opentelemetry.trace import get_current_span

        span = get_current_span().get_span_context()
        if span.is_valid:
            return str(Parent(span.trace_id, span.span_id, span.trace_flags.sampled))
    return str(parse_traceparent(os.environ.get("TRACEPARENT", "")) or "")


class Span(NamedTuple):
    """A span of a run. Times are those of the wall clocks."""

    name: str
    id: int
    parent: int
    start: float
    end: float
    attributes: dict[str, str | int]
    """The attributes, without the prefix `meshflow.`."""
    outcome: Outcome = PLAIN


def spans_of(record: RunRecord, view: "RunView", events: Iterable[JobEvent]) -> Iterator[Span]:
    """The spans of an ended run, parents first."""
    run, ended_at = record.run, view.ended_at or record.created_at
    started_at = view.started_at or ended_at
    common: dict[str, str | int] = {"run": run, "workflow": record.name}
    submit, root = span_id(run, "submit"), span_id(run)
    caller = parent_of(run, record.trace).span
    yield Span(f"submit {record.name}", submit, caller, record.created_at, started_at, common | {"queue": record.queue})
    attributes = common | {"state": view.state.value, "node": view.owner, "retry_of": record.retry_of or ""}
    yield Span(f"run {record.name}", root, submit, started_at, ended_at, attributes, view.outcome)
    for dag in view.dags.values():
        if dag.started_at is not None:
            attributes = common | {"dag": dag.name, "state": dag.state.value, "node": dag.owner, "queue": dag.queue}
            times = dag.started_at, dag.ended_at or ended_at
            yield Span(f"dag {dag.dag}", span_id(dag.run), root, *times, attributes, dag.outcome)
    for event in events:
        if event.type == JobType.Task and event.duration is not None:
            dag_run, at = dag_run_id(run, event.dag), event.event_time.timestamp()
            state = State.COMPLETED.value if event.word == "succeeded" else event.word
            attributes = common | {"dag": event.dag, "task": event.name, "attempt": event.attempt, "state": state}
            attributes |= {"node": event.hostname, "queue": event.queue}
            logged = int(event.uuid.rpartition("#")[2])  # The number that the task process knows.
            own, name = (
                span_id(dag_run, event.name, logged),
                view.dags[event.dag].local_name(event.name).partition("[")[0],
            )
            yield Span(f"task {name}", own, span_id(dag_run), at - event.duration, at, attributes, event_outcome(event))


class Exporter:
    """Sends spans to the collector that the variables `OTEL_*` name."""

    def __init__(self) -> None:
        from opentelemetry.exporter.otlp.proto.http.trace_exporter import OTLPSpanExporter

        from meshflow.processes.runner.tracing import resource

        self._exporter = OTLPSpanExporter()
        self._resource = resource()

    def export(self, trace: int, spans: Iterator[Span]) -> bool:
        """Send the spans of a trace. False: the collector did not take some, so the rest was not sent."""
        from opentelemetry.sdk.trace import ReadableSpan
        from opentelemetry.sdk.trace.export import SpanExportResult
        from opentelemetry.sdk.util.instrumentation import InstrumentationScope
        from opentelemetry.trace import SpanContext, Status, StatusCode, TraceFlags

        from meshflow.version import __version__

        scope, flags = InstrumentationScope("meshflow", __version__), TraceFlags(TraceFlags.SAMPLED)

        def readable(span: Span) -> ReadableSpan:
            reason = hide_passwords(span.outcome.text)
            attributes = span.attributes | {"reason": reason}
            is_error = span.attributes.get("state") in _ERRORS
            return ReadableSpan(
                span.name,
                SpanContext(trace, span.id, False, flags),
                SpanContext(trace, span.parent, False, flags) if span.parent else None,
                self._resource,
                {f"meshflow.{name}": value for name, value in attributes.items() if value != ""},
                status=Status(StatusCode.ERROR, hide_passwords(span.outcome.summary)) if is_error else Status(),
                start_time=round(span.start * 1e9),
                end_time=round(max(span.start, span.end) * 1e9),  # The clocks of two hosts may differ.
                instrumentation_scope=scope,
            )

        while batch := [readable(span) for span in islice(spans, _BATCH_COUNT)]:
            if self._exporter.export(batch) is not SpanExportResult.SUCCESS:
                return False
        return True
