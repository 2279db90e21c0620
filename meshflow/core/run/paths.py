"""The ways from the tasks of a dag to its end: how long they are, and which of them meet.

Source: list scheduling by the longest remaining path (Hu 1961; Graham 1969).
"""

from collections.abc import Callable, Iterator, Sequence

from meshflow.core.run.task_graph import TaskGraph
from meshflow.ids import NodeId


class Paths:
    """The paths of the dag of `graph`. They do not contain instances, for which their mapped task stands."""

    def __init__(self, graph: TaskGraph) -> None:
        self._count = len(graph.spec.tasks)
        self._parents: dict[int, list[int]] = {}
        for parent, child, _ in graph.spec.edges:
            self._parents.setdefault(child, []).append(parent)
        self._order = self._depth_first()
        """The place of each task that has an edge. It is behind its parents, and near those that it will meet."""
        has_groups = sum(len(parents) > 1 for parents in self._parents.values()) > 1
        self._depths = self.behind(lambda _: 1.0) if has_groups else []
        """Empty if all paths meet in one task or in none, so that no node is better than another."""

    def _depth_first(self) -> dict[int, int]:
        order: dict[int, int] = {}
        inner = {parent: None for parents in self._parents.values() for parent in parents}
        stack = sorted([task for task in self._parents if task not in inner], reverse=True)
        while stack:
            task = stack.pop()
            if task < 0:
                order[~task] = len(order)
            elif task not in order:
                stack += [~task, *reversed(self._parents.get(task, ()))]
        return order

    def behind(self, length: Callable[[int], float]) -> list[float]:
        """For each task, the longest path from its end to the end of the dag, if tasks have these lengths."""
        behind = [0.0] * self._count
        for task in filter(self._parents.__contains__, reversed(self._order)):
            way = length(task) + behind[task]
            for parent in self._parents[task]:
                if behind[parent] < way:
                    behind[parent] = way
        return behind

    def divide(self, tasks: Sequence[int], slots: dict[NodeId, int]) -> Iterator[tuple[NodeId, Sequence[int]]]:
        """Shares of some of these tasks for nodes with so many slots, such that tasks which will meet are together.

        Only tasks with the same distance from the end are divided. Of those that are needed one after the other, the
        late ones would begin early, and their results would fill the memory.
        """
        levels: dict[float, list[int]] = {}
        for task in tasks if self._depths else ():
            if task < self._count and self._depths[task]:
                levels.setdefault(self._depths[task], []).append(task)
        total = sum(slots.values())
        for level in [level for level in levels.values() if len(level) >= 2 * len(slots)]:
            level.sort(key=self._order.__getitem__)
            start = before = 0
            for node, count in slots.items():
                before += count
                end = round(len(level) * before / total)
                yield node, level[start:end]
                start = end
