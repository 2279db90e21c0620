"""The shape of a dag, for views that draw or explain it. Tasks are named by their places in the dag.

`networkx` finds the critical path; it is imported only then, since that takes half a second. Layers are found without
it, because they are needed for the largest dags too. Nodes need none of this: they refuse cycles by
`protocol/graph.py`.
"""

from collections.abc import Sequence
from typing import TYPE_CHECKING

from meshflow.protocol.graph import DagSpec

if TYPE_CHECKING:
    import networkx

_BEGIN = -1
"""A node before all tasks."""


def layers(spec: DagSpec) -> list[list[int]]:
    """The tasks in as few layers as possible. Each task is in a later layer than its parents."""
    children: dict[int, list[int]] = {}
    waiting = [0] * len(spec.tasks)
    for edge in spec.edges:
        children.setdefault(edge.parent, []).append(edge.child)
        waiting[edge.child] += 1
    found, layer = [], [task for task, count in enumerate(waiting) if not count]
    while layer:
        found.append(sorted(layer))
        layer = []
        for child in [child for task in found[-1] for child in children.get(task, ())]:
            waiting[child] -= 1
            if not waiting[child]:
                layer.append(child)
    return found


def critical_path(spec: DagSpec, took_s: Sequence[float]) -> list[int]:
    """The chain of tasks with the longest total duration. With any number of slots, the dag takes at least this long.
    `took_s` contains the duration of each task, in seconds."""
    import networkx

    path: list[int] = networkx.dag_longest_path(_graph(spec, took_s), weight="took_s")
    return path[1:]


def _graph(spec: DagSpec, took_s: Sequence[float]) -> "networkx.DiGraph[int]":
    """The graph of the dag. The weight of an edge is the duration of the task that it leads to."""
    import networkx

    graph = networkx.DiGraph()
    graph.add_node(_BEGIN)
    with_parents = {edge.child for edge in spec.edges}
    first = [(_BEGIN, task) for task in range(len(spec.tasks)) if task not in with_parents]
    for parent, child in [*first, *((edge.parent, edge.child) for edge in spec.edges)]:
        graph.add_edge(parent, child, took_s=took_s[child])
    return graph
