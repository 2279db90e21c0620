"""The identities of the spans in the trace of a run, and the switch for traces.

The id of a span follows from what it stands for. So a task knows the span of its attempt without asking, and any
process can make the spans from the logs of the run.
"""

from collections.abc import Mapping
from typing import NamedTuple

from meshflow.hashes import blake2b
from meshflow.ids import RunId

PROTOCOL = "http/protobuf"

_HEX = "0123456789abcdef"


class Parent(NamedTuple):
    """A span that has children, as in W3C's `traceparent`."""

    trace: int
    span: int
    """0: there is none, and the trace begins with the run."""
    is_sampled: bool = True

    def __str__(self) -> str:
        return f"00-{self.trace:032x}-{self.span:016x}-{self.is_sampled:02x}"


def parse_traceparent(traceparent: str) -> Parent | None:
    """The span in a `traceparent`; None if the text is not valid."""
    parts = traceparent.strip().split("-")[:4]
    if [len(part) for part in parts] != [2, 32, 16, 2] or "".join(parts).strip(_HEX) or parts[0] == "ff":
        return None
    trace, span, flags = (int(part, 16) for part in parts[1:])
    return Parent(trace, span, bool(flags & 1)) if trace and span else None


def parent_of(run: RunId, traceparent: str) -> Parent:
    """The span in which a workflow run was submitted. Without one, the id of its trace begins with that of the run."""
    return parse_traceparent(traceparent) or Parent(int.from_bytes(_run_bytes(run) + _digest(run, 4)), 0)


def _run_bytes(run: RunId) -> bytes:
    return bytes.fromhex(run) if len(run) == 24 and not run.strip(_HEX) else _digest(run, 12)


def span_id(run: RunId, task: str = "", attempt: int = 0) -> int:
    """The id of the span of a workflow run, of a dag run, or of an attempt in a dag run."""
    return int.from_bytes(_digest(f"{run}\n{task}\n{attempt}", 8)) or 1


def _digest(text: str, size_bytes: int) -> bytes:
    return blake2b(text.encode(errors="replace"), digest_size=size_bytes).digest()


def is_on(environ: Mapping[str, str]) -> bool:
    """Whether the variables of OpenTelemetry ask for traces by OTLP."""
    if environ.get("OTEL_SDK_DISABLED", "").strip().lower() == "true":
        return False
    if exporters := environ.get("OTEL_TRACES_EXPORTER", "").strip():
        return "otlp" in [name.strip().lower() for name in exporters.split(",")]
    return bool(environ.get("OTEL_EXPORTER_OTLP_TRACES_ENDPOINT") or environ.get("OTEL_EXPORTER_OTLP_ENDPOINT"))


def protocol_of(environ: Mapping[str, str]) -> str:
    """The kind of OTLP that the variables ask for."""
    return environ.get("OTEL_EXPORTER_OTLP_TRACES_PROTOCOL") or environ.get("OTEL_EXPORTER_OTLP_PROTOCOL") or PROTOCOL
