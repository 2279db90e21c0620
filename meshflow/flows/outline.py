"""The names in a flow that other flows can refer to."""

from collections.abc import Sequence
from dataclasses import dataclass

from meshflow.flows.errors import TaskNotInFlowError


@dataclass(frozen=True, slots=True)
class Outline:
    """The names in a workflow."""

    parameters: tuple[str, ...] = ()
    tasks: tuple[str, ...] = ()
    queues: tuple[str, ...] = ()
    """The queues of its dags and tasks."""
    is_complete: bool = True
    """False: it may have more tasks, which depend on its arguments."""


def check_task(outlines: Sequence[Outline], task: str | None, flow: str, project: str | None = None) -> None:
    """Refuse the name of a task that none of these flows can have. None stands for all tasks and is accepted.

    Raises:
        TaskNotInFlowError: no flow can have this task.
    """
    known = dict.fromkeys(name for outline in outlines for name in outline.tasks)
    if task is not None and task not in known and all(outline.is_complete for outline in outlines):
        raise TaskNotInFlowError(flow, project, task, tuple(known))
