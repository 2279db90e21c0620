"""The submitted scripts of a step, as its attempts and its receipt see them. `script_selection.py` selects them.

Invariant: an attempt depends on each script that it gets, under the script's path in the snapshot. So receipts, the
cache, a retry and a dry run all compare the submitted versions, whatever a host or a volume has.
"""

import logging
import os
import shutil
import stat
import sys
from collections.abc import Iterable
from typing import NamedTuple

from meshflow.dependencies import check, states
from meshflow.protocol.dependencies import Dependency, Kind
from meshflow.sources import importer
from meshflow.system.node_paths import local_name
from meshflow.volumes.checksums import FileState
from meshflow.volumes.file_states import size_and_checksum
from meshflow.volumes.keys import ALL, is_tree
from meshflow.volumes.receipt import File
from meshflow.volumes.storage import Storage

_log = logging.getLogger(__name__)


class StepScripts(NamedTuple):
    """A step stores these fields as a plain tuple, which nodes of earlier versions can load."""

    project: str
    """The folder of the scripts on the submitting host."""
    root: int
    """The number of that folder in the snapshot."""
    keys: tuple[str, ...]
    """The relative paths of all scripts that the step may use."""

    @property
    def folder(self) -> str:
        """The folder with the submitted versions. A dry run reads the project itself."""
        return local_name(self.project) if importer.active is None else f"{importer.active.folder}/{self.root}"

    def declared_by(self, name: str) -> dict[str, str]:
        """The keys of the scripts that a declared input includes, by their names as inputs."""
        start = f"{self.project}/" if name.startswith("/") else ""
        if is_tree(name) and name != ALL:
            return {start + key: key for key in self.keys if (start + key).startswith(name)}
        return {name: key} if (key := name.removeprefix(start)) in self.keys else {}

    def file(self, key: str) -> File:
        """A script as an input in a receipt."""
        path = f"{self.folder}/{key}"
        return File(FileState(*size_and_checksum(path)), states.status(path).st_mode & stat.S_IXUSR or None)

    def dependency(self, key: str) -> Dependency:
        """The dependency on the submitted version of a script."""
        return Dependency(Kind.READ, f"{self.root}/{key}", states.file_state(f"{self.folder}/{key}", sys.maxsize))

    def is_at(self, key: str, path: str) -> bool:
        """Whether this host has the submitted version of a script at a path."""
        lacks_mode = os.access(f"{self.folder}/{key}", os.X_OK) and not os.access(path, os.X_OK)
        return not lacks_mode and states.file_state(path, sys.maxsize) == self.dependency(key).state

    def in_snapshot(self, used: Dependency) -> Dependency:
        """Receipts of earlier versions name a script by its path on a host, which may have an outdated copy."""
        key = used.name.removeprefix(f"{self.project}/")
        return used._replace(name=f"{self.root}/{key}") if used.kind is Kind.READ and key in self.keys else used

    def as_submitted(self, dependencies: Iterable[Dependency], view: check.View) -> tuple[list[Dependency], check.View]:
        """For `check.first_change`, so that its reason names a script by its path on the submitting host."""
        paths = {f"{self.root}/{key}": f"{self.project}/{key}" for key in self.keys}
        named = (
            each._replace(name=paths.get(each.name, each.name)) if each.kind is Kind.READ else each
            for each in dependencies
        )
        return [*named], view._replace(files=lambda each: view.files(self.in_snapshot(each)))

    def compare(self, key: str, storage: Storage, name: str) -> None:
        """Tell the user if the volume has another version of a script under this name."""
        if (state := storage.state(name)) is not None and state.sha256 != self.file(key).state.sha256:
            self.warn_of_version(key, f"volume {storage.volume.name!r}")

    def warn_of_version(self, key: str, place: str) -> None:
        """Say that the version of a script at this place is not used."""
        _log.warning(
            "%s is used as it was submitted, and %s has another version; if a task writes this file, declare the file "
            "in the outputs of that task",
            *(key, place),
        )

    def copy(self, key: str, path: str) -> None:
        """Write a script to a new file in an existing folder."""
        shutil.copyfile(source := f"{self.folder}/{key}", path)
        if states.status(source).st_mode & stat.S_IXUSR:
            mode = states.status(path).st_mode
            os.chmod(path, mode | (mode & 0o444) >> 2)
