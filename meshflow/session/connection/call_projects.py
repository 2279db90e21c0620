"""The projects of a client's calls, as nodes on other hosts get them with each batch."""

import os
import socket
from functools import lru_cache

from meshflow.core.caller.call_batches import Function
from meshflow.core.caller.project_calls import CallProject
from meshflow.packing.calls import folder_of
from meshflow.protocol import wire
from meshflow.protocol.project import behind_stand_ins
from meshflow.sources import program
from meshflow.system.users import process_user

_MAX_NAMES = 200
"""Fewer than a run has, because they are sent so often."""

_MAX_CLIENT_NAMES = 1000
"""A stand-in needs all names of a client's folder. With more, calls start in the folders of nodes, with a note."""


class CallProjects:
    """A `ProjectSource`. `is_remote` is that of the client's route."""

    def __init__(self, *, is_remote: bool = False) -> None:
        self.host = process_user() if is_remote else socket.gethostname()
        self._is_remote = is_remote

    def find(self, function: Function) -> CallProject | None:
        """The folder in which a function was submitted, with its present names."""
        folder = function.here or os.fsdecode(folder_of(function.digest))
        if (project := behind_stand_ins.get(folder)) is not None:
            return CallProject(project.host, wire.encode(project))
        try:
            found = os.stat(folder)
        except OSError:
            return None
        return _project_at(folder, (found.st_ino, found.st_ctime_ns, found.st_mtime_ns), self._is_remote)


@lru_cache(maxsize=16)
def _project_at(folder: str, _version: object, is_remote: bool) -> CallProject | None:
    from meshflow.system.project_folder import client_project, project_at  # A mesh on one host does not need it.

    script_folder = program.folder_of() and os.path.realpath(program.folder_of())
    project = client_project(folder, script_folder) if is_remote else None
    if project is None or len(project.names) > _MAX_CLIENT_NAMES:
        project = project_at(folder, script_folder, (), _MAX_NAMES)
    return None if project is None else CallProject(project.host, wire.encode(project))
