"""Finds the retries that a run already has. A further one knows nothing of their work, and so repeats it."""

from collections.abc import Iterable, Sequence
from typing import TYPE_CHECKING

from meshflow.core.run.task_table import TaskView
from meshflow.errors import NotRetryable
from meshflow.ids import RunId
from meshflow.protocol.records import RunRecord
from meshflow.protocol.requests import ListRuns
from meshflow.session.runs.handle import RunHandle
from meshflow.views.work import KEPT

if TYPE_CHECKING:
    from meshflow.client.client import Client

_SEARCHED_COUNT = 1000
"""Of the newest runs of the workflow."""


def retries_of(client: "Client", run: RunRecord, searched_count: int) -> list[RunRecord]:
    """With their own retries, from the oldest one."""
    return _descendants(_newest_runs(client, run, searched_count), {run.run})


def other_retries(client: "Client", run: RunRecord) -> list[RunRecord]:
    """The retries of this run and of those that it retries, without these runs themselves."""
    listed = _newest_runs(client, run, _SEARCHED_COUNT)
    lineage = {run.run, *filter(None, [run.retry_of])}
    for each in listed:
        if each.run in lineage and each.retry_of is not None:
            lineage.add(each.retry_of)
    return [each for each in _descendants(listed, lineage) if each.run not in lineage]


def _newest_runs(client: "Client", run: RunRecord, count: int) -> Sequence[RunRecord]:
    listed = client.ask(ListRuns(workflows_only=True, workflow=run.workflow, limit=count))
    return listed if isinstance(listed, tuple) else ()


def _descendants(newest_runs: Sequence[RunRecord], ancestors: set[RunId]) -> list[RunRecord]:
    known = {*ancestors}
    found: list[RunRecord] = []
    for each in reversed(newest_runs):
        if each.retry_of in known:
            known.add(each.run)
            found.append(each)
    return found


def notice_of(retries: Sequence[RunRecord]) -> list[str]:
    """A sentence for the plan, if there are any."""
    return [
        f"This work was already retried as {last.run} ({last.state.value}), whose tasks will run again; to keep "
        "them, retry that run instead."
        for last in retries[-1:]
    ]


def check_at_most_once(client: "Client", run: RunRecord, retries: Sequence[RunRecord], again: Iterable[str]) -> None:
    """Raises NotRetryable if one of these retries has started such a task, or still may. It counts if it or a task
    above it is among the tasks that would run `again`."""
    repeated = {name.partition("[")[0] for name in again}
    for retry in retries:
        for dag in RunHandle(client, retry).view().dags.values():
            for task in dag.tasks:
                if _may_have_run_once(task, retry) and _root_name(task, dag.tasks) in repeated:
                    raise NotRetryable(
                        f"run {run.run} ({run.name}) cannot be retried: it was already retried as {retry.run}, whose "
                        f"task {task.name!r} has at_most_once; go on with run {retries[-1].run}, or to run the task "
                        "again, use --rerun-at-most-once (in Python rerun_at_most_once=True)"
                    )


def _may_have_run_once(task: TaskView, retry: RunRecord) -> bool:
    is_kept = task.is_reused or task.outcome.cause in KEPT
    may_start = not (retry.state.is_final or task.state.is_final)
    return task.at_most_once and not is_kept and (task.attempt > 0 or may_start)


def _root_name(task: TaskView, tasks: Sequence[TaskView]) -> str:
    while task.caller is not None:
        task = tasks[task.caller]
    return task.name.partition("[")[0]
