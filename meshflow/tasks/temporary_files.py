"""The temporary outputs of steps in a task process: what the owner is told of them, and the task that removes them.

`core/run/temporaries.py` has the rules of the run, and `temporary_readers.py` finds the steps that read them.
"""

import logging
from collections.abc import Collection, Mapping, Sequence
from typing import TYPE_CHECKING

from meshflow.dependencies.observer import observer
from meshflow.errors import MeshflowError
from meshflow.fingerprints.digest import digest_of
from meshflow.models.action import Action
from meshflow.models.datastore import DataStoreDocument
from meshflow.models.signal import TaskSignal
from meshflow.models.task_context import TaskContext
from meshflow.models.task_data import MultiTaskData
from meshflow.models.wiring import ValueOf
from meshflow.pickling.buffers import BorrowedValue
from meshflow.protocol.records import Temporary
from meshflow.system.memory_file import MemoryFile
from meshflow.tasks.mapping import Mappable
from meshflow.volumes.file_ref import FileRef
from meshflow.volumes.keys import covering, is_tree
from meshflow.volumes.output_files import TEMPORARY_KEY, OutputFiles
from meshflow.volumes.volume import Volume

if TYPE_CHECKING:
    from meshflow.tasks.step import Step
    from meshflow.tasks.step_call import CallableStep

_log = logging.getLogger(__name__)

_Files = Mapping[str, Sequence[FileRef]]
"""By their declared names."""


def made_by(step: "CallableStep", absent: Collection[str] = ()) -> Temporary:
    """What a called step that has its result says of these outputs."""
    assert step._bound is not None
    contents = sorted((file.key, file.sha256) for files in step._bound.outputs.values() for file in files)
    names = tuple(dict.fromkeys([*step._temporary_names, *absent]))
    return Temporary(names, tuple(absent), digest_of((contents, step._bound.results)))


def lasting_outputs(step: "Step") -> list[str]:
    """The declared outputs that are not temporary, with their placeholders."""
    return [name.text for name in step._outputs if name.text not in step._temporary]


def lacking(step: "Step", data: MultiTaskData, store: DataStoreDocument) -> Temporary:
    """The answer of a probe: the inputs from earlier steps that are not on their volumes."""
    from meshflow.volumes.storage import Access, Storage  # Submissions do not need it.

    earlier, storages, absent = OutputFiles(data), dict[str, Storage](), dict[str, None]()
    for wanted in map(str, step.files(data, store).inputs if step.has_files else ()):
        files, is_complete = earlier.find(wanted)
        absent.update(dict.fromkeys(covering(wanted) if is_complete and not files else ()))
        for key, file in files.items():
            if file.volume.url not in storages:
                storages[file.volume.url] = Storage(file.volume, Access.READ)
            if not storages[file.volume.url].has_size(file):
                absent.update(dict.fromkeys(covering(key)))
    return Temporary(absent=tuple(absent))


class Remover(Mappable):
    """Removes the temporary outputs of `maker`. If this is a map, it follows it, and the `mapped_readers`."""

    _job_role = "builtin"
    _is_remover = True
    _files: _Files | None = None

    def __init__(self, name: str, maker: "CallableStep", mapped_readers: Sequence[str], queue: str) -> None:
        super().__init__(name, queue=queue, priority=maker.job_options.priority + 1)
        self._parents = (maker.name,)
        if maker.splits is not None:
            self._lists, self._splits, self._is_eager = (ValueOf(maker.name),), (maker.name, *mapped_readers), True

    def bind_instance(
        self,
        instance: str,
        row: bytes | MemoryFile | BorrowedValue,
        elements: Mapping[str | None, MultiTaskData] | None = None,
    ) -> None:
        """It needs only the files of the instance that it follows."""
        assert elements is not None
        self._name, self._files = instance, elements[self._parents[0]].default_dataset.get(TEMPORARY_KEY, {})

    def run(
        self, data: MultiTaskData, store: DataStoreDocument, signal: TaskSignal, context: TaskContext, **kwargs: object
    ) -> Action:
        """A file that cannot be removed is no reason to fail."""
        files = data.default_dataset.get(TEMPORARY_KEY, {}) if self._files is None else self._files
        with observer.paused():
            for name, own in files.items():
                try:
                    for file in own[:1]:
                        _remove(file.volume, name, own)
                except MeshflowError as problem:
                    _log.warning("the temporary output %r stays: %s", name, problem)
        return Action.of(None)


def _remove(volume: Volume, name: str, files: Sequence[FileRef]) -> None:
    from meshflow.volumes.storage import Storage  # Submissions do not need it.

    storage = Storage(volume)
    for file in files:
        storage.remove(file)
    if is_tree(name):
        storage.remove_empty([each for file in files for each in covering(file.key)[1:] if each >= name])
