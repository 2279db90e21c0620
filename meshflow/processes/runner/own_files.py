"""The user's data on the own disk of a host that is not the submitter's (`docs/internals/project-folder.md`)."""

import os
import posix
import re
import sys
import tempfile
from collections.abc import Iterable
from functools import lru_cache

from meshflow.dependencies import states
from meshflow.dependencies.editable_installs import EditableInstalls, is_submitter_file
from meshflow.dependencies.paths import dependency_name
from meshflow.interpreter import misfit
from meshflow.protocol.dependencies import ABSENT, FOLDER, Dependency, Kind, decode
from meshflow.protocol.member import is_client_name
from meshflow.protocol.outcomes import Note, Topic
from meshflow.protocol.profile import profile_of
from meshflow.system import file_systems
from meshflow.volumes import run_folders

_MAX_NAMED = 3
"""The number of paths in a note."""

_OF_SYSTEM = ("/usr", "/opt", "/var", "/run", "/snap", "/nix", "/tmp")
_MIXED = ("/opt", "/tmp")
_OF_CLIENT = ("/tmp", "/var/tmp", "/var/folders", "/var/data", "/opt", "/run/media")
"""Folders of the system in which Linux and macOS also have users' data."""
_DOWNLOADS = ("nltk_data", "scikit_learn_data", "tensorflow_datasets", "seaborn-data", "mne_data", "cmdstan")
"""Packages fill these folders in a home folder by themselves."""
_LIBRARIES = ("R", "perl5", "snap", "miniconda3", "anaconda3", "miniforge3", "micromamba")
_SEARCH_PATHS = ("PATH", "LD_LIBRARY_PATH", "R_LIBS", "R_LIBS_USER")
_OF_PACKAGES = ("HF_HOME", "TORCH_HOME", "KERAS_HOME", "NLTK_DATA", "TFDS_DATA_DIR", "CUDA_HOME", "JAVA_HOME")
_MODULE = ".py"
_CODE = (_MODULE, ".so")
_CERTIFICATES = "/ssl/cert.pem"
_COMMON = (*_OF_SYSTEM, "/var/tmp", "/dev/shm", "/home", "/mnt", "/media", "/srv")
"""A project in one of these folders has nothing to do with the other names there."""
_MODULE_FOLDERS = tuple(sys.path)
"""Those of the node. A folder that a task adds later is the user's."""
_DATA_DISKS = ("data", "scratch", "work", "project", "projects", "nfs", "gpfs", "lustre", "Users", "Volumes")
"""A missing path may be a mere word, such as `/b/d` for `sed`. It counts if it begins with one of these folders, or
with one that this host has."""
_PLAIN_PATH = re.compile(r"(/[\w.+ -]+)+/[\w.+ -]{2,}")
"""A client may have any folder. The commands of `sed` and `awk` end in one letter, or have other signs."""


def is_own_data(path: str, top: str) -> bool:
    """Whether an absolute path is on a disk of this host, and is no program, setting, cache or temporary file. The
    folder `top` is the user's, wherever it is."""
    if not _has_data_name(path, top) or not _is_local_folder(os.path.dirname(path)):
        return False
    is_program = posix.access(path, os.X_OK) and not posix.access(f"{path}/", os.F_OK)  # `os.access` is observed.
    return not is_program and file_systems.is_local(path)


def _has_data_name(path: str, top: str) -> bool:
    inner = path.removeprefix(f"{top}/")
    if "/." in f"/{inner}" or "cache" in inner.lower() or path.endswith((*_CODE, _CERTIFICATES)):
        return False
    return not f"{path}/".startswith(_without_data(top)) and dependency_name(path).startswith("/")


def is_own_code(path: str, top: str) -> bool:
    """The same for a file of Python."""
    return path.endswith(_MODULE) and is_own_data(path.removesuffix(_MODULE), top)


def is_common_folder(folder: str) -> bool:
    """Whether it belongs to the system, or holds the files of everybody."""
    return folder in _COMMON


@lru_cache(maxsize=256)
def _is_local_folder(folder: str) -> bool:
    """It spares a shared disk a request for each file."""
    return file_systems.is_local(folder)


@lru_cache(maxsize=8)
def _without_data(top: str) -> tuple[str, ...]:
    home = _home()
    searched = [each for name in _SEARCH_PATHS for each in os.environ.get(name, "").split(os.pathsep)]
    folders = [
        *_OF_SYSTEM,
        tempfile.gettempdir(),
        *(f"{folder}/{name}" for folder in (top, home) for name in (*_DOWNLOADS, *_LIBRARIES)),
        *(os.environ.get(name, "") for name in _OF_PACKAGES),
        *(sys.prefix, sys.base_prefix, *_MODULE_FOLDERS, *searched),
        *(each.removesuffix("/bin") for each in searched),
    ]
    starts = [os.path.join(each, "") for each in folders if isinstance(each, str) and each.startswith("/")]
    return tuple([each for each in starts if not f"{top}/".startswith(each)])


def place_note(topic: Topic, place: str, paths: list[str]) -> Note:
    """A note that names the first of these paths. A run keeps one for each place."""
    more = " and others" if len(paths) > _MAX_NAMED else ""
    return Note(topic, f"{place} ({', '.join(paths[:_MAX_NAMED])}{more})", place)


def copy_notes(record: bytes, folders: Iterable[str]) -> list[Note]:
    """The notes for a task that has used this host's own copy of these folders. If the run has bound a folder,
    `task_folders.py` compares the files instead."""
    starts = tuple([f"{each}/" for each in folders])
    used = (each for each in _used_paths(record) if f"{each.name}/".startswith(starts))
    return _notes(Topic.OWN_COPY, os.uname().nodename, (each for each in used if file_systems.is_local(each.name)))


