"""Large runs in few shapes: graphs in which equal tasks are one, and timelines in which close attempts are one bar."""

from collections.abc import Sequence
from typing import NamedTuple

from meshflow.client.drawing import Drawing, drawn
from meshflow.client.run_view import TaskView
from meshflow.client.timeline import Span
from meshflow.protocol.graph import DagSpec, Edge
from meshflow.protocol.structs import replace

_MANY = 1000
"""Smaller dags are drawn quickly enough as they are."""

_NUMBER = "0123456789_-.[] "


def prepare() -> None:
    """Load what the first drawing needs, so that nobody waits for it."""
    drawn(DagSpec("", True, "", (), ()), [])


def stem(name: str) -> str:
    """The name of a task without the number at its end."""
    return name.rstrip(_NUMBER) or name


def folded(spec: DagSpec, tasks: Sequence[TaskView]) -> Drawing:
    """The drawing of a dag run. In a large dag, tasks with the same stem, parents and children are first made
    instances of one task, so that the layout has little to do."""
    count = len(spec.tasks)
    if count <= _MANY:
        return drawn(spec, tasks)
    around: dict[int, list[int]] = {}
    for edge in spec.edges:
        around.setdefault(edge.child, []).append(edge.parent)
        around.setdefault(edge.parent, []).append(~edge.child)
    groups: dict[object, list[int]] = {}
    for place, task in enumerate(tasks[:count]):
        groups.setdefault((stem(task.name), *around.get(place, ())), []).append(place)
    firsts, others = list[TaskView](), list[TaskView]()
    for group in groups.values():
        start = len(groups) + len(others)
        others += [tasks[place] for place in group[1:]]
        others += [tasks[each] for place in group for each in tasks[place].instances or ()]
        firsts.append(replace(tasks[group[0]], instances=range(start, len(groups) + len(others))))
    numbers = {group[0]: number for number, group in enumerate(groups.values())}
    edges = [
        Edge(numbers[edge.parent], numbers[edge.child])
        for edge in spec.edges
        if edge.parent in numbers and edge.child in numbers
    ]
    small = replace(spec, tasks=tuple(spec.tasks[place] for place in numbers), edges=tuple(edges))
    return drawn(small, firsts + others)


class Bar(NamedTuple):
    """Attempts that followed each other in one slot, and have the same state."""

    first: Span
    end: float
    attempts: int


def bars(lane: Sequence[Span], finest_s: float) -> list[Bar]:
    """The attempts of a lane. Those shorter than `finest_s` are joined, unless there is such a pause between them."""
    found: list[Bar] = []
    first, end, count = lane[0], lane[0].end, 1
    for span in lane[1:]:
        is_short = span.end - span.start < finest_s and first.end - first.start < finest_s
        if is_short and span.state == first.state and span.start - end < finest_s:
            end, count = span.end, count + 1
        else:
            found.append(Bar(first, end, count))
            first, end, count = span, span.end, 1
    return [*found, Bar(first, end, count)]
