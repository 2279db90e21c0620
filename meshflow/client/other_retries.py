"""Finds the retries that a run already has. A further one knows nothing of their work, and so repeats it."""

from collections.abc import Sequence
from typing import TYPE_CHECKING

from meshflow.errors import NotRetryable
from meshflow.protocol.records import RunRecord
from meshflow.protocol.requests import ListRuns
from meshflow.session.runs.handle import RunHandle
from meshflow.views.work import KEPT

if TYPE_CHECKING:
    from meshflow.client.client import Client

_SEARCHED_COUNT = 1000
"""Of the newest runs of the workflow."""


def retries_of(client: "Client", run: RunRecord, searched_count: int = _SEARCHED_COUNT) -> list[RunRecord]:
    """With their own retries, from the oldest one."""
    listed = client.ask(ListRuns(workflows_only=True, workflow=run.workflow, limit=searched_count))
    known = {run.run}
    retries: list[RunRecord] = []
    for each in reversed(listed if isinstance(listed, tuple) else ()):
        if each.retry_of in known:
            known.add(each.run)
            retries.append(each)
    return retries


def notice_of(retries: Sequence[RunRecord]) -> list[str]:
    """A sentence for the plan, if there are any."""
    return [
        f"This run was already retried as {last.run} ({last.state.value}), whose work will be done again; to keep "
        "that work, retry that run instead."
        for last in retries[-1:]
    ]


def check_at_most_once(client: "Client", run: RunRecord, retries: Sequence[RunRecord]) -> None:
    """Raises NotRetryable if one of these retries has started such a task, or still may."""
    for retry in retries:
        tasks = (task for dag in RunHandle(client, retry).view().dags.values() for task in dag.tasks)
        for task in tasks:
            is_kept = task.is_reused or task.outcome.cause in KEPT
            if task.at_most_once and not is_kept and (task.attempt or not retry.state.is_final):
                raise NotRetryable(
                    f"run {run.run} ({run.name}) cannot be retried: it was already retried as {retry.run}, whose task "
                    f"{task.name!r} has at_most_once; go on with run {retries[-1].run}, or to run the task again, use "
                    "--rerun-at-most-once (in Python rerun_at_most_once=True)"
                )
