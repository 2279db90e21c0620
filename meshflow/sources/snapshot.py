"""The files of a run: its script, and everything that can be imported from beside it and from `libraries`.

A snapshot is taken when a workflow is submitted, and its name is computed from its content. It contains the modules and
packages of some folders, the *roots*; the folder of the script comes first. Packages include their data files. Other
data files beside the script, installed packages, environments and caches are not included. `importer.py` imports from
the snapshot in task processes.

Small folders are included completely, because nobody can know what a script imports by a computed name. From larger
ones, such as a home folder, only the modules that the script imports are included, and those that these import. If a
program has no script, as the tests that pytest runs, and belongs to a large package, the same is done module by module.
A constant text that is used as a module name, as in `import_module`, counts as an import.

A package that is installed in editable mode is included under its name, wherever its folders are, and with its metadata
(`distributions.py`). A compiled module is included with the libraries that it finds beside it (`shared_libraries.py`).

Invariants:
1. Equal names mean equal files under equal paths, wherever the roots are.
2. The cost is limited, whatever the folders contain: in files scanned, files included, and bytes.
"""

import logging
import os
import re
import stat
import sys
import time
import zlib
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import cached_property
from hashlib import blake2b
from importlib.machinery import BuiltinImporter, FrozenImporter, ModuleSpec, all_suffixes
from importlib.util import find_spec
from itertools import accumulate, chain, islice
from operator import attrgetter
from pathlib import Path
from types import MappingProxyType, ModuleType
from typing import NamedTuple

from meshflow.errors import MeshflowError
from meshflow.interpreter.loaded_modules import INSTALLED, file_of, is_installed, spec_of, variable
from meshflow.moved import stored_as
from meshflow.protocol import wire
from meshflow.sources import distributions, shared_libraries

MAX_FILES = 4000
MAX_BYTES = 32 * 1024 * 1024
"""The maximum size of all files together, before they are compressed."""

_SMALL_FILES = 1000
_SMALL_BYTES = 8 * 1024 * 1024
"""Files that no code mentions are included if they do not exceed these limits."""
_FEW_FILES = 200
_FEW_BYTES = 2 * 1024 * 1024
"""For calls of a program without a script, a package is included as a whole if it does not exceed these limits."""
_MAX_ENTRIES = 2000
"""The maximum number of files and folders that are checked in the search for files that no code mentions."""
_LARGE_S = 60.0
"""After a folder has exceeded one of these limits, it counts as large for this time, without another check."""
_SAMPLED_ENTRIES = 200
"""The number of first entries that are checked. If a folder without `__init__.py` has no module among them, it is a
folder of data."""
_SAMPLED_FOLDERS = 20
_MAX_SCANNED = 20_000
"""The maximum number of entries of a package that are checked. Modules that code imports by name are found in any
case."""
_MAX_REPORTED = 20
"""The maximum number of data files of a package that are listed as left out."""
_SETTLED_NS = 100_000_000
"""A file that has just changed may change again within one tick of the clock that sets its times."""

_DIGEST_BYTES = 16
_NAME_BYTES = 12
"""The name is the id of a record in the store."""

_EXCLUDED = ("__pycache__", "node_modules", *INSTALLED)
_ENVIRONMENT = ("pyvenv.cfg", "conda-meta")
"""A folder with one of these entries is an environment of Python."""

MOVED = "//="
"""Separates a file or folder from its path in the snapshot, if these do not follow from a root. Such an entry stands
among the roots and contains no files, so that nodes of version 0.1.0 can import the module too."""

_PLUGINS = "importlib.metadata.entry_points"
"""Code that uses this function may import the entry points of any distribution."""

_ALWAYS_INSTALLED = sys.stdlib_module_names | {"meshflow"}

