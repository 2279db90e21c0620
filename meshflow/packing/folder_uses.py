"""Which folder volumes the tasks of a workflow use. `session/runs/folders.py` decides which folders these are."""

from collections.abc import Iterable
from enum import Enum, auto
from typing import NamedTuple

from meshflow.models.task import BaseTask


class ClientFiles(Enum):
    """When a run uses the project folder of a client that has no node, and whose folder no node sees."""

    NEVER = auto()
    """The client cannot stay until the run ends."""
    IF_NEEDED = auto()
    """If steps declare files in it, and no host has a folder at its path."""
    ALWAYS = auto()


class FolderUse(NamedTuple):
    """How tasks with this queue and these needs use the folder at a path."""

    path: str
    queue: str
    needs: str
    reads: bool
    writes: bool
    """If neither is set, the task only refers to the volume, as for `save_file`."""
    is_builtin: bool


def folder_uses(tasks: Iterable[BaseTask]) -> list[FolderUse]:
    """The different uses. Of the calls of one function without files, the last stands for all."""
    tasks = {
        (id(task if task.has_files else getattr(task, "_function", task)), task.queue): task for task in tasks
    }.values()
    uses = (
        FolderUse(path, task.queue, task.job_needs, reads, writes, task._job_role == "builtin")
        for task in tasks
        for path, reads, writes in task._used_folders()
    )
    return [*dict.fromkeys(uses)]
