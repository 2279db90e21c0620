"""Files on volumes as dependencies of tasks (`protocol/dependencies.py`)."""

from collections.abc import Callable, Iterable
from functools import cache
from typing import Any

from meshflow.dependencies.check import ON_DISK, ON_VOLUMES, differences, own_view
from meshflow.dependencies.paths import CodeVersion
from meshflow.errors import WorkflowError
from meshflow.pickling import pickler
from meshflow.protocol.dependencies import ABSENT, Dependency, Kind
from meshflow.volumes.file_ref import FileRef
from meshflow.volumes.file_types import type_of_name
from meshflow.volumes.keys import ALL, without_caches
from meshflow.volumes.patterns import Pattern
from meshflow.volumes.places import folder_of
from meshflow.volumes.storage import Storage
from meshflow.volumes.volume import Volume

_Load = Callable[[bytes], Any]


class Volumes:
    """The volumes that dependencies name. Each is opened once."""

    def __init__(self, load: _Load = pickler.loads) -> None:
        self._storage = cache(lambda detail: Storage(_volume(detail, load)))

    def state_of(self, dependency: Dependency) -> str:
        """The current state of a file or folder. If it is unknown, a question mark and the reason."""
        try:
            storage, name = self._storage(dependency.detail), dependency.name
            storage.declare(Pattern(name[len(ALL) :]).top if name.startswith(ALL) else name)
            if dependency.kind is not Kind.INPUTS:
                return storage.checksum(name) or ABSENT
            keys = Pattern(name.removeprefix(ALL)).search(storage) if name.startswith(ALL) else storage.keys_below(name)
        except WorkflowError as problem:
            return f"?{problem}"
        is_same = sorted(keys) == without_caches(dependency.state.split("\n"), name)  # Earlier records list caches.
        return dependency.state if is_same else "\n".join(sorted(keys))

    def restore(self, saved: Dependency) -> bool:
        """Restore this version of a saved file under its key. False: it no longer exists.

        Raises:
            VolumeFailed: the volume cannot be reached, or refuses a request.
        """
        return self._storage(saved.detail).restore(saved_file(saved))


def saved_file(saved: Dependency, size: int = 0) -> FileRef:
    """The file that an attempt has saved. A record does not have its size."""
    return FileRef(_volume(saved.detail), saved.name, type_of_name(saved.name), size, saved.state)


def restore(saved: Iterable[Dependency]) -> bool:
    """`Volumes.restore` for all these files."""
    return all(map(Volumes().restore, saved))


def differences_on_host(wanted: Iterable[Dependency], load: _Load = pickler.loads) -> dict[Dependency, str]:
    """Those of these variables and files outside the snapshot that have changed here, each with its state."""
    look = Volumes(load).state_of
    return differences(wanted, own_view(CodeVersion())._replace(inputs=look, saved=look))


def path_of(dependency: Dependency) -> str:
    """The path of a file, or the folder of its volume; empty: the dependency has neither."""
    if dependency.kind in ON_VOLUMES:
        return folder_of(_volume(dependency.detail)) or ""
    return dependency.name if dependency.kind in ON_DISK else ""


def _volume(detail: str, load: _Load = pickler.loads) -> Volume:
    name, url, options = load(bytes.fromhex(detail))
    return Volume(name, url, dict(options))
