"""Finds and imports the Python file of a workflow.

Invariants:
1. The script is always compiled from its file. Neither an installed module with the same name nor an old `__pycache__`
   can replace it.
2. After the import, neither the script nor its *local modules* (modules and packages in its folder) are in
   `sys.modules`, so the next import sees all changes. Local modules that were imported before are restored.
3. While a script is imported, its folder is on `sys.path`: after the standard library (a workflow with the name
   `queue.py` must not break other modules), and before installed packages.
"""

import difflib
import importlib
import os
import sys
import threading
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from functools import lru_cache
from importlib.machinery import SourceFileLoader
from importlib.util import module_from_spec, spec_from_loader
from itertools import islice, takewhile
from operator import is_
from pathlib import Path
from traceback import walk_tb
from types import CodeType, ModuleType

from meshflow.config.document import path_of
from meshflow.config.texts import to_source
from meshflow.errors import InvalidGraph, WorkflowImportError, WorkflowNotFound
from meshflow.interpreter import outline, process_environment, user_code
from meshflow.interpreter.loaded_modules import INSTALLED, insert_before_installed, is_installed, module_paths
from meshflow.moved import former_names
from meshflow.sources.import_guard import importing_script, redirect_output
from meshflow.sources.importer import Origin, origin_of_snapshot
from meshflow.sources.local_modules import LocalModuleFinder
from meshflow.sources.shadowing import pop_shadowed_modules, shadowing_warning
from meshflow.sources.snapshot import Snapshot
from meshflow.sources.snapshot_builder import take_snapshot
from meshflow.sources.state import settings, unsent

_MAX_FOLDERS_NAMED = 5
"""An error message lists no more folders than this: `sys.path` can be long."""

_CLIENT_PREFIXES = ("MESHFLOW_", "LIGHTFLOW_")
"""Variables that begin with one of these are settings of the client."""

_import_lock = threading.RLock()
"""`sys.modules` and `sys.path` belong to the process, so one script is imported at a time."""

_foreign_modules: dict[tuple[str, ...], dict[str, ModuleType]] = {}
"""The modules that were in none of the folders of the last script, by these folders and the `sys.path` at that time. To
check each module again would take most of the time of submitting a small workflow."""


def is_path(name: str) -> bool:
    """Whether the name of a workflow is the path of its file."""
    return name.lower().endswith(".py") or "/" in name or os.sep in name


def dotted_name(name: str, path: Path) -> str:
    """`name` if it names the script at `path` with its packages, such as `beam.scan`; otherwise empty."""
    return "" if path.name.startswith(name) or "/" in name or os.sep in name else name


def find_script(name: str, directories: Sequence[str | Path] | None) -> Path:
    """The file of the workflow `name`: `name.py`, or `beam/scan.py` for `beam.scan`, in the first of the folders that
    contains it (None: the folders of `sys.path`). If `name` itself is the path of a Python file, the result is that
    file.

    Raises:
        WorkflowNotFound: there is no such file; the message lists the searched folders and similar names.
    """
    if is_path(name):
        if Path(name).is_file():
            return Path(name)
        raise WorkflowNotFound(f"there is no workflow file {name!r}")
    folders = [Path(entry) for entry in (sys.path if directories is None else directories)]
    for folder in folders:
        for file in (f"{name}.py", f"{name.replace('.', '/')}.py"):
            if (path := folder / file).is_file():
                return path
        for path in list_scripts([folder]):  # Windows may have called it `SCAN.PY`.
            if path.stem == name:
                return path
    if path_of(name):
        raise WorkflowNotFound(f"{name!r} is a YAML file, where a Python script is needed")
    known = {path.stem: path.name for path in Path().glob("*") if path_of(path.name)}
    known |= {path.stem: path.stem for path in list_scripts(folders)}
    similar = [f"did you mean {known[match]!r}?" for match in difflib.get_close_matches(name, known, n=1)]
    searched = ", ".join(str(folder) for folder in islice(folders, _MAX_FOLDERS_NAMED)) or "no folder"
    more = f" and {len(folders) - _MAX_FOLDERS_NAMED} more" if len(folders) > _MAX_FOLDERS_NAMED else ""
    raise WorkflowNotFound("; ".join([f"there is no workflow {name!r}", *similar, f"looked in {searched}{more}"]))


def list_scripts(directories: Sequence[str | Path]) -> Iterator[Path]:
    """The Python files directly in the folders, folder by folder in order of name; missing folders count as empty."""
    for folder in map(Path, directories):
        yield from sorted(filter(Path.is_file, folder.glob("*.[pP][yY]")))


