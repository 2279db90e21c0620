"""Imports a script again from its snapshot, as if its files were still where they were, and unchanged.

`StoredScript` is for a process that does nothing else: the folders of the snapshot stay on `sys.path`.
"""

import linecache
import sys
from collections.abc import Sequence
from importlib.machinery import ModuleSpec, PathFinder, SourceFileLoader
from importlib.util import decode_source, spec_from_file_location
from pathlib import Path
from types import ModuleType

from meshflow.config.texts import to_source
from meshflow.interpreter import user_code
from meshflow.interpreter.loaded_modules import insert_before_installed
from meshflow.sources import local_modules
from meshflow.sources.command_roots import command_root_numbers
from meshflow.sources.script import Script
from meshflow.sources.shadowing import pop_shadowed_modules
from meshflow.sources.snapshot import Snapshot


class StoredScript(Script):
    """The script that was at `path`. Its modules come from `snapshot`, which is unpacked in `folder`."""

    def __init__(self, path: Path, dotted: str, source: bytes, snapshot: Snapshot | None, folder: str) -> None:
        """Raises: as `Script`."""
        self._stored_source, self._stored, self.stored_in = source, snapshot, folder
        text = decode_source(source) if isinstance(text := to_source(source), bytes) else text
        linecache.cache[str(path)] = len(text), None, text.splitlines(True), str(path)  # Without a time, it stays.
        super().__init__(path, dotted)

    def _source(self) -> bytes:
        return self._stored_source

    def _make_finder(self) -> local_modules.LocalModuleFinder:
        if self._stored is None:
            return super()._make_finder()
        finder = StoredModuleFinder(self.folders, self._stored, self.stored_in)
        finder.extend_path()
        # The fork server may have imported packages with the names of the user's modules.
        names = [inside.split("/")[1] for inside, path in self._stored.paths.items() if path != str(self.path)]
        pop_shadowed_modules(str(self.path), finder.roots, names=names)
        user_code.stored_copies = finder.copies
        return finder

    def _take_snapshot(self) -> Snapshot:
        return self._stored or super()._take_snapshot()


class StoredModuleFinder(local_modules.LocalModuleFinder):
    """Finds the modules of a snapshot that is unpacked in `folder`. The modules have their original paths."""

    def __init__(self, folders: list[str], snapshot: Snapshot, folder: str) -> None:
        super().__init__(folders)
        of_commands = command_root_numbers(snapshot.roots)
        self.roots = [f"{folder}/{number}" for number in range(len(snapshot.roots)) if number not in of_commands]
        self._originals = {f"{folder}/{inside}": path for inside, path in snapshot.paths.items()}
        self.copies = {original: copy for copy, original in self._originals.items()}
        self._with_data = snapshot.packages

    def extend_path(self) -> None:
        """Put the folders of the snapshot on `sys.path`."""
        insert_before_installed(self.roots)
        self.known_path |= {*self.roots}

    def find_spec(
        self, fullname: str, path: Sequence[str] | None, target: ModuleType | None = None
    ) -> ModuleSpec | None:
        """Called by `importlib`. Modules that the snapshot lacks are found as usual."""
        *parents, _ = parts = fullname.split(".")
        is_foreign = parts[0] == "meshflow" or parts[0] in sys.stdlib_module_names
        spec = None if is_foreign else PathFinder.find_spec(fullname, ["/".join([x, *parents]) for x in self.roots])
        if spec is None or spec.loader is None:  # A folder without `__init__.py` counts only if there is nothing else.
            return super().find_spec(fullname, path, target)
        if type(spec.loader) is not SourceFileLoader:
            return spec
        stored = spec.loader.path
        visible_path = stored if parts[0] in self._with_data else self._originals.get(stored, stored)
        return spec_from_file_location(fullname, visible_path, loader=_Loader(fullname, visible_path, self, stored))


class _Loader(local_modules._Loader):
    """Reads `stored` in place of `path`."""

    def __init__(self, fullname: str, path: str, finder: local_modules.LocalModuleFinder, stored: str) -> None:
        super().__init__(fullname, path, finder)
        self._stored = stored

    def path_stats(self, path: str) -> dict[str, float]:
        """Called by `importlib`, which then neither reads nor writes the compiled form beside the original."""
        raise OSError

    def get_data(self, path: str) -> bytes:
        """Called by `importlib`."""
        return Path(self._stored if path == self.path else path).read_bytes()
