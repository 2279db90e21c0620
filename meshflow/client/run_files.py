"""The files that the steps of a run have made on volumes."""

from typing import TYPE_CHECKING, NamedTuple

from meshflow.client.results import Ask, Fetch, kept_results
from meshflow.views.run import RunView

if TYPE_CHECKING:
    from meshflow.volumes.file_ref import FileRef


class RunFile(NamedTuple):
    """A file, and the task that has made it."""

    dag: str
    """The name of the dag run, such as `main:1`."""
    task: str
    file: "FileRef"


def files_of(ask: Ask, view: RunView, fetch: "Fetch | None" = None) -> list[RunFile]:
    """The outputs of all completed steps, in the order of the tasks. If the results of a dag run were removed, its
    files are not known any more."""
    from meshflow.pickling.buffers import load_data
    from meshflow.volumes.made_files import made_by

    found: list[RunFile] = []
    for name, dag in view.dags.items():
        steps = [] if dag.spec is None else [task.name for task in dag.spec.tasks if task.has_files]
        results = kept_results(ask, view, name, {*steps}, fetch=fetch) if steps else {}
        found += [
            RunFile(name, step, file) for step, data in results.items() for file in made_by(load_data(data), step)
        ]
    return found
