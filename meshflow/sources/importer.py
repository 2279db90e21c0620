"""In a task process: imports from the snapshot of its run (`snapshot.py`).

Each host unpacks the files once, into a folder with the name of the snapshot. Modules are imported from there under
their usual names, before installed ones. Their code refers to the original files, and tracebacks show the lines that
ran, even if these files have changed since.

The functions of the script itself are sent by value, with the globals that they had. A module with the name of the
script contains these same objects (`ScriptModule`), so that `pickle` finds them by their names. If a task starts
another process, this process imports the files.

Invariants:
1. A folder with the name of a snapshot is complete, and nobody changes it.
2. After a snapshot was activated, all of it can be imported, and nothing of the previous one.
"""

import errno
import linecache
import os
import sys
import tempfile
import time
import traceback
from collections.abc import Callable, Mapping, Sequence
from contextlib import AbstractContextManager, nullcontext, suppress
from functools import lru_cache
from importlib.abc import MetaPathFinder
from importlib.machinery import ModuleSpec, PathFinder, SourceFileLoader
from importlib.util import decode_source
from pathlib import Path
from shutil import rmtree
from types import CodeType, FunctionType, ModuleType
from typing import TYPE_CHECKING, Any, NamedTuple

from meshflow.errors import WorkflowImportError
from meshflow.interpreter import misfit
from meshflow.interpreter.import_hooks import run_import_hooks
from meshflow.interpreter.loaded_modules import insert_before_installed, module_paths, spec_of
from meshflow.moved import stored_as
from meshflow.pickling import pickler, user_modules
from meshflow.protocol.environment import COMMANDS_FOLDER, local_entries
from meshflow.protocol.profile import profile_of
from meshflow.sources import shared_libraries
from meshflow.sources.command_roots import command_root_numbers
from meshflow.sources.distributions import METADATA_SUFFIXES
from meshflow.sources.import_guard import importing_script, inspecting
from meshflow.sources.shadowing import pop_shadowed_modules
from meshflow.sources.snapshot import MOVED, Snapshot, unpack_files
from meshflow.sources.state import module_values
from meshflow.system.error_analysis import error_chain, foreign_text
from meshflow.system.node_paths import source_name
from meshflow.system.platforms import posix

if TYPE_CHECKING:
    from importlib.readers import FileReader


_MAIN = "__main__"


_UNUSED_S = 30 * 86400.0
"""Folders that no process has used for this time are removed."""


@stored_as("meshflow.models.entering")
class Origin(NamedTuple):
    """The information for a task process about the code of a run."""

    snapshot: str
    """The name of the snapshot. Empty: all code is installed or travels by value."""
    roots: tuple[str, ...]
    """The folders of the files when the run was submitted, as in `Snapshot`."""
    packages: tuple[str, ...]
    """Top packages with data files. These are also read from the snapshot."""
    script: str = ""
    """The name of the script as a module."""
    file: str = ""
    """Its path in the snapshot."""
    changes: bytes = b""
    """The values that the script had set in other modules: `{module: {name: value}}`, see
    `sources/state/module_values.py`."""
    left_out: tuple[str, ...] = ()
    """The paths of files that were too large."""
    installed: tuple[tuple[str, str], ...] = ()
    """Packages that the code imports, with their versions on the submitting host."""


def origin_of_snapshot(snapshot: Snapshot, script: str, file: str, changes: bytes = b"") -> Origin:
    """The origin with these files."""
    roots, left_out = tuple(map(source_name, snapshot.roots)), tuple(map(source_name, snapshot.left_out))
    return Origin(snapshot.name, roots, snapshot.packages, script, file, changes, left_out, snapshot.installed)