@former_names(at_home="import_context")
class Script:
    """A script that was imported, with the modules beside it that it uses."""

    stored_in = ""
    """The folder with the unpacked snapshot from which the script was restored; empty: the script is a file."""

    def __init__(self, path: Path, dotted: str = "", libraries: Sequence[str] = ()) -> None:
        """`dotted` is the name of the script including its packages. Empty: it is in no package, unless it has relative
        imports. `libraries` are further folders with modules that it may import.

        Raises: as `import_script`.
        """
        self.path = path.resolve()
        levels = dotted.count(".") or _package_depth(self.path)
        self.root = self.path.parents[levels]
        """The folder from which its imports start."""
        self.name = ".".join(self.path.relative_to(self.root).with_suffix("").parts)
        is_package = (self.path.with_suffix("") / "__init__.py").is_file()
        if is_package or self.name in sys.modules or self.name in sys.stdlib_module_names:
            self.name += "_workflow"
        self.folders = [str(self.root), *(os.path.abspath(folder) for folder in libraries if os.path.isdir(folder))]
        self.finder = self._make_finder()
        self.environment: dict[str, str] = {}
        """The variables that it has set, for example from a file `.env`. Its tasks have them, too."""
        self.working_folder = ""
        """The folder to which the script has changed, and in which its tasks start; empty: it has not changed the
        folder."""
        self.settings = settings.ScriptSettings()
        process_environment.watch_packages()
        with self.import_context():
            importlib.invalidate_caches()  # It is not safe for threads.
            before = process_environment.environment().copy()
            with process_environment.record_assignments() as assigned:
                self.module = self._import()
            now = process_environment.environment().items()
            changed = [
                map(os.fsdecode, each) for each in sorted(now) if each[0] in assigned or each not in before.items()
            ]
            self.environment = {name: text for name, text in changed if not name.startswith(_CLIENT_PREFIXES)}
            removed = map(os.fsdecode, before.keys() - process_environment.environment().keys())
            self.environment |= process_environment.removal_entry(
                name for name in removed if not name.startswith(_CLIENT_PREFIXES)
            )

    def _source(self) -> bytes:
        return self.path.read_bytes()

    def _make_finder(self) -> LocalModuleFinder:
        return LocalModuleFinder(self.folders)

    def _take_snapshot(self) -> Snapshot:
        return take_snapshot(self.path, self.folders, self.finder.loaded())

    def _import(self) -> ModuleType:
        name, path = self.name, self.path
        loader = SourceFileLoader(name, str(path))
        spec = spec_from_loader(name, loader)
        assert spec is not None, path
        module = module_from_spec(spec)
        # Dataclasses and similar classes look up their module while the script runs.
        sys.modules[name] = module
        try:
            with importing_script(str(path)):
                self.source = self._source()
                exec(_compile(self.source, str(path)), vars(module))
        except InvalidGraph:
            raise
        except (Exception, SystemExit) as exc:
            reasons = [describe_error(exc, path), self._shadowing_hint(exc)]
            raise WorkflowImportError(
                f"workflow {path.stem!r} cannot be imported: {'; '.join(filter(None, reasons))}"
            ) from exc
        finally:
            sys.modules.pop(name, None)
        return module

    def _shadowing_hint(self, exc: BaseException) -> str:
        """A hint about the module beside the script that was not imported, if the script has failed for this reason;
        otherwise empty."""
        owner = exc.obj if isinstance(exc, AttributeError) else None
        name = exc.name if isinstance(exc, ImportError) else getattr(owner, "__name__", None)
        return shadowing_warning(name, str(self.root / f"{name}.py")) if name in sys.stdlib_module_names else ""

    @contextmanager
    def import_context(self) -> Iterator[None]:
        """Inside this block, the modules beside the script can be imported, its imported modules are available, and
        their definitions are pickled by name. Afterwards, the previous state is restored."""
        settings.watch()
        with _import_lock, redirect_output():
            # Otherwise, a script that reads its arguments would get those of the program that imports it.
            arguments, sys.argv = sys.argv, [str(self.path)]
            path, environment = list(sys.path), process_environment.environment().copy()
            index = (*self.folders, "", *path)
            shadowed = _pop_local_modules(self.folders, _foreign_modules.get(index, {}))
            shadowed |= pop_shadowed_modules(str(self.path), self.folders)
            others = sys.modules.copy()
            sys.modules.update(self.finder.modules)
            sys.meta_path.insert(0, self.finder)
            insert_before_installed([str(self.root)])
            sys.path[:0] = self.finder.added
            cwd = current_folder()
            if self.working_folder:
                os.chdir(self.working_folder)
            process_environment.set_variables(self.environment)
            self.finder.known_path = frozenset(sys.path)
            outer, user_code.script = user_code.script, str(self.path)
            try:
                with self.settings.applied():
                    yield
            finally:
                user_code.script = outer
                sys.argv = arguments
                self.finder.add_new_paths()
                if (now := current_folder()) != cwd:
                    self.working_folder = now
                    os.chdir(cwd)
                sys.path[:] = path
                if process_environment.environment() != environment:
                    os.environ.clear()
                    os.environ.update((os.fsdecode(name), os.fsdecode(text)) for name, text in environment.items())
                sys.meta_path.remove(self.finder)
                self.finder.modules = _pop_local_modules(self.folders, others)
                _foreign_modules.clear()
                _foreign_modules[index] = sys.modules.copy()
                sys.modules.update(shadowed)

    def snapshot(self) -> tuple[Snapshot | None, Origin | None]:
        """The files from which its code imports, and the information about them for task processes; None if the script
        is installed, like the examples. Must be called within `import_context`."""
        if is_installed(str(self.path)):
            return None, None
        snapshot = self._take_snapshot()
        changes = self.finder.changes(vars(self.module), {*snapshot.paths.values()})
        unsent.warn_of_statements(vars(self.module))
        return snapshot, origin_of_snapshot(snapshot, self.name, snapshot.relative_path(self.path), changes)


