"""The distributions on the module path, from the names of their metadata. Nothing is imported.

`importlib.metadata` would open a file for each, and takes longer to import than a small run takes.
"""

import os
import re
import sys
from collections.abc import Iterable, Iterator
from contextlib import suppress
from functools import lru_cache
from importlib.machinery import PathFinder

from meshflow.hashes import blake2b
from meshflow.interpreter import user_code
from meshflow.interpreter.loaded_modules import INSTALLED, is_installed
from meshflow.interpreter.python_version import PYTHON
from meshflow.protocol.software import PYTHON_PACKAGE, Fit, Package, Role, Software, compare
from meshflow.protocol.structs import Struct
from meshflow.system.file_stamps import Stamp, stamp

_METADATA = re.compile(r"([^-]+)(?:-(\d[^-]*))?.*\.(?:dist|egg)-info")
_REQUIREMENT = re.compile(r"^Requires-Dist: *([\w.-]+)(?!.*\bextra\b)", re.MULTILINE)
_TOP_LEVEL = re.compile(r"^(\w+)(?:/|\.py,|\.\S*so,|$)", re.MULTILINE)

_OWN = ("meshflow", "cloudpickle")
"""Work gets these from its node."""


class Installed(Struct, eq=False):
    """What some folders have. The first folder counts."""

    versions: dict[str, str]
    """By the name of the distribution; empty: it is unknown."""
    metadata: dict[str, str]
    """The folder of each distribution."""
    modules: frozenset[str]
    """The names of the top-level modules."""
    digest: str
    stamps: tuple[Stamp, ...]
    """Those of the folders."""

    def fit(self, software: Software, python: str = "") -> Fit:
        """How well it suits work, if these are the folders of that Python; empty: of this one."""
        if software.digest == self.digest:
            return Fit()
        others = {each.module for each in software.packages if each.module and not python} - self.modules
        modules = self.modules.union(filter(PathFinder.find_spec, others))
        return compare(software, python or sys.executable, self.versions, modules)

    def has_all_of(self, other: "Installed") -> bool:
        """Whether it has all packages of another Python, in the same versions."""
        return other.versions.items() <= self.versions.items() and other.modules <= self.modules


def installed() -> Installed:
    """What this process has now."""
    return _installed(tuple(map(stamp, package_folders())))


@lru_cache(maxsize=16)
def _installed(stamps: tuple[Stamp, ...]) -> Installed:
    versions, metadata, modules = {PYTHON_PACKAGE: PYTHON}, dict[str, str](), frozenset[str]()
    for folder, changed_ns in reversed(stamps):
        found, names = _listing(folder, changed_ns)
        versions |= {name: version for name, version, _ in found}
        metadata |= {name: os.path.join(folder, entry) for name, _, entry in found}
        modules = modules.union(names) - {"__pycache__"}
    digest = blake2b(repr((sorted(versions.items()), sorted(modules))).encode(), digest_size=8)
    return Installed(versions, metadata, modules, digest.hexdigest(), stamps)


@lru_cache(maxsize=64)
def _listing(folder: str, _changed_ns: int) -> tuple[list[tuple[str, str, str]], list[str]]:
    try:
        entries = os.listdir(folder)
    except OSError:
        return [], []
    matches = [_METADATA.fullmatch(entry) for entry in entries if entry.endswith("-info")]
    stems = [entry.partition(".")[0] for entry in entries if "." not in entry or entry.endswith((".py", ".so"))]
    return [(_normal(each[1]), each[2] or "", each[0]) for each in matches if each], stems


def version_in(folder: str, module: str) -> str:
    """The version of the distribution in a folder that has this top-level module; empty: there is none."""
    return _version_in(stamp(folder), module)


@lru_cache(maxsize=1024)
def _version_in(folder: Stamp, module: str) -> str:
    there = _installed((folder,))
    return next((there.versions[name] for name in _distributions_of(module, there)), "")


def _normal(name: str) -> str:
    return re.sub("[-_.]+", "_", name).lower()


def software_for(needed: Iterable[str], possible: Iterable[str]) -> Software:
    """What work needs that imports modules with these names (see `Role`). Only those of installed packages count."""
    roles = {name.partition(".")[0]: Role.POSSIBLE for name in possible}
    roles |= {name.partition(".")[0]: Role.NEEDED for name in needed}
    unshadowed = [(role, module) for module, role in roles.items() if not user_code.is_own(sys.modules.get(module))]
    return _software(tuple(sorted(unshadowed)), installed(), sys.executable)


@lru_cache(maxsize=16)
def _software(modules: tuple[tuple[Role, str], ...], here: Installed, python: str) -> Software:
    packages = {PYTHON_PACKAGE: Package(PYTHON_PACKAGE, PYTHON, Role.INDIRECT)}
    for role, module in modules:
        if module in here.modules and module not in _OWN and module not in sys.stdlib_module_names:
            for name in _distributions_of(module, here) or [module]:
                packages.setdefault(name, Package(name, here.versions.get(name, ""), role, module))
    for name in _with_requirements([*packages], here):
        if name not in _OWN and here.versions.get(name):
            packages.setdefault(name, Package(name, here.versions[name], Role.INDIRECT))
    return Software(tuple(packages.values()), python, tuple(folder for folder, _ in here.stamps), here.digest)


def files_of(distributions: Iterable[str]) -> dict[str, str]:
    """The file or folder of each top-level module of these distributions, and of those that they require."""
    here = installed()
    known = [here.metadata[name] for name in _with_requirements([*distributions], here) if name in here.metadata]
    specs = [PathFinder.find_spec(module) for folder in known for module in _top_level(folder) - {"__pycache__"}]
    return {each.name: [*(each.submodule_search_locations or ()), each.origin or ""][0] for each in specs if each}


def _with_requirements(names: list[str], here: Installed) -> list[str]:
    for name in names:
        names += [each for each in _requirements(here.metadata.get(name, "")) if each not in names]
    return names


def package_folders() -> Iterator[str]:
    """The folders on the module path into which packages were installed."""
    return filter(_has_packages, dict.fromkeys(map(os.path.abspath, sys.path)))


def _has_packages(folder: str) -> bool:
    """Folders within packages are none of them: setuptools and installed scripts put their own on the path."""
    is_inner = is_installed(f"{os.path.dirname(folder)}/") and not folder.endswith(INSTALLED)
    return is_installed(f"{folder}/") and not is_inner and not is_standard(folder)


def is_standard(folder: str) -> bool:
    """Whether this entry of the module path is a part of the standard library."""
    is_inside = os.path.dirname(os.__file__) in (folder, os.path.dirname(folder))
    return (is_inside and not folder.endswith(INSTALLED)) or folder.endswith(".zip")


def _distributions_of(module: str, here: Installed) -> list[str]:
    if (name := _normal(module)) in here.metadata:
        return [name]
    return [name for name, folder in here.metadata.items() if module in _top_level(folder)]


@lru_cache(maxsize=4096)
def _top_level(metadata: str) -> frozenset[str]:
    return frozenset(_TOP_LEVEL.findall(_read(metadata, ("top_level.txt", "RECORD"))))


@lru_cache(maxsize=4096)
def _requirements(metadata: str) -> list[str]:
    head = _read(metadata, ("METADATA",) if metadata else ()).partition("\n\n")[0]
    return [*map(_normal, _REQUIREMENT.findall(head))]


def _read(folder: str, names: Iterable[str]) -> str:
    """The text of the first of these files that has one."""
    for name in names:
        with suppress(OSError), open(os.path.join(folder, name), encoding="utf-8", errors="replace") as file:
            if (text := file.read()).strip():
                return text
    return ""
