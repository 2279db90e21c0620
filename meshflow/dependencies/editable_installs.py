"""Finds the files from which the Python of a command imports the packages that it has installed in editable mode.

The files of the installer are only read, so this also works for another Python than that of the node.

Source: PEP 660, and the documentation of `site`.
"""

import glob
import os
import re
import sys
from collections.abc import Callable, Iterator, Sequence
from fnmatch import fnmatch
from importlib.machinery import EXTENSION_SUFFIXES
from itertools import accumulate

from meshflow.dependencies import states
from meshflow.dependencies.named_files import is_file, names_in, read_text
from meshflow.dependencies.paths import module_roots
from meshflow.interpreter import misfit
from meshflow.interpreter.loaded_modules import INSTALLED, is_installed
from meshflow.interpreter.misfit import python_for_programs
from meshflow.protocol.profile import profile_of
from meshflow.sources import distributions
from meshflow.sources.source_files import PACKAGE, file_info, stat_file, top_of
from meshflow.system import file_systems

MODULE_ENDS = (".py", PACKAGE, *EXTENSION_SUFFIXES)
FINDER_FILES = "_*editable*.py"

_VERSION_MODULE = "_version.py"
"""Build tools generate it, and it looks for the repository."""
_OWN_FOLDER = re.compile(r"\.parent\b|\bdirname\(")
_FOLDER_ABOVE = re.compile(r"""\.parents\b|\bpardir\b|["'/]\.\.["'/]""")
_MAPPED = re.compile(r"""["']([\w.]+)["'] *[:,] *["'](/[^"'\n]*)["']""")
"""A module and its path in the code of a finder."""


class EditableInstalls:
    """Those of one Python. A *stem* is the path of a package, or that of a module without its suffix."""

    def __init__(self, python: str) -> None:
        self.sites = _site_folders(python)
        self._roots: list[str] = []
        self._mapped: dict[str, str] = {}
        for site in self.sites:
            for name in names_in(site):
                if name.endswith(".pth"):
                    self._roots += _folders_in(site, read_text(f"{site}/{name}"))
                elif name.endswith(".py") and fnmatch(name, FINDER_FILES):
                    for module, path in _MAPPED.findall(read_text(f"{site}/{name}")):
                        self._mapped[module] = _stem_of(path)

    def packages(self) -> set[str]:
        """The top-level packages, without those in a checkout of MeshFlow, and without tests."""
        roots = [root for root in self._roots if not is_installed(root) and not is_file(f"{root}/meshflow{PACKAGE}")]
        in_roots = (name for root in roots for name in names_in(root) if is_file(f"{root}/{name}{PACKAGE}"))
        return {*in_roots, *map(top_of, self._mapped)} - {"meshflow", "tests", "test"}

    def stems_of(self, name: str) -> list[str]:
        """Where a module may be."""
        top = name.partition(".")[0]
        links = [path for site in self.sites for path in (f"{site}/{top}", f"{site}/{top}.py") if os.path.islink(path)]
        places = [(top, f"{root}/{top}") for root in self._roots]
        places += [(top, _stem_of(os.path.realpath(path))) for path in links]
        stems = [
            stem + name[len(module) :].replace(".", "/")
            for module, stem in (*places, *self._mapped.items())
            if f"{name}.".startswith(f"{module}.")
        ]
        return [stem for stem in stems if not is_installed(stem)]

    def files_of(self, name: str) -> list[str]:
        """The files of a module and of the packages above it."""
        stems = [stem for each in accumulate(name.split("."), "{}.{}".format) for stem in self.stems_of(each)]
        return [stem + end for stem in stems for end in MODULE_ENDS if is_file(stem + end)]

    def has(self, top: str) -> bool:
        """Whether a top-level package or module, or a part of such a namespace, is installed in this way."""
        names = [top, *(name for name in self._mapped if name.startswith(f"{top}."))]
        return any(self.files_of(name) or any(map(os.path.isdir, self.stems_of(name))) for name in names)

    def imports(self, name: str) -> bool:
        """Whether the Python gets this module from such an install."""
        top = top_of(name)
        return self.has(top) and not self.has_ordinary_install(top)

    def places_of(self, top: str) -> list[str]:
        """The stems at which a top-level package or module exists, or a part of such a namespace."""
        return [stem for stem in self.stems_of(top) if os.path.isdir(stem) or _is_module(stem)]

    def uses(self, top: str, path: str) -> bool:
        """Whether the Python imports a top-level package or module from this path."""
        places = [os.path.realpath(stem) for stem in self.places_of(top)]
        return self.imports(top) and (not places or os.path.realpath(_stem_of(path)) in places)

    def is_of_node(self) -> bool:
        """Whether the Python is the one that runs the tasks."""
        return self.sites == _site_folders(python_for_programs())

    def has_ordinary_install(self, top: str) -> bool:
        """Whether a package is installed as a copy, which Python prefers."""
        paths = (f"{site}/{top}{end}" for site in self.sites for end in MODULE_ENDS)
        return any(is_file(path) and is_installed(os.path.realpath(path)) for path in paths)

    def is_as_submitted(self, top: str) -> bool:
        """Whether the snapshot of the run has a package, and Python finds the same files in an editable install."""
        return _has_submitted_files(top, self.stems_of)

    def has_submitted_copy(self, top: str) -> bool:
        """The same for an ordinary install."""
        return _has_submitted_files(top, lambda name: [f"{site}/{name.replace('.', '/')}" for site in self.sites])


