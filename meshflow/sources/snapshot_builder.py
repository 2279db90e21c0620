"""Selects the files of a snapshot (`snapshot.py`).

Small folders are included completely, because nobody can know what a script imports by a computed name. From larger
ones, such as a home folder, only the modules that the script imports are included, and those that these import. If a
program has no script, as the tests that pytest runs, and belongs to a large package, the same is done module by module.
A constant text that is used as a module name, as in `import_module`, counts as an import.

A package that is installed in editable mode is included under its name, wherever its folders are, and with its metadata
(`distributions.py`). A compiled module is included with the libraries that it finds beside it (`shared_libraries.py`).

Invariant: the cost is limited, whatever the folders contain: in files scanned, files included, and bytes.
"""

import logging
import os
import sys
import time
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import cached_property
from hashlib import blake2b
from importlib.machinery import ModuleSpec
from importlib.util import find_spec
from itertools import accumulate, chain, islice
from operator import attrgetter
from pathlib import Path
from types import MappingProxyType, ModuleType
from typing import NamedTuple

from meshflow.ids import short_digest
from meshflow.interpreter import user_code
from meshflow.interpreter.loaded_modules import INSTALLED, is_installed, spec_of, variable
from meshflow.interpreter.outline import Outline
from meshflow.sources import distributions, shared_libraries
from meshflow.sources.shadowing import shadowing_warning
from meshflow.sources.snapshot import MOVED, NAME_BYTES, Snapshot, module_at
from meshflow.sources.source_files import (
    ALWAYS_INSTALLED,
    PACKAGE,
    PLUGINS,
    SUFFIXES,
    FileEntry,
    PinnedFile,
    absolute_name,
    file_info,
    possible_imports,
    read_file,
    stat_file,
    top_of,
)
from meshflow.system.node_paths import with_slashes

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

_EXCLUDED = ("__pycache__", "node_modules", *INSTALLED)
_ENVIRONMENT = ("pyvenv.cfg", "conda-meta")
"""A folder with one of these entries is an environment of Python."""


