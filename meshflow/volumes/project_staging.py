"""The working folder of a step whose volume is the project, so that it may expect undeclared files there."""

from collections.abc import Collection, Sequence
from contextlib import AbstractContextManager, suppress

from meshflow.dependencies.observer import observer
from meshflow.errors import MeshflowError, StopTask
from meshflow.protocol.dependencies import Dependency
from meshflow.volumes.file_ref import FileRef
from meshflow.volumes.keys import is_tree
from meshflow.volumes.missed_files import AttemptFiles, MissedFiles, Misses, partial_trees
from meshflow.volumes.project_names import StepInProject
from meshflow.volumes.staging import Staging
from meshflow.volumes.storage import MissingFile


class ProjectStaging(Staging):
    """Watches what the step misses (`missed_files.py`), and gives it what its earlier attempts have missed."""

    step: StepInProject
    supplied: Collection[str] = ()
    """The keys of the files and folders that earlier attempts have missed."""
    may_repeat = False
    start_tree = ""
    """The subfolder in which its code starts."""
    _missed_files: MissedFiles
    _dependencies: list[Dependency]
    """Those on the supplied files. Before the check of absolute paths, they would count as uses of this host's disk."""
    _misses = Misses((), (), (), (), may_be_more=True)

    def watching(self) -> AbstractContextManager[None]:
        """Within `folder`: the code of the step runs within this block."""
        return self._missed_files.watching()

    def _prepare(
        self, inputs: Sequence[str | FileRef], outputs: Sequence[str], folder: str, scripts: Collection[str] = ()
    ) -> None:
        super()._prepare(inputs, outputs, folder, scripts)
        self._make_folders(self.start_tree)
        staged = [*self._external_inputs, *self.supplied, self.start_tree]
        trees = partial_trees(staged, [*map(str, inputs), *outputs])
        code = [*scripts, self.start_tree, *(key for key in self._external_inputs if key.endswith(".py"))]
        files = AttemptFiles(self._inputs, self._declared_outputs, code, trees, self._found, self.supplied)
        self._missed_files = MissedFiles(self.step, self.storage, folder, files)
        self._dependencies = [*self._missed_files.supplied_dependencies()]
        for key in sorted(self.supplied):
            self._stage_supplied(key, folder)
        if self.supplied:
            self._stage_sources(folder)

    def _stage_supplied(self, key: str, folder: str) -> None:
        if is_tree(key):
            self._make_folders(key)
            return
        path = self._input_path(folder, key)
        self.sizes[key] = 0
        self._record_input(key, self.storage, key, path, *self.storage.fetch(key, path))
        self._external_inputs[key] = None

    def _supplement(self) -> frozenset[str] | None:
        self._misses = self._missed_files.find()
        if not (self._misses.wanted and self.may_repeat) or self._changed_link():  # A repetition would hide that.
            return None
        return self._missed_files.supplement(self._misses.wanted)

    def _supplement_after(self, failure: Exception) -> frozenset[str] | None:
        with suppress(MeshflowError):  # The failure matters more.
            return None if isinstance(failure, StopTask) else self._supplement()
        return None

    def _undeclared(self, failure: Exception, folder: str) -> str:
        return self._misses.message(self._task) or super()._undeclared(failure, folder)

    def _tell_missed(self, folder: str) -> None:
        if self._misses.needed:
            raise MissingFile(self._misses.message(self._task), is_host_fault=False)
        observer.add(*self._dependencies)
        doubtful = self.doubtful if self._misses.may_be_more else ()
        self._name_missed({*self.withheld, *doubtful, *self._misses.unlisted}, {*self._misses.named}, folder)
