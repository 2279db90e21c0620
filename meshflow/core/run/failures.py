"""The tasks of a dag run that have no result, in a run that may go on without them.

A run goes on after a failure if it was submitted with `keep_going`, or if the task is an instance of a map with
`skip_failed`. Tasks with `always` run after a stop too. What `--only` leaves out blocks others like a failure.

Invariant: the inputs of these tasks, and of those that have run without them, stay until the end, for a retry.
"""

from collections.abc import Callable, Sequence

from meshflow.protocol.graph import TaskSpec

_MAX_NAMED = 10


class Failures:
    """Tasks are identified as in `DagRun`."""

    def __init__(self) -> None:
        self.causes: dict[int, int] = {}
        """`{task without a result: the task that has failed}`, which is itself or a task before it."""
        self.instances: dict[int, list[int]] = {}
        """`{mapped task: its instances without a result}`."""
        self.tolerated: dict[int, None] = {}
        """The failed tasks that have not stopped the run."""
        self.incomplete: dict[int, None] = {}
        """The tasks that have run although some of their inputs were missing."""
        self.left_out: dict[int, None] = {}
        """The tasks that were not asked for, or are behind such a task."""
        self.partial: dict[int, int] = {}
        """`{mapped task: one of its instances that is left out}`."""

    def add(self, task: int, mapped: int, cause: int) -> None:
        """A task has ended without a result. `mapped` is its mapped task, or the task itself."""
        self.causes[task] = cause
        if cause in self.left_out:
            self.left_out[task] = None
            self.partial[mapped] = task
        if mapped != task:
            self.instances.setdefault(mapped, []).append(task)

    def affects(self, task: int) -> bool:
        """Whether the result of a task is missing, or a part of it."""
        return task in self.causes or task in self.instances

    def is_provisional(self, task: int) -> bool:
        """Whether a retry will run the task again."""
        return task in self.causes or task in self.incomplete

    def summary(
        self,
        describe: Callable[[int], str],
        is_search: Callable[[int], bool],
        shapes: Sequence[TaskSpec],
        attempts: Sequence[int],
    ) -> str:
        """A remark on the failures after the first one, and on their consequences."""
        others = [*self.tolerated][1:]
        not_run = [task for task, cause in self.causes.items() if cause != task or not attempts[task]]
        blocked_count = sum(task not in self.tolerated and not shapes[task].is_builtin for task in not_run)
        notes = [f"also failed: {_listed(others, describe)}"] if others else []
        notes += [f"tasks that did not run: {blocked_count}"] if blocked_count else []
        if incomplete := [task for task in self.incomplete if not is_search(task)]:
            notes.append(f"went on without them: {_listed(incomplete, describe)}")
        return "; ".join(notes)


def _listed(tasks: Sequence[int], describe: Callable[[int], str]) -> str:
    more = f" and {len(tasks) - _MAX_NAMED} more" if len(tasks) > _MAX_NAMED else ""
    return ", ".join(map(describe, sorted(tasks)[:_MAX_NAMED])) + more
