"""The working folder of a step whose volume is the project, so that it may expect undeclared files there."""

import os
import re
from collections.abc import Collection, Sequence
from contextlib import AbstractContextManager, suppress
from fnmatch import fnmatchcase
from itertools import filterfalse

from meshflow.dependencies.observer import observer
from meshflow.errors import MeshflowError, StopTask
from meshflow.protocol.dependencies import Dependency
from meshflow.protocol.outcomes import Topic
from meshflow.volumes import remarks
from meshflow.volumes.file_ref import FileRef
from meshflow.volumes.keys import covers, fits_scratch, format_keys, is_outside, is_tree
from meshflow.volumes.missed_files import AttemptFiles, MissedFiles, Misses, partial_trees
from meshflow.volumes.patterns import Pattern, with_prefix
from meshflow.volumes.places import folder_of
from meshflow.volumes.project_names import StepInProject
from meshflow.volumes.staging import Staging
from meshflow.volumes.storage import MissingFile

_UNSAFE_SIGN = re.compile(r"[^\w.+-]")


class ProjectStaging(Staging):
    """Watches what the step misses (`missed_files.py`), and gives it what its earlier attempts have missed."""

    step: StepInProject
    supplied: Collection[str] = ()
    """The keys of the files and folders that earlier attempts have missed."""
    may_repeat = False
    start_tree = ""
    """The subfolder in which its code starts."""
    folder_name = ""
    """The exact name of the project, if its code asks for that."""
    asked_by_others: Sequence[tuple[str, str]] = ()
    """Patterns for the files that other steps use without declaring them, each with the name of such a step."""
    _missed_files: MissedFiles
    _dependencies: list[Dependency]
    """Those on the supplied files. Before the check of absolute paths, they would count as uses of this host's disk."""
    _changed: Collection[str] = ()
    """The keys of the inputs that the step has changed or removed."""
    _misses = Misses((), (), (), (), may_be_more=True)

    def watching(self) -> AbstractContextManager[None]:
        """Within `folder`: the code of the step runs within this block."""
        return self._missed_files.watching()

    def _top_tree(self, names: Sequence[str]) -> str:
        """The name of the project. Commands may use their working directory without quotes."""
        name = self.folder_name or _UNSAFE_SIGN.sub(
            "_", os.path.basename(os.path.normpath(folder_of(self._volume) or "/"))
        )
        is_taken = any(covers(f"../{name}/", f"{each}/") for each in names if is_outside(each))
        return super()._top_tree(names) if is_taken or not name else f"{name}/"

    def _prepare(
        self, inputs: Sequence[str | FileRef], outputs: Sequence[str], folder: str, scripts: Collection[str] = ()
    ) -> None:
        super()._prepare(inputs, outputs, folder, scripts)
        empty_trees = [self.start_tree, *(() if self._found is None else self._found.folders_without_files)]
        for tree in empty_trees:
            self._make_folders(tree)
        staged = [*self._external_inputs, *self.supplied, *empty_trees]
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
        self._changed = {key for key in self._undeclared_inputs if not self._is_input(f"{folder}/{key}")}

    @property
    def _undeclared_inputs(self) -> list[str]:
        return [*self._implicit, *filterfalse(is_tree, self.supplied)]

    def _publish_outputs(self, outputs: Sequence[str], folder: str) -> dict[str, tuple[FileRef, ...]]:
        replaced = self._appended_outputs(outputs, folder)
        produced = super()._publish_outputs(outputs, folder)
        if replaced:
            remarks.tell(Topic.APPENDED_OUTPUT, self._task, format_keys(replaced, 3))
        self._tell_other_users(sorted(produced.keys() - {*outputs}))
        return produced

    def _tell_other_users(self, unnamed: Sequence[str]) -> None:
        """For the files of the output `./`. The submission could not check that their users come later."""
        uses: list[str] = []
        for text, step in self.asked_by_others:
            pattern = Pattern(text)
            uses += [f"{key} in {step}" for key in with_prefix(unnamed, pattern.literals[0]) if pattern.covers(key)]
        if uses:
            remarks.tell(Topic.UNDECLARED_USE, self._task, format_keys(uses, 3))

    def _appended_outputs(self, outputs: Sequence[str], folder: str) -> list[str]:
        """Those that the step would have extended in the project."""
        patterns = () if self._found is None else self._found.appended
        keys = [key for output in outputs if patterns for key in self._output_keys(output, folder)]
        keys = [key for key in keys if f"{folder}/{key}" not in self._inputs and not self._is_owned(key)]
        return [key for key in keys if any(fnmatchcase(key, each) for each in patterns) and self.storage.exists(key)]

    def _tell_dropped(self) -> None:
        super()._tell_dropped()
        if self._found is None or not self._found.discarded or not self._undeclared_inputs:
            return
        left = {name.removeprefix(self._inner) for name in self._working_folder.removed}
        written = left.difference(self._external_inputs).union(self._changed)
        patterns = [each for each in self._found.discarded if not any(fits_scratch(key, each) for key in written)]
        if copies := [key for key in self._undeclared_inputs if any(fits_scratch(key, each) for each in patterns)]:
            remarks.tell(Topic.OLD_SCRATCH, self._task, format_keys(copies, 3))