def disk_notes(record: bytes, folders: Iterable[str], submitter: str) -> list[Note]:
    """The notes for a task that has used data outside these folders, on the own disk of another host than the
    `submitter`. The record of an earlier result may be of any host."""
    host = decode(record).host
    if host == submitter:
        return []
    starts = tuple([f"{each}/" for each in folders])
    home = _home()
    outside = (each for each in _used_paths(record) if not f"{each.name}/".startswith(starts))

    def is_data(used: Dependency) -> bool:
        if _matters(used) and (_is_own(used.name, home) or _is_stray(used)):
            return True
        return is_client_name(submitter) and _may_mean_client(used)

    return _notes(Topic.OWN_DISK, host, filter(is_data, outside))


def package_notes(record: bytes, submitter: str) -> list[Note]:
    """The notes for a task that has used another host's installation of a package that the `submitter` has installed in
    editable mode. The run has not sent it, or a program that the task has started by itself has not got it."""
    profile = profile_of(misfit.profile)
    if profile.shell is None or not profile.shell.editable or profile.environment is not None:
        return []
    found = decode(record)
    if found.host == submitter:
        return []
    installs = EditableInstalls(misfit.python_for_programs())
    imported = {each.name for each in found.dependencies if each.kind is Kind.PACKAGE and not each.detail}
    read = [each.name for each in found.dependencies if each.kind is Kind.READ]

    def is_used(top: str) -> bool:
        if installs.has_ordinary_install(top):
            return top in imported
        places = [each for each in installs.places_of(top) if not is_submitter_file(each)]
        return any(path.startswith((f"{place}/", place + _MODULE)) for place in places for path in read)

    return [Note(Topic.OWN_PACKAGE, f"{top} on {found.host}") for top in filter(is_used, profile.shell.editable)]


def configured_notes(paths: Iterable[str], folders: Iterable[str], *, sees_project: bool) -> list[Note]:
    """The notes for a task whose settings or code name these paths, outside or inside the `folders` of its project."""
    starts = tuple([f"{each}/" for each in folders])

    def is_own(used: Dependency) -> bool:
        if f"{used.name}/".startswith(starts):
            return not sees_project and file_systems.is_local(used.name)
        return _matters(used) and _is_own(used.name, _home())

    events = (Dependency(Kind.EXISTS, path, ABSENT) for path in paths)
    return _notes(Topic.OWN_DISK, os.uname().nodename, filter(is_own, events))


def _home() -> str:
    return os.path.normpath(os.path.expanduser("~/"))


def _is_own(path: str, home: str) -> bool:
    return is_own_data(path, home if path.startswith(f"{home}/") else "/")


def _is_stray(used: Dependency) -> bool:
    """Whether it is a file that the task has read in a folder where people also keep data, such as weights, or a
    folder there that it has searched in vain."""
    top = next((each for each in _MIXED if used.name.startswith(f"{each}/")), "")
    if not top or used.name.startswith(tuple(states.stand_ins)):
        return False
    kind = Kind.LISTED if used.state == ABSENT else Kind.READ
    return used.kind is kind and is_own_data(used.name, top)


def _may_mean_client(used: Dependency) -> bool:
    """No task runs on the computer of a client, so data in any folder of the host may be the wrong data. On a shared
    disk, only a missing path counts."""
    is_removed = used.kind is Kind.WROTE and used.state == ABSENT
    if is_removed or used.kind is Kind.LINK or used.state == FOLDER or used.name.startswith(tuple(states.stand_ins)):
        return False
    if _is_rest_of_url(used):
        return False
    top = next((each for each in _OF_CLIENT if used.name.startswith(f"{each}/")), "/")
    if not (_matters(used) or _PLAIN_PATH.fullmatch(used.name)) or not _has_data_name(used.name, top):
        return False
    return is_own_data(used.name, top) or (used.state == ABSENT and not posix.access(used.name, os.F_OK))


def _used_paths(record: bytes) -> Iterable[Dependency]:
    bound = run_folders.active
    used = filter(run_folders.is_used_path, decode(record).dependencies)
    return used if bound is None else (each for each in used if not (bound.binds(each.name) or bound.link_for(each)))


def _matters(used: Dependency) -> bool:
    """Whether another host could give another result. A folder matters only by its files."""
    if used.kind is Kind.LINK or used.state == FOLDER or used.name == "/" or _is_rest_of_url(used):
        return False
    if used.state != ABSENT or used.kind not in (Kind.READ, Kind.EXISTS):
        return True
    disk = used.name.split("/")[1]
    return disk in _DATA_DISKS or posix.access(f"/{disk}", os.F_OK)


def _is_rest_of_url(used: Dependency) -> bool:
    """The words of a script end at a colon, so `https://host/a` gives the path `//host/a`."""
    return used.state == ABSENT and used.name.startswith("//")


def _notes(topic: Topic, host: str, used: Iterable[Dependency]) -> list[Note]:
    inputs: dict[str, None] = {}
    outputs: dict[str, None] = {}
    for each in used:
        paths = outputs if each.kind in (Kind.WROTE, Kind.APPENDED) else inputs
        if len(paths) <= _MAX_NAMED:
            paths[each.name] = None
    roles = (("inputs", inputs), ("outputs", outputs))
    return [place_note(topic, f"{role} on {host}", [*paths]) for role, paths in roles if paths]
