"""A loaded script, saved so that `pack` can make submissions of it later, in another process and without its files.

The top of the script does not run again, because it may read files that only its author has. The workflow is restored
as a task process restores a task: the definitions of the script by value, and its modules from the snapshot.
"""

import atexit
import os
import shutil
import sys
import tempfile
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass
from functools import cache
from importlib import import_module
from pathlib import Path
from types import ModuleType
from typing import Any, Self

from meshflow.errors import PickleFailed, WorkflowImportError
from meshflow.interpreter import process_environment, user_code
from meshflow.models.workflow import Workflow
from meshflow.packing.local_packages import with_local_packages
from meshflow.packing.submission import CodeSource, code_of
from meshflow.pickling import pickler, random_streams
from meshflow.protocol.environment import Environment
from meshflow.protocol.profile import Profile, profile_of
from meshflow.protocol.software import Role, Software
from meshflow.sources import importer, profiling
from meshflow.sources.importer import Origin
from meshflow.sources.local_modules import LocalModuleFinder
from meshflow.sources.script import Script, current_folder
from meshflow.sources.snapshot import MOVED, PackedSnapshot, Snapshot
from meshflow.sources.snapshot_builder import take_snapshot
from meshflow.sources.state import module_values, settings
from meshflow.sources.stored_script import StoredModuleFinder


@dataclass(frozen=True)
class FrozenScript:
    """The state of a script after its import. Unpickling this object imports nothing of the script."""

    path: str
    root: str
    name: str
    loaded_in: str
    """The current folder at the import."""
    working_folder: str
    environment: Mapping[str, str]
    snapshot: PackedSnapshot | None
    origin: Origin | None
    content: bytes
    """The pickle of the workflow, the settings of libraries, and the global generators that have a seed."""
    profile: bytes
    """Has the versions of the packages that the script has used."""
    used_files: Mapping[str, str]
    """The digests of the other files in the snapshot that the code mentions."""
    seeds: tuple[str, ...]
    locks: Mapping[tuple[str, bool], Environment]
    """As `Environments.locks`."""

    @classmethod
    def of(
        cls,
        workflow: Workflow,
        locks: Mapping[tuple[str, bool], Environment],
        with_scripts: Callable[[Workflow, CodeSource], CodeSource],
    ) -> Self:
        """Freeze the script of this workflow. `with_scripts` adds the scripts of its steps to the code.

        Raises:
            PickleFailed: the workflow uses an object that cannot be pickled.
        """
        script = workflow.script
        assert script is not None, workflow.name
        with script.import_context():
            code, references = code_of(workflow), profiling.References()
            generators = {name: pickler.dump_simple(each) for name, each in _seeded_generators()}
            try:
                content = pickler.dump_with(_StatePickler, (workflow, dict(code.settings), generators))
                references.dump(workflow.definitions)
            except Exception as exc:  # A user's __reduce__ may raise anything.
                raise PickleFailed(f"workflow {workflow.name!r}", pickler.format_error(exc)) from exc
            software = profiling.profile(references, "", {}, snapshot=code.snapshot, script=code.script).software
            used_files = {} if code.snapshot is None else _used_files(script)
            code = with_scripts(workflow, code)
            if code.origin is not None:
                snapshot, origin = with_local_packages(code.snapshot, code.origin, locks.values())
                code = code._replace(snapshot=snapshot, origin=origin)
            if code.snapshot is not None:  # The added scripts are the pinned files.
                added = {*(code.snapshot.pinned or ())} - {code.script}
                used_files |= {
                    at: code.snapshot.digests[at] for at, path in code.snapshot.paths.items() if path in added
                }
        return cls(
            path=code.script,
            root=str(script.root),
            name=script.name,
            loaded_in=current_folder(),
            working_folder=script.working_folder,
            environment=without_package_variables(code.environment),
            snapshot=None if code.snapshot is None else PackedSnapshot.of(code.snapshot),
            origin=code.origin,
            content=content,
            profile=Profile(software=software).encoded(),
            used_files=used_files,
            seeds=tuple(str(seed) for name, seed in code.settings.items() if settings.is_seed(name)),
            locks=dict(locks),
        )

    @property
    def software(self) -> Software | None:
        """The Python and the packages with which the script was loaded."""
        return profile_of(self.profile).software

    @property
    def dotted(self) -> str:
        """The name of the script with its packages; empty: it is in no package."""
        parts = Path(self.path).relative_to(self.root).with_suffix("").parts
        return ".".join(parts) if len(parts) > 1 else ""

    def fingerprint_parts(self) -> Iterator[object]:
        """What affects results besides the definitions, variables and settings."""
        yield from sorted(self.used_files.items())
        yield from self.seeds
        packages = self.software.packages if self.software else ()
        yield from sorted((each.name, each.version) for each in packages if each.role is not Role.INDIRECT)

    def restore(self) -> tuple[Workflow, CodeSource]:
        """A new copy of the workflow, and its `program_code` for `pack`.

        Raises:
            WorkflowImportError: a module of the script cannot be imported here.
        """
        try:
            script = _RestoredScript(self)
        except (Exception, SystemExit) as exc:  # The modules are the user's.
            reason = pickler.format_error(exc)
            raise WorkflowImportError(f"the modules of {self.path} cannot be imported elsewhere: {reason}") from exc
        return script.workflow, CodeSource(None, None, self.environment, settings=script.frozen_settings)