@lru_cache(maxsize=8)
def _compile(source: bytes, path: str) -> CodeType:
    """The code of a script. Programs submit the same script again and again."""
    return compile(to_source(source), path, "exec", dont_inherit=True)


def current_folder() -> str:
    """The current folder of this process; `/` if it was removed."""
    try:
        return os.getcwd()
    except FileNotFoundError:
        return "/"


def import_script(path: Path) -> ModuleType:
    """Run the script and return its module. Its `__name__` is the file's stem, unless another module has that name.

    Raises:
        WorkflowImportError: the script cannot be read, compiled or run; the message names file, line and reason.
        InvalidGraph: the script defines a dag that cannot be run.
    """
    return Script(path).module


def _package_depth(path: Path) -> int:
    """The number of packages around a script that imports from its own package; 0: it does not."""
    if not any(each.level for each in outline.of_file(str(path)).imports):
        return 0
    packages = takewhile(lambda folder: (folder / "__init__.py").exists(), path.parents[:-1])
    return max(1, len(list(packages)))


def _pop_local_modules(folders: Sequence[str], others: Mapping[str, ModuleType]) -> dict[str, ModuleType]:
    """Remove the modules of `folders`, and of the packages in them, from `sys.modules`, and return them. The modules in
    `others` are known to be from elsewhere."""
    # Texts, because a program has hundreds of modules and may submit hundreds of workflows.
    prefixes = tuple(os.path.join(folder, "") for folder in folders if os.path.basename(folder) not in INSTALLED)
    loaded = sys.modules.copy()  # In one step, because other threads may import modules.
    if len(loaded) == len(others) and all(map(is_, loaded.values(), others.values())):
        return {}
    if others:
        loaded = {name: module for name, module in loaded.items() if others.get(name) is not module}
    tops = {
        name: None for name, module in loaded.items() if "." not in name and _is_local_module(name, module, prefixes)
    }
    removed = {name: module for name, module in loaded.items() if name.partition(".")[0] in tops} if tops else {}
    for name in removed:
        del sys.modules[name]
    return removed


def _is_local_module(name: str, module: ModuleType, prefixes: tuple[str, ...]) -> bool:
    """Whether this is a module, or a package with all its parts, that is directly in one of the folders as Python
    source. `prefixes` contains the beginning of the paths in each folder.

    The running program does not count, nor does MeshFlow, even in a checkout of it, nor an installed module, even if a
    user keeps a workflow in `site-packages`.
    """
    if name in ("__main__", "meshflow"):
        return False
    paths = module_paths(module)
    if not paths:  # A module may put any object in its own place.
        is_object = type(module) is not ModuleType and name not in sys.stdlib_module_names
        return is_object and any(
            os.path.isfile(f"{each}{name}{end}") for each in prefixes for end in (".py", "/__init__.py")
        )
    if not paths[0].startswith(prefixes) or (name in sys.stdlib_module_names and is_installed(paths[0])):
        return False
    entries = f"{name}.py", os.path.join(name, "__init__.py"), name
    expected = [f"{each}{entry}" for each in prefixes for entry in entries]
    return all(place in expected for place in paths)


def describe_error(exc: BaseException, path: Path) -> str:
    """File, line and reason of an exception that the script at `path` has raised."""
    if isinstance(exc, SyntaxError) and exc.filename:
        return f"{exc.filename}, line {exc.lineno}: {exc.msg}"
    lines = [line for frame, line in walk_tb(exc.__traceback__) if frame.f_code.co_filename == str(path)]
    place = f"{path}, line {lines[-1]}" if lines else str(path)
    return f"{place}: {type(exc).__name__}: {exc}"
