"""The working folder of a step that declares files: puts its inputs there, and its outputs on the volume.

Invariants:
1. The step starts when all its inputs are there, complete and verified. If one is missing, it does not start.
2. Outputs become visible when the step has succeeded and all of them are on the volume.
3. A repeated attempt starts from the same inputs. So a step cannot replace a file that no earlier step has created,
   because then nobody could find the old version.
4. An input is a copy or a symbolic link, never a hard link. A step that changes a file through a link fails.
5. The files to which an HDF5 input leads are there too, and the result depends on them.
6. An input from outside of the volume is staged like the others (`places.py`). A step that changes its original fails.
7. The user is told of all that a step has written or removed without effect on the volume, unless it is scratch.
"""

import logging
import os
import re
import time
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, contextmanager, nullcontext, suppress
from functools import lru_cache, partial
from itertools import chain, filterfalse
from pathlib import Path
from stat import S_ISLNK, S_ISREG, S_IXUSR
from typing import TYPE_CHECKING, BinaryIO, NamedTuple, Protocol

from meshflow.dependencies import interim
from meshflow.dependencies.observer import observer
from meshflow.dependencies.states import status, status_of
from meshflow.errors import MeshflowError, UsageError
from meshflow.models.task_data import MultiTaskData
from meshflow.protocol.dependencies import Dependency, Kind
from meshflow.protocol.outcomes import Topic
from meshflow.system.file_times import is_since, is_whole, unsettled_s
from meshflow.volumes import (
    file_cache,
    hdf5_links,
    later_runs,
    lost_paths,
    read_ahead,
    remarks,
    run_folders,
    stale_files,
)
from meshflow.volumes.checksums import FileState
from meshflow.volumes.connection import WORK_AREA
from meshflow.volumes.errors import RepeatStep
from meshflow.volumes.file_ref import FileRef
from meshflow.volumes.file_states import size_and_checksum
from meshflow.volumes.file_types import type_of_name
from meshflow.volumes.keys import (
    ALL,
    covering,
    covers,
    format_keys,
    is_outside,
    is_scratch,
    is_tree,
    spelling_hint,
    trees_of,
    without_caches,
)
from meshflow.volumes.late_files import when_visible
from meshflow.volumes.local_folder import LocalFolder
from meshflow.volumes.output_files import OutputFiles, record_outputs
from meshflow.volumes.patterns import Pattern, escape
from meshflow.volumes.places import OUTSIDE, folder_of, in_working_folder, volume_for
from meshflow.volumes.receipt import File
from meshflow.volumes.storage import Access, Draft, FileChanged, MissingFile, Storage, VolumeFailed
from meshflow.volumes.volume import Volume
from meshflow.volumes.working_folder import Layout, WorkingFolder, retain_on_failure, retain_orphans

if TYPE_CHECKING:
    from meshflow.volumes.implicit_inputs import ImplicitInputs

_log = logging.getLogger(__name__)

_Stamp = tuple[int, int, int] | None
"""The time of the last change, the size and the inode of a file; None if it does not exist."""

_MANY_BYTES = 10**9
"""A step that copies more says how to avoid this."""

_INNER = "meshflow-work/"
"""A step works one folder deep, so that `..` is its own too. With inputs such as `../../a`, it works so many folders
deep that these paths lead to them."""

_RELATIVE_PATH = re.compile(r"(?<![\w./+-])[\w.][\w./+-]*\w")
_MAX_WORDS = 300

_hinted_tasks: set[str] = set()


class _Master(NamedTuple):
    """An input that may be an HDF5 file."""

    storage: Storage
    path: str
    original: str
    """Its path on a folder volume; empty on a server."""
    key: str = ""


class Leftovers(Protocol):
    """Tells the files of this run from the others on the volume."""

    def without_leftovers(self, wanted: str, keys: Sequence[str]) -> list[str]:
        """Those of the keys that this input includes."""

    def is_current_log(self, key: str) -> bool:
        """Whether it is the log of an earlier step of this run."""


class Scripts(Protocol):
    """The scripts that were submitted with the run. They take precedence over the files of the volume."""

    def declared_by(self, name: str) -> dict[str, str]:
        """The keys of the scripts that a declared input includes, by their names as inputs."""

    def file(self, key: str) -> File:
        """A script as an input in a receipt."""

    def dependency(self, key: str) -> Dependency:
        """The dependency on a script."""

    def copy(self, key: str, path: str) -> None:
        """Write a script to a new file."""

    def compare(self, key: str, storage: Storage, name: str) -> None:
        """Tell the user if the volume has another version of a script under this name."""


