"""Runs of commit 0cdfa20, whose records do not contain the origin of the workflow.

It is determined from the stored code, so that a retry can load these workflows again like all others.
"""

from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from pathlib import Path
from types import FunctionType

from meshflow.errors import WorkflowImportError, WorkflowNotFound
from meshflow.models.task import BaseTask
from meshflow.packing.bundles import Bundle
from meshflow.protocol.graph import DagDefinition, Submitted, WorkflowSpec
from meshflow.sources.script import find_script
from meshflow.sources.snapshot import is_installed


def tasks_of(definition: DagDefinition) -> list[BaseTask]:
    """The tasks of a dag as they were submitted.

    Raises:
        WorkflowImportError: they cannot be made here.
    """
    spec = definition.spec
    try:
        bundles = {digest: Bundle(data) for digest, data in definition.payloads.items()}
    except Exception as problem:  # Bytes that are not a pickle may cause any error.
        raise WorkflowImportError(f"the code of dag {spec.name!r} is damaged: {problem}") from problem
    return [bundles[task.payload].task(task.name) for task in spec.tasks]


def submitted_as(
    spec: WorkflowSpec, dags: Iterable[DagDefinition], given: Iterable[str], folders: Sequence[str | Path]
) -> Submitted | None:
    """The origin of a workflow: the functions of its tasks or, if it has none, its name in the folders of workflows.
    None if both are unknown. Its arguments are known, but not which of them the user gave, so all count as given."""
    files: dict[str, None] = {}
    for dag in dags:
        for task in tasks_of(dag):
            files |= dict.fromkeys(_files(task))
    if not files:
        with suppress(WorkflowNotFound):
            files = {str(find_script(spec.name, folders).resolve()): None}
    named = [file for file in files if Path(file).stem == spec.name]
    if not named and len(files) != 1:
        return None
    return Submitted(*((named[0], "") if named else (next(iter(files)), spec.name)), given=tuple(given))


def _files(task: BaseTask) -> Iterator[str]:
    """The files of the functions of a task."""
    for value in vars(task).values():
        if isinstance(value, FunctionType) and not is_installed(value.__code__.co_filename):
            yield value.__code__.co_filename
