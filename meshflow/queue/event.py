"""From the plain form of events to their classes, and the stream of them: Lightflow's two functions."""

from collections.abc import Iterator, Mapping
from typing import Protocol

from meshflow.models.exceptions import EventTypeUnknown, JobEventTypeUnsupported, WorkerEventTypeUnsupported
from meshflow.queue import models
from meshflow.queue.models import JobEvent

_MODELS = {model.event: model for model in JobEvent.__subclasses__() if model.__module__ == models.__name__}


def create_event_model(event: Mapping[str, object]) -> JobEvent:
    """The event class for a plain event, chosen by its `type`.

    Raises:
        JobEventTypeUnsupported: a `task` event that is not in `JobEventName`.
        WorkerEventTypeUnsupported: any `worker` event.
        EventTypeUnknown: anything else.
    """
    kind = str(event["type"])
    if kind in _MODELS:
        return _MODELS[kind].from_event(event)
    if kind.startswith("task"):
        raise JobEventTypeUnsupported(f"unknown job event type {kind!r}; known are {', '.join(sorted(_MODELS))}")
    if kind.startswith("worker"):
        raise WorkerEventTypeUnsupported(f"worker events are not supported; got {kind!r}")
    raise EventTypeUnknown(f"unknown event type {kind!r}; job events start with 'task-lightflow-'")


class EventSource(Protocol):
    """What `event_stream` needs of a `Client`."""

    def events(self) -> Iterator[JobEvent]:
        """The events of all runs, as they happen."""


def event_stream(client: EventSource, *, filter_by_prefix: str | None = None) -> Iterator[dict[str, object]]:
    """The events of all runs from now on, in plain form. With a prefix, only events whose `type` starts with it."""
    for event in client.events():
        plain = event.to_event()
        if filter_by_prefix is None or str(plain["type"]).startswith(filter_by_prefix):
            yield plain