_SUFFIXES = tuple(all_suffixes())
_PACKAGE = "/__init__.py"
_IMPORT = re.compile(
    rb"^[ \t]*(?:from[ \t]+(\.*[A-Za-z_][\w.]*|\.+)(?:[ \t]+import[ \t]+(\([^)]*|[^\n#;]*))?|import[ \t]+([\w., \t]+))",
    re.MULTILINE,
)
_WORD = re.compile(rb"\w+")
_FINDERS = (b"import_module", b"__import__", b"run_module")
_TEXT = re.compile(rb"""["']([A-Za-z_]\w*)""")
"""The beginning of a text that may be the name of a module."""
_LIBRARY = re.compile(rb"""["'/](\w+)\.so\b""")
"""The name of a shared library in a text, as for `ctypes`."""
_CHECKOUT = os.path.join(os.path.realpath(Path(__file__).parents[2]), "")


class _FileInfo(NamedTuple):
    """The state of a file when it was last read."""

    state: tuple[int, ...]
    """Its size, times and number; empty: the file may change again without a change of these."""
    digest: str
    imports: dict[str, None]
    """Names in lines of a Python file that look like imports: names of modules, and of objects in them."""
    libraries: Sequence[str] = ()
    """The paths of the shared libraries that a compiled file finds beside it."""


@stored_as("meshflow.models.snapshot")
@dataclass(frozen=True, slots=True)
class Snapshot:
    """The files, with their digests. Their content is read when it is stored."""

    name: str
    roots: tuple[str, ...]
    """The folders in which the files were found. Modules are imported from these folders."""
    digests: Mapping[str, str]
    """`{path: digest}`; paths begin with the number of the root."""
    packages: tuple[str, ...]
    """The top packages that have data files in them."""
    left_out: tuple[str, ...]
    """The paths of files that the script needs, or may need, but that were too large. A path with a slash at its end is
    a folder from which only imported modules were included."""
    paths: Mapping[str, str]
    """The original path of each file."""
    installed: tuple[tuple[str, str], ...] = ()
    """Other packages that the code imports, with the versions that they report, if they have been imported."""
    pinned: "Mapping[str, PinnedFile] | None" = None
    """Files that may have changed on disk, by their original paths."""
    imported: tuple[str, ...] = ()
    """The paths of the script, and of the modules that it needs and that were imported when the snapshot was taken."""

    def relative_path(self, path: Path) -> str:
        """The path of a file in the snapshot; empty: it is not there."""
        return next((inside for inside, place in self.paths.items() if place == str(path)), "")

    def pack(self) -> tuple[bytes, bytes]:
        """All files, and their digests, as bytes for the store.

        Raises:
            SnapshotOutdated: a module has changed since the snapshot was taken.
        """
        content: dict[str, object] = {}
        pinned = self.pinned or {}
        for inside, path in self.paths.items():
            data, is_executable = b"", False
            with suppress(OSError):  # It is gone.
                data, is_executable = pinned[path].content if path in pinned else _read(path)
            if path.endswith(_SUFFIXES) and _digest(data) != self.digests[inside]:
                raise SnapshotOutdated(path)
            content[inside] = [is_executable, data]  # If data is written all the time, any state is sufficient.
        return zlib.compress(wire.encode_value(content), 1), wire.encode_value(dict(self.digests))


class SnapshotOutdated(MeshflowError):
    """A file has changed while the run was submitted."""

    def __init__(self, path: str) -> None:
        super().__init__(f"{path} changes while the run is submitted; try again")


def unpack_files(files: bytes) -> Mapping[str, tuple[bool, bytes]]:
    """The files in the form of `Snapshot.pack`: whether each is a program, and its content."""
    found = wire.decode_value(zlib.decompress(files))
    assert isinstance(found, dict), type(found)
    return {path: (is_executable, data) for path, (is_executable, data) in found.items()}


def imported_at_start(files: Mapping[str, bytes], script: str) -> list[str]:
    """The path of the script among these files, and those of the modules that it imports in any case."""
    places = {_module_at(place): place for place in reversed([*files]) if place.endswith(".py")}
    found = [script]
    for place in found:
        for name in _parse_imports(re.sub(rb"(?m)^[ \t]+(?:from|import)\b.*", b"", files[place])):
            for module in accumulate(_absolute(name, place.partition("/")[2]).split("."), "{}.{}".format):
                found += [places.pop(module)] if places.get(module, script) != script else []
    return found


