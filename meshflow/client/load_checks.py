"""Checks that the script of a schedule has seen the files that `submit` would see, although it runs on any host."""

import os
import socket
from collections.abc import Sequence

from meshflow.dependencies.observer import observer
from meshflow.protocol.dependencies import ABSENT, INCIDENTAL, Dependency, Kind, decode
from meshflow.volumes import run_folders
from meshflow.volumes.errors import VolumeFailed

_WRITES = (Kind.WROTE, Kind.APPENDED)


class ReadCheck:
    """The check for one attempt of a loader. `folder` is where the schedule was added."""

    def __init__(self, folder: str, script_folder: str = "") -> None:
        self._folder, self._bound = folder, run_folders.active
        self._project = [each for each in (folder, script_folder) if each]
        with observer.paused():
            self._missing = [each for each in self._project if not _has_files(each)]

    @property
    def is_needed(self) -> bool:
        """Whether this host lacks a folder, so that the script must be observed."""
        return bool(self._missing) or not (self._bound is None or self._bound.sees_all)

    def check(self, record: bytes) -> None:
        """Look at the dependencies of the script.

        Raises:
            VolumeFailed: the script has seen other files. This is a fault of the host, so another host is tried.
        """
        if not record:
            return
        found = decode(record).dependencies
        used = [each for each in found if run_folders.is_used_path(each) and each.kind not in _WRITES]
        # The schedule has saved the variables of a file `.env`, for the case that no node has the file.
        needed = [each for each in used if os.path.basename(each.name) != ".env"]
        if self._folder in self._missing and any(each.kind is Kind.CWD and each.detail != INCIDENTAL for each in found):
            start = Dependency(Kind.EXISTS, self._folder, ABSENT)
            needed += [start] if needed or not used else []
            used += [] if os.path.isdir(self._folder) else [start]
        self._compare_with_servers(used)
        self._check_unbound(needed)

    def _compare_with_servers(self, used: Sequence[Dependency]) -> None:
        """Outside the bound folders, hosts may differ, but this host must not lack what the project's host has, nor
        have another version of the user's data."""
        if self._bound is None:
            return
        links = filter(None, map(self._bound.link, self._project))
        project_link = next((each for each in links if each.folder.server != socket.gethostname()), None)
        for each in used:
            is_empty = each.state == ABSENT or (each.kind is Kind.LISTED and not each.state)
            link = self._bound.link_for(each) or (project_link if is_empty else None)
            if link is None and project_link is not None and self._is_own_data(each.name):
                link = project_link if project_link.state_of(each) not in ("", ABSENT) else None
            if link is not None and link.state_of(each) != each.state:
                raise VolumeFailed(
                    f"the script uses {each.name}, which is missing or different on {socket.gethostname()}, so the "
                    f"script must be loaded on {link.folder.server}"
                )

    def _is_own_data(self, path: str) -> bool:
        from meshflow.processes.runner.own_files import is_own_data  # Windows cannot import it.

        parent = os.path.dirname(self._folder)
        with observer.paused():
            return is_own_data(path, parent if path.startswith(f"{parent}/") else "/")

    def _check_unbound(self, used: Sequence[Dependency]) -> None:
        for folder in self._missing:
            is_bound = self._bound is not None and self._bound.binds(folder)
            if not is_bound and any(f"{each.name}/".startswith(f"{folder}/") for each in used):
                raise VolumeFailed(
                    f"the script uses the folder {folder}, which is missing or empty on {socket.gethostname()}; start "
                    "a node on a host that has the folder, and add the schedule again there"
                )


def _has_files(folder: str) -> bool:
    """An empty folder may be a mount point without its disk."""
    try:
        with os.scandir(folder) as entries:
            return any(entries)
    except OSError:
        return False