class ActiveSnapshot:
    """A snapshot that this process imports from."""

    def __init__(self, origin: Origin, folder: Path) -> None:
        self.origin = origin
        misfit.submitted = origin.installed
        self.folder = str(folder)
        self.code: Sequence[object] = ()
        """Functions and classes of the running task."""
        of_commands = command_root_numbers(origin.roots)
        self.roots = [f"{folder}/{number}" for number in range(len(origin.roots)) if number not in of_commands]
        self.roots_for_commands = [f"{folder}/{number}" for number in of_commands]
        """Those whose packages only commands and notebooks import."""
        self.command_roots: Sequence[str] = ()
        """Those from which the commands of the running attempt import (`tasks/command_packages.py`)."""
        self._finder = _Finder(self)
        self._before = sys.modules.get(origin.script)
        self._script = ScriptModule(self) if origin.script else None
        sys.meta_path.insert(0, self._finder)
        tops = self._top_level_modules()
        script = "/".join([self.folder, *origin.file.split("/")[:2]])
        """The path of the script, or of its package."""
        standard = [(name, path) for name, path in tops if name in sys.stdlib_module_names]
        self.own_names = {name for name, path in standard if path != script}
        """Names of the standard library that the program used for modules of its own."""
        # The fork server may have imported packages with the names of the user's modules.
        self._shadowed = pop_shadowed_modules(f"{folder}/{origin.file}", self.roots, self.own_names, dict(tops))
        self._earlier_modules = sys.modules.copy()
        """None of these is from the snapshot. With large libraries, there are thousands."""
        if self._script is not None:
            sys.modules[origin.script] = self._script
            if origin.script != _MAIN:  # Objects that `python script.py` has pickled belong to this module.
                vars(sys.modules[_MAIN])["__getattr__"] = self._script.__getattr__
            if origin.file:
                self.cache_source(f"{folder}/{origin.file}")
        user_modules.modules.update({name: self.original_path(path) for name, path in tops})
        # PYTHONPATH has priority over the standard library, so a script `queue.py` would do harm.
        self.harmful_roots = [path.rpartition("/")[0] for _, path in standard if path == script]
        path = [*(root for root in self.roots if root not in self.harmful_roots), os.environ.get("PYTHONPATH", "")]
        self.python_path = os.pathsep.join(filter(None, path))
        """The PYTHONPATH of the programs that tasks start."""
        has_metadata = any(path.endswith(METADATA_SUFFIXES) for _, path in tops)
        self.has_editable_packages = has_metadata or bool(self.roots_for_commands)
        self.update_module_path()

    def with_local_paths(self, variables: Mapping[str, str]) -> dict[str, str]:
        """The new values of those among these variables that lack the folders of the environment's local packages, or
        the `command_roots`."""
        changed = {}
        for name, folders in _local_paths(misfit.profile, self.folder, self.origin.roots).items():
            if folders not in (text := variables.get(name, "")):
                changed[name] = f"{folders}{os.pathsep}{text}" if text else folders
        if self.command_roots:
            own = changed.get("PYTHONPATH") or variables.get("PYTHONPATH", "")
            changed["PYTHONPATH"] = os.pathsep.join(filter(None, (own, *self.command_roots)))
        return changed

    def update_module_path(self) -> None:
        """Put the folders on the module path of this process and of the programs that it starts. A task may have
        removed them."""
        if _local_paths(misfit.profile, self.folder, self.origin.roots):
            os.environ.update(self.with_local_paths(os.environ))
        # Not by `os.environ`, which is compared for each task, nor by `os.putenv`, which is watched.
        posix.putenv("PYTHONPATH", self.python_path)
        if self.roots and self.roots[0] not in sys.path:
            insert_before_installed(self.roots)

    def deactivate(self) -> None:
        """Remove everything that was imported from the snapshot."""
        vars(sys.modules[_MAIN]).pop("__getattr__", None)
        sys.meta_path.remove(self._finder)
        sys.path[:] = [entry for entry in sys.path if entry not in self.roots]
        user_modules.modules.clear()
        module_values.clear()
        later = [item for item in sys.modules.copy().items() if self._earlier_modules.get(item[0]) is not item[1]]
        for name, module in later:
            places = [getattr(spec_of(module), "origin", None), *module_paths(module)]
            if module is self._script or any(str(place).startswith(f"{self.folder}/") for place in places):
                del sys.modules[name]
        sys.modules.update(self._shadowed)
        if self._before is not None:
            sys.modules[self.origin.script] = self._before

    def _top_level_modules(self) -> list[tuple[str, str]]:
        found = []
        for root in self.roots:
            with suppress(OSError):
                found += [(entry.partition(".")[0], f"{root}/{entry}") for entry in os.listdir(root)]
        return found

    def original_path(self, path: str) -> str:
        """The path that a file had when the run was submitted."""
        place = path[len(self.folder) + 1 :]
        for real, is_moved, target in (root.partition(MOVED) for root in reversed(self.origin.roots)):
            if is_moved and f"{place}/".startswith(f"{target}/"):
                return real + place[len(target) :]
        number, _, inside = place.partition("/")
        return os.path.join(self.origin.roots[int(number)], inside)

    def cache_source(self, path: str) -> str:
        """Let tracebacks show the lines of a file under its original path. Returns this path."""
        original = self.original_path(path)
        with suppress(OSError, SyntaxError, UnicodeDecodeError):
            text = decode_source(Path(path).read_bytes())
            # Without a time, it is not compared with the current file.
            linecache.cache[original] = len(text), None, text.splitlines(True), original
        return original