def _module_at(place: str) -> str:
    return place.partition("/")[2].partition(".")[0].removesuffix("/__init__").replace("/", ".")


def unpack_digests(data: bytes) -> dict[str, str]:
    """The digest of each file of a snapshot, by its path. `data` is the second result of `Snapshot.pack`."""
    found = wire.decode_value(data)
    assert isinstance(found, dict), type(found)
    return found


def take_snapshot(
    script: Path | None,
    folders: Sequence[str],
    loaded: Iterable[ModuleType] = (),
    *,
    include_all: bool = True,
    only_imported: bool = False,
    pinned: "Mapping[str, PinnedFile]" = MappingProxyType({}),
) -> Snapshot:
    """The snapshot of the modules that can be imported from the folders. The first folder has priority. `script` is in
    one of them. `loaded` are modules that are needed in any case. `is_complete`: include files that no code mentions,
    if they are small. `only_imported`: of a large package, include only the imported modules. The files in `pinned` are
    included in their former state."""
    return _SnapshotBuilder(folders, _FEW_FILES if only_imported else MAX_FILES, pinned).build(
        script, loaded, include_all
    )


def pin_file(path: str, digest: str) -> "PinnedFile | None":
    """The current state of a module, for later snapshots; None: the file is not a module, or does not have this
    digest."""
    if path.endswith(_SUFFIXES):
        for found in _stat_file(path):
            with suppress(OSError):
                pinned = PinnedFile(found, _file_info(found), _read(path))
                return pinned if pinned.file and pinned.file.digest == digest == _digest(pinned.content[0]) else None
    return None


def shadowing_warning(name: str, path: str) -> str:
    """A warning about the module at this path, which is not imported because Python has another module with this name.
    Empty if a plain script would not find it either, or if it is a workflow that is only there to be submitted."""
    is_module = os.path.isfile(path) or os.path.isfile(path + _PACKAGE)
    is_first = BuiltinImporter.find_spec(name) or FrozenImporter.find_spec(name)
    if not is_module or is_first or {"meshflow", "lightflow"} & {*map(_top_of, imports_of(path))}:
        return ""
    return f"{path} is not imported, because Python has another module {name!r}; rename it"


def pop_shadowed_modules(
    script: str, folders: Iterable[str], others: Collection[str] = (), names: Iterable[str] = ()
) -> dict[str, ModuleType]:
    """Remove installed modules from `sys.modules` if the script imports other modules with their names, which are in
    the folders. For example, the command line has loaded `click`. `data_files` are names of the standard library that
    are treated in the same way. `names` are all modules in the folders, if the caller knows them."""
    found: dict[str, ModuleType] = {}
    for name in dict.fromkeys(map(_top_of, names or imports_of(script))):
        file = file_of(sys.modules.get(name))
        exists = name in _ALWAYS_INSTALLED and name not in others
        if exists or not file or not is_installed(file):
            continue
        places = [f"{folder}/{name}{end}" for folder in folders for end in (".py", _PACKAGE)]
        if any(os.path.isfile(place) and place != script for place in places):
            found |= {each: sys.modules.pop(each) for each in [*sys.modules] if _top_of(each) == name}
    return found


def imports_of(script: str) -> Iterable[str]:
    """The names of the modules that a file imports, and the names that it imports from them."""
    return next((file.imports for found in _stat_file(script) if (file := _file_info(found))), {})


_log = logging.getLogger(__name__)

_logged_warnings: dict[str, None] = {}
"""Warnings that were already logged."""

_file_cache: dict[str, _FileInfo] = {}
"""Information about files that were read before. With it, submitting a workflow again only requires a look at the state
of the files."""


_large_until: dict[tuple[str, ...], float] = {}
"""The time until which folders count as large, by these folders."""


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
        return self.path.endswith(_SUFFIXES)


class PinnedFile(NamedTuple):
    """The former state of a file."""

    entry: FileEntry
    file: _FileInfo | None
    content: tuple[bytes, bool]
    """Its content, and whether it was a program."""


