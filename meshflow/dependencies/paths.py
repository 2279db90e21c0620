"""Which paths count as dependencies, and their names in a record.

All files count, wherever they are, except those of the system, of installed packages and of MeshFlow itself. Files of
the snapshot have their path in it as their name, so a record also holds for another snapshot with the same files.
"""

import os
import re
import sys
from collections.abc import Collection, Iterator, Mapping, Sequence
from functools import lru_cache
from typing import NamedTuple, Self

from meshflow.dependencies import states
from meshflow.fingerprints.digest import digest_of
from meshflow.interpreter.loaded_modules import is_installed
from meshflow.pickling import random_streams
from meshflow.protocol.dependencies import DIGITS, Dependency, Kind, Record, encode
from meshflow.sources import importer
from meshflow.sources.snapshot import MOVED, Snapshot
from meshflow.sources.state import settings

WORKING_FOLDER = "/meshflow-step-"
"""All paths in the working folder of a step contain this."""

_SYSTEM = (
    *("/proc", "/sys", "/dev", "/etc", "/run/user", "/run/lock", "/var/run", "/var/cache", "/bin", "/sbin", "/lib"),
    *("/lib64", *(f"/usr{local}/{name}" for local in ("", "/local") for name in ("bin", "sbin", "lib", "share"))),
)
_OF_HOST = (
    *("/proc/", "/sys/", "/dev/", "/run/", "/var/run/", "/var/cache/", "/var/lib/sss/"),
    *(f"/etc/{name}" for name in ("ld.so.", "passwd", "group", "host", "resolv.", "nsswitch.", "gai.", "machine-id")),
)
"""The beginnings of the paths that describe a host, its users and its network."""
_PYTHON_FOLDERS = ("bin", "lib", "share", "etc", "include", "conda-meta", "pyvenv.cfg")
_HOME_FOLDERS = (".cache", ".config", ".local", ".ipython", ".jupyter", ".conda", ".matplotlib", ".astropy", ".nv")
_VARIABLES = ("XDG_CACHE_HOME", "XDG_CONFIG_HOME", "XDG_RUNTIME_DIR", "XDG_STATE_HOME", "MPLCONFIGDIR")
_SCRATCH = (
    "/__pycache__/",
    WORKING_FOLDER,
    "/meshflow-notebook-",
    "/meshflow-file-",
    "/pymp-",
    "/hsperfdata_",
    "/joblib_memmapping",
)
_is_scratch = re.compile("|".join(_SCRATCH)).search


@lru_cache(maxsize=1)
def _excluded_folders() -> tuple[str, ...]:
    folders = [
        *_SYSTEM,
        *(f"{prefix}/{name}" for prefix in (sys.prefix, sys.base_prefix) for name in _PYTHON_FOLDERS),
        *(os.path.expanduser(f"~/{name}") for name in _HOME_FOLDERS),
        *filter(None, map(os.environ.get, _VARIABLES)),
    ]
    return tuple(os.path.join(each, "") for each in folders)


def dependency_name(path: str) -> str:
    """The name of an absolute path in a record; empty if it does not count."""
    if _is_scratch(f"{path}/"):
        return ""
    active = importer.active
    if active is not None and active.origin.snapshot and path.startswith(f"{active.folder}/"):
        return path[len(active.folder) + 1 :]
    return _outside_name(path, () if active is None else active.origin.roots)


@lru_cache(maxsize=1024)
def _outside_name(path: str, roots: tuple[str, ...]) -> str:
    """The same for a path outside of the snapshot, which was taken from these roots."""
    if is_installed(inner := f"{path}/"):
        return ""
    if not inner.startswith(_excluded_folders()):
        return path
    excluded = [each for each in _excluded_folders() if inner.startswith(each)]
    is_own = any(inner.startswith(f"{root}/") and root.startswith(tuple(excluded)) for root in roots)
    return path if is_own else ""


def simple_join(parts: tuple[str, ...]) -> str:
    """`os.path.join` for the usual arguments; empty for all others. The time that it saves offsets the observer's."""
    for part in parts:
        if type(part) is not str or not part:
            return ""
    path = "/".join(parts)
    return "" if "//" in path else path


