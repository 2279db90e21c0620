"""Whether the extra `otel` is installed, without loading it."""

import functools
from importlib.util import find_spec

_NEEDED = ("opentelemetry.sdk", "opentelemetry.exporter.otlp.proto.http")


@functools.cache
def is_installed() -> bool:
    """Whether the SDK of OpenTelemetry and its exporter for OTLP over HTTP are there."""
    try:
        return all(find_spec(name) for name in _NEEDED)
    except ImportError:
        return False