class _TopLevel(NamedTuple):
    """The place of a module or package."""

    root: str
    entry: str
    """The path of its file or folder in the root, as it follows from its name."""
    is_folder: bool
    mapped_path: str = ""
    """The real path of that file or folder, if an editable install has given it another name."""

    @property
    def path(self) -> str:
        """The path of that file or folder."""
        return self.mapped_path or f"{self.root}/{self.entry}"


class _Package(NamedTuple):
    """A module or package that can be imported from a folder."""

    top: _TopLevel
    modules: list[FileEntry]
    data_files: list[FileEntry]
    """Data files."""
    is_complete: bool = True
    """Whether all of its folders were searched."""

    @property
    def size(self) -> int:
        """The total number of bytes."""
        return sum(file.size for file in (*self.modules, *self.data_files))


class _SnapshotBuilder:
    """Collects the files of one snapshot."""

    def __init__(
        self,
        folders: Sequence[str],
        max_files: int = MAX_FILES,
        pinned: Mapping[str, PinnedFile] = MappingProxyType({}),
    ) -> None:
        """A package with more than `max_files` files is not included as a whole."""
        self._pinned = pinned
        self._roots = list(dict.fromkeys(folders))
        self._max_files = max_files
        self._tops: dict[str, list[_TopLevel]] = {}
        """The modules and packages that can be imported, by name."""
        self._files: dict[str, tuple[str, str, str]] = {}
        """The path in the snapshot, the digest and the original path of each file. A file is included once, and once
        more for each other name that an editable install gives it."""
        self._moved: list[str] = []
        """The entries with `MOVED`."""
        self._outside: dict[str, None] = {}
        """The names of the packages that are in none of the first roots, and the names that were looked up in them."""
        self._added: list[_Package] = []
        """The packages and modules whose data files are added after all modules."""
        self._packages: list[str] = []
        self._left_out: list[str] = []
        self._size = 0
        self._seen_count = 0
        self._has_skipped = False
        """Whether `walk` has skipped folders."""

    def build(self, script: Path | None, loaded: Iterable[ModuleType], include_all: bool) -> Snapshot:
        """Find all files, and return the snapshot."""
        for root in self._roots:
            for name, top in _tops(root):
                self._tops.setdefault(name, []).append(top)
            for archive in _stat_file(root):
                self._add_file(root, archive)
        wanted = dict.fromkeys(module.__name__ for module in loaded)
        if script is not None:
            root = next(root for root in self._roots if script.is_relative_to(root))
            for found in _stat_file(str(script)):
                wanted |= self._add_file(root, found)
        done: dict[str, list[_Package]] = {}
        """For each package, the parts from which modules are also added by name."""
        while wanted:
            name = next(iter(wanted))
            del wanted[name]
            package, parts = _top_of(name), []
            if package not in done:
                done[package] = []
                self._warn_if_shadowed(package)
                parts = self._find_packages(package)
            for part in (*parts, *self._mapped_packages(name)):
                if not self._is_large(part):
                    wanted |= self._add(part)
                if part not in self._added or not part.is_complete:
                    done[package].append(part)
            for part in done[package]:
                wanted |= self._add_module(part.top, name)
            if name == _PLUGINS:
                plugins = [module for each in self._editable() for module in each.plugins()]
                wanted |= dict.fromkeys(module for module in plugins if _top_of(module) not in done)
        if tops := [top for name in done for top in self._tops.get(name, ())]:
            self._add_metadata(tops)
        for path, pinned in self._pinned.items():  # They may be gone.
            for root in [root for root in self._roots if path.startswith(f"{root}/")][:1]:
                self._add_file(root, pinned.entry)
        places = [place for place, _, path in self._files.values() if path == str(script)]
        places += sorted(
            place for place, _, _ in self._files.values() if place.endswith(".py") and _module_at(place) in sys.modules
        )
        others = [name for name in self._tops if name not in done] if include_all else []
        small = self._small_packages(others)
        for part in small or []:
            self._add(part)
        for part in self._added:
            self._add_data(part)
        if small is None:
            self._left_out += [f"{root}/" for root in self._roots if not root.endswith(INSTALLED)]
        names = [name for name in sorted(done) if not self._tops.get(name) and name not in _ALWAYS_INSTALLED]
        versions = [(name, variable(sys.modules.get(name), "__version__")) for name in names]
        # As plain texts: that of torch is of a subclass.
        installed = tuple((name, "".join(text)) for name, text in versions if isinstance(text, str))
        return self._snapshot(installed, tuple(dict.fromkeys(places)))

    def _snapshot(self, installed: tuple[tuple[str, str], ...], imported: tuple[str, ...]) -> Snapshot:
        ordered = sorted(self._files.values())
        name = blake2b(digest_size=_NAME_BYTES)
        for inside, digest, _ in ordered:
            name.update(f"{inside}\0{digest}\n".encode())
        return Snapshot(
            name.hexdigest(),
            (*self._roots, *self._moved),
            {inside: digest for inside, digest, _ in ordered},
            tuple(sorted({*self._packages})),
            tuple(self._left_out),
            {inside: path for inside, _, path in ordered},
            installed,
            self._pinned,
            imported,
        )

    def _warn_if_shadowed(self, name: str) -> None:
        for top in self._tops.get(name, ()) if name in sys.stdlib_module_names and not _is_own(name) else ():
            if (warning := shadowing_warning(name, top.path)) and warning not in _logged_warnings:
                _logged_warnings[warning] = None
                _log.warning("%s", warning)

    def _is_large(self, part: _Package) -> bool:
        count = len(part.modules) + len(part.data_files)
        return self._max_files < MAX_FILES and (count > self._max_files or part.size > _FEW_BYTES)

    def _add_module(self, top: _TopLevel, name: str) -> dict[str, None]:
        """Add a module, if one with this name exists, and the packages that contain it. Returns the names that they
        import."""
        wanted: dict[str, None] = {}
        entry = ""
        for each in name.split("."):
            entry = f"{entry}/{each}".lstrip("/")
            for inside in (entry + suffix for suffix in (_PACKAGE, *_SUFFIXES)):
                for found in _stat_file(top.path + inside[len(top.entry) :]) if _is_within(inside, top.entry) else ():
                    if self._has_room([found]):
                        wanted |= self._add_file(top, found)
        return wanted

    @cached_property
    def _distributions(self) -> list[distributions.Distribution]:
        return list(distributions.installed())

    def _editable(self) -> list[distributions.Distribution]:
        """The distributions that are installed in editable mode, except MeshFlow, which every node has."""
        return [each for each in self._distributions if each.project and each.project != _CHECKOUT]

    def _add_metadata(self, tops: Sequence[_TopLevel]) -> None:
        """Add the metadata of the distributions to which these modules and packages belong."""
        names = {_top_of(top.entry).lower() for top in tops}
        owners = [each for each in self._editable() if any(each.contains(top.path) for top in tops)]
        for each in dict.fromkeys([*owners, *(each for each in self._distributions if each.name in names)]):
            root = os.path.dirname(each.folder)
            self._roots += [root] if root not in self._roots else []
            for found in chain.from_iterable(map(_stat_file, each.files())):
                self._add_file(root, found)

    def _small_packages(self, names: Sequence[str]) -> list[_Package] | None:
        """The modules and packages with these names; None: there are so many files that they may be anything."""
        found: list[_Package] = []
        key, now = tuple(self._roots), time.monotonic()
        if now < _large_until.get(key, 0.0):
            return None
        self._seen_count = file_count = size = 0
        for name in names:
            if all(_is_package(top.path) for top in self._tops[name] if top.is_folder):
                found += (parts := self._find_packages(name))
                file_count += sum(len(part.modules) + len(part.data_files) for part in parts)
                size += sum(part.size for part in parts)
            self._seen_count += 1
            if self._seen_count > _MAX_ENTRIES or file_count > _SMALL_FILES or size > _SMALL_BYTES:
                _large_until[key] = now + _LARGE_S
                return None
        return found

    def _find_packages(self, name: str) -> list[_Package]:
        """The modules and packages of that name."""
        if name in _ALWAYS_INSTALLED and not _is_own(name):
            return []
        if name not in self._tops:
            self._tops[name] = self._tops_outside(name)
        return [self._scan_package(top) for top in self._tops[name]]

    def _tops_outside(self, name: str) -> list[_TopLevel]:
        """The places of a module that is in none of the folders, for example of an editable install. Empty if it is
        installed, or does not exist."""
        try:
            spec = spec_of(sys.modules.get(name)) or find_spec(name)
        except (ImportError, ValueError):
            return []
        tops = self._locate(name, spec)
        if tops or (spec is not None and spec.origin is None):  # Editable installs may add to any namespace.
            self._outside[name] = None
        return tops

    def _mapped_packages(self, name: str) -> list[_Package]:
        """The modules and packages that lead to this name, and are not in the folder of the package around them."""
        package, *inner = name.split(".")
        found: list[_Package] = []
        for each in accumulate(inner, "{}.{}".format, initial=package) if package in self._outside else ():
            if each not in self._outside:
                self._outside[each] = None
                spec = spec_of(sys.modules.get(each)) or distributions.find_editable(each)
                tops = self._locate(each, spec) if spec is not None and spec.name == each else []
                self._tops[package] += tops
                found += map(self._scan_package, tops)
        return found

    def _locate(self, name: str, spec: ModuleSpec | None) -> list[_TopLevel]:
        """The places of the user's own module, unless they are known already. Their roots are added."""
        if spec is None:
            return []
        folders = [each for each in spec.submodule_search_locations or () if os.path.isdir(each)]
        file = spec.origin if spec.has_location and spec.origin else ""
        is_folder = spec.submodule_search_locations is not None
        known = self._tops.get(_top_of(name), [])
        tops = []
        for place in folders or ([os.path.dirname(file) if is_folder else file] if file else []):
            if is_installed(place) and not (os.path.islink(place) and any(e.contains(place) for e in self._editable())):
                continue
            entry = name.replace(".", "/") + ("" if is_folder else _suffix_of(place))
            if any(_is_within(entry, top.entry) and place == top.path + entry[len(top.entry) :] for top in known):
                continue
            root = known[0].root if known else os.path.dirname(place)
            self._roots += [root] if root not in self._roots else []
            tops.append(_TopLevel(root, entry, is_folder, "" if place == f"{root}/{entry}" else place))
            if tops[-1].mapped_path:
                self._moved.append(f"{place}{MOVED}{self._roots.index(root)}/{entry}")
        return tops

    def _scan_package(self, top: _TopLevel) -> _Package:
        modules, others = list[FileEntry](), list[FileEntry]()
        self._has_skipped = False
        files = self.walk(top.path) if top.is_folder else _stat_file(top.path)
        for file in islice(files, self._max_files + 1):
            (modules if file.is_module else others).append(file)
        return _Package(top, modules, others, not self._has_skipped and len(modules) + len(others) <= self._max_files)

    def _add(self, part: _Package) -> dict[str, None]:
        """Add its modules, all or none. Returns the names that they import."""
        wanted: dict[str, None] = {}
        if not self._has_room(part.modules):
            self._left_out.append(part.top.path)
            return wanted
        for file in part.modules:
            wanted |= self._add_file(part.top, file)
        self._added.append(part)
        return wanted

    def _add_data(self, part: _Package) -> None:
        """Add data files as long as there is room, the small ones first."""
        others = sorted(part.data_files, key=attrgetter("size"))
        left_out = []
        for file in others:
            if self._has_room([file]):
                self._add_file(part.top, file)
            else:
                left_out.append(file.path)
        self._left_out += left_out[:_MAX_REPORTED]
        if others and not left_out and part.is_complete:
            self._packages.append(part.top.entry.partition("/")[0])

    def _has_room(self, files: Sequence[FileEntry]) -> bool:
        return self._size + sum(file.size for file in files) <= MAX_BYTES and len(self._files) + len(files) <= MAX_FILES

    def _add_file(self, within: _TopLevel | str, found: FileEntry) -> dict[str, None]:
        """Add a file of a package or of a root, if it can be read. Returns the names that it imports."""
        top = _TopLevel(within, "", is_folder=True) if isinstance(within, str) else within
        inside = (top.entry + found.path[len(top.path.rstrip("/")) :]).lstrip("/")
        place = f"{self._roots.index(top.root)}/{inside}"
        key = place if top.mapped_path else found.path
        pinned = self._pinned.get(found.path)
        file = None if key in self._files else pinned.file if pinned else _file_info(found)
        if file is None or not inside.isprintable():  # This also excludes names that are not texts.
            return {}
        self._files[key] = place, file.digest, found.path
        self._size += found.size
        for library in chain.from_iterable(map(_stat_file, file.libraries)):
            self._add_library(library, os.path.join(place, os.path.relpath(library.path, found.path)))
        return dict.fromkeys(_absolute(name, inside) for name in file.imports)

    def _add_library(self, found: FileEntry, place: str) -> None:
        """Add a shared library where a compiled module will look for it, which may be beside the roots."""
        place = os.path.normpath(place)
        if any(place == each for each, _, _ in self._files.values()):
            return
        if not place.startswith("../") and self._has_room([found]) and (file := _file_info(found)):
            self._files[place if found.path in self._files else found.path] = place, file.digest, found.path
            self._size += found.size
        else:
            self._left_out.append(found.path)

    def walk(self, package: str) -> Iterator[FileEntry]:
        """The files of a package, modules first. Without `__init__.py`, only the modules."""
        others: list[str] = []
        seen_count = 0
        worklist = [(package, False)]
        for folder, has_data in worklist:
            try:
                entries = sorted(os.scandir(folder), key=attrgetter("name"))
            except OSError:
                continue
            names = {entry.name for entry in entries}
            if not names.isdisjoint(_ENVIRONMENT):
                continue
            has_data = has_data or "__init__.py" in names
            self._seen_count += len(entries)
            seen_count += len(entries)
            data: list[str] = []
            for entry in entries:
                if entry.name.endswith(_SUFFIXES):
                    yield from _stat_file(entry.path)
                elif not entry.is_dir():
                    data += [entry.path] if has_data else []
                elif _is_visible(entry.name) and not _is_loop(entry):
                    if seen_count <= _MAX_SCANNED and (has_data or not _is_data(entry.path)):
                        worklist.append((entry.path, has_data))
                    else:
                        self._has_skipped = True
            if len(data) <= MAX_FILES:
                others += data
            else:  # For example, they may be the frames of a film.
                self._has_skipped = True
                self._left_out.append(folder)
        yield from chain.from_iterable(map(_stat_file, others))