@lru_cache(maxsize=8)
def _local_paths(profile: bytes, folder: str, roots: tuple[str, ...]) -> Mapping[str, str]:
    """The folders of a snapshot that PYTHONPATH and PATH need for the local packages of the profile's environment."""
    environment = profile_of(profile).environment
    entries = [each for each in local_entries(environment.lock) if each.root in roots] if environment else []
    modules: dict[str, None] = {}
    commands: dict[str, None] = {}
    for root, key in entries:
        copy = f"{folder}/{roots.index(root)}"
        modules[copy] = None
        if key.startswith(f"{COMMANDS_FOLDER}/"):
            commands[f"{copy}/{COMMANDS_FOLDER}"] = None
    return {name: os.pathsep.join(found) for name, found in (("PYTHONPATH", modules), ("PATH", commands)) if found}


def changed_values_in(changes: bytes, module: str) -> Mapping[str, object]:
    """The values for one module among the `changes` of an origin."""
    values = module_values.values_in(pickler.loads(changes) if changes else {}, module)
    return {name: pickler.loads(value.pickled) for name, value in values.items()}


active: ActiveSnapshot | None = None
"""The snapshot that this process imports from; None: it only uses installed packages."""


class SnapshotProvider(NamedTuple):
    """The functions with which a task process gets snapshots."""

    fetch: Callable[[str], bytes | None]
    """Returns the packed files of a snapshot; None: they no longer exist."""
    folder: Callable[[], Path]
    """Returns the folder for snapshots on this host."""
    unobserved: Callable[[], AbstractContextManager[object]] = nullcontext
    """Within this block, nothing counts as a dependency of the task."""
    spare_folder: Callable[[], Path] | None = None
    """Returns the folder that is used while the disk of the first one is full."""
    importing_package: Callable[[ModuleType, ActiveSnapshot], AbstractContextManager[object]] | None = None
    """A module that mentions `__file__`, in a package with data files, runs within this block."""


provider: SnapshotProvider | None = None
"""None: this is not a task process."""


def activate(origin: Origin | None) -> ActiveSnapshot | None:
    """Import only from this snapshot from now on. None: from no snapshot.

    Raises:
        WorkflowImportError: the snapshot no longer exists.
    """
    global active
    if active is not None:
        if origin is not None and (active.origin is origin or _are_same_files(active.origin, origin)):
            active.origin = origin
            active.update_module_path()
            module_values.apply(origin.changes)
            return active
        active.deactivate()
        active = None
    if origin is not None and provider is not None:
        with provider.unobserved():
            active = ActiveSnapshot(origin, unpack(origin.snapshot, provider))
        module_values.apply(origin.changes)
    return active


def _are_same_files(one: Origin, other: Origin) -> bool:
    return one == other or one._replace(changes=b"") == other._replace(changes=b"")


def failure_hint(exc: BaseException) -> str:
    """A possible cause, on this node, for a task that has raised this exception; empty if none is known."""
    if _is_from_debugger(exc):
        return (
            "a node has no terminal for a debugger; use `meshflow debug RUN TASK`, or `meshflow run --debug WORKFLOW`"
        )
    if active is None:
        return ""
    if isinstance(exc, FileNotFoundError):
        return _missing_file_hint(exc, active.origin)
    causes = error_chain(exc) if isinstance(exc, ImportError | WorkflowImportError) else []
    for path in active.origin.left_out:
        loader_error = f"{os.path.basename(path)}: cannot open shared object"
        if not path.endswith("/") and any(loader_error in foreign_text(each) for each in causes):
            return f"{path} is too large, or too far from its module, to be taken along; install it on the nodes"
    missing = [each.name for each in causes if isinstance(each, ModuleNotFoundError) and isinstance(each.name, str)]
    return _missing_module_hint(missing[0].partition(".")[0], active.origin) if missing else ""


def _is_from_debugger(exc: BaseException) -> bool:
    """Without input, `breakpoint()` raises BdbQuit, and since Python 3.14 SystemExit."""
    modules = (frame.f_globals.get("__name__") for frame, _ in traceback.walk_tb(exc.__traceback__))
    return type(exc).__name__ in ("BdbQuit", "SystemExit") and any(each in ("bdb", "pdb") for each in modules)


