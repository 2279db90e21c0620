"""What happens before a step runs again with the files that it has missed (`volumes/missed_files.py`)."""

import os
from collections.abc import Collection

from meshflow.errors import UsageError
from meshflow.models.datastore import DataStoreDocument
from meshflow.protocol import wire
from meshflow.protocol.graph import WorkflowSpec
from meshflow.protocol.outcomes import Topic
from meshflow.protocol.requests import GetBlob
from meshflow.volumes import remarks
from meshflow.volumes.keys import covering, format_keys


def announce(task: str, added: frozenset[str], folder: str, store: DataStoreDocument) -> None:
    """The step is about to get these further files of the project in this folder.

    Raises:
        UsageError: one of them is a parameter file, and the step would miss a value that overrides it.
    """
    _check_overrides(task, {f"{folder}/{key}" for key in added}, store)
    outermost = [key for key in added if added.isdisjoint(covering(key)[1:])]
    remarks.tell(Topic.SUPPLIED_FILE, task, format_keys(outermost, 3))


def _check_overrides(task: str, paths: Collection[str], store: DataStoreDocument) -> None:
    stored = store._store(GetBlob(store._run, "workflow"))
    sources = wire.decode(WorkflowSpec, stored).argument_sources if isinstance(stored, bytes) else ()
    for index, source in enumerate(sources):
        overrides = source.overrides(sources[index + 1 :])
        if overrides and os.path.normpath(source.path) in paths:
            raise UsageError(
                f"task {task!r} reads {source.path}, so it would miss the override of {'.'.join(overrides[0])}; "
                "change the value in that file, or pass the value to the task"
            )