def _is_own(name: str) -> bool:
    """Whether this program has loaded its own module under a name of the standard library. This happens if the program
    was started in the folder of the module."""
    file = file_of(sys.modules.get(name))
    return bool(file) and not is_installed(file)


def _stat_file(path: str) -> Iterator[FileEntry]:
    """The file at a path, if there is one."""
    with suppress(OSError):  # It may be a link to nowhere.
        state = os.stat(path)
        if stat.S_ISREG(state.st_mode):
            yield FileEntry(path, state)


def _is_loop(entry: os.DirEntry[str]) -> bool:
    """Whether this is a link to a folder that contains the link."""
    return entry.is_symlink() and f"{entry.path}/".startswith(f"{os.path.realpath(entry.path)}/")


def _tops(root: str) -> Iterator[tuple[str, _TopLevel]]:
    """The modules and packages that can be imported from a folder, by name. For a folder with installed packages, there
    are none."""
    try:
        entries = sorted(os.scandir(root), key=attrgetter("name"))
    except OSError:
        return
    if os.path.basename(root) in INSTALLED or any(entry.name.endswith(".dist-info") for entry in entries):
        return
    for entry in entries:
        name = entry.name
        if name.endswith(_SUFFIXES) or shared_libraries.is_library_name(name):
            yield name.partition(".")[0], _TopLevel(root, name, is_folder=False)
        elif name.isidentifier() and name not in _EXCLUDED and entry.is_dir():
            yield name, _TopLevel(root, name, is_folder=True)