def _missing_file_hint(exc: FileNotFoundError, origin: Origin) -> str:
    for path in origin.left_out:
        # Some libraries, such as NumPy and h5py, name the file only in their message.
        if not path.endswith("/") and "/".join(path.rsplit("/", 2)[1:]) in foreign_text(exc):
            return f"{path} was too large to be taken along with the run; copy it to this node"
    name = exc.filename if isinstance(exc.filename, str) else ""
    if name and not os.path.isabs(name) and any(os.path.exists(os.path.join(root, name)) for root in origin.roots):
        return f"{name!r} is in the project, where this task has not started: submit from that folder with --here"
    if any(name.startswith(f"{root}/") and not os.path.isdir(root) for root in origin.roots):
        return "this host does not see the project folder; to run where it is, submit from that folder with --here"
    return ""


def _missing_module_hint(name: str, origin: Origin) -> str:
    if version := dict(origin.installed).get(name):
        return misfit.advice() or f"install {name} {version} on this node, as where the run was submitted"
    for path in origin.left_out:
        if os.path.basename(path).partition(".")[0] == name:
            return f"{path} was too large to be taken along with the run; install it on the nodes"
    for folder in (path for path in origin.left_out if path.endswith("/")):
        return (
            f"there is much in {folder}, so only what is imported by name was taken along; import {name} in the script"
        )
    return ""


def unpack(snapshot: str, provider: SnapshotProvider) -> Path:
    """The folder with the files of a snapshot."""
    try:
        return _unpack_in(provider.folder(), snapshot, provider)
    except OSError as problem:
        if provider.spare_folder is None or problem.errno not in (errno.ENOSPC, errno.EDQUOT):
            raise
        return _unpack_in(provider.spare_folder(), snapshot, provider)


def _unpack_in(base: Path, snapshot: str, provider: SnapshotProvider) -> Path:
    if not snapshot:
        return base
    folder = base / snapshot
    with suppress(OSError):
        os.utime(folder)  # It is in use.
        return folder
    packed = provider.fetch(snapshot)
    if packed is None:
        raise WorkflowImportError(f"the code {snapshot} that the run was submitted with is gone; submit it again")
    unfinished = Path(tempfile.mkdtemp(prefix=".", dir=base))
    mask = os.umask(0o077)  # The mask of tasks may give others access.
    try:
        for inside, (is_executable, data) in unpack_files(packed).items():
            path = unfinished / inside
            path.parent.mkdir(parents=True, exist_ok=True)
            path.write_bytes(data)
            if is_executable:
                path.chmod(0o700)
        with suppress(OSError):  # Another process was quicker.
            os.rename(unfinished, folder)
    finally:
        os.umask(mask)
        rmtree(unfinished, ignore_errors=True)
    _remove_unused(base)
    return folder


def _remove_unused(base: Path) -> None:
    for each in base.iterdir():
        with suppress(OSError):
            if each.stat().st_mtime < time.time() - _UNUSED_S:
                rmtree(each, ignore_errors=True)


class _Finder(MetaPathFinder):
    """Finds the modules in the snapshot."""

    def __init__(self, snapshot: ActiveSnapshot) -> None:
        self._snapshot = snapshot

    def find_spec(
        self, fullname: str, path: Sequence[str] | None, target: ModuleType | None = None
    ) -> ModuleSpec | None:
        """Called by `importlib`."""
        top = fullname.partition(".")[0]
        # Other finders may watch these, as `processes/runner/shared_memory.py` does.
        if top == "meshflow" or (top in sys.stdlib_module_names and top not in self._snapshot.own_names):
            return None
        spec = PathFinder.find_spec(fullname, self._snapshot.roots if path is None else path, target)
        if spec is None or spec.loader is None:  # A folder without `__init__.py` counts only if there is nothing else.
            return None
        if not str(spec.origin).startswith(self._snapshot.folder):  # It is in an installed package.
            return None
        if type(spec.loader) is SourceFileLoader:
            spec.loader = _Loader(fullname, spec.loader.path, self._snapshot)
        return spec