_CHECKOUT = os.path.join(os.path.realpath(Path(__file__).parents[2]), "")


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
    one of them. `loaded` are modules that are needed in any case. `include_all`: include files that no code mentions,
    if they are small. `only_imported`: of a large package, include only the imported modules. The files in `pinned` are
    included in their former state."""
    builder = _SnapshotBuilder(folders, _FEW_FILES if only_imported else MAX_FILES, pinned)
    return builder.build(script, loaded, include_all)


def with_files(snapshot: Snapshot, files: Iterable[tuple[str, str]]) -> Snapshot:
    """The snapshot with further files in their present state, each given by a root and a relative path."""
    roots, digests, paths = [*snapshot.roots], {**snapshot.digests}, {**snapshot.paths}
    pinned, name = dict(snapshot.pinned or {}), blake2b(snapshot.name.encode(), digest_size=NAME_BYTES)
    for root, key in files:
        if root not in roots:
            roots.append(root)
        place = f"{roots.index(root)}/{key}"
        for found in stat_file(os.path.join(root, key)):
            with suppress(OSError):
                if found.path not in pinned:
                    pinned[found.path] = PinnedFile(found, None, read_file(found.path))
                data, is_executable = pinned[found.path].content
                digests[place], paths[place] = short_digest(data), found.path
                name.update(f"{place}\0{digests[place]}\0{is_executable}\n".encode())
    return replace(snapshot, name=name.hexdigest(), roots=tuple(roots), digests=digests, paths=paths, pinned=pinned)


def is_environment(folder: str) -> bool:
    """Whether the folder is a virtual environment or a conda environment."""
    return any(os.path.exists(f"{folder}/{name}") for name in _ENVIRONMENT)


_log = logging.getLogger(__name__)

_logged_warnings: dict[str, None] = {}
"""Warnings that were already logged."""


_large_until: dict[tuple[str, ...], float] = {}
"""The time until which folders count as large, by these folders."""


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
        return self.mapped_path or f"{self.root}/{self.entry}".replace("/", os.sep)


class _Package(NamedTuple):
    """A module or package that can be imported from a folder."""

    top: _TopLevel
    modules: list[FileEntry]
    data_files: list[FileEntry]
    is_complete: bool = True
    """Whether all of its folders were searched."""

    @property
    def size(self) -> int:
        """The total number of bytes."""
        return sum(file.size for file in (*self.modules, *self.data_files))


class _SnapshotBuilder:
    """Collects the files of one snapshot."""

    def __init__(self, folders: Sequence[str], max_files: int, pinned: Mapping[str, PinnedFile]) -> None:
        """A package with more than `max_files` files is not included as a whole."""
        self._pinned = pinned
        self._roots = list(dict.fromkeys(folders))
        self._max_files = max_files
        self._tops: dict[str, list[_TopLevel]] = {}
        """The modules and packages that can be imported, by name."""
        self._files: dict[str, tuple[str, str, str]] = {}
        """The path in the snapshot, the digest and the original path of each file. A file is included once, and once
        more for each other name that an editable install gives it."""
        self._unread: list[tuple[str, Outline]] = []
        """The added files whose imports were not followed, with their paths in their roots."""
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
            for archive in stat_file(root):
                self._add_file(root, archive)
        if script is not None:
            root = next(root for root in self._roots if script.is_relative_to(root))
            for found in stat_file(str(script)):
                self._add_file(root, found)
        done = self._follow_imports([module.__name__ for module in loaded])
        if tops := [top for name in done for top in self._tops.get(name, ())]:
            self._add_metadata(tops)
        for path, pinned in self._pinned.items():  # They may be gone.
            for root in [root for root in self._roots if path.startswith(root + os.sep)][:1]:
                self._add_file(root, pinned.entry)
        places = [place for place, _, path in self._files.values() if path == str(script)]
        places += sorted(
            place for place, _, _ in self._files.values() if place.endswith(".py") and module_at(place) in sys.modules
        )
        others = [name for name in self._tops if name not in done] if include_all else []
        small = self._small_packages(others)
        for part in small or []:
            self._add(part)
        for part in self._added:
            self._add_data(part)
        if small is None:
            self._left_out += [f"{root}/" for root in self._roots if not root.endswith(INSTALLED)]
        names = [name for name in sorted(done) if not self._tops.get(name) and name not in ALWAYS_INSTALLED]
        versions = [(name, variable(sys.modules.get(name), "__version__")) for name in names]
        # As plain texts: that of torch is of a subclass.
        installed = tuple((name, "".join(text)) for name, text in versions if isinstance(text, str))
        return self._snapshot(installed, tuple(dict.fromkeys(places)), tuple(names))

    def _follow_imports(self, names: list[str]) -> dict[str, list[_Package]]:
        """Add these modules, and all that the added files import. Returns, for each package, the parts from which
        modules are also added by name."""
        done: dict[str, list[_Package]] = {}
        wanted = dict.fromkeys(names)
        while True:
            for inside, source in self._unread:
                wanted |= dict.fromkeys(absolute_name(name, inside) for name in possible_imports(source))
            self._unread.clear()
            if not wanted:
                return done
            name = next(iter(wanted))
            del wanted[name]
            package, parts = top_of(name), []
            if package not in done:
                done[package] = []
                self._warn_if_shadowed(package)
                parts = self._find_packages(package)
            for part in (*parts, *self._mapped_packages(name)):
                if not self._is_large(part):
                    self._add(part)
                if part not in self._added or not part.is_complete:
                    done[package].append(part)
            for part in done[package]:
                self._add_module(part.top, name)
            if name == PLUGINS:
                plugins = [module for each in self._editable() for module in each.plugins()]
                wanted |= dict.fromkeys(module for module in plugins if top_of(module) not in done)

    def _snapshot(
        self, installed: tuple[tuple[str, str], ...], imported: tuple[str, ...], foreign: tuple[str, ...]
    ) -> Snapshot:
        ordered = sorted(self._files.values())
        name = blake2b(digest_size=NAME_BYTES)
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
            foreign,
        )

    def _warn_if_shadowed(self, name: str) -> None:
        if name not in sys.stdlib_module_names or _is_own(name):
            return
        for top in self._tops.get(name, ()):
            warning = shadowing_warning(name, top.path)
            if warning and warning not in _logged_warnings:
                _logged_warnings[warning] = None
                _log.warning("%s", warning)

    def _is_large(self, part: _Package) -> bool:
        count = len(part.modules) + len(part.data_files)
        return self._max_files < MAX_FILES and (count > self._max_files or part.size > _FEW_BYTES)

    def _add_module(self, top: _TopLevel, name: str) -> None:
        """Add a module, if one with this name exists, and the packages that contain it."""
        for entry in accumulate(name.split("."), "{}/{}".format):
            for inside in (entry + suffix for suffix in (PACKAGE, *SUFFIXES)):
                if _is_within(inside, top.entry):
                    for found in stat_file(top.path + inside[len(top.entry) :]):
                        if self._has_room([found]):
                            self._add_file(top, found)

    @cached_property
    def _distributions(self) -> list[distributions.Distribution]:
        return list(distributions.installed())

    def _editable(self) -> list[distributions.Distribution]:
        """The distributions that are installed in editable mode, except MeshFlow, which every node has."""
        return [each for each in self._distributions if each.project and each.project != _CHECKOUT]

    def _add_metadata(self, tops: Sequence[_TopLevel]) -> None:
        """Add the metadata of the distributions to which these modules and packages belong."""
        names = {top_of(top.entry).lower() for top in tops}
        owners = [each for each in self._editable() if any(each.contains(top.path) for top in tops)]
        for each in dict.fromkeys([*owners, *(each for each in self._distributions if each.name in names)]):
            root = os.path.dirname(each.folder)
            if root not in self._roots:
                self._roots.append(root)
            for found in chain.from_iterable(map(stat_file, each.files())):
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
        if name in ALWAYS_INSTALLED and not _is_own(name):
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
        if package not in self._outside:
            return []
        found: list[_Package] = []
        for each in accumulate(inner, "{}.{}".format, initial=package):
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
        folders = [os.fspath(each) for each in spec.submodule_search_locations or () if os.path.isdir(each)]
        file = spec.origin if spec.has_location and spec.origin else ""
        is_folder = spec.submodule_search_locations is not None
        known = self._tops.get(top_of(name), [])
        tops = []
        for place in folders or ([os.path.dirname(file) if is_folder else file] if file else []):
            if is_installed(place) and not (os.path.islink(place) and any(e.contains(place) for e in self._editable())):
                continue
            entry = name.replace(".", "/") + ("" if is_folder else _suffix_of(place))
            if any(_is_within(entry, top.entry) and place == top.path + entry[len(top.entry) :] for top in known):
                continue
            root = known[0].root if known else os.path.dirname(place)
            if root not in self._roots:
                self._roots.append(root)
            tops.append(
                _TopLevel(
                    root, entry, is_folder, "" if with_slashes(place) == with_slashes(f"{root}/{entry}") else place
                )
            )
            if tops[-1].mapped_path:
                self._moved.append(f"{place}{MOVED}{self._roots.index(root)}/{entry}")
        return tops

    def _scan_package(self, top: _TopLevel) -> _Package:
        modules, others = list[FileEntry](), list[FileEntry]()
        self._has_skipped = False
        files = self.walk(top.path) if top.is_folder else stat_file(top.path)
        for file in islice(files, self._max_files + 1):
            (modules if file.is_module else others).append(file)
        return _Package(top, modules, others, not self._has_skipped and len(modules) + len(others) <= self._max_files)

    def _add(self, part: _Package) -> None:
        """Add its modules, all or none."""
        if not self._has_room(part.modules):
            self._left_out.append(part.top.path)
            return
        for file in part.modules:
            self._add_file(part.top, file)
        self._added.append(part)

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

    def _add_file(self, within: _TopLevel | str, found: FileEntry) -> None:
        """Add a file of a package or of a root, if it can be read."""
        top = _TopLevel(within, "", is_folder=True) if isinstance(within, str) else within
        inside = with_slashes(top.entry + found.path[len(top.path.rstrip("/")) :]).lstrip("/")
        place = f"{self._roots.index(top.root)}/{inside}"
        key = place if top.mapped_path else found.path
        pinned = self._pinned.get(found.path)
        if key in self._files or not inside.isprintable():  # This also excludes names that are not texts.
            return
        if (file := pinned.file if pinned else file_info(found)) is None:
            return
        self._files[key] = place, file.digest, found.path
        self._size += found.size
        for library in chain.from_iterable(map(stat_file, file.libraries)):
            self._add_library(library, os.path.join(place, os.path.relpath(library.path, found.path)))
        self._unread.append((inside, file.source))

    def _add_library(self, found: FileEntry, place: str) -> None:
        """Add a shared library where a compiled module will look for it, which may be beside the roots."""
        place = os.path.normpath(place)
        if any(place == each for each, _, _ in self._files.values()):
            return
        if not place.startswith("../") and self._has_room([found]) and (file := file_info(found)):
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
                if entry.name.endswith(SUFFIXES):
                    yield from stat_file(entry.path)
                elif not entry.is_dir():
                    if has_data:
                        data.append(entry.path)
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
        yield from chain.from_iterable(map(stat_file, others))


def _is_own(name: str) -> bool:
    """Whether this program has loaded its own module under a name of the standard library. This happens if the program
    was started in the folder of the module."""
    return user_code.is_own(sys.modules.get(name))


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
        if name.endswith(SUFFIXES) or shared_libraries.is_library_name(name):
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
    return not any(entry.name.endswith(SUFFIXES) or entry.is_dir() for entry in _sample_entries(folder))


def _is_package(folder: str, depth: int = 1) -> bool:
    """Whether a folder, or one of its folders, contains modules, judging by the first entries."""
    entries = _sample_entries(folder)
    if any(entry.name.endswith(SUFFIXES) for entry in entries):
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