def _sample_entries(folder: str) -> list[os.DirEntry[str]]:
    try:
        with os.scandir(folder) as found:
            return list(islice(found, _SAMPLED_ENTRIES))
    except OSError:
        return []


def _is_data(folder: str) -> bool:
    """Whether a folder contains neither modules nor folders, judging by its first entries."""
    return not any(entry.name.endswith(_SUFFIXES) or entry.is_dir() for entry in _sample_entries(folder))


def _is_package(folder: str, depth: int = 1) -> bool:
    """Whether a folder, or one of its folders, contains modules, judging by the first entries."""
    entries = _sample_entries(folder)
    if any(entry.name.endswith(_SUFFIXES) for entry in entries):
        return True
    return depth > 0 and any(
        _is_package(entry.path, depth - 1) for entry in entries[:_SAMPLED_FOLDERS] if entry.name.isidentifier()
    )


def _is_visible(folder: str) -> bool:
    """Whether a folder with this name belongs to the package around it."""
    return folder == ".libs" or not (folder.startswith(".") or folder in _EXCLUDED)


def _is_within(path: str, entry: str) -> bool:
    return path == entry or path.startswith(f"{entry}/")


def _suffix_of(path: str) -> str:
    """The end of a module's file name: `.py`, or `.abi3.so`."""
    return "".join(os.path.basename(path).partition(".")[1:])