class Staging:
    """The files of one attempt at a step."""

    _working_folder: WorkingFolder
    _inner = ""
    """The tree in it in which the step works."""
    owned: Mapping[str, Sequence[str]] = {}
    """The output folders that the step creates itself, each with the files there that it does not replace."""
    find_implicit: "Callable[[Staging], ImplicitInputs] | None" = None
    """Searches the files that the step gets without declaring them; None: it asks for none."""
    withheld: Collection[str] = ()
    log: str | None = None
    """The key of the step's log, which has left the working folder when the step has ended."""
    _found: "ImplicitInputs | None" = None

    def __init__(
        self,
        task: str,
        volume: Volume | None,
        data: MultiTaskData,
        *,
        copy_inputs: bool = True,
        access: Access = Access.FULL,
        leftovers: Leftovers | None = None,
        storage: Storage | None = None,
        optional: Collection[str] = (),
        scratch: Sequence[str] = (),
        is_temporary: Callable[[str], bool] = lambda _: False,
        scripts: Scripts | None = None,
    ) -> None:
        """`volume` receives the outputs, and has the inputs that no step has made; None if there are neither.
        `copy_inputs` False: inputs on folder volumes are links. `access`: as for `Storage`. `leftovers` tells the
        files on the volume that input folders do not include. `storage` is `volume`, if it is open already.
        `optional` are the outputs that need not be written, and `scratch` the patterns of needless files.
        `is_temporary` tells whether an input or output will be removed."""
        self._optional, self._scratch, self._is_temporary = optional, scratch, is_temporary
        self._scripts = scripts
        self._started_ns = time.time_ns()
        self.declared_scripts: list[Dependency] = []
        """The submitted scripts among the `input_files`."""
        self._published: set[str] = set()
        self._leftovers = leftovers
        self._copy_inputs = copy_inputs
        self._access = access
        self._declared_outputs: set[str] = set()
        self._links: list[tuple[Storage, str, str, FileState]] = []
        """For each input that is a link or from outside: the volume, its name, and the original's key and state."""
        self._task = task
        self._volume = volume
        self._data = data
        self._earlier_outputs = OutputFiles(data)
        self._storages: list[tuple[Volume, Storage]] = [] if volume is None or storage is None else [(volume, storage)]
        self._cacheable: list[tuple[str, str, _Stamp]] = []
        """Files that may stay on this node after the step, with their checksums and stamps."""
        self._inputs: dict[str, _Stamp] = {}
        """The inputs, with their stamps."""
        self._fresh: dict[str, str] = {}
        """The checksums of the copies that have the present second as their time, which a change would keep."""
        self._external_inputs: dict[str, None] = {}
        """The keys of the inputs that no step has made."""
        self._implicit: set[str] = set()
        self._masters: list[_Master] = []
        self.sizes: dict[str, int] = {}
        """The sizes of the inputs and outputs in bytes, by their names, as soon as they exist."""
        self.earlier_inputs: list[Dependency] = []
        """The inputs that earlier steps have made. They are in the step's key, and not among its dependencies."""

    @contextmanager
    def folder(
        self,
        inputs: Sequence[str | FileRef],
        outputs: Sequence[str],
        report: str | None = None,
        scripts: Collection[str] = (),
    ) -> Iterator[Path]:
        """A new folder with the inputs. If the block ends without an error, the outputs are taken from there and noted
        in the data. `report` is a file that is saved on the volume even if the block has failed, because it shows the
        reason. If it is not an output, an error while it is saved is ignored. The folder also gets the submitted
        `scripts`, unless inputs have their names.

        Raises:
            MissingFile: an input does not exist, and the block does not run; or an output does not exist after it; or
                the step has missed a file of the project.
            RepeatStep: it has missed one, and can run again (`project_staging.py`).
            FileChanged: an input differs from the written file, of which no copy was kept; or the step has changed an
                input through its link.
            UsageError: the volume is missing, or a file would be replaced that no step has made.
            VolumeFailed: a volume cannot be reached.
        """
        with observer.only_added():
            area = None
            if outputs:
                storage = self._own_storage("its outputs")
                storage.check_writable()  # An error now is better than one after hours of work.
                area = storage.work_area()
                if storage.folder is not None:  # Before a restart, this host may have worked there.
                    retain_orphans(f"{storage.folder}/{WORK_AREA}")
            names = [*map(str, inputs), *outputs]
            self._inner = inner_tree(names).removesuffix(_INNER) + self._top_tree(names)
            trees = frozenset([tree for name in names for tree in trees_of(name)])
            trees = frozenset(filterfalse(self._is_owned, trees)) if self.owned else trees
            trees = frozenset([*trees_of(self._inner), *(self._inner + tree for tree in trees)])
            self._working_folder = WorkingFolder(area, Layout(self._task.partition("[")[0], trees))
            whole = self._working_folder.path
            top = f"{whole}/{self._inner}".removesuffix("/")
            with self._working_folder, retain_on_failure(self._task, whole, self._is_input, self._inner):
                try:
                    self._prepare(inputs, outputs, top, scripts)
                    try:
                        with observer.resumed():
                            yield Path(top)
                    except Exception as exc:
                        supplement = self._supplement_after(exc)
                        if supplement is None:
                            self._add_hints(exc, report, top)
                            run_folders.check_running_task()  # This host's own files may have caused the failure.
                            raise
                    else:
                        supplement = self._supplement()
                    if supplement is None:
                        self._finish(outputs, report, top)
                finally:
                    self._keep_copies()
            if supplement is not None:
                raise RepeatStep(supplement)
            self._tell_dropped()

    def _prepare(
        self, inputs: Sequence[str | FileRef], outputs: Sequence[str], folder: str, scripts: Collection[str] = ()
    ) -> None:
        declared = self._declared_outputs = set(outputs)
        self._make_folders("")
        for each in inputs:
            self._stage_input(each, declared, folder)
        for key in scripts:
            if f"{folder}/{key}" not in self._inputs and not self._is_output(key):
                self._stage_script(key, key, folder)
        for key in self._implicit_keys():
            if f"{folder}/{key}" not in self._inputs:
                self.sizes[key] = 0
                self._implicit.add(key)
                self._stage_external(key, self.storage, key, folder)
        if self._masters:
            self._stage_sources(folder)
        if self._copy_inputs:
            self._hint_at_links()
        for key in outputs:
            self._make_folders(max(filterfalse(self._is_owned, trees_of(key)), default="") if self.owned else key)

    def _top_tree(self, names: Sequence[str]) -> str:
        """The name of the folder in which a step with these files works, with a slash."""
        return _INNER

    def _implicit_keys(self) -> Sequence[str]:
        if self.find_implicit is None:
            return ()
        found = self.find_implicit(self)
        self.withheld = found.withheld
        self._found = found
        return found.keys

    @property
    def input_paths(self) -> Iterable[str]:
        """A view of the inputs in the working folder, which `folder` fills."""
        return self._inputs.keys()

    @property
    def doubtful(self) -> Sequence[str]:
        """Some undeclared files of the project, if the step tests for names that it computes."""
        return () if self._found is None else self._found.doubtful

    def watching(self) -> AbstractContextManager[None]:
        """Within `folder`: the code of the step runs within this block."""
        return nullcontext()

    def _supplement(self) -> frozenset[str] | None:
        """The further files with which the step must run again; None: it need not or cannot."""
        return None

    def _supplement_after(self, failure: Exception) -> frozenset[str] | None:
        return None

    def _tell_missed(self, folder: str) -> None:
        """Name the files of the volume that the step has asked for in vain."""
        paths = interim.failed_lookups() if folder_of(self._volume) is not None else ()
        if not paths and not self.withheld:
            return
        keys = {path.removeprefix(f"{folder}/") for path in paths if path.startswith(f"{folder}/")}
        keys = {key for key in keys if not self._is_output(key) and not is_scratch(key, self._scratch)}
        keys = {key for key in keys if not os.path.lexists(f"{folder}/{key}")}
        files = {key for key in keys if self.storage.exists(key)}
        # Code looks for hidden folders, such as `.git`, to find the top of the project.
        folders = {key for key in keys - files if not key.startswith(".") and self.storage.names_in(f"{key}/")}
        self._name_missed({*self.withheld, *folders}, files, folder)

    def _name_missed(self, foreseen: set[str], observed: set[str], folder: str) -> None:
        if unforeseen := sorted(observed - foreseen):  # A kept result would not have the note.
            observer.add(Dependency(Kind.UNKNOWN, f"it has missed {unforeseen[0]}"))
        if missed := {key for key in foreseen | observed if not os.path.lexists(f"{folder}/{key}")}:
            remarks.tell(Topic.MISSED_FILE, self._task, format_keys(missed, 3))

    def _add_hints(self, failure: Exception, report: str | None, folder: str) -> None:
        problems = self._save_report(report, folder), self._changed_link(), self._undeclared(failure, folder)
        for problem in filter(None, problems):
            failure.add_note(problem)

    def _is_owned(self, key: str) -> bool:
        return any(covers(tree, key) for tree in self.owned)

    def _finish(self, outputs: Sequence[str], report: str | None, folder: str) -> None:
        if problem := self._changed_link():
            raise FileChanged(problem)
        run_folders.check_running_task()
        self._tell_missed(folder)
        produced = self._publish_outputs(outputs, folder) if outputs else {}
        is_output = report is None or any(covers(key, report) for key in outputs)
        if not is_output and (problem := self._save_report(report, folder)):
            _log.warning(problem)
        for tree, others in self.owned.items():
            self.storage.remove_others(tree, [*self._published, *others])
        if produced:
            record_outputs(self._data, self._task, produced)
        if any(map(is_tree, produced)):
            stale_files.warn_of_outputs(self._data, self._task)
        if not all(produced.values()):
            stale_files.warn_of_unwritten(self.storage, self._task, produced)
        if produced and self.storage.has_replaced:
            stale_files.warn_of_old_versions(self.storage)
        altered = [path for path in self._inputs if not self._is_input(path)]
        self._tell_lost(Topic.CHANGED_INPUTS, [*filter(os.path.lexists, altered)])
        if removed := [*filterfalse(os.path.lexists, altered), *self._missed_removals(folder)]:
            staying = [path for path in removed if self._stays(os.path.relpath(path, folder))]
            self._tell_lost(Topic.REMOVED_INPUTS, staying)

    def _missed_removals(self, folder: str) -> list[str]:
        """The paths that the step has tried to remove, and whose files only the volume has."""
        paths = interim.missed_removals()
        if not paths or folder_of(self._volume) is None:
            return []
        absent = [path for path in paths if path.startswith(f"{folder}/") and not os.path.lexists(path)]
        keys = [path.removeprefix(f"{folder}/") for path in absent if path not in self._inputs]
        return [f"{folder}/{key}" for key in keys if self._stays(key) and self.storage.exists(key)]

    def _stays(self, key: str) -> bool:
        """Whether the original of a removed input remains, without a warning at the submission."""
        is_foreseen = self._found is not None and any(covers(each, key) for each in self._found.own)
        return not (is_foreseen or self._is_temporary(key) or self._is_output(key))

    def _tell_dropped(self) -> None:
        paths = [f"{self._working_folder.path}/{name}" for name in self._working_folder.removed]
        self._tell_lost(Topic.DROPPED, [path for path in paths if path not in self._inputs])

    def _tell_lost(self, topic: Topic, paths: Sequence[str]) -> None:
        """Invariant 7, for these files of the working folder."""
        top = f"{self._working_folder.path}/{self._inner}"
        keys = [path.removeprefix(top) if path.startswith(top) else os.path.relpath(path, top) for path in paths]
        if lost := [key for key in keys if key not in self._published and not is_scratch(key, self._scratch)]:
            remarks.tell(topic, self._task, format_keys(lost, 3))

    def _undeclared(self, failure: Exception, folder: str) -> str:
        """A hint at the files that a failure mentions, and that the volume has, but not the working folder."""
        found = []
        with suppress(MeshflowError):
            if folder_of(self._volume) is not None:
                words = [*dict.fromkeys(_RELATIVE_PATH.findall(str(failure).replace(f"{folder}/", "")))][-_MAX_WORDS:]
                absent = [os.path.normpath(word) for word in words if not os.path.lexists(f"{folder}/{word}")]
                absent = [key for key in absent if key != self.log and not self._is_output(key)]
                found = [*filter(self.storage.exists, absent)]
        if not found:
            from meshflow.dependencies.scripts import missing_script_hint  # Only failures need it.

            return missing_script_hint(str(failure), folder)
        for top in {key.partition("/")[0] for key in found if "/bin/" in key}:
            if self.storage.exists(f"{top}/pyvenv.cfg"):
                return (
                    f"the step has not got the environment {top}; name a program there directly, as in {top}/bin/python"
                )
        return (
            f"the volume has {format_keys({*found}, 3)}, but a step finds only what it declares in inputs=; in a "
            "folder that another step writes, declare other files by their names"
        )

    def _hint_at_links(self) -> None:
        copied_bytes, step = sum(each.copied_bytes for _, each in self._storages), self._task.partition("[")[0]
        if copied_bytes > _MANY_BYTES and step not in _hinted_tasks:
            _hinted_tasks.add(step)
            _log.warning(
                "task %r has copied %.1f GB of inputs; if it does not change them, copy_inputs=False gives it links",
                self._task,
                copied_bytes / 1e9,
            )

    def _changed_link(self) -> str:
        """The message about the first linked input that has changed; empty if none has."""
        for storage, name, key, before in self._links:
            try:
                now = storage.state(key, before)
            except MeshflowError:  # It is still being written, or has become a folder.
                now = None
            if now is not None and now.sha256 == before.sha256:
                continue
            if self._copy_inputs:
                return (
                    f"the input {name!r} of task {self._task!r} was changed while the task ran, so check that file; "
                    "a task that writes to an input must use its label, which stands for a copy"
                )
            return (
                f"the input {name!r} of task {self._task!r} was changed on the volume while the task ran; with "
                "copy_inputs=False it is a link to the original, so check that file, and leave the option out if "
                "the task writes to its inputs"
            )
        return ""

    def _save_report(self, report: str | None, folder: str) -> str:
        """Save one file on the volume. If this fails, return the reason."""
        if report is None or self._volume is None or not os.path.isfile(f"{folder}/{report}"):
            return ""
        try:
            self._publish({report: [report]}, folder)
        except MeshflowError as problem:
            return f"{report!r} of task {self._task!r} was not kept: {problem}"
        return ""

    def _keep_copies(self) -> None:
        """This node keeps the files that it would have to copy again, except those that the step has changed."""
        if self._cacheable:
            file_cache.add([(Path(path), sha256) for path, sha256, stamp in self._cacheable if _stamp(path) == stamp])

    def _is_input(self, file: str | Path) -> bool:
        """Whether the file is an input that the step has not changed, or one that did not arrive."""
        path = str(file)
        if path not in self._inputs or self._inputs[path] not in (None, _stamp(path)):
            return False
        return path not in self._fresh or size_and_checksum(path)[1] == self._fresh[path]

    def _stage_input(self, wanted: str | FileRef, outputs: set[str], folder: str) -> None:
        name = str(wanted)
        self.sizes[name] = 0
        found, is_complete = self._made_earlier(wanted)
        for key, ref in found.items():
            if name != ALL or f"{folder}/{key}" not in self._inputs:
                self._fetch(name, ref, folder)
        if self._scripts is not None and not is_complete:
            for script, key in self._scripts.declared_by(name).items():
                if script not in found:
                    self.sizes[name] += self._stage_script(key, in_working_folder(script, self._volume), folder)
                    observer.add(self._scripts.dependency(key))
                    if self._volume is not None and not is_outside(script):
                        self._scripts.compare(key, self.storage, script)
        others = self._external_files(name, found, is_complete=is_complete)
        if is_tree(name) and not found and not others:  # Its optional files were not written.
            self._make_folders(name)
        if others and is_tree(name):
            _warn_of_links(f"the input {name!r}", others[0][0].folder, others[0][0].ignored_links)
        if found and others:
            is_log = self._leftovers.is_current_log if self._leftovers else lambda _: False
            if stale := [key for _, key in others if not is_log(key)]:
                stale_files.warn_of_input(self._task, name, stale)
        for storage, key in others:
            if not outputs.isdisjoint(covering(key)):
                raise UsageError(
                    f"task {self._task!r} has {key!r} as input and output, but no task before it has made that file: "
                    "if the task ran twice, it would start from its own output; give the output another name"
                )
            self._stage_external(name, storage, key, folder)

    def _stage_script(self, key: str, staged: str, folder: str) -> int:
        """Returns the size of the script."""
        assert self._scripts is not None
        self._scripts.copy(key, path := self._input_path(folder, staged))
        self._inputs[path], self._external_inputs[staged] = _stamp(path), None
        return status(path).st_size

    def _stage_external(self, name: str, storage: Storage, key: str, folder: str) -> None:
        staged = in_working_folder(key, self._volume)
        path = self._input_path(folder, staged)
        if self._links_to(storage, key):
            size, sha256 = self._link(storage, key, key, path=path)
        else:
            size, sha256 = storage.fetch(key, path)
            if is_outside(key):  # The step may know where its original is.
                self._links.append((storage, key, key, storage.last_state(key, size, sha256)))
        if key.startswith("../") and (spelt := os.path.normpath(f"{folder}/{key}")) not in self._inputs:
            os.makedirs(os.path.dirname(spelt), exist_ok=True)
            os.symlink(path, spelt)
            self._inputs[spelt] = _stamp(spelt)
        self._record_input(name, storage, key, path, size, sha256)
        self._external_inputs[staged] = None
        storage.record(Kind.INPUT, key, sha256)

    def _stage_sources(self, folder: str) -> None:
        """Invariant 5. The list of masters grows meanwhile, because a source may have sources."""
        for master in self._masters:
            key = master.path.removeprefix(f"{folder}/")
            try:
                names = hdf5_links.linked_names(master.path)
            except OSError as problem:
                _log.warning(
                    "cannot tell whether the input %r leads to other HDF5 files (%s); if it does, declare them too",
                    *(key, problem),
                )
                continue
            stage = self._stage_local_sources if master.original else self._stage_remote_sources
            if missing := [*stage(master, names, folder)]:
                _log.warning(
                    "the input %r leads to files that do not exist, for which HDF5 may give fill values: %s",
                    *(key, format_keys(missing)),
                )

    def _stage_local_sources(self, master: _Master, names: list[str], folder: str) -> Iterator[str]:
        """Yields those that are missing. The others are dependencies, which a kept step checks without HDF5."""
        is_copy = master.path.startswith(f"{folder}/") and not os.path.islink(master.path)
        for source in hdf5_links.sources_of(master.original, names):
            path = os.path.normpath(os.path.join(os.path.dirname(master.path), source.name))
            key = path.removeprefix(f"{folder}/")
            if key != path and (path in self._inputs or self._is_output(key)):
                continue
            observer.add(*source.dependencies)
            if not source.path:
                yield source.name
            elif key != path:
                self._place_source(master.storage, source.path, folder, key)
                self._masters.append(_Master(master.storage, path, source.path))
            elif is_copy and not os.path.isabs(source.name):
                raise UsageError(
                    f"an HDF5 input of task {self._task!r} leads to {source.path}, which is outside of its volume, "
                    "where a copy would not find it; give the step copy_inputs=False"
                )
            elif all(each.original != source.path for each in self._masters):
                self._masters.append(_Master(master.storage, source.path, source.path))

    def _stage_remote_sources(self, master: _Master, names: list[str], folder: str) -> Iterator[str]:
        """The same for a server. The key of the step lacks these inputs, so its result is only kept if the server is a
        node, which tells the dependencies."""
        is_served = master.storage.is_served
        if is_served and names:
            observer.add(*master.storage.linked_dependencies(master.key))
        for name in names:
            beside = os.path.basename(name) if os.path.isabs(name) else name
            path = os.path.normpath(os.path.join(os.path.dirname(master.path), beside))
            key = path.removeprefix(f"{folder}/")
            if key != path and (path in self._inputs or self._is_output(key)):
                continue
            if is_served and (beside != name or key == path or not master.storage.exists(key)):
                raise VolumeFailed(
                    f"the HDF5 input {master.key!r} leads to {name}, which only the host of its volume can follow"
                )
            if key == path or master.storage.state(key) is None:
                observer.add(Dependency(Kind.UNKNOWN, f"an input leads to {name}, which is not on its volume"))
                yield name
                continue
            _, sha256 = master.storage.fetch(key, self._input_path(folder, key))
            self._inputs[path] = _stamp(path)
            if not is_served:
                master.storage.record(Kind.INPUT, key, sha256)
            self._masters.append(_Master(master.storage, path, "", key))

    def _is_output(self, key: str) -> bool:
        return not self._declared_outputs.isdisjoint(covering(key))

    def _place_source(self, storage: Storage, original: str, folder: str, key: str) -> None:
        path = self._input_path(folder, key)
        if not self._copy_inputs:
            os.symlink(original, path)
        elif not LocalFolder().cp_file(original, path):
            storage.copied_bytes += os.path.getsize(path)
        self._inputs[path] = _stamp(path)

    def _made_earlier(self, wanted: str | FileRef) -> tuple[dict[str, FileRef], bool]:
        """As `OutputFiles.find`, for an input."""
        if isinstance(wanted, FileRef):
            return {wanted.key: wanted}, True
        found, is_complete = self._earlier_outputs.find(wanted)
        return {key: found[key] for key in without_caches(found, wanted)}, is_complete

    def _external_files(self, wanted: str, found: Collection[str], *, is_complete: bool) -> list[tuple[Storage, str]]:
        """The files that an input includes in addition to the files of earlier steps and the submitted scripts."""
        earlier = self._earlier_outputs
        if not found and earlier.is_unwritten(wanted):
            raise MissingFile(
                f"task {self._task!r} was not started: its input {wanted!r} is an optional output that was not "
                "written; read it by its label, as in inputs=['$label'], or with a *",
                is_host_fault=False,
            )
        if wanted == ALL or is_complete or (found and (self._volume is None or not is_tree(wanted))):
            return []
        if self._scripts is not None and (scripts := self._scripts.declared_by(wanted)):
            if not is_tree(wanted):
                return []
            found = {*found, *scripts}
        volume = volume_for(wanted, self._volume)
        storage = self._own_storage(f"the input {wanted!r}") if volume is None else self._storage(volume)
        storage.declare(wanted)
        if run_folders.check_outside_input is not None and is_outside(wanted) and not storage.is_of_client:
            run_folders.check_outside_input(os.path.normpath(os.path.join(f"{storage.home_folder}/", wanted)))
        if storage.is_served and run_folders.active:
            top = storage.home_folder
            run_folders.active.add_input(top, os.path.normpath(os.path.join(f"{top}/", wanted)))
        if not is_tree(wanted):
            return [(storage, wanted)]
        keys = storage.keys_below(wanted)
        storage.record(Kind.INPUTS, wanted, "\n".join(sorted(keys)))
        but = "" if keys else spelling_hint(wanted)
        keys = [key for key in keys if not earlier.is_unwritten(key)]
        if keys and self._leftovers is not None:
            keys = self._leftovers.without_leftovers(wanted, [key for key in keys if key not in found])
            but = ", except outputs that are not of this run"
        if not keys and not found and not earlier.unwritten(Pattern(escape(wanted))):
            raise MissingFile(f"task {self._task!r} was not started: there is no file below its input {wanted!r}{but}")
        return [(storage, key) for key in keys if key not in found]

    def checksums(self, inputs: Sequence[str | FileRef]) -> dict[str, tuple[str | None, int | None]]:
        """The checksums of all inputs, and the modes of those that steps have made, by their keys. The files are not
        copied.

        Raises: as `folder`.
        """
        return {key: (file.state.sha256, file.mode) for key, file in self.input_files(inputs, {}).items()}

    def input_files(self, inputs: Sequence[str | FileRef], earlier: Mapping[str, File]) -> dict[str, File]:
        """The states of all inputs, by their keys. Files that are as in `earlier` are not read, and none is copied.

        Raises: as `folder`.
        """
        found: dict[str, File] = {}
        wanted = [*inputs, *self._implicit_keys()]
        if read_ahead.current.get() is not None and self._volume is not None:
            self._expect_single_files(wanted, earlier)
        for each in wanted:
            produced, is_complete = self._made_earlier(each)
            for key, ref in produced.items():
                found[key] = File(FileState(ref.size, ref.sha256), ref.mode)
            if self._scripts is not None and not is_complete:
                for script, key in self._scripts.declared_by(str(each)).items():
                    if script not in produced:
                        found[script] = self._scripts.file(key)
                        self.declared_scripts.append(self._scripts.dependency(key))
            external = self._external_files(str(each), produced, is_complete=is_complete)
            for storage, key in external:
                if storage.is_served:
                    storage.expect_inputs({key: earlier[key].state if key in earlier else None})
            for storage, key in external:
                state = storage.existing_state(key, earlier[key].state if key in earlier else None)
                is_same = key in earlier and state is earlier[key].state  # A `chmod` changes the stamp.
                found[key] = earlier[key] if is_same else File(state, (storage.mode(key) or 0) & S_IXUSR or None)
                storage.record(Kind.INPUT, key, state.sha256)
        return found

    def _expect_single_files(self, inputs: Sequence[str | FileRef], earlier: Mapping[str, File]) -> None:
        """Let the lookups of a step with many inputs share a round trip."""
        names = (each for each in inputs if isinstance(each, str) and each != ALL and not is_tree(each))
        keys = [each for each in names if not is_outside(each) and not self._made_earlier(each)[0]]
        self.storage.expect_inputs({key: earlier[key].state if key in earlier else None for key in keys})

    @contextmanager
    def opened(self, wanted: str | FileRef) -> Iterator[BinaryIO]:
        """Open one input for reading, in its place if this is a folder. Raises as `folder`."""
        with observer.only_added():
            found, is_complete = self._made_earlier(wanted)
            for storage, key in self._external_files(str(wanted), found, is_complete=is_complete):
                size, sha256, _ = storage.existing_state(key)
                storage.record(Kind.INPUT, key, sha256)
                found[key] = FileRef(storage.volume, key, type_of_name(key), size, sha256)
            ref = found[str(wanted)]
            with self._storage(ref.volume).opened(ref) as file:
                yield file

    @property
    def storage(self) -> Storage:
        """Its own volume. Raises as `folder`."""
        return self._own_storage("its files")

    def _fetch(self, name: str, ref: FileRef, folder: str) -> None:
        storage, path = self._storage(ref.volume), self._input_path(folder, ref.key)
        if self._links_to(storage, ref.key):
            when_visible(storage, ref.key, partial(self._link_version, storage, ref, path))
        else:
            when_visible(storage, ref.key, partial(storage.fetch_version, ref, path))
        self._record_input(name, storage, ref.key, path, ref.size, ref.sha256)
        self.earlier_inputs.append(storage.dependency(Kind.INPUT, ref.key, ref.sha256))

    def _links_to(self, storage: Storage, key: str) -> bool:
        """A step that declares an input as an output too is going to change it."""
        if self._copy_inputs or storage.folder is None or key in self._implicit:
            return False
        return not self._is_output(key)

    def _link_version(self, storage: Storage, ref: FileRef, path: str) -> None:
        self._link(storage, ref.key, *storage.locate(ref), path=path)

    def _link(
        self, storage: Storage, name: str, key: str, state: FileState | None = None, *, path: str
    ) -> tuple[int, str]:
        state = state or storage.existing_state(key)
        original = in_working_folder(key, self._volume).removeprefix(OUTSIDE) if is_outside(key) else None
        os.symlink(original or f"{storage.folder}/{key}", path)
        self._links.append((storage, name, key, state))
        return state.size, state.sha256

    def _record_input(self, name: str, storage: Storage, key: str, path: str, size: int, sha256: str) -> None:
        self.sizes[name] += size
        stamp = self._inputs[path] = _stamp(path)
        if stamp and is_whole(stamp[0]) and unsettled_s(path, stamp[0]) and not os.path.islink(path):
            self._fresh[path] = sha256
        if path.endswith(hdf5_links.SUFFIXES):
            original = "" if storage.folder is None else os.path.join(f"{storage.folder}/", key)
            self._masters.append(_Master(storage, path, original, key))
        if storage.is_remote and not storage.is_served:  # A served file is cached while it arrives.
            self._cacheable.append((path, sha256, self._inputs[path]))

    def _output_keys(self, key: str, folder: str) -> list[str]:
        """The files of an output, by their keys."""
        if key == ALL:
            return self._new_files(folder)
        if not is_tree(key) and (found := status_of(f"{folder}/{key}")) and S_ISREG(found.st_mode):
            return [key]
        path, hint = Path(folder, key), spelling_hint(key, is_written=True)
        if key in self._optional and not os.path.lexists(path):
            return []
        if not is_tree(key):
            is_folder = "; it is a directory, which is declared with a slash at the end" if path.is_dir() else ""
            cause = is_folder or hint or self._direct_write_hint(key)
            raise MissingFile(f"task {self._task!r} has not written its output {key!r}{cause}", is_host_fault=False)
        files: list[str] = []
        for each in sorted(path.rglob("*")):
            name = each.relative_to(folder).as_posix()
            if each.is_file():
                files.append(name)
            elif each.is_symlink():
                what = "to a folder" if each.is_dir() else "that leads to no file"
                _log.warning("%r is left out of the output %r, as it is a link %s", name, key, what)
        if not files and key not in self._optional:
            hint = hint or "; if there may be none, mark the output with optional(...)"
            raise MissingFile(
                f"task {self._task!r} has not written any file below its output {key!r}{hint}", is_host_fault=False
            )
        return files

    def _direct_write_hint(self, key: str) -> str:
        """A script may reach the volume by an absolute path, such as one from `__file__`."""
        project = folder_of(self._volume)
        found = None if project is None else status_of(f"{project}/{key}")
        if found is None or not is_since(found.st_ctime_ns, self._started_ns):
            return ""
        return (
            f"; {project}/{key} has changed meanwhile, but a step must write to the relative path in its own folder; "
            "if your package computes this path from __file__, give the step its folder, as in "
            "env={'PYTHONPATH': 'src'}"
        )

    def _new_files(self, folder: str) -> list[str]:
        """All files that the step has written, by their keys."""
        paths = [path for path in sorted(Path(folder).rglob("*")) if path.is_file()]
        files = [path.relative_to(folder).as_posix() for path in paths if not self._is_input(path)]
        if changed := self._external_inputs.keys() & set(files):
            raise UsageError(
                f"task {self._task!r} has changed its input {min(changed)!r}, which no task before it has made: if the "
                "task ran twice, it would start from its own output; write it under another name"
            )
        return [key for key in files if not key.startswith(f"{OUTSIDE}/")]

    def _publish_outputs(self, outputs: Sequence[str], folder: str) -> dict[str, tuple[FileRef, ...]]:
        """Save the outputs on the volume. If the volume refuses them, the files of the step stay on this node for
        good, because they are right, and their computation may have taken days."""
        try:
            files = {key: self._output_keys(key, folder) for key in outputs}
            new = files.pop(ALL, [])  # Each file is separate, in addition to the files of other steps.
            produced = self._publish(files | {key: [key] for key in new}, folder, may_move=True)
            if ALL in outputs:
                self.sizes[ALL] = sum(self.sizes[key] for key in new)
        except VolumeFailed as exc:
            whole = Path(self._working_folder.path)
            saved = whole.rename(whole.with_name(whole.name.replace("step", "outputs"))) / self._inner
            raise type(exc)(
                f"{exc}; what task {self._task!r} has written is in {saved} on {os.uname().nodename}, where nobody but "
                "you removes it"
            ) from exc
        return produced

    def _publish(
        self, files: dict[str, list[str]], folder: str, *, may_move: bool = False
    ) -> dict[str, tuple[FileRef, ...]]:
        storage = self._own_storage("its outputs")
        drafts: dict[str, Draft] = {}
        pointing = []
        try:
            # Servers give files the time of their arrival, and an index must not be older than its data.
            keys = [*dict.fromkeys(chain(*files.values()))]
            for key in (
                keys if storage.folder is not None else sorted(keys, key=lambda key: _stamp(f"{folder}/{key}") or ())
            ):
                is_own = may_move and _lies_in(folder, key)
                path, search = f"{folder}/{key}", lost_paths.Search(os.path.basename(self._working_folder.path))
                drafts[key] = storage.upload(path, key, type_of_name(key), may_move=is_own, look=search)
                if may_move and search.is_in(path):
                    pointing.append(key)
            if may_move:
                self._check_paths(folder, drafts.keys(), pointing)
            # Its own run has written the inputs that a step replaces, and the reports of failed attempts.
            made = [each.ref for key, each in drafts.items() if each.path and f"{folder}/{key}" not in self._inputs]
            with later_runs.replacing(storage, made if may_move else ()):
                storage.publish_all([*drafts.values()])
        except BaseException:
            for draft in drafts.values():
                storage.discard(draft)
            raise
        self._published.update(drafts)
        refs = {key: draft.ref for key, draft in drafts.items()}
        produced = {output: tuple(refs[key] for key in keys) for output, keys in files.items()}
        self.sizes |= {output: sum(ref.size for ref in own) for output, own in produced.items()}
        if storage.is_remote:
            self._cacheable += [(f"{folder}/{key}", ref.sha256, _stamp(f"{folder}/{key}")) for key, ref in refs.items()]
        return produced

    def _check_paths(self, folder: str, keys: Collection[str], pointing: Sequence[str]) -> None:
        """Refuse the outputs that lose their data with the folder. Warn of the others that are `pointing` into it."""

        def stays(master: str, key: str) -> bool:
            if self._is_temporary(key):
                return key in keys and self._is_temporary(master)
            return key in keys or (not key.startswith(f"{OUTSIDE}/") and self.storage.exists(key))

        for key in keys:
            lost = lost_paths.lost_sources(folder, key, partial(stays, key))
            if removed := [each for each in lost if self._is_temporary(each)]:
                raise UsageError(
                    f"the output {key!r} of task {self._task!r} has its data in {format_keys(removed, 3)}, which "
                    "temp() would remove; leave out this mark"
                )
            if lost or (key in pointing and key.lower().endswith(".vrt")):
                raise UsageError(
                    f"the output {key!r} of task {self._task!r} has its data in {format_keys(lost, 3) or 'files'} of "
                    "the working folder, which is removed; let it name inputs or outputs by paths relative to itself, "
                    "or give the step copy_inputs=False and resolve the links to its inputs"
                )
        if pointing:
            remarks.tell(Topic.LOST_PATHS, self._task, format_keys(pointing, 3))

    def _input_path(self, folder: str, key: str) -> str:
        path = f"{folder}/{key}"
        try:
            self._make_folders(key)
        except FileExistsError:
            raise UsageError(
                f"task {self._task!r} cannot have the input {key!r}, for another input is a file with the name of one "
                "of its folders"
            ) from None
        if path in self._inputs:  # Two inputs include the same file. A copy must not be written through a link.
            os.unlink(path)
        self._inputs[path] = None
        return path

    def _make_folders(self, key: str) -> None:
        for tree in trees_of(self._inner + key.removeprefix(ALL)):
            self._working_folder.make(tree)

    def _own_storage(self, purpose: str) -> Storage:
        if self._volume is None:
            raise UsageError(
                f"task {self._task!r} has no volume for {purpose}; give it one with volume=, or an executor that "
                "names one"
            )
        return self._storage(self._volume)

    def _storage(self, volume: Volume) -> Storage:
        for known, storage in self._storages:
            if known is volume or known == volume:
                return storage
        if self._access is Access.STAMPS and not volume.options:
            link = run_folders.link_to(folder_of(volume))
            storage = _stamp_reader(volume.name, volume.url, link)
        else:
            storage = Storage(volume, self._access)
        self._storages.append((volume, storage))
        return storage