def absolute_path(path: str) -> str:
    """As `os.path.abspath`, but `..` stays after a symbolic link, where it means the parent of the link's target."""
    if path[:1] != "/":
        path = f"{os.getcwd().rstrip('/')}/{path}"
    if "/.." not in path:
        return os.path.normpath(path)
    result = ""
    for name in path.split("/"):
        if name == ".." and not result.endswith("/..") and not states.link_state(result):
            result = result.rpartition("/")[0]
        elif name not in ("", "."):
            result += f"/{name}"
    return result or "/"


def possible_paths(path: str) -> list[str]:
    """The absolute paths that unobserved code may use for this one. Unlike the system, `cd` and some libraries remove
    `link/..` as text."""
    absolute = absolute_path(path)
    return [absolute, os.path.normpath(absolute)] if "/../" in f"{absolute}/" else [absolute]


def with_parents(path: str) -> Iterator[str]:
    """An absolute path, and the folders above it except the root."""
    while path.strip("/"):
        yield path
        path = os.path.dirname(path)


def is_of_system(path: str) -> bool:
    """Whether even a trace leaves this path out: it tells where a program runs, or it comes and goes by itself."""
    caches = os.path.expanduser("~/.cache/"), os.path.join(os.environ.get("XDG_CACHE_HOME") or "/var/cache", "")
    if _is_scratch(f"{path}/"):
        return True
    return path.startswith((*_OF_HOST, *caches)) and not path.startswith("/dev/shm/") and not dependency_name(path)


def encode_record(found: Sequence[Dependency]) -> bytes:
    """The record with these dependencies of a task of this process."""
    return encode(Record(os.uname().nodename, tuple(found)))


def stream_dependency() -> Dependency:
    """The seeded random numbers that the running task gets."""
    return Dependency(Kind.STREAM, random_streams.identity(), digest_of(settings.applied_seeds())[:DIGITS])


def module_at(name: str) -> str:
    """The module in the file with this path in a snapshot."""
    folders, _, file = name.partition("/")[2].rpartition("/")
    return ".".join(each for each in (*folders.split("/"), file.partition(".")[0]) if each not in ("", "__init__"))


def module_roots() -> Sequence[str]:
    """The folders of the snapshot from which the tasks of this process import."""
    return () if importer.active is None else importer.active.roots


class CodeVersion(NamedTuple):
    """The current version of the code of a run."""

    roots: tuple[str, ...] = ()
    """The folder for each root of the snapshot."""
    paths: Mapping[str, str] = {}
    """The files that are elsewhere, by their names."""
    changes: bytes = b""
    """As in `Origin`."""

    @classmethod
    def active(cls) -> Self:
        """The code of the run that this task process serves."""
        active = importer.active
        if active is None:
            return cls()
        roots = tuple([f"{active.folder}/{number}" for number in range(len(active.origin.roots))])
        return cls(roots, {}, active.origin.changes)

    @classmethod
    def from_snapshot(cls, snapshot: Snapshot | None, origin: importer.Origin | None) -> Self:
        """The code that a client is about to submit."""
        if origin is None:
            return cls()
        roots = tuple(root.partition(MOVED)[0] for root in (snapshot or origin).roots)
        return cls(roots, {} if snapshot is None else snapshot.paths, origin.changes)

    def path_of(self, name: str) -> str:
        """The path of a dependency with this name; empty: it is in no root, as after a search of parent folders."""
        if name.startswith("/") or name in self.paths:
            return self.paths.get(name, name)
        number, _, inside = name.partition("/")
        if not number.isdecimal() or int(number) >= len(self.roots):
            return ""
        return os.path.join(self.roots[int(number)], inside)

    def entries_of(self, name: str) -> Collection[str] | None:
        """The names that a folder will have in the snapshot; None: it has all that are there."""
        if name.startswith("/") or not self.paths:
            return None
        return {each[len(name) + 1 :].partition("/")[0] for each in self.paths if each.startswith(f"{name}/")}

    def values_digest(self, name: str) -> str:
        """A digest of the values that the script has set in the module with this path."""
        return _digest_of_values(self.changes, module_at(name))


@lru_cache(maxsize=1024)
def _digest_of_values(changes: bytes, module: str) -> str:
    return digest_of(dict(importer.changed_values_in(changes, module)))[:DIGITS]
