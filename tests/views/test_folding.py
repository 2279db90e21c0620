"""Large runs in few shapes."""

from meshflow.protocol.graph import DagSpec, Edge, TaskSpec
from meshflow.protocol.records import State
from meshflow.views.graph import draw_dag, draw_folded
from meshflow.views.run import TaskView
from meshflow.views.timeline import Span, bars


def test_a_large_dag_has_the_same_boxes_as_without_folding() -> None:
    names = ["first", *(f"fit_{number}" for number in range(2000)), "last"]
    edges = [edge for place in range(1, 2001) for edge in (Edge(0, place), Edge(place, 2001))]
    spec = DagSpec("wide", True, "dag", tuple(TaskSpec(name, "task", "") for name in names), tuple(edges))
    tasks = [TaskView(name) for name in (*names, "last[0]")]
    tasks[1500].state, tasks[2001].instances = State.FAILED, range(2002, 2003)
    drawing = draw_folded(spec, tasks)
    assert drawing == draw_dag(spec, tasks)
    assert drawing.boxes[1].states == {"waiting": 1999, "failed": 1}


def test_short_attempts_merge_into_one_bar_except_failures_gaps_and_long_ones() -> None:
    times = [("succeeded", 0, 1), ("succeeded", 1, 2), ("failed", 2, 3), ("failed", 9, 10), ("failed", 10, 20)]
    lane = [Span("main:1", "fit", 1, "lab1", *each) for each in times]
    expected = [(0, 2, 2), (2, 3, 1), (9, 10, 1), (10, 20, 1)]
    assert [(bar.first.start, bar.end, bar.attempts) for bar in bars(lane, 2.0)] == expected
    assert len(bars(lane, 0.0)) == len(lane)
