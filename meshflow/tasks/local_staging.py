"""The files of a step that is debugged. It reads its volume, and changes nothing there."""

import os
import posixpath
from collections.abc import Callable, Collection, Iterable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from meshflow.models.datastore import DataStoreDocument
from meshflow.models.task_data import MultiTaskData
from meshflow.protocol.dependencies import Dependency, Kind
from meshflow.tasks.step import Step
from meshflow.tasks.step_files import StepFiles
from meshflow.volumes.connection import version_key
from meshflow.volumes.file_ref import FileRef
from meshflow.volumes.file_types import type_of_name
from meshflow.volumes.keys import is_outside
from meshflow.volumes.output_files import record_outputs
from meshflow.volumes.staging import Staging, inner_tree
from meshflow.volumes.storage import Access, FileChanged, MissingFile, Storage, size_and_checksum
from meshflow.volumes.volume import Volume
from meshflow.volumes.working_folder import WorkingFolder


class LocalStaging(Staging):
    """Puts the inputs of a step into a folder, where its outputs and its log stay."""

    def __init__(
        self, step: Step, data: MultiTaskData, folder: Path, changed: Iterable[Dependency], tell: Callable[[str], None]
    ) -> None:
        """Of the inputs that have `changed` since the run, it takes the earlier versions that their volumes have."""
        leftovers = step._leftovers(data)
        super().__init__(
            step.name,
            step.volume,
            data,
            copy_inputs=step._copy_inputs,
            access=Access.READ,
            leftovers=leftovers,
            scripts=step._scripts and step._submitted_scripts(),
        )
        self._step = step
        self._tell = tell
        self._checksums = {(each.detail, each.name): each.state for each in changed if each.kind is Kind.INPUT}
        self._working_folder = WorkingFolder()
        self._working_folder.path = str(folder)

    @property
    def top(self) -> Path:
        """The folder in which the step works."""
        return Path(self._working_folder.path, self._inner)

    def prepare(self, store: DataStoreDocument, files: StepFiles, scripts: Collection[str] = ()) -> Path:
        """Returns the folder in which the step works. Raises as `Staging.folder`."""
        self._inner = inner_tree([*map(str, files.inputs), *files.outputs])
        if self._step._folder_name:
            self._inner = posixpath.join(posixpath.dirname(self._inner[:-1]), self._step._folder_name, "")
        self.owned = self._step._owned_trees(files)
        self.find_implicit = self._step._implicit_search(files, self._data, store)
        self._working_folder.make("")
        try:
            self._prepare(files.inputs, files.outputs, str(self.top), scripts)
        except (MissingFile, FileChanged) as problem:
            problem.add_note(
                "if an earlier step makes this file, retry the run, and debug the new run; if it is a temp() file, "
                "submit the workflow with --until and the name of that step, and debug this run again"
            )
            raise
        self._make_folders(files.log or "")
        return self.top

    def _stage_external(self, name: str, storage: Storage, key: str, folder: str) -> None:
        sha256 = self._checksums.get((storage.dependency(Kind.INPUT, key, "").detail, key))
        earlier = storage.state(version_key(sha256)) if sha256 and not is_outside(key) else None
        if earlier is None:
            super()._stage_external(name, storage, key, folder)
        else:
            self._tell(f"the volume has kept the earlier {key!r}, so the task gets it as it was in the run")
            self._fetch(name, FileRef(storage.volume, key, type_of_name(key), earlier.size, earlier.sha256), folder)

    @contextmanager
    def staged(
        self, store: DataStoreDocument, files: StepFiles, scripts: Collection[str] = ()
    ) -> Iterator[tuple[Path, None]]:
        """As `Step._staged`."""
        top = self.prepare(store, files, scripts)
        yield top, None
        self._optional = self._step._optional_keys(files)
        volume = Volume("debug", str(top))
        produced = {
            name: tuple(
                FileRef(volume, key, type_of_name(key), *size_and_checksum(top / key))
                for key in self._output_keys(name, str(top))
            )
            for name in files.outputs
        }
        if produced:
            record_outputs(self._data, self._task, produced)

    def remove_inputs(self) -> None:
        """Leave only what was written."""
        for path in filter(self._is_input, self._inputs):
            if os.path.lexists(path):
                os.unlink(path)


def stage_locally(step: Step, stage: Callable[[MultiTaskData], LocalStaging]) -> None:
    """Let the step work with the staging that `stage` returns for its data."""

    def staged(
        data: MultiTaskData,
        store: DataStoreDocument,
        files: StepFiles,
        report: str | None = None,
        scripts: Collection[str] = (),
        supplied: Collection[str] = (),
        may_repeat: bool = False,
    ) -> Any:
        return stage(data).staged(store, files, scripts)

    vars(step)["_staged"] = staged
