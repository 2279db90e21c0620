"""Tells the owner that a task with `concurrency` or `rate` begins (`core/owner/limits.py`)."""

from meshflow.models.task import BaseTask
from meshflow.processes.runner.node_link import TaskClient

_FIRST_SETTLE_S = 2.0
"""The first task of its kind in a process may have to import its libraries."""

_begun: set[str] = set()


def announce(task: BaseTask, client: TaskClient) -> None:
    """This is where an attempt counts for its rate. It waits for the answer.

    Raises:
        RequestFailed: the owner knows no limits.
    """
    settle_s = task._settle_s if task._job_limit in _begun else max(task._settle_s, _FIRST_SETTLE_S)
    _begun.add(task._job_limit)
    client.begin(settle_s)
