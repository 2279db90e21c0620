"""Warns of the files in a step's folders that are not of its run. They are never removed, because they may be measured
data, or the results of other samples."""

import logging
from collections.abc import Collection
from contextlib import suppress

from meshflow.models.task_data import MultiTaskData
from meshflow.volumes.keys import format_keys
from meshflow.volumes.output_files import OUTPUTS_KEY, outputs_by_name, outputs_of
from meshflow.volumes.storage import Storage, VolumeFailed

_log = logging.getLogger(__name__)


def warn_of_outputs(data: MultiTaskData, task: str) -> None:
    """Warn of the files below the output folders of the task that has returned `data`, which it has not written."""
    written = {file.key for file in outputs_of(data, task)}
    for tree, files in outputs_by_name(data.default_dataset.get(OUTPUTS_KEY, {}), task).items():
        if not isinstance(files, tuple):
            continue
        with suppress(VolumeFailed):
            if stale := set(Storage(files[0].volume).keys_below(tree)) - written:
                _log.warning(
                    "the output %r on the volume also has %s; later steps of this run do not get such files, but "
                    "other readers of the folder do",
                    tree,
                    _describe_files(stale, f"task {task!r} has not written"),
                )


def warn_of_input(task: str, tree: str, stale: Collection[str]) -> None:
    """Warn of the files that a task gets in an input folder beside those of earlier steps."""
    _log.warning(
        "the input %r of task %r also has %s", tree, task, _describe_files(stale, "no step before it has made")
    )


def _describe_files(keys: Collection[str], clause: str) -> str:
    return f"{len(keys)} {'file' if len(keys) == 1 else 'files'} that {clause}: {format_keys(keys)}"