def inner_tree(names: Sequence[str]) -> str:
    """The tree of its working folder in which a step with these files works."""
    return _INNER * max([name.split("/").count("..") for name in names], default=0)


@lru_cache(maxsize=16)
def _stamp_reader(name: str, url: str, _link: object) -> Storage:
    """One for all rows of a split. It only looks at files, and finds none if its folder has gone."""
    return Storage(Volume(name, url), Access.STAMPS)


def _warn_of_links(subject: str, top: str | None, links: Sequence[str]) -> None:
    folders = [key for key in links if top is not None and os.path.isdir(os.path.join(f"{top}/", key))]
    if folders:
        _log.warning(
            "%s lacks what is behind links to folders: %s; declare them as inputs too, with a slash at the end",
            *(subject, format_keys(folders)),
        )
    if others := sorted({*links} - {*folders}):
        more = f" and {len(others) - 1} more" if len(others) > 1 else ""
        what = "lead to no file" if top is not None else "lead to folders or to nothing"
        _log.warning("%s lacks links that %s: %r%s", subject, what, others[0], more)


def _lies_in(folder: str, key: str) -> bool:
    """Whether no link leads to this file, which might be one of the measured data."""
    for each in covering(key):
        try:
            if S_ISLNK(status(f"{folder}/{each.removesuffix('/')}", follow_symlinks=False).st_mode):
                return False
        except OSError:
            return False
    return True


def _stamp(path: str) -> _Stamp:
    try:
        found = status(path, follow_symlinks=False)
    except OSError:
        return None
    return found.st_mtime_ns, found.st_size, found.st_ino
