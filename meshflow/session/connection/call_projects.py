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

_MAX_NAMES = 200
"""Fewer than a run has, because they are sent so often."""


class CallProjects:
    """A `ProjectSource`."""

    def __init__(self) -> None:
        self.host = socket.gethostname()

    def find(self, function: Function) -> CallProject | None:
        """The folder in which a function was submitted, with its present names."""
        folder = function.here or os.fsdecode(folder_of(function.digest))
        if (project := behind_stand_ins.get(folder)) is not None:
            return CallProject(project.host, wire.encode(project))
        try:
            found = os.stat(folder)
        except OSError:
            return None
        return _project_at(folder, (found.st_ino, found.st_ctime_ns))


@lru_cache(maxsize=16)
def _project_at(folder: str, _version: object) -> CallProject | None:
    from meshflow.system.project_folder import project_at  # A mesh on one host does not need it.

    script_folder = program.folder_of()
    project = project_at(folder, script_folder and os.path.realpath(script_folder), (), _MAX_NAMES)
    return None if project is None else CallProject(project.host, wire.encode(project))
