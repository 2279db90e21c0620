"""When the attempts of a run ran, and where: from its events or its view, for views that draw them.

Invariant: in a lane nothing overlaps, so a lane is what one slot did. Which slot of its node that was is not known.
"""

import heapq
from collections.abc import Iterable

from meshflow.client.run_view import RunView
from meshflow.protocol.records import State
from meshflow.protocol.structs import Struct
from meshflow.queue.const import JobType
from meshflow.queue.models import JobEvent


class Span(Struct):
    """An attempt, from its start to its end, in wall clock times."""

    dag: str
    task: str
    attempt: int
    node: str
    state: str
    """The state as in events, such as `succeeded` or `failed`; `running` until the end."""
    start: float
    end: float


def spans_of(events: Iterable[JobEvent], now: float) -> list[Span]:
    """The attempts in the events of a run, in the order of their start. Running ones last until `now`."""
    running: dict[tuple[str, str], JobEvent] = {}
    spans: list[Span] = []
    for event in events:
        if event.type != JobType.Task:
            continue
        key, at = (event.dag, event.name), event.event_time.timestamp()
        if event.word == "started":
            running[key] = event
        elif event.duration is not None:
            running.pop(key, None)
            spans.append(_span(event, event.word, at - event.duration, at))
    spans += [_span(event, "running", event.event_time.timestamp(), now) for event in running.values()]
    return sorted(spans, key=lambda span: (span.start, span.end))


def spans_in(view: RunView, now: float) -> list[Span]:
    """The same from the view of a run, which is read much faster than its events."""
    spans = spans_of(view.setbacks, now)
    completed, running = State.COMPLETED, State.RUNNING
    for dag in view.dags.values():
        for task in dag.tasks:
            if (task.state is completed or task.state is running) and task.started_at and not task.is_reused:
                word, end = "succeeded" if task.state is completed else "running", task.ended_at or now
                spans.append(
                    Span(dag.name, task.name, task.attempt, task.node, word, task.started_at, max(task.started_at, end))
                )
    return sorted(spans, key=lambda span: (span.start, span.end))


def _span(event: JobEvent, state: str, start: float, end: float) -> Span:
    return Span(event.dag, event.name, event.attempt, event.hostname, state, start, max(start, end))


def lanes(spans: Iterable[Span]) -> dict[str, list[list[Span]]]:
    """`{node: its lanes}`, with as few lanes as possible. `spans` are in order of their start."""
    found: dict[str, list[list[Span]]] = {}
    free: dict[str, list[tuple[float, int]]] = {}
    for span in spans:
        own, ends = found.setdefault(span.node, []), free.setdefault(span.node, [])
        if ends and ends[0][0] <= span.start:
            _, lane = heapq.heappop(ends)
        else:
            lane = len(own)
            own.append([])
        own[lane].append(span)
        heapq.heappush(ends, (span.end, lane))
    return found
