"""What is known of one file of the user: its digest, and the modules and libraries that it names."""

import os
import stat
import sys
from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from functools import lru_cache
from importlib.machinery import all_suffixes
from typing import NamedTuple

from meshflow.ids import short_digest
from meshflow.interpreter import outline
from meshflow.interpreter.outline import Outline
from meshflow.sources import shared_libraries
from meshflow.system import file_times

SUFFIXES = tuple(all_suffixes())
PACKAGE = "/__init__.py"
ALWAYS_INSTALLED = sys.stdlib_module_names | {"meshflow"}
PLUGINS = "importlib.metadata.entry_points"
"""Code that uses this function may import the entry points of any distribution."""
_FINDERS = ("import_module", "__import__", "run_module")


class FileEntry(NamedTuple):
    """An existing file."""

    path: str
    state: os.stat_result

    @property
    def size(self) -> int:
        """In bytes."""
        return self.state.st_size

    @property
    def is_module(self) -> bool:
        """Whether it can be imported."""
        return self.path.endswith(SUFFIXES)


class FileInfo(NamedTuple):
    """The state of a file when it was last read."""

    state: tuple[int, ...]
    """Its size, times and number; empty: the file may change again without a change of these."""
    digest: str
    source: Outline
    """Empty unless it is Python source."""
    libraries: Sequence[str] = ()
    """The paths of the shared libraries that a compiled file finds beside it."""


class PinnedFile(NamedTuple):
    """The former state of a file."""

    entry: FileEntry
    file: FileInfo | None
    content: tuple[bytes, bool]
    """Its content, and whether it was a program."""


_file_cache: dict[str, FileInfo] = {}
"""Information about files that were read before. With it, submitting a workflow again only requires a look at the state
of the files."""


def stat_file(path: str) -> Iterator[FileEntry]:
    """The file at a path, if there is one."""
    with suppress(OSError):  # It may be a link to nowhere.
        state = os.stat(path)
        if stat.S_ISREG(state.st_mode):
            yield FileEntry(path.replace("/", os.sep), state)


def file_info(found: FileEntry) -> FileInfo | None:
    """The information about a file; None if it cannot be read."""
    path, state = found.path, file_times.identity(found.path, found.state)
    known = _file_cache.get(path)
    if known is None or known.state != state:
        try:
            data, _ = read_file(path)
        except OSError:
            return None
        source = outline.of_text(data if path.endswith(".py") else "")
        libraries = shared_libraries.needed_libraries(path) if data.startswith(shared_libraries.MAGIC) else []
        known = _file_cache[path] = FileInfo(state, short_digest(data), source, libraries)
    return known


def pin_file(path: str, digest: str) -> "PinnedFile | None":
    """The current state of a module, for later snapshots; None: the file is not a module, or does not have this
    digest."""
    if path.endswith(SUFFIXES):
        for found in stat_file(path):
            with suppress(OSError):
                file, content = file_info(found), read_file(path)
                if file and file.digest == digest == short_digest(content[0]):
                    return PinnedFile(found, file, content)
    return None


def imports_of(script: str) -> Iterable[str]:
    """The names of the modules that a file imports, and the names that it imports from them."""
    return possible_imports(outline.of_file(script))


@lru_cache(maxsize=4096)
def possible_imports(source: Outline) -> Sequence[str]:
    """The names of the modules that this source may import, and of objects in them. Shared libraries that it names, as
    for `ctypes`, count as modules."""
    names = source.imported()
    if source.mentions(*_FINDERS):
        names += [top_of(text.partition(":")[0]) for text in source.texts]
    for line in map(str.strip, source.text.splitlines()):  # A text in it may be a script for another Python.
        if line.startswith(("import ", "from ")):
            names += Outline(line).imported()
    if any(end in source.text for end in ('.so"', ".so'", ".so.")):
        files = [os.path.basename(text).split(".") for text in source.texts]
        names += [parts[0] for parts in files if parts[1:2] == ["so"]]
    if source.mentions("entry_points"):
        names.append(PLUGINS)
    return [name for name in dict.fromkeys(names) if name.startswith(".") or top_of(name).isidentifier()]


def top_of(name: str) -> str:
    """The first part of a dotted name, which is a module or package; empty if the name is relative."""
    return name.partition(".")[0]


def absolute_name(name: str, path: str) -> str:
    """The full name of a module that a file at this path, relative to its root, imports."""
    above = len(name) - len(name.lstrip("."))
    return ".".join([*path.split("/")[:-above], name[above:]]).rstrip(".") if above else name


def read_file(path: str) -> tuple[bytes, bool]:
    """The content of a file, and whether it is a program."""
    with open(path, "rb") as file:
        return file.read(), bool(os.fstat(file.fileno()).st_mode & stat.S_IXUSR)