def _file_info(found: FileEntry) -> _FileInfo | None:
    """The information about a file; None if it cannot be read."""
    path, at = found.path, found.state.st_ctime_ns
    state = found.size, found.state.st_mtime_ns, at, found.state.st_ino
    known = _file_cache.get(path)
    if known is None or known.state != state:
        is_settled = abs(time.time_ns() - at) > _SETTLED_NS
        try:
            data, _ = _read(path)
        except OSError:
            return None
        imports = _parse_imports(data) if path.endswith(".py") else {}
        libraries = shared_libraries.needed_libraries(path) if data.startswith(shared_libraries.MAGIC) else []
        known = _file_cache[path] = _FileInfo(state if is_settled else (), _digest(data), imports, libraries)
    return known


def _parse_imports(data: bytes) -> dict[str, None]:
    names: dict[str, None] = {}
    for source, members, modules in _IMPORT.findall(data):
        for each in modules.split(b","):
            names[each.strip().partition(b" ")[0].decode()] = None
        if source:
            names[source.decode()] = None
            inside = source if source.endswith(b".") else source + b"."
            names |= dict.fromkeys((inside + each).decode() for each in _WORD.findall(members))
    if any(finder in data for finder in _FINDERS):
        names |= dict.fromkeys(map(bytes.decode, _TEXT.findall(data)))
    if b".so" in data:
        names |= dict.fromkeys(map(bytes.decode, _LIBRARY.findall(data)))
    if b"entry_points" in data:
        names[_PLUGINS] = None
    names.pop("", None)
    return names


def _top_of(name: str) -> str:
    """The first part of a dotted name, which is a module or package; empty if the name is relative."""
    return name.partition(".")[0]


def _absolute(name: str, path: str) -> str:
    """The full name of a module that a file at this path, relative to its root, imports."""
    above = len(name) - len(name.lstrip("."))
    return ".".join([*path.split("/")[:-above], name[above:]]).rstrip(".") if above else name


def _read(path: str) -> tuple[bytes, bool]:
    """The content of a file, and whether it is a program."""
    with open(path, "rb") as file:
        return file.read(), bool(os.fstat(file.fileno()).st_mode & stat.S_IXUSR)


def _digest(data: bytes) -> str:
    return blake2b(data, digest_size=_DIGEST_BYTES).hexdigest()
