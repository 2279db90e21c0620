"""Makes the spans of a task children of its attempt. This module is only imported if traces are switched on.

The node exports the span of the attempt, from the log. Here it is only the current span, and `TRACEPARENT` for the
programs that the task starts. The SDK is loaded when a task first asks for a tracer.
"""

import functools
import os
from collections.abc import Iterator
from contextlib import contextmanager
from typing import TYPE_CHECKING, Any

from opentelemetry import context, trace

from meshflow.core.spans import Parent, parent_of, span_id
from meshflow.ids import workflow_of
from meshflow.protocol.jobs import DagJob
from meshflow.system.extras import is_installed

if TYPE_CHECKING:
    from opentelemetry.sdk.resources import Resource
    from opentelemetry.sdk.trace import TracerProvider
    from opentelemetry.sdk.trace.sampling import Sampler

_VARIABLE = "TRACEPARENT"

_DELAY_MS = 500
"""The time for which spans are collected, unless a variable sets it. A task process may be killed at any time."""


def context_of(parent: Parent) -> context.Context:
    """The context in which `parent` is the current span."""
    flags = trace.TraceFlags(int(parent.is_sampled))
    span = trace.NonRecordingSpan(trace.SpanContext(parent.trace, parent.span, True, flags))
    return trace.set_span_in_context(span, context.Context())


def resource() -> "Resource":
    """The resource from the variables. If they name no service, it is `meshflow`."""
    from opentelemetry.sdk.resources import SERVICE_NAME, Resource

    found = Resource.create()
    is_named = not str(found.attributes.get(SERVICE_NAME)).startswith("unknown_service")
    return found if is_named else found.merge(Resource({SERVICE_NAME: "meshflow"}))


def is_sampled(parent: Parent) -> bool:
    """Whether the run that was submitted in `parent` is traced. Nodes and tasks decide this in the same way."""
    if not os.environ.get("OTEL_TRACES_SAMPLER") or not is_installed():
        return parent.is_sampled
    from opentelemetry.sdk.trace.sampling import Decision

    return _sampler().should_sample(context_of(parent), parent.trace, "run").decision is Decision.RECORD_AND_SAMPLE


@functools.cache
def _sampler() -> "Sampler":
    from opentelemetry.sdk.resources import Resource
    from opentelemetry.sdk.trace import TracerProvider

    return TracerProvider(resource=Resource({}), shutdown_on_exit=False).sampler


@functools.cache
def _provider() -> "TracerProvider":
    from opentelemetry.exporter.otlp.proto.http.trace_exporter import OTLPSpanExporter
    from opentelemetry.sdk.trace import TracerProvider
    from opentelemetry.sdk.trace.export import BatchSpanProcessor

    provider = TracerProvider(resource=resource())
    delay_ms = None if os.environ.get("OTEL_BSP_SCHEDULE_DELAY") else _DELAY_MS
    provider.add_span_processor(BatchSpanProcessor(OTLPSpanExporter(), schedule_delay_millis=delay_ms))
    return provider


class _LazyProvider(trace.TracerProvider):
    """Stands for the provider of the SDK, which has a thread, and so must not exist in the fork server."""

    def get_tracer(self, *arguments: Any, **keywords: Any) -> trace.Tracer:
        """A tracer that exports its spans."""
        return _provider().get_tracer(*arguments, **keywords)

    def __getattr__(self, name: str) -> Any:
        return getattr(_provider(), name)  # Tasks may call `add_span_processor` or `force_flush`.


def install() -> None:
    """Let the tracers of tasks export their spans, if the SDK is installed. Otherwise tasks must set a provider."""
    if is_installed():
        trace.set_tracer_provider(_LazyProvider())


@contextmanager
def within_attempt(job: DagJob, name: str) -> Iterator[None]:
    """In this block, the attempt at the task `name` of the job is the current span."""
    parent = parent_of(workflow_of(job.attempt.run), job.trace)
    own = Parent(parent.trace, span_id(job.attempt.run, name, job.attempt.attempt), is_sampled(parent))
    token = context.attach(context_of(own))
    os.environ[_VARIABLE] = str(own)
    try:
        yield
    finally:
        os.environ.pop(_VARIABLE, None)
        context.detach(token)
