"""Finds the metadata of packages that are installed in editable mode, so that a snapshot can include it.

Such packages ask `importlib.metadata` for their version and for entry points. Installers put the metadata into a folder
on `sys.path`, apart from the code.

Source: PEP 610, PEP 660.
"""

import os
import re
import sys
from collections.abc import Iterator, Sequence
from contextlib import suppress
from functools import lru_cache
from importlib.machinery import ModuleSpec, all_suffixes
from typing import NamedTuple

from meshflow.interpreter import outline
from meshflow.interpreter.installed_packages import version_in
from meshflow.system.file_stamps import stamp

METADATA_SUFFIXES = (".dist-info", ".egg-info")

_MAX_EDITABLE = 20
"""Each job has their names."""
_FILES = ("METADATA", "PKG-INFO", "entry_points.txt", "top_level.txt")
_GROUP = re.compile(r"^\[(.+)\]([^[]*(?:(?<!\n)\[[^[]*)*)", re.MULTILINE)
_MODULE = re.compile(r"=[ \t]*([\w.]+)")
_COMMANDS = ("console_scripts", "gui_scripts")


class Distribution(NamedTuple):
    """What an installer has noted about a project."""

    folder: str
    """The folder of the metadata."""
    name: str
    """In lower case and with underscores, like the name of a module."""
    project: str
    """The folder of its sources, with a slash at the end; empty: it is not known to be editable."""

    def contains(self, path: str) -> bool:
        """Whether a file or folder is among its sources."""
        return bool(self.project) and _real_folder(path).startswith(self.project)

    def files(self) -> list[str]:
        """The paths of the files that `importlib.metadata` reads, which need not all exist."""
        return [os.path.join(self.folder, name) for name in _FILES]

    def provides(self, top: str) -> bool:
        """Whether its metadata shows that it has this top-level module."""
        return top.lower() == self.name or top in self.top_modules()

    def top_modules(self) -> list[str]:
        """Those that its metadata lists, or else the one with its name."""
        return _read_text(os.path.join(self.folder, "top_level.txt")).split() or [self.name]

    def plugins(self) -> list[str]:
        """The modules of its entry points, except those of commands."""
        groups = _GROUP.findall(_read_text(os.path.join(self.folder, "entry_points.txt")))
        return [module for group, lines in groups if group not in _COMMANDS for module in _MODULE.findall(lines)]


def installed(folders: Sequence[str] | None = None) -> Iterator[Distribution]:
    """The distributions in these folders; None: on `sys.path`."""
    for entry in sys.path if folders is None else folders:
        with suppress(OSError):
            yield from _in_folder(os.path.abspath(entry), stamp(entry or ".")[1])


def editable_modules() -> tuple[str, ...]:
    """The first top-level modules of the editable distributions on `sys.path`, except MeshFlow, which nodes have."""
    return _editable_modules(tuple(sys.path))


@lru_cache(maxsize=4)
def _editable_modules(folders: tuple[str, ...]) -> tuple[str, ...]:
    editable = [each for each in installed(folders) if each.project and not each.provides("meshflow")]
    return tuple(sorted({top for each in editable for top in each.top_modules()})[:_MAX_EDITABLE])


def in_unpacked_snapshot(roots: Sequence[str]) -> list[Distribution]:
    """The distributions whose metadata is in these folders, which never change."""
    return [each for root in roots if os.path.isdir(root) for each in _in_folder(root, 0)]


def version_of(package: str, folders: Sequence[str]) -> str:
    """The version of the package that would be imported from these folders, as its installer has noted it, or else as
    its text says; empty: it is unknown."""
    if not package.isidentifier():
        return ""
    for folder in folders:
        if not any(os.access(f"{folder}/{package}{end}", os.F_OK) for end in ("/__init__.py", *all_suffixes())):
            continue
        if noted := version_in(folder, package):
            return noted
        for end in ("/__init__.py", ".py"):
            constants = outline.of_file(f"{folder}/{package}{end}").summary.constants
            for version in constants.get((False, "__version__"), ()):
                if isinstance(version, str):
                    return version
        break
    return ""


def find_editable(name: str) -> ModuleSpec | None:
    """The module with this name, if the finder of an editable install knows a place for it. Nothing is imported."""
    for finder in sys.meta_path:
        if "editable" in getattr(finder, "__module__", ""):
            with suppress(Exception):  # Some build the project first.
                if spec := finder.find_spec(name, None):
                    return spec
    return None


@lru_cache(maxsize=64)
def _in_folder(folder: str, _changed_ns: int) -> list[Distribution]:
    found = []
    for entry in sorted(os.listdir(folder)):
        stem, suffix = os.path.splitext(entry)
        if suffix in METADATA_SUFFIXES:
            path = os.path.join(folder, entry)
            # `setup.py develop` leaves the metadata among the sources.
            is_among_sources = suffix == ".egg-info" and not folder.endswith("-packages")
            project = folder if is_among_sources else _project_of(path)
            name = stem.partition("-")[0].replace(".", "_").lower()
            found.append(Distribution(path, name, project and _real_folder(project)))
    return found


@lru_cache(maxsize=4096)
def _real_folder(path: str) -> str:
    return os.path.join(os.path.realpath(path), "")


def _project_of(folder: str) -> str:
    text = _read_text(os.path.join(folder, "direct_url.json"))
    if "editable" not in text:
        return ""
    import json  # Few distributions are editable.
    from urllib.parse import unquote, urlsplit

    with suppress(ValueError, LookupError, TypeError):
        origin = json.loads(text)
        return str(unquote(urlsplit(origin["url"]).path)) if origin["dir_info"]["editable"] else ""
    return ""


def _read_text(path: str) -> str:
    try:
        with open(path, encoding="utf-8", errors="replace") as file:
            return file.read()
    except OSError:
        return ""
