"""Modules beside a script, and the changes that the script makes in them while it is imported for a submission.

Task processes import the same files. Values that a script sets in a module, as in `settings.energy = 12`, are sent too
(`sources/state/changed_values.py`).
"""

import os
import sys
from collections.abc import Collection, Mapping, Sequence
from importlib.abc import MetaPathFinder
from importlib.machinery import ModuleSpec, PathFinder, SourceFileLoader
from types import CodeType, ModuleType

from meshflow.interpreter import user_code
from meshflow.interpreter.loaded_modules import file_of, is_installed
from meshflow.interpreter.variable_reads import record_variable_reads
from meshflow.pickling.pickler import dumps
from meshflow.sources.state.changed_values import WatchedModule, assigned_objects, unwatched_changes


class LocalModuleFinder(MetaPathFinder):
    """Finds the modules in some folders, as Python does, and remembers their original state."""

    def __init__(self, folders: list[str]) -> None:
        """The folders that the script puts on `sys.path` are added to `folders`."""
        self.modules: dict[str, ModuleType] = {}
        """The modules that were imported from these folders, by name."""
        self.initial_states: dict[str, WatchedModule] = {}
        self.known_path: frozenset[str] = frozenset(sys.path)
        """The entries of `sys.path` that are not from the script."""
        self.added: list[str] = []
        self._folders = folders
        self._prefixes = tuple(os.path.join(folder, "") for folder in folders)

    def find_spec(
        self, fullname: str, path: Sequence[str] | None, target: ModuleType | None = None
    ) -> ModuleSpec | None:
        """Called by `importlib`."""
        if path is None:
            self.add_new_paths()
        spec = PathFinder.find_spec(fullname, path, target)
        if spec is None or type(spec.loader) is not SourceFileLoader or not spec.loader.path.startswith(self._prefixes):
            return None
        if is_installed(spec.loader.path):  # The environment is in the folder of the script.
            return None
        spec.loader = _Loader(fullname, spec.loader.path, self)
        return spec

    def add_new_paths(self) -> None:
        """Add the folders and archives that the script has put on `sys.path`."""
        for entry in sys.path:
            folder = os.path.join(os.getcwd(), entry)  # Not normalized, because the paths of modules also contain `..`.
            if entry not in self.known_path and not is_installed(os.path.join(folder, "")):
                self.known_path |= {entry}
                self.added.append(entry)
                self._folders.append(folder)
                self._prefixes += (os.path.join(folder, ""),)

    def loaded(self) -> list[ModuleType]:
        """The modules that are imported now. This must be called while `sys.modules` contains them."""
        return [sys.modules[name] for name in self.initial_states if name in sys.modules]

    def changes(self, names: Mapping[str, object], files: Collection[str]) -> bytes:
        """The values that were set in these modules after their import, or that they have computed, in the form of
        `Origin.changes`. `names` are the globals of the script, and `files` those of its snapshot, which may also be in
        editable installs."""
        assigned = assigned_objects(names)
        found = {name: each.changes(assigned) for name, each in [*self.initial_states.items()] if name in sys.modules}
        for module in user_code.modules():
            if file_of(module) in files and module.__name__ not in found and module.__name__ != "__main__":
                found[module.__name__] = unwatched_changes(module, assigned)
        return dumps(found)


class _Loader(SourceFileLoader):
    def __init__(self, fullname: str, path: str, finder: LocalModuleFinder) -> None:
        super().__init__(fullname, path)
        self._finder = finder
        self._code: CodeType | None = None

    def get_data(self, path: str) -> bytes:
        """Called by `importlib`. Compiled code contains the time of its source only in seconds, so an edit within the
        same second that does not change the size would be missed."""
        if path != self.path and os.stat(path).st_mtime < int(os.stat(self.path).st_mtime) + 1:
            raise OSError
        return super().get_data(path)

    def get_code(self, fullname: str) -> CodeType | None:
        """Called by `importlib`."""
        self._code = super().get_code(fullname)
        return self._code

    def exec_module(self, module: ModuleType) -> None:
        """Called by `importlib`."""
        with record_variable_reads() as variables:
            super().exec_module(module)
        self._finder.initial_states[module.__name__] = WatchedModule(module, self._code, variables)