def without_package_variables(variables: Mapping[str, str]) -> dict[str, str]:
    """The variables except those that packages have set at their import, and will set again."""
    of_packages = {tuple(map(os.fsdecode, each)) for each in process_environment.package_variables.items()}
    return {name: text for name, text in variables.items() if (name, text) not in of_packages}


def _seeded_generators() -> Iterator[tuple[str, object]]:
    for name, generator_of in random_streams.GLOBAL.items():
        if name in sys.modules and random_streams.is_seeded(name):
            yield name, generator_of(sys.modules[name])


def _used_files(script: Script) -> dict[str, str]:
    used = take_snapshot(script.path, script.folders, script.finder.loaded(), include_all=False)
    return {path: digest for path, digest in used.digests.items() if used.paths[path] != str(script.path)}


class _StatePickler(pickler.FunctionPickler):
    """A random generator keeps its state if it has a seed, and is created anew if it has none."""

    def reducer_override(self, obj: Any) -> Any:
        if not random_streams.is_generator(obj) or random_streams.global_name(obj):
            return super().reducer_override(obj)
        if not random_streams.is_unseeded(obj):
            return _load_seeded, (pickler.dump_simple(obj),)
        return type(obj), (obj.bit_generator,) if hasattr(obj, "bit_generator") else ()


def _load_seeded(pickled: bytes) -> object:
    random_streams.mark_seeded(generator := pickler.loads(pickled))
    return generator


class _RestoredScript(Script):
    """Stands for the script in `pack`. Outside of `import_context`, this process has none of its modules."""

    def __init__(self, frozen: FrozenScript) -> None:
        self._frozen = frozen
        self.path, self.root, self.name = Path(frozen.path), Path(frozen.root), frozen.name
        self.environment = dict(frozen.environment)
        self.working_folder = frozen.working_folder if os.path.isdir(frozen.working_folder) else ""
        self.settings = settings.ScriptSettings()
        self.module = ModuleType(self.name)
        self._copies: dict[str, str] = {}
        if frozen.snapshot is None:
            self.folders = [frozen.root]
            self.finder = LocalModuleFinder(self.folders)
        else:
            self.folders = [root for root in frozen.snapshot.roots if MOVED not in root]
            self.stored_in = _unpack(frozen.snapshot)
            self.finder = finder = StoredModuleFinder(self.folders, frozen.snapshot, self.stored_in)
            self.folders += finder.roots
            self._copies = finder.copies
        process_environment.watch_packages()
        with self.import_context():
            module_values.import_with_values(frozen.origin.changes if frozen.origin else b"")
            self.workflow: Workflow
            self.workflow, self.frozen_settings, generators = pickler.loads(frozen.content)
            settings.restore(self.frozen_settings)
            for name, generator in generators.items():
                import_module(name)
                random_streams.set_global(name, pickler.loads(generator))
            self._first_changes = self._changes()
        self.workflow._script = self

    @contextmanager
    def import_context(self) -> Iterator[None]:
        with super().import_context():
            before, user_code.stored_copies = user_code.stored_copies, self._copies
            if isinstance(self.finder, StoredModuleFinder):
                self.finder.extend_path()
            try:
                yield
            finally:
                user_code.stored_copies = before

    def snapshot(self) -> tuple[Snapshot | None, Origin | None]:
        origin = self._frozen.origin
        if origin is not None and (changes := self._changes()) != self._first_changes:
            origin = origin._replace(changes=changes)  # The workflow function has set values in modules.
        return self._frozen.snapshot, origin

    def _changes(self) -> bytes:
        return self.finder.changes(vars(self.module), self._copies)


def _unpack(snapshot: PackedSnapshot) -> str:
    """The folder with the files of the snapshot."""
    provider = importer.provider or importer.SnapshotProvider(lambda _: None, _temporary_folder)
    with provider.unobserved():
        return str(importer.unpack(snapshot.name, provider._replace(fetch=lambda _: snapshot.files)))


def _temporary_folder() -> Path:
    return _folder_of_process(os.getpid())


@cache
def _folder_of_process(pid: int) -> Path:
    folder = Path(tempfile.mkdtemp(prefix="meshflow-"))

    def remove() -> None:
        if os.getpid() == pid:  # A forked child inherits this function.
            shutil.rmtree(folder, ignore_errors=True)

    atexit.register(remove)
    return folder
