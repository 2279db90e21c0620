"""Where a foreground command keeps its runs: in the store that `meshflow runs` would read on this host."""

import os
import random
import socket
from contextlib import closing
from pathlib import Path
from typing import NamedTuple

from meshflow.config.config import Config
from meshflow.errors import MeshflowError
from meshflow.ids import new_run_id
from meshflow.network.folder import runtime_folder, state_folder, state_path
from meshflow.session.history.locks import CommandLocks
from meshflow.system.file_locks import lock_folder
from meshflow.system.file_systems import network_file_system

_JOB_VARIABLES = (
    "SLURM_JOB_ID",
    "SLURM_ARRAY_JOB_ID",
    "SLURM_ARRAY_TASK_ID",
    "PBS_JOBID",
    "LSB_JOBID",
    "SGE_TASK_ID",
    "_CONDOR_JOB_AD",
    "FLUX_JOB_ID",
)
"""Batch systems set one of these in each job."""


class CannotKeep(MeshflowError):
    """No store can keep the runs safely. The text is the reason."""


class Place(NamedTuple):
    """What the node of a command needs to keep its runs. All fields are JSON values."""

    command: str
    """The id of the command."""
    locks: str
    """The folder of its locks."""
    url: str
    """The store; empty: the store is reached through the nodes of the mesh."""
    mesh: dict[str, object]
    environ: dict[str, str]
    """These two are the settings and variables that lead to these nodes."""
    max_runs: int
    max_bytes: int
    output_file: str = ""
    """The file of `-O`."""
    temporary_folder: str = ""
    """For what does not fit into the store. It is removed with the command."""

    @property
    def command_locks(self) -> CommandLocks:
        """The locks of the command."""
        return CommandLocks(Path(self.locks), self.command)


def find_place(config: Config) -> Place:
    """The place for a new command with this configuration.

    Raises:
        MeshflowError, OSError: there is none.
    """
    mesh, history = config.settings.mesh, config.settings.history
    if mesh.connect:
        raise CannotKeep(f"the runs of your mesh are at {mesh.connect}; to run there, add --connect {mesh.connect}")
    _refuse_shared_disk(state_path(mesh.name, os.environ))
    state = state_folder(mesh.name, os.environ)
    settings: dict[str, object] = {"name": mesh.name, "join": [*mesh.join], "key_file": mesh.key_file}
    environ = {name: value for name, value in os.environ.items() if name.startswith("MESHFLOW_")}
    command, url = new_run_id(random.SystemRandom()), _store_of(config, state)
    return Place(command, str(lock_folder(state).absolute()), url, settings, environ, history.runs, history.size)


def _store_of(config: Config, state: Path) -> str:
    from meshflow.session.connection.own_store import own_store_url
    from meshflow.store.host_file import history_mark
    from meshflow.store.location import EMBEDDED_FILE, is_automatic
    from meshflow.store.open import is_mongo, sqlite_path

    url = own_store_url(config, os.environ)
    runtime = runtime_folder(config.settings.mesh.name, os.environ)
    if url is None or (runtime.exists() and runtime.peers()):
        url = _store_of_nodes(config, url)
        if url is None:
            return ""
    if is_mongo(url):
        return url
    if url == "memory:":
        raise CannotKeep("the store is in memory")
    path = sqlite_path(url, state / EMBEDDED_FILE).absolute()
    _refuse_shared_disk(path.parent)
    if is_automatic(url) and not path.exists():
        history_mark(path).touch()
    return f"sqlite://{path}"


def _store_of_nodes(config: Config, own_url: str | None) -> str | None:
    """The file of the running nodes, which their options may have chosen; None: their store is no file of this host."""
    from meshflow.session.connection.connect import open_mesh
    from meshflow.session.connection.mesh import NoMesh
    from meshflow.store.open import is_mongo

    with closing(open_mesh(config.settings)) as mesh:
        try:
            mesh.connect()
        except NoMesh:
            if own_url is None:
                raise CannotKeep("the store of your mesh needs its nodes, and none answers") from None
            return own_url
        members = mesh.living()
    here = f"sqlite://{socket.gethostname()}/"
    for member in members:
        path = f"/{member.store.removeprefix(here)}"
        if member.store.startswith(here) and os.path.exists(path):
            return f"sqlite://{path}"
    if own_url and is_mongo(own_url):
        return own_url
    return None


def _refuse_shared_disk(folder: Path) -> None:
    """A job would make the store its host's, or leave its runs in a file that no other host may open."""
    if any(map(os.environ.get, _JOB_VARIABLES)) and (kind := network_file_system(folder)):
        raise CannotKeep(f"this is a batch job, and {folder} is on a network disk ({kind})")
