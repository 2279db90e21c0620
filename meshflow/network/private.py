"""The private folders of a user on one host.

    runtime   MESHFLOW_RUNTIME_DIR, or XDG_RUNTIME_DIR/meshflow if it belongs to us, or <temporary>/meshflow-<uid>
    state     MESHFLOW_STATE_DIR, or XDG_STATE_HOME/meshflow, or ~/.local/state/meshflow

Each mesh name has its own folder in both. Files in the runtime folder may be deleted at any time: at a reboot, when the
user logs out (systemd), or when temporary files are cleaned. Files in the state folder stay.

A folder is used only if it belongs to us and is closed to others. Everybody can create names in the temporary folder,
and anybody who can change our files would control the mesh.
"""

import os
import re
import stat
import tempfile
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path

from meshflow.errors import UsageError
from meshflow.protocol.structs import Struct
from meshflow.system.platforms import require_linux

_MESH_NAME = re.compile(r"[A-Za-z0-9_][A-Za-z0-9_.-]{0,63}")
_RUNTIME_VARIABLE = "MESHFLOW_RUNTIME_DIR"
STATE_VARIABLE = "MESHFLOW_STATE_DIR"


class BadMeshName(UsageError):
    """A mesh name that cannot be the name of a folder."""


class BadFolder(UsageError):
    """A folder cannot be created or written, or is not private to this user."""

    def __init__(self, path: Path, reason: str, variable: str) -> None:
        super().__init__(
            f"cannot use the folder '{path}': {reason}; correct this, or name another folder in {variable}"
        )


class PrivateFolder(Struct):
    """The folder of one mesh. It is created when it is needed."""

    base: Path
    mesh: str
    variable: str
    """The environment variable for another base folder."""

    def __post_init__(self) -> None:
        if not _MESH_NAME.fullmatch(self.mesh):
            raise BadMeshName(f"{self.mesh!r} cannot name a mesh; expected up to 64 letters, digits, '_', '.' and '-'")

    @property
    def path(self) -> Path:
        """The path of the folder, which may not exist yet."""
        return self.base / self.mesh

    def ready(self) -> Path:
        """The path of the folder. It then exists, belongs to this user, and is closed to others.

        Raises:
            BadFolder: this is not possible.
        """
        try:
            _make_all(self.base.parent)
            for folder, banned in ((self.base, stat.S_IWGRP | stat.S_IWOTH), (self.path, stat.S_IRWXG | stat.S_IRWXO)):
                if not os.path.lexists(folder):  # On a disk that hangs, even a needless mkdir does.
                    with suppress(FileExistsError):
                        folder.mkdir(0o700)
                self._check(folder, banned)
        except OSError as problem:
            raise self.error_for(problem) from problem
        return self.path

    def _check(self, folder: Path, banned: int) -> None:
        # The name may be this user's link to a larger disk. A link of another user is an attack.
        owners = (folder.lstat().st_uid, folder.stat().st_uid)
        mode = stat.S_IMODE(folder.stat().st_mode)
        if owners != (os.getuid(), os.getuid()):
            raise BadFolder(folder, f"it belongs to user {max(owners)}, not to user {os.getuid()}", self.variable)
        if not folder.is_dir():
            raise BadFolder(folder, "it is not a folder", self.variable)
        if mode & banned:
            raise BadFolder(folder, f"it is open to others (mode {mode:04o}), run: chmod 700 '{folder}'", self.variable)

    def error_for(self, problem: OSError) -> BadFolder:
        """The error for a file in this folder that could not be used."""
        return BadFolder(self.path, str(problem.strerror or problem), self.variable)


def _make_all(folder: Path) -> None:
    """Create a folder and its missing parents. A user with write access to one of the parents could replace the
    folder."""
    if not folder.is_dir():
        _make_all(folder.parent)
        folder.mkdir(0o700, exist_ok=True)


def runtime_location(mesh: str, environ: Mapping[str, str]) -> PrivateFolder:
    """The folder in which the nodes of this host find each other.

    Raises:
        BadMeshName: `mesh` cannot be the name of a folder.
    """
    require_linux("a mesh without ssh")
    chosen = _absolute(environ.get(_RUNTIME_VARIABLE))
    if chosen is None:
        system = _absolute(environ.get("XDG_RUNTIME_DIR"))
        if system is not None and os.path.isdir(system) and system.stat().st_uid == os.getuid():
            chosen = system / "meshflow"
        else:
            chosen = Path(tempfile.gettempdir(), f"meshflow-{os.getuid()}")
            # cron does not name the folder of the user's logins.
            login = Path(f"/run/user/{os.getuid()}/meshflow")
            chosen = login if _has_nodes(login / mesh) and not _has_nodes(chosen / mesh) else chosen
    return PrivateFolder(chosen, mesh, _RUNTIME_VARIABLE)


def _has_nodes(folder: Path) -> bool:
    with suppress(OSError):
        return bool(os.listdir(folder / "nodes"))
    return False


def state_location(mesh: str, environ: Mapping[str, str]) -> PrivateFolder:
    """The folder of the embedded store and the shared key.

    Raises:
        BadMeshName: `mesh` cannot be the name of a folder.
        BadFolder: no environment variable contains a place for it.
    """
    require_linux("a mesh without ssh")
    chosen = _absolute(environ.get(STATE_VARIABLE))
    if chosen is None:
        system, home = _absolute(environ.get("XDG_STATE_HOME")), _absolute(environ.get("HOME"))
        if system is None and home is None:
            raise BadFolder(Path("~/.local/state/meshflow"), "HOME is not set", STATE_VARIABLE)
        chosen = (system or Path(str(home), ".local", "state")) / "meshflow"
    return PrivateFolder(chosen, mesh, STATE_VARIABLE)


def _absolute(text: str | None) -> Path | None:
    """The path in `text`, if it is absolute. The XDG specification says that relative paths must be ignored. The
    variables of MeshFlow follow this rule."""
    return Path(text) if text and os.path.isabs(text) else None
