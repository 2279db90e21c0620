"""Warns of the files in a step's folders that are not of its run. They are never removed, because they may be measured
data, or the results of other samples."""

import logging
import time
from collections.abc import Collection, Mapping
from contextlib import suppress

from meshflow.models.task_data import MultiTaskData
from meshflow.protocol.outcomes import Topic
from meshflow.volumes import remarks
from meshflow.volumes.connection import version_key
from meshflow.volumes.keys import format_keys, is_tree
from meshflow.volumes.output_files import OUTPUTS_KEY, outputs_by_name, outputs_of
from meshflow.volumes.storage import Storage, VolumeFailed

_log = logging.getLogger(__name__)

_MANY_OLD_BYTES = 10**8
_LOOK_S = 60.0
_next_look_at: dict[str, float] = {}


def warn_of_outputs(data: MultiTaskData, task: str) -> None:
    """Warn of the files below the output folders of the task that has returned `data`, which it has not written."""
    written = {file.key for file in outputs_of(data, task)}
    for tree, files in outputs_by_name(data.default_dataset.get(OUTPUTS_KEY, {}), task).items():
        if not isinstance(files, tuple) or not files:
            continue
        with suppress(VolumeFailed):
            if stale := set(Storage(files[0].volume).keys_below(tree)) - written:
                _log.warning(
                    "the output %r on the volume also has %s; later steps of this run do not get such files, but "
                    "other readers of the folder do; if the folder is for this step alone, mark it with "
                    "directory(...), which removes such files",
                    tree,
                    _describe_files(stale, f"task {task!r} has not written"),
                )


def warn_of_unwritten(storage: Storage, task: str, outputs: Mapping[str, Collection[object]]) -> None:
    """Warn of the files that the volume has in place of optional outputs which the task has not written."""
    unwritten = [key for key, files in outputs.items() if not files]
    with suppress(VolumeFailed):
        if left := [key for key in unwritten if (storage.keys_below(key) if is_tree(key) else storage.exists(key))]:
            remarks.tell(Topic.UNWRITTEN, task, format_keys(left, 3))


def warn_of_old_versions(storage: Storage) -> None:
    """Say how large the replaced files of a folder are, if this is much. A process looks once a minute."""
    if storage.folder is None or time.monotonic() < _next_look_at.get(storage.folder, 0.0):
        return
    _next_look_at[storage.folder] = time.monotonic() + _LOOK_S
    with suppress(VolumeFailed):
        if (size := sum(each.size for each in storage.old_versions())) >= _MANY_OLD_BYTES:
            remarks.tell(Topic.OLD_VERSIONS, f"{storage.folder}/{version_key('')}", f"{size / 1e9:.1f} GB")


def warn_of_input(task: str, tree: str, stale: Collection[str]) -> None:
    """Warn of the files that a task gets in an input folder beside those of earlier steps."""
    _log.warning(
        "the input %r of task %r also has %s", tree, task, _describe_files(stale, "no step before it has made")
    )


def _describe_files(keys: Collection[str], clause: str) -> str:
    return f"{len(keys)} {'file' if len(keys) == 1 else 'files'} that {clause}: {format_keys(keys)}"
