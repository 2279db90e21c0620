"""A *stage* is the tasks that do the same for many inputs: the instances of a map, or the tasks of a `for` loop.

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
        alike: dict[tuple[str, int], list[int]] = {}
        kinds = kinds_of(graph.tasks.names[: graph.defined_count])
        for task, key in enumerate(zip(kinds, _depths(graph), strict=True)):
            if graph.tasks.shapes[task].splits is None:
                alike.setdefault(key, []).append(task)
        self._loops = {tasks[0]: tasks for tasks in alike.values() if len(tasks) >= _MIN_LOOP_COUNT}
        self._loop_of = {task: first for first, tasks in self._loops.items() for task in tasks}

    def of(self, task: int) -> int | None:
        """The stage to which a task belongs; None: it has none."""
        mapped = self._graph.mapped_of(task)
        return self._loop_of.get(task) if mapped == task else mapped

    def tasks(self, stage: int) -> Sequence[int]:
        """The instances of its map, or the tasks of its loop."""
        return self._loops.get(stage) or self._graph.instances(stage)

    def is_loop(self, stage: int) -> bool:
        """Whether it is no map."""
        return stage in self._loops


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
