"""Keeps a node and its processes with the MeshFlow that it was started with, whatever is installed meanwhile.

The node copies its modules into a file in memory, the *pin*. A module whose file is unchanged is imported from there as
usual, and any other from the pin. Processes of the node find MeshFlow in the same way, also on a Python that has none.

They run this file before they import anything, so its top level uses only the standard library.
"""

import json
import os
import sys
from importlib.machinery import ModuleSpec, PathFinder, SourceFileLoader
from typing import NoReturn

_PACKAGE = "meshflow"
_LEFT_OUT = ("__pycache__", "examples", "testing")

_Index = dict[str, tuple[str, int, int, int]]
"""For each module: its file, the size and time of this file, and the place of its text in the pin."""

_PRELUDE = """\
def _find_pinned(path):
    import json, os
    if os.access(path, os.R_OK):
        with open(path, "rb") as file:
            file.seek({start})
            source, index = json.load(file)
        exec(source, names := {{}})
        names["PinnedFinder"](path, index).install()
_find_pinned({path!r})
del _find_pinned
"""

prelude = ""
"""The lines with which a program for `python -c` must begin, if this process starts it; empty: nothing is pinned."""


def pin() -> None:
    """Pin the modules, unless this was done before. Without a descriptor for it, they are imported as they are."""
    global prelude
    from meshflow.system.linux import memfd_create

    if prelude:
        return
    try:
        fileno = memfd_create("meshflow-code")
        index = _copy(os.path.dirname(os.path.dirname(os.path.abspath(__file__))), _PACKAGE, fileno)
        start = os.lseek(fileno, 0, os.SEEK_CUR)
        _, own_size, _, own_start = index[__name__]
        os.write(fileno, json.dumps([os.pread(fileno, own_size, own_start).decode(), index]).encode())
    except (OSError, KeyError):
        return
    path = f"/proc/{os.getpid()}/fd/{fileno}"
    PinnedFinder(path, index).install()
    prelude = _PRELUDE.format(path=path, start=start)


def command(program: str, *arguments: str) -> list[str]:
    """Runs a program with the Python, the MeshFlow and the module path of this process. With `-P`, a `random.py` in the
    current folder cannot replace a module."""
    start = f"import sys; sys.path[:] = sys.argv[{len(arguments) + 1}:]; del sys.argv[{len(arguments) + 1}:]\n"
    return [sys.executable, "-P", "-c", prelude + start + program, *arguments, *map(os.path.abspath, sys.path)]


def _copy(folder: str, package: str, fileno: int) -> _Index:
    index: _Index = {}
    for entry in os.scandir(folder):
        stem, _, suffix = entry.name.partition(".")
        if suffix == "py":
            source = os.open(entry.path, os.O_RDONLY)
            try:
                stamp, start = _stamp(source), os.lseek(fileno, 0, os.SEEK_CUR)
                os.write(fileno, os.read(source, stamp[0]))
            finally:
                os.close(source)
            index[package if stem == "__init__" else f"{package}.{stem}"] = entry.path, *stamp, start
        elif not suffix and stem not in _LEFT_OUT and entry.is_dir():
            index |= _copy(entry.path, f"{package}.{stem}", fileno)
    return index


def _stamp(file: str | int) -> tuple[int, int]:
    state = os.stat(file)
    return state.st_size, state.st_mtime_ns


class PinnedFinder:
    """Finds the modules in the `index` of the `pin`."""

    def __init__(self, pin: str, index: _Index) -> None:
        self._pin, self._index = pin, index

    def install(self) -> None:
        """Let it precede the search in folders. The finder of `moved.py`, which comes first, asks it by its name."""
        sys.meta_path.insert(sys.meta_path.index(PathFinder), self)

    def find_spec(self, name: str, path: object = None, target: object = None) -> ModuleSpec | None:
        """Called by `importlib`."""
        if name not in self._index:
            return None
        file, size, changed_ns, start = self._index[name]
        try:
            is_unchanged = _stamp(file) == (size, changed_ns)
        except OSError:
            is_unchanged = False
        loader = SourceFileLoader(name, file) if is_unchanged else _Loader(name, file, self._read(start, size))
        spec = ModuleSpec(name, loader, origin=file)
        spec.has_location = True
        if os.path.basename(file) == "__init__.py":
            spec.submodule_search_locations = [os.path.dirname(file)]
        return spec

    def _read(self, start: int, size: int) -> bytes:
        with open(self._pin, "rb") as file:
            return os.pread(file.fileno(), size, start)


class _Loader(SourceFileLoader):
    """Loads a module from the text that its file had."""

    def __init__(self, name: str, file: str, source: bytes) -> None:
        super().__init__(name, file)
        self._source = source

    def get_data(self, path: str) -> bytes:
        return self._source

    def path_stats(self, path: str) -> NoReturn:
        raise FileNotFoundError(path)  # So no byte code is read or written.
