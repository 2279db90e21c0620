"""The pixel geometry and the captions of a graph. The dashboard shows the first layout that fits its window."""

from collections import defaultdict
from functools import cache
from typing import NamedTuple

from meshflow.client.documents import Document
from meshflow.views.graph import Box, Drawing

_MARGIN = 4
_MAX_WIDTH = 1100
"""No window has room for a wider graph, so a layout from top to bottom would not help."""


class _Style(NamedTuple):
    """Lengths are in the direction in which the layers follow each other, and breadths are across that direction."""

    is_down: bool
    length: int
    breadth: int
    builtin_length: int
    builtin_breadth: int
    layer_gap: int
    row_gap: int


_RIGHT = _Style(False, length=132, breadth=44, builtin_length=84, builtin_breadth=22, layer_gap=32, row_gap=14)
_DOWN = _Style(True, length=30, breadth=260, builtin_length=18, builtin_breadth=132, layer_gap=12, row_gap=16)
_DOWN_NARROW = _DOWN._replace(length=44, breadth=132)


class _Position(NamedTuple):
    start: float
    end: float
    middle: float


def layouts(drawing: Drawing) -> list[Document]:
    """The layouts in order of preference. Each has its size, `[x, y, width, height]` for each box, and an SVG path for
    each arrow."""
    rows = max((box.row + 1 for box in drawing.boxes), default=1)
    down = [style for style in (_DOWN, _DOWN_NARROW) if rows * (style.breadth + style.row_gap) <= _MAX_WIDTH]
    return [_layout(drawing, style, rows) for style in (_RIGHT, *down)]


def caption(box: Box) -> str:
    """The state of the tasks of a box in a few words."""
    count, state, states = box.states.total(), box.state, box.states
    if box.caught and state == "completed":
        return "caught" if count == 1 else f"{box.caught}/{count} caught"
    if count == 1:
        return "kept" if box.kept else state
    if box.kept == count:
        return f"{count} kept"
    if box.kept and state == "completed":
        return f"{states[state] - box.kept} ran, {box.kept} kept"
    if state == "failed" and box.caught:
        return f"{states[state] - box.caught}/{count} failed"
    if states[state] == count:
        return f"{count} {state}"
    if state in ("running", "queued", "waiting"):
        return f"{states['completed'] + states['skipped'] + box.caught}/{count} done"
    return f"{states[state]}/{count} {state}"


def shares(box: Box) -> list[tuple[str, int]]:
    """The number of tasks in each state, with the kept tasks apart from the other completed tasks."""
    counts = {**box.states, "completed": box.states["completed"] - box.kept, "kept": box.kept}
    return sorted((state, count) for state, count in counts.items() if count)


def tooltip(box: Box) -> str:
    """All `shares` as text."""
    return ", ".join(f"{count} {state}" if box.states.total() > 1 else state for state, count in shares(box))


def _layout(drawing: Drawing, style: _Style, rows: int) -> Document:
    positions = _positions(drawing.boxes, style, rows)
    rectangles = []
    for box, (start, end, middle) in zip(drawing.boxes, positions, strict=True):
        breadth = style.builtin_breadth if box.is_builtin else style.breadth
        rectangles.append([*_point(style, start, middle - breadth / 2), *_point(style, end - start, breadth)])
    length = max((each.end for each in positions), default=0) + _MARGIN
    width, height = _point(style, length, rows * (style.breadth + style.row_gap))
    return {"width": width, "height": height, "boxes": rectangles, "arrows": _arrows(drawing, style, positions)}


def _point(style: _Style, along: float, across: float) -> tuple[float, float]:
    return (across, along) if style.is_down else (along, across)


def _positions(boxes: list[Box], style: _Style, rows: int) -> list[_Position]:
    layers: dict[int, list[Box]] = defaultdict(list)
    for box in boxes:
        layers[box.layer].append(box)
    found, start = {}, _MARGIN
    for layer, members in sorted(layers.items()):
        end = start + (style.builtin_length if all(box.is_builtin for box in members) else style.length)
        for box in members:
            offset = (box.row + (rows - len(members)) / 2) * (style.breadth + style.row_gap)
            found[layer, box.row] = _Position(start, end, _MARGIN + offset + style.breadth / 2)
        start = end + style.layer_gap
    return [found[box.layer, box.row] for box in boxes]


def _arrows(drawing: Drawing, style: _Style, positions: list[_Position]) -> list[str]:
    gap, by_middle = style.layer_gap, sorted(positions, key=lambda each: each.middle)

    def point(along: float, across: float) -> str:
        return "{:g} {:g}".format(*_point(style, along, across))

    def bend(at: float, first: float, last: float) -> str:
        return f"C{point(at + gap / 2, first)} {point(at + gap / 2, last)} {point(at + gap, last)}"

    @cache
    def free_lane(source: _Position, until: float) -> float:
        """An arrow that skips layers passes beside the boxes in its way."""
        lane = source.middle
        for each in by_middle:
            if source.start < each.start < until and abs(each.middle - lane) < style.breadth / 2 + _MARGIN:
                lane = each.middle + (style.breadth + style.row_gap) / 2
        return lane

    paths = []
    for source, target in ((positions[first], positions[last]) for first, last in drawing.arrows):
        lane, path = free_lane(source, target.start), f"M{point(source.end, source.middle)}"
        if target.start > source.end + gap:
            path += f"{bend(source.end, source.middle, lane)}L{point(target.start - gap, lane)}"
        paths.append(path + bend(target.start - gap, lane, target.middle))
    return paths
