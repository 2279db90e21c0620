"""The shape of a dag, for views that draw or explain it. Tasks are named by their places in the dag.

Each function passes over the tasks and edges a fixed number of times, because the largest dags need them too. Nodes
need none of this: they refuse cycles by `protocol/graph.py`.
"""

from collections.abc import Sequence
from operator import attrgetter

from meshflow.protocol.graph import DagSpec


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
    edges = spec.edges
    if all(edge.parent < edge.child for edge in edges):  # The usual order, which needs no layers.
        ordered = sorted(edges, key=attrgetter("parent"))
    else:
        places = {task: place for place, layer in enumerate(layers(spec)) for task in layer}
        ordered = sorted(edges, key=lambda edge: places[edge.parent])
    whole_s = list(took_s)  # of the longest chain that ends with each task
    before: dict[int, int] = {}
    for edge in ordered:
        parent, child = edge.parent, edge.child
        if (length_s := whole_s[parent] + took_s[child]) > whole_s[child] or child not in before:
            whole_s[child], before[child] = length_s, parent
    path = [whole_s.index(max(whole_s))] if whole_s else []
    while path and path[-1] in before:
        path.append(before[path[-1]])
    return path[::-1]
