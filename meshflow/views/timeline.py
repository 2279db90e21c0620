"""When the attempts of a run ran, and where: from its events or its view, for views that draw them.

Invariant: in a lane nothing overlaps, so a lane is what one slot did. Which slot of its node that was is not known.
"""

import heapq
from collections import defaultdict
from collections.abc import Iterable, Sequence
from operator import attrgetter, le
from typing import NamedTuple

from meshflow.protocol.records import State
from meshflow.protocol.structs import Struct
from meshflow.queue.const import JobType
from meshflow.queue.models import JobEvent
from meshflow.views.run import RunView


class Span(Struct, gc=False):
    """An attempt, from its start to its end, in wall clock times."""

    dag: str
    task: str
    attempt: int
    node: str
    state: str
    """The state as in events, such as `succeeded` or `failed`; `running` until the end."""
    start: float
    end: float
    label: str = ""


def spans_of(events: Iterable[JobEvent], now: float) -> list[Span]:
    """The attempts in the events of a run, in the order of their start. Running ones last until `now`. The split
    of a mapped task is left out."""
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
            spans += [] if event.instances else [_span(event, event.word, at - event.duration, at)]
    spans += [_span(event, "running", event.event_time.timestamp(), now) for event in running.values()]
    return _in_order(spans)


def spans_in(view: RunView, now: float) -> list[Span]:
    """The same from the view of a run, which is read much faster than its events."""
    spans = spans_of(view.failed_attempts, now)
    completed, running = State.COMPLETED, State.RUNNING
    for dag in view.dags.values():
        name = dag.name
        spans += [
            Span(name, task.name, task.attempt, task.node, word, start, start if end < start else end, task.label)
            for task in dag.tasks
            if (word := "succeeded" if task.state is completed else "running" if task.state is running else "")
            and (start := task.started_at)
            and (end := task.ended_at or now)
            and not (task.is_reused or task.instances)
        ]
    return _in_order(spans)


def _in_order(spans: list[Span]) -> list[Span]:
    spans.sort(key=attrgetter("end"))  # Twice by numbers is quicker than once by pairs.
    spans.sort(key=attrgetter("start"))
    return spans


def _span(event: JobEvent, state: str, start: float, end: float) -> Span:
    return Span(event.dag, event.name, event.attempt, event.hostname, state, start, max(start, end), event.label)


def lanes(spans: Iterable[Span]) -> dict[str, list[list[Span]]]:
    """`{node: its lanes}`, with as few lanes as possible. `spans` are in order of their start."""
    by_node: dict[str, list[Span]] = defaultdict(list)
    for span in spans:
        by_node[span.node].append(span)
    return {node: _lanes(own) for node, own in by_node.items()}


def _lanes(spans: Sequence[Span]) -> list[list[Span]]:
    if all(map(le, map(attrgetter("end"), spans), map(attrgetter("start"), spans[1:]))):
        return [list(spans)]
    found: list[list[Span]] = []
    ends: list[tuple[float, int]] = []
    for span in spans:
        if ends and ends[0][0] <= span.start:
            lane = ends[0][1]
            found[lane].append(span)
            heapq.heapreplace(ends, (span.end, lane))
        else:
            heapq.heappush(ends, (span.end, len(found)))
            found.append([span])
    return found


class Bar(NamedTuple):
    """Attempts that followed each other in one slot, and have the same state."""

    first: Span
    end: float
    attempts: int


def bars(lane: Sequence[Span], finest_s: float) -> list[Bar]:
    """The attempts of a lane. Those shorter than `finest_s` are joined, unless there is such a pause between them."""
    found: list[Bar] = []
    first, end, count = lane[0], lane[0].end, 1
    joins = _joins(first, finest_s)
    for span in lane[1:]:
        start = span.start
        if span.state == joins and span.end - start < finest_s and start - end < finest_s:
            count += 1
        else:
            found.append(Bar(first, end, count))
            first, count, joins = span, 1, _joins(span, finest_s)
        end = span.end
    return [*found, Bar(first, end, count)]


def _joins(first: Span, finest_s: float) -> str:
    """The state of the attempts that may join a bar that begins with this one; empty: it is long, and stays alone."""
    return first.state if first.end - first.start < finest_s else ""
