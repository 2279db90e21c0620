"""The tasks that still run after a dag run was stopped. After a cancellation, only the clean-up calls do.

Invariants:
1. A task of the dag with `always` starts when only clean-up tasks are left, and after its parents among them.
2. A called clean-up task starts as soon as its parents, and the other tasks of its call that are no clean-ups, have
   ended, because its caller may wait for it.
"""

from collections.abc import Iterable, Sequence

from meshflow.core.run.task_graph import TaskGraph
from meshflow.protocol.records import State


class Cleanups:
    """The clean-up tasks that have not ended. `own` are the dag's tasks with `always`.

    The methods take the graph, because a reference to it would keep an ended run in memory until a garbage collection.
    """

    def __init__(self, own: Iterable[int], graph: TaskGraph) -> None:
        self.own = dict.fromkeys(own)
        self._called = graph.calls.cleanups

    def __bool__(self) -> bool:
        return bool(self.own or self._called)

    def __contains__(self, task: int) -> bool:
        return task in self.own or task in self._called

    def left(self) -> list[int]:
        """All of them."""
        return [*self.own, *self._called]

    def note_reopened(self, task: int, graph: TaskGraph) -> None:
        """Any task that had ended runs again."""
        if graph.tasks.shapes[task].always and task not in graph.calls.specs:
            self.own[task] = None

    def are_due(self, open_count: int) -> bool:
        """Whether the dag has some, and the run has no other tasks among this number of open ones."""
        return 0 < len(self.own) == open_count - len(self._called)

    def startable(self, graph: TaskGraph, states: Sequence[State], open_count: int) -> list[int]:
        """Those that may run now in a stopping run."""

        def has_ended(task: int) -> bool:  # A stopping run does not count the ends of instances.
            return all(states[each].is_final for each in (task, *graph.instances(task)))

        def earlier(task: int) -> list[int]:
            call = graph.calls.of_task[task]
            others = [] if call.is_cleanup else [each for each in call.tasks if not graph.calls.specs[each].always]
            return [*(parent for parent, _ in graph.parents(task)), *others]

        due = self.own if self.are_due(open_count) else {}
        own = [task for task in due if all(parent not in due for parent, _ in graph.parents(task))]
        called = [task for task in self._called if all(map(has_ended, earlier(task)))]
        return own + called