def modules_in_package(path: str) -> list[str]:
    """All modules of the package with this `__init__.py`; none for another file."""
    entries = states.walk(os.path.dirname(path)) if path.endswith(PACKAGE) else ()
    return [entry.path for entry in entries if entry.path.endswith(MODULE_ENDS)]


def data_in_package(folder: str) -> Iterator[str]:
    """The data files of a package and its subpackages, and their folders without modules. Nothing for other paths."""
    if not any(name.endswith(".py") for name in names_in(folder)):
        return
    folders = [folder]
    for each in folders:
        for entry in [entry for entry in states.entries_of(each) if not entry.name.startswith(".")]:
            if entry.is_dir(follow_symlinks=False) and any(name.endswith(".py") for name in names_in(entry.path)):
                folders.append(entry.path)
            elif not entry.name.endswith(MODULE_ENDS):
                yield entry.path


def editable_modules_of_submitter() -> Sequence[str]:
    """The top-level modules that the Python of the submission has installed in editable mode."""
    if not misfit.profile:
        return distributions.editable_modules()
    shell = profile_of(misfit.profile).shell
    return () if shell is None else shell.editable


def is_version_of_other_host(python: str, top: str) -> bool:
    """Whether a Python gets a package that the submitter has as editable from an installation of another host."""
    if not states.is_on_other_host or top not in editable_modules_of_submitter() or submitted_root(top):
        return False
    if profile_of(misfit.profile).environment is not None:
        return False
    installs = EditableInstalls(python)
    return installs.has_ordinary_install(top) or not all(map(is_submitter_file, installs.places_of(top)))


def submitted_root(top: str) -> str:
    """The folder of the snapshot that has a package or module; empty: there is none. As in Python, a folder without
    `__init__.py` counts only if there is nothing else."""
    roots = module_roots()
    regular = [root for root in roots if _is_module(f"{root}/{top}")]
    return next(iter(regular or [root for root in roots if os.path.isdir(f"{root}/{top}")]), "")


def is_submitter_file(path: str) -> bool:
    """Whether this host has the same file or folder at this path as the submitter, and not one of its own."""
    if not states.is_on_other_host:
        return True
    if not states.seen_project or not os.path.exists(path):
        return False
    return path.startswith(f"{states.seen_project}/") or not file_systems.is_local(path)


def package_files(root: str, top: str) -> list[str]:
    """The modules and data files of a package or module in a folder."""
    modules = [f"{root}/{top}{end}" for end in (".py", *EXTENSION_SUFFIXES)]
    paths = modules + [entry.path for entry in states.walk(f"{root}/{top}")]
    return [path for path in paths if "/__pycache__/" not in path and is_file(path)]


def may_leave_package(path: str, top: str) -> bool:
    """Whether this file is a module of a top-level package or module that may compute a path outside it."""
    name = os.path.basename(path)
    source = read_text(path) if name.endswith(".py") and name != _VERSION_MODULE else ""
    if "__file__" not in source:
        return False
    is_single_module = name == f"{top}.py" and f"/{top}/" not in path
    return is_single_module or bool(_FOLDER_ABOVE.search(source)) or len(_OWN_FOLDER.findall(source)) > 1


def _is_module(stem: str) -> bool:
    return any(is_file(stem + end) for end in MODULE_ENDS)


def _has_submitted_files(top: str, stems_of: Callable[[str], list[str]]) -> bool:
    root = submitted_root(top)
    if not root:
        return False
    for path in package_files(root, top):
        stem = _stem_of(path) if path.endswith(MODULE_ENDS) else f"{root}/{top}"
        places = [each + path[len(stem) :] for each in stems_of(stem[len(root) + 1 :].replace("/", "."))]
        if digests_of(path) != [digest for place in places for digest in digests_of(place)][:1]:
            return False
    return True


def digests_of(path: str) -> list[str]:
    """The digest of a file; empty: there is none."""
    return [info.digest for info in map(file_info, stat_file(path)) if info is not None]


def _stem_of(path: str) -> str:
    for end in (PACKAGE, ".py", *EXTENSION_SUFFIXES):
        if path.endswith(end):
            return path.removesuffix(end)
    return path


def _folders_in(site: str, text: str) -> Iterator[str]:
    for line in text.splitlines():
        if line.strip() and not line.startswith(("#", "import ", "import\t")):
            yield os.path.normpath(os.path.join(site, line.rstrip()))


def _site_folders(python: str) -> list[str]:
    programs = os.path.dirname(python)
    if python == python_for_programs() or programs == os.path.dirname(sys.executable):
        return [entry for entry in sys.path if entry.endswith(INSTALLED)]
    prefixes = [os.path.dirname(programs)]
    if not is_file(f"{prefixes[0]}/pyvenv.cfg"):
        prefixes += [f"{prefixes[0]}/local", os.path.expanduser("~/.local")]
    return [site for prefix in prefixes for site in glob.glob(f"{glob.escape(prefix)}/lib/python*/*-packages")]
