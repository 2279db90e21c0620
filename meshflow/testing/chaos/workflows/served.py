"""Two steps whose files are in a folder that only the submitter's host has."""

import hashlib
from pathlib import Path

from meshflow.models import DataStoreDocument, TaskContext
from meshflow.models.workflow_function import workflow
from meshflow.tasks.function_task import task
from meshflow.testing.chaos.plans import PROJECT
from meshflow.testing.chaos.steps import answer, note_folder, noting
from meshflow.volumes.volume import Volume


@task(inputs={"raw": "$mark/raw"}, outputs={"mirrored": "$mark/mirrored"})
def mirror(mark: int, home: str, raw: str, mirrored: str, *, context: TaskContext) -> None:
    """Reverse the bytes."""
    with noting(context):
        note_folder(Path(home), context)
        Path(mirrored).write_bytes(Path(raw).read_bytes()[::-1])


@task(inputs={"raw": "$mark/raw", "mirrored": "$mark/mirrored"}, outputs={"joined": "$mark/joined"})
def join(mark: int, raw: str, mirrored: str, joined: str, *, context: TaskContext, store: DataStoreDocument) -> None:
    """Concatenate both files."""
    with noting(context):
        content = Path(raw).read_bytes() + Path(mirrored).read_bytes()
        Path(joined).write_bytes(content)
        answer(store, hashlib.sha256(content).hexdigest())


@workflow(volume=Volume("project", str(Path.home() / PROJECT)))
def main(seed: int, mark: int) -> None:
    """The experiment has written the input."""
    join(mark=mark, after=mirror(mark=mark, home=str(Path.home())))
