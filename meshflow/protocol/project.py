"""The folder in which the tasks of a run start (`docs/internals/project-folder.md`)."""

import os
from typing import NamedTuple

from meshflow.protocol.folders import BoundFolder, FolderIdentity
from meshflow.protocol.member import HostPath
from meshflow.protocol.structs import Struct

PLOT_SETTINGS = "matplotlibrc"
READ_ON_IMPORT = {PLOT_SETTINGS: "matplotlib", ".numba_config.yaml": "numba"}
"""Files in the current folder that a package reads when it is imported, each with that package."""

LEVELS_ABOVE = 4
"""The number of folders above a project whose names other hosts know."""


class ProjectHost(NamedTuple):
    """What owners know of a project."""

    place: HostPath
    queues: tuple[str, ...]
    """Those that the host has served at the submission."""


class Project(Struct, tag=245):
    """The project of a run, as its submitter has seen it."""

    folders: tuple[FolderIdentity, ...]
    """Tasks start in the first. A second one has the script, which reaches its files through `__file__`."""
    queues: tuple[str, ...]
    """As in `ProjectHost`."""
    names: tuple[bytes, ...] = ()
    """The entries of the first folder. Of a large folder, only some. Bundles have none, because they are many."""
    parent_names: tuple[bytes, ...] = ()
    """The same for the folder above it."""
    aliases: tuple[FolderIdentity, ...] = ()
    """Other paths to its files: those of the first folder through a link, and the targets of the links in it."""
    outer_names: tuple[tuple[bytes, ...], ...] = ()
    """As `parent_names`, for the folders above the parent, from the innermost."""
    beside_scripts: tuple[bytes, ...] = ()
    """Only for a client: the paths of the other entries in the folders of its submitted code, except for `names`."""

    @property
    def path(self) -> str:
        """Where tasks start."""
        return os.fsdecode(self.folders[0].path)

    @property
    def is_on_client(self) -> bool:
        """Whether no task can move to the project, because it is on the computer of a client."""
        return self.folders[0].is_of_client

    @property
    def bound_folders(self) -> tuple[BoundFolder, ...]:
        """The folders, which the submitter's host serves."""
        return tuple([BoundFolder(each, each.host) for each in self.folders])

    @property
    def host(self) -> ProjectHost:
        """For the owners of its dag runs."""
        return ProjectHost(self.bound_folders[0].place, self.queues)


behind_stand_ins: dict[str, Project] = {}
"""In a task process: the projects by the paths of their stand-ins, for the calls of a task's own client."""
