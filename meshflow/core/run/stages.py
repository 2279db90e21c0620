"""A *stage* is the tasks that do the same for many inputs: the instances of a map, the tasks of a `for` loop, or the
instances of all its maps.

Invariant: the stages have no cycle. The tasks of a loop have the same kind and the same depth in the dag, so a function
that is called again on its own results begins a new stage.
"""

from collections.abc import Sequence

from meshflow.core.run.durations import kinds_of
from meshflow.core.run.task_graph import TaskGraph

_MIN_LOOP_COUNT = 4


class Stages:
    """Those of one dag run. A stage has the number of its mapped task, or of the first task of its loop."""

    def __init__(self, graph: TaskGraph) -> None:
        self._graph = graph
        alike: dict[tuple[str, int, bool], list[int]] = {}
        kinds = kinds_of(graph.tasks.names[: graph.defined_count])
        for task, (kind, depth) in enumerate(zip(kinds, _depths(graph), strict=True)):
            alike.setdefault((kind, depth, self._is_map(task)), []).append(task)
        self._loops = {tasks[0]: tasks for tasks in alike.values() if len(tasks) >= _MIN_LOOP_COUNT}
        self._loop_of = {task: first for first, tasks in self._loops.items() for task in tasks}

    def of(self, task: int) -> int | None:
        """The stage to which a task belongs; None: it has none, or it only splits lists."""
        mapped = self._graph.mapped_of(task)
        if mapped != task:
            return self._loop_of.get(mapped, mapped)
        return self._loop_of[task] if task in self._loop_of and not self._is_map(task) else None

    def tasks(self, stage: int) -> Sequence[int]:
        """Those that it has so far."""
        members = self._loops.get(stage, [stage])
        if not self._is_map(stage):
            return members
        return [instance for mapped in members for instance in self._graph.instances(mapped)]

    def _is_map(self, task: int) -> bool:
        return self._graph.tasks.shapes[task].splits is not None


def _depths(graph: TaskGraph) -> list[int]:
    """For each task of the dag: the number of tasks on the longest path that leads to it."""
    depths = [0] * graph.defined_count
    pending = [0] * graph.defined_count
    children: dict[int, list[int]] = {}
    for edge in graph.spec.edges:
        pending[edge.child] += 1
        children.setdefault(edge.parent, []).append(edge.child)
    ordered = [task for task, count in enumerate(pending) if not count]
    for task in ordered:
        for child in children.get(task, ()):
            depths[child] = max(depths[child], depths[task] + 1)
            pending[child] -= 1
            if not pending[child]:
                ordered.append(child)
    return depths
