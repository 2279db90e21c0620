"""Which tasks of a run are work. Splits and MeshFlow's own tasks are not, and a kept task has done none."""

from collections.abc import Iterable
from typing import NamedTuple

from meshflow.core.run.counts import Counts, is_done_call
from meshflow.protocol.graph import Tasks, TaskSpec
from meshflow.protocol.outcomes import Cause, Outcome
from meshflow.protocol.records import State
from meshflow.views.run import DagView, RunView, TaskView

NOT_STARTED = (Cause.LEFT_OUT, Cause.UPSTREAM_FAILED, Cause.RUN_STOPPED, Cause.RUN_ABORTED)
KEPT = (Cause.CACHED, Cause.REUSED)
_DONE = (State.COMPLETED, State.SKIPPED)


def without_repeated_error(outcome: Outcome) -> str:
    """The reason of a task. If it was not started, this names the failed task, which shows its error itself."""
    if outcome.task and outcome.cause in NOT_STARTED:
        return f"not started: task {outcome.task!r} {'aborted' if outcome.cause is Cause.RUN_ABORTED else 'failed'}"
    return outcome.text


class Work(NamedTuple):
    """The number of tasks that ran, with whatever end, and of those that were kept, also from a retried run."""

    ran: int
    kept: int
    is_needless: bool
    """Whether the run has completed with kept tasks alone."""

    def __str__(self) -> str:
        if self.is_needless:
            return f"nothing to do, {self.kept} {'task' if self.kept == 1 else 'tasks'} kept"
        return f"{self.ran} ran, {self.kept} kept"


def work_of(view: RunView) -> Work:
    """That of a run so far."""
    tasks: list[TaskView] = []
    for dag in view.dags.values():
        for own, shape in dag.definitions():
            if not shape.is_builtin:
                tasks += [own] if shape.splits is None else [dag.tasks[place] for place in own.instances or ()]
    attempted = [task for task in tasks if task.attempt and not task.is_reused]
    ran, kept = len(attempted) - len(kept_tasks(attempted)), len(kept_tasks(tasks))
    return Work(ran, kept, view.state is State.COMPLETED and kept > 0 and not ran)


def kept_tasks(tasks: Iterable[TaskView]) -> list[TaskView]:
    """The tasks that have completed with the result of an earlier run."""
    return [each for each in tasks if each.state is State.COMPLETED and (each.is_reused or each.outcome.cause in KEPT)]


def builtin_tasks(dag: DagView) -> list[TaskView]:
    """MeshFlow's own tasks in a dag run. A mapped task is replaced by its instances."""
    return [dag.tasks[each] for place in dag.builtins for each in dag.tasks[place].instances or (place,)]


def work_total(view: RunView) -> int:
    """The `total` of `work_counts`, in a time that does not depend on the number of rows."""
    total = 0
    for dag in view.dags.values():
        total += dag.counts.total - dag.builtin_count
    return total


def work_counts(view: RunView) -> Counts:
    """How far the run has come, without MeshFlow's own tasks."""
    builtin_done = sum(
        [
            each.state in _DONE or (each.caller is not None and is_done_call(each.state, each.outcome.cause))
            for dag in view.dags.values()
            for each in builtin_tasks(dag)
        ]
    )
    return Counts(work_total(view), view.counts.done - builtin_done)


def reused_work(view: RunView) -> int:
    """The number of tasks that were done in the run that this run retries, without MeshFlow's own tasks."""
    dags = view.dags.values() if view.reused else ()
    return view.reused - sum([each.is_reused and each.state in _DONE for dag in dags for each in builtin_tasks(dag)])


class Shapes:
    """Finds the definitions of the tasks that events name."""

    def __init__(self, view: RunView) -> None:
        self._view = view
        self._by_dag: dict[str, dict[str, TaskSpec]] = {}

    def is_partial(self, dag: str) -> bool:
        """Whether `--only` may leave out tasks of this dag run."""
        spec = self._view.dags[dag].spec
        return spec is not None and spec.is_partial

    def find(self, dag: str, task: str) -> tuple[TaskSpec, bool]:
        """The definition of a task, or of the mapped task of an instance, and whether the task is work."""
        if dag not in self._by_dag:
            spec = self._view.dags[dag].spec
            assert spec is not None, dag
            tasks = Tasks.of(spec.tasks)
            self._by_dag[dag] = dict(zip(tasks.names, tasks.shapes, strict=True))
        shapes, table = self._by_dag[dag], self._view.dags[dag]
        for number in reversed(table.called):
            if (name := table.tasks[number].name) in shapes:
                break
            shapes[name] = table.spec_of(number)
        if task in shapes:
            return shapes[task], not shapes[task].is_builtin and shapes[task].splits is None
        shape = shapes[task.rpartition("[")[0]]
        return shape, not shape.is_builtin
