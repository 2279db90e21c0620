"""Finds the files from which the Python of a command imports the packages that it has installed in editable mode.

The files of the installer are only read, so this also works for another Python than that of the node.

Source: PEP 660, and the documentation of `site`.
"""

import glob
import os
import re
import sys
from collections.abc import Iterator
from fnmatch import fnmatch
from importlib.machinery import EXTENSION_SUFFIXES
from itertools import accumulate

from meshflow.dependencies import states
from meshflow.dependencies.named_files import is_file, names_in, read_text
from meshflow.dependencies.paths import CodeVersion
from meshflow.interpreter.loaded_modules import INSTALLED, is_installed
from meshflow.interpreter.misfit import python_for_programs
from meshflow.sources.source_files import PACKAGE, file_info, stat_file

MODULE_ENDS = (".py", PACKAGE, *EXTENSION_SUFFIXES)
FINDER_FILES = "_*editable*.py"

_MAPPED = re.compile(r"""["']([\w.]+)["'] *[:,] *["'](/[^"'\n]*)["']""")
"""A module and its path in the code of a finder."""


class EditableInstalls:
    """Those of one Python. A *stem* is the path of a package, or that of a module without its suffix."""

    def __init__(self, python: str) -> None:
        self._sites = _site_folders(python)
        self._roots: list[str] = []
        self._mapped: dict[str, str] = {}
        for site in self._sites:
            for name in names_in(site):
                if name.endswith(".pth"):
                    self._roots += _folders_in(site, read_text(f"{site}/{name}"))
                elif name.endswith(".py") and fnmatch(name, FINDER_FILES):
                    for module, path in _MAPPED.findall(read_text(f"{site}/{name}")):
                        self._mapped[module] = _stem_of(path)

    def stems_of(self, name: str) -> list[str]:
        """Where a module may be."""
        top = name.partition(".")[0]
        links = [path for site in self._sites for path in (f"{site}/{top}", f"{site}/{top}.py") if os.path.islink(path)]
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

    def has_ordinary_install(self, top: str) -> bool:
        """Whether a package is installed as a copy, which Python prefers."""
        paths = (f"{site}/{top}{end}" for site in self._sites for end in MODULE_ENDS)
        return any(is_file(path) and is_installed(os.path.realpath(path)) for path in paths)

    def is_as_submitted(self, top: str) -> bool:
        """Whether the snapshot of the run has a package, and Python finds the same modules."""
        root = submitted_root(top)
        if not root:
            return False
        paths = [f"{root}/{top}{end}" for end in MODULE_ENDS] + [entry.path for entry in states.walk(f"{root}/{top}")]
        for path in [path for path in paths if path.endswith(MODULE_ENDS) and is_file(path)]:
            stem = _stem_of(path)
            places = [each + path[len(stem) :] for each in self.stems_of(stem[len(root) + 1 :].replace("/", "."))]
            if _digests(path) != [digest for place in places for digest in _digests(place)][:1]:
                return False
        return True


def modules_in_package(path: str) -> list[str]:
    """All modules of the package with this `__init__.py`; none for another file."""
    entries = states.walk(os.path.dirname(path)) if path.endswith(PACKAGE) else ()
    return [entry.path for entry in entries if entry.path.endswith(MODULE_ENDS)]


def submitted_root(top: str) -> str:
    """The folder of the snapshot that has a package or module; empty: there is none."""
    for root in CodeVersion.active().roots:
        if os.path.isdir(f"{root}/{top}") or any(is_file(f"{root}/{top}{end}") for end in MODULE_ENDS):
            return root
    return ""


def _digests(path: str) -> list[str]:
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