class _Loader(SourceFileLoader):
    """Creates modules that look as if they came from their original files."""

    def __init__(self, fullname: str, path: str, snapshot: ActiveSnapshot) -> None:
        super().__init__(fullname, path)
        self._snapshot = snapshot

    def get_code(self, fullname: str) -> CodeType | None:
        """Called by `importlib`."""
        code = super().get_code(fullname)
        return None if code is None else _with_filename(code, self._snapshot.original_path(str(self.path)))

    def get_resource_reader(self, name: str | None = None) -> "FileReader":
        """Called by `importlib`. If a package has more data than the snapshot contains, its original folder is used, if
        it exists here."""
        from importlib.readers import FileReader  # Few programs read data in this way.

        original = self._snapshot.original_path(str(self.path))
        is_elsewhere = self.name.partition(".")[0] not in self._snapshot.origin.packages and os.path.exists(original)
        return FileReader(SourceFileLoader(self.name, original if is_elsewhere else str(self.path)))

    def exec_module(self, module: ModuleType) -> None:
        """Called by `importlib`."""
        original = self._snapshot.cache_source(str(self.path))
        has_data = module.__name__.partition(".")[0] in self._snapshot.origin.packages
        if not has_data and not self._needs_copy(original):
            module.__file__ = original
        block: AbstractContextManager[object] = nullcontext()
        if has_data and provider and provider.importing_package and "__file__" in "".join(linecache.getlines(original)):
            block = provider.importing_package(module, self._snapshot)
        with block, module_values.importing(module):
            super().exec_module(module)
        run_import_hooks(module)

    def _needs_copy(self, original: str) -> bool:
        """Whether the module has shared libraries beside it, for `ctypes`, whose originals are not on this host."""
        if os.path.exists(original):
            return False
        return any(map(shared_libraries.is_library_name, os.listdir(os.path.dirname(self.path))))


def _with_filename(code: CodeType, path: str) -> CodeType:
    """The same code as if it came from that file."""
    constants = tuple(_with_filename(each, path) if isinstance(each, CodeType) else each for each in code.co_consts)
    return code.replace(co_filename=path, co_consts=constants)


class _ModuleNamespace(dict[str, Any]):
    """The variables of a module, in the form that is needed to evaluate annotations."""

    def __init__(self, module: ModuleType) -> None:
        super().__init__()
        self._module = module

    def __missing__(self, name: str) -> Any:
        try:
            return getattr(self._module, name)
        except AttributeError:
            raise KeyError(name) from None


class ScriptModule(ModuleType):
    """Represents the script of the run. It contains the globals of the running task's functions. The file is only
    executed for names that are missing there."""

    def __init__(self, snapshot: ActiveSnapshot) -> None:
        origin = snapshot.origin
        super().__init__(origin.script)
        file = f"{snapshot.folder}/{origin.file}"
        if origin.file:
            # `multiprocessing` runs the file of a program again in processes that it spawns.
            self.__file__ = file if origin.script == _MAIN else snapshot.original_path(file)
        dotted = origin.file.partition("/")[2].removesuffix(".py").replace("/", ".")
        if origin.script == _MAIN and "." in dotted:
            self.__spec__ = ModuleSpec(dotted, None)
        self._snapshot = snapshot
        self._real: ModuleType | None = None
        self.__package__ = snapshot.origin.script.rpartition(".")[0]

    @property
    def __dict__(self) -> dict[str, Any]:  # type: ignore[override]
        return _ModuleNamespace(self)

    def __getattr__(self, name: str) -> Any:
        if name.startswith("__") or user_modules.is_shipping():
            raise AttributeError(f"module {self.__name__!r} has no attribute {name!r}")
        for each in self._snapshot.code:
            if getattr(each, "__module__", None) != self.__name__:
                continue
            if getattr(each, "__qualname__", None) == name:
                return each
            if isinstance(each, FunctionType) and name in each.__globals__:
                return each.__globals__[name]
        return pickler.shipped_class(self.__name__, name) or self._from_file(name)

    def _from_file(self, name: str) -> Any:
        """The value of this name in the file, if the file sets it at its top level."""
        snapshot, real = self._snapshot, self._real
        path = f"{snapshot.folder}/{snapshot.origin.file}"
        if real is None:
            text = Path(path).read_bytes() if snapshot.origin.file else b""
            code = compile(text, snapshot.original_path(path) if text else path, "exec", dont_inherit=True)
            if name not in code.co_names:
                raise AttributeError(f"module {self.__name__!r} has no attribute {name!r}")
            real = ModuleType("__mp_main__" if self.__name__ == _MAIN else self.__name__, self.__doc__)
            real.__file__, real.__package__ = snapshot.original_path(path), self.__package__
            self._real = real
            # Dataclasses and similar classes look up their module while it runs.
            sys.modules[real.__name__] = real
            try:
                with (
                    inspecting(),
                    importing_script(real.__file__),
                ):  # It may submit work to the mesh, which it has already done.
                    exec(code, vars(real))
            finally:
                if real.__name__ == self.__name__:
                    sys.modules[self.__name__] = self
        return getattr(real, name)
