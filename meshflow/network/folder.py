"""The files in the folders of a mesh, by which nodes and clients of one host find each other. `private.py` says which
folders.

In the runtime folder:

    mesh.key          the key of a mesh on this host only, created by the first process; or a link to the file
                      that the first node was given, with the key of a mesh of several hosts
    nodes/<id>.json   one for each node

Processes that find files of a killed node delete them.

In the state folder, beside the embedded store:

    mesh.key          the key of a mesh that is shared with other hosts; created on request
    up/               what `meshflow up` keeps: `machines/node_process.py` and `machines/roster.py`
    pools/<name>/     the output of a pool's jobs, and the file `addresses`: where to listen, and the nodes to join

Files always appear complete, so several processes may start at the same time.
"""

import json
import os
import socket
import tempfile
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import asdict
from pathlib import Path

from meshflow.ids import NodeId
from meshflow.network.address import Address
from meshflow.network.key_files import create_key_file, read_keys, replace_keys
from meshflow.network.mesh_key import KeyRequired, MeshKey, make_key
from meshflow.network.private import STATE_VARIABLE, BadFolder, PrivateFolder, runtime_location, state_location
from meshflow.protocol.structs import Struct
from meshflow.protocol.wire import PROTOCOL_VERSION

ADDRESSES_FILE = "addresses"

_KEY_FILE = "mesh.key"
_STATE_INDEX, _START_INDEX = 0, 19
"""The positions of these values in /proc/<pid>/stat, after the name of the program (proc(5): fields 3 and 22)."""


class NodeEntry(Struct):
    """The information of a node for other nodes and clients on its host."""

    id: NodeId
    name: str
    address: str
    started_at: float
    """The wall clock time of the start."""
    protocol: int
    host: str
    pid: int
    born: str
    """The start time of the process in the form of its host, because a pid may be used again; empty: the host does not
    provide it."""


class RuntimeFolder:
    """The runtime folder of a mesh. It is created when needed, and again if it has disappeared."""

    def __init__(self, folder: PrivateFolder) -> None:
        self._folder = folder
        self._keys: tuple[MeshKey, ...] = ()

    def keys(self) -> tuple[MeshKey, ...]:
        """The keys of the mesh on this host, the current one first. If there is none, it is created.

        Raises:
            BadFolder: the folder cannot be used.
            BadKey, UnsafeKeyFile: there is a key file, and it cannot be used.
        """
        path = self._folder.ready() / _KEY_FILE
        try:
            if path.is_symlink() and not path.exists():
                path.unlink()  # The link leads to a file that no longer exists (`link_key_file`).
            self._keys = read_keys(path) if path.exists() else create_key_file(path, self._keys or (make_key(),))
        except OSError as problem:
            raise self._folder.error_for(problem) from problem
        return self._keys

    def replace_keys(self, keys: tuple[MeshKey, ...]) -> None:
        """Replace the keys.

        Raises:
            BadFolder, OSError: they cannot be written; the old ones are still there.
        """
        replace_keys(self._folder.ready() / _KEY_FILE, keys)
        self._keys = keys

    def follow(self, keys: tuple[MeshKey, ...]) -> None:
        """The shared key of this mesh, which is stored elsewhere, has changed. Replace the copy here, so that no
        revoked key remains.

        Raises:
            OSError: it cannot be written.
        """
        self._keys = ()
        if self.key_path.exists():
            self.replace_keys(keys)

    def link_key_file(self, key_file: Path) -> None:
        """Tell clients and later nodes on this host the key file of the first node.

        Raises:
            BadFolder: the folder cannot be used.
        """
        target, path = os.path.realpath(key_file), self._folder.ready() / _KEY_FILE
        if os.path.realpath(path) == target:
            return
        try:
            with tempfile.TemporaryDirectory(prefix=".", dir=path.parent) as temporary:
                os.symlink(target, os.path.join(temporary, _KEY_FILE))
                os.replace(os.path.join(temporary, _KEY_FILE), path)
        except OSError as problem:
            raise self._folder.error_for(problem) from problem

    def ready(self) -> Path:
        """The path of the folder. It is created if necessary.

        Raises:
            BadFolder: the folder cannot be used.
        """
        return self._folder.ready()

    @property
    def key_path(self) -> Path:
        """The path of the file with these keys."""
        return self._folder.path / _KEY_FILE

    def register(self, node: NodeId, name: str, address: str, started_at: float) -> None:
        """Write the entry of this process's node. Must be repeated every minute: it restores removed files, including
        the key if this object has returned it before.

        Raises:
            BadFolder: the folder cannot be used.
            BadKey, UnsafeKeyFile: there is a key file, and it cannot be used.
        """
        if self._keys:
            self.keys()
        pid = os.getpid()
        entry = NodeEntry(
            node, name, address, started_at, PROTOCOL_VERSION, socket.gethostname(), pid, _start_time(pid)
        )
        try:
            _write_atomically(self._folder.ready() / "nodes" / f"{node}.json", json.dumps(asdict(entry)))
        except OSError as problem:
            raise self._folder.error_for(problem) from problem

    def unregister(self, node: NodeId) -> None:
        """Remove the entry of a node, if it still exists."""
        with suppress(OSError):
            (self._folder.path / "nodes" / f"{node}.json").unlink()

    def exists(self) -> bool:
        """Whether the folder was created. Until then, this host has had no node."""
        return os.path.exists(self._folder.path)

    def peers(self) -> list[NodeEntry]:
        """The nodes of this host, beginning with the oldest. Entries of processes that have ended are removed.

        Raises:
            BadFolder: the folder cannot be used.
        """
        found = []
        for path in (self._folder.ready() / "nodes").glob("*.json"):
            with suppress(OSError, ValueError, TypeError):  # Another reader removed it, or another release wrote it.
                entry = NodeEntry(**json.loads(path.read_text("utf-8")))
                is_here = entry.host == socket.gethostname()
                if _is_running(entry) and (is_here or entry.born):
                    found.append(entry)  # The name of this host may have changed.
                elif is_here:  # Otherwise several hosts share the folder, and this one cannot check the process.
                    path.unlink()
        return sorted(found, key=lambda entry: (entry.started_at, entry.id))


def runtime_folder(mesh: str, environ: Mapping[str, str]) -> RuntimeFolder:
    """The runtime folder of the mesh with this name. It is not created yet.

    Raises:
        BadMeshName: `mesh` cannot be the name of a folder.
    """
    return RuntimeFolder(runtime_location(mesh, environ))


def state_path(mesh: str, environ: Mapping[str, str]) -> Path:
    """The path of the state folder of the mesh, which may not exist yet.

    Raises:
        BadMeshName: `mesh` cannot be the name of a folder.
        BadFolder: no environment variable contains a place for it.
    """
    return state_location(mesh, environ).path


def state_folder(mesh: str, environ: Mapping[str, str]) -> Path:
    """The state folder of the mesh, created if necessary. If it cannot be used, this is an error, and no other place is
    used: otherwise accepted runs could get lost.

    Raises:
        BadMeshName: `mesh` cannot be the name of a folder.
        BadFolder: it cannot be used.
    """
    return state_location(mesh, environ).ready()


def pool_folder(state: Path, name: str) -> Path:
    """The folder of a pool, which may not exist."""
    return state / "pools" / name


# --- the key of a mesh: of this host, or shared ---


class FoundKey(Struct):
    """The key to use, and its origin."""

    keys: tuple[MeshKey, ...]
    """The current key, followed by the other valid keys."""
    path: Path
    is_shared: bool
    """Whether a user has created or copied the key for several hosts."""

    @property
    def key(self) -> MeshKey:
        """The current key."""
        return self.keys[0]

    def check_bind(self, numeric: Address) -> None:
        """Refuse to listen on an address for other hosts, if other hosts cannot have the key.

        Raises:
            KeyRequired: other hosts can reach the address, but cannot have the key.
        """
        if not self.is_shared and not numeric.is_loopback:
            raise KeyRequired(str(numeric))


def shared_key_path(state: Path) -> Path:
    """The path of the key that `share_key` writes."""
    return state / _KEY_FILE


def _kept_key_path(state: Path) -> Path:
    if not os.path.exists(state / "up"):
        return shared_key_path(state)
    from meshflow.network.remote_host import up_keys  # Most commands start without its imports.

    return [*up_keys(state), shared_key_path(state)][0]


def find_key(runtime: RuntimeFolder, state: Path, key_file: str = "") -> FoundKey:
    """The key in `key_file`; otherwise that of the node of `up`; otherwise the one that `share_key` has stored;
    otherwise the one of this host's mesh, which is created if necessary.

    Raises:
        BadFolder: the runtime folder is needed and cannot be used.
        BadKey, UnsafeKeyFile: there is a key file, and it cannot be used.
    """
    shared = Path(key_file) if key_file else _kept_key_path(state)
    if key_file or os.path.exists(shared):  # `Path.exists` raises an error if the folder is not readable.
        return FoundKey(read_keys(shared), shared, is_shared=True)
    return FoundKey(runtime.keys(), runtime.key_path, is_shared=runtime.key_path.is_symlink())


def share_key(runtime: RuntimeFolder, state: Path) -> FoundKey:
    """Make the key of this host's mesh available for other hosts: from now on, `find_key` finds it in the folder
    `state`, which must exist. The key does not change, so running nodes are not affected. A second call has no effect.

    Raises:
        BadFolder: one of the folders cannot be used.
        BadKey, UnsafeKeyFile: there is a key file, and it cannot be used.
    """
    path = _kept_key_path(state)
    try:
        return FoundKey(
            read_keys(path) if path.exists() else create_key_file(path, runtime.keys()), path, is_shared=True
        )
    except OSError as problem:
        raise BadFolder(state, str(problem.strerror), STATE_VARIABLE) from problem


# --- whole files, running processes ---


def _write_atomically(path: Path, text: str) -> None:
    path.parent.mkdir(0o700, exist_ok=True)
    handle, temporary = tempfile.mkstemp(prefix=".", dir=path.parent)
    try:
        with os.fdopen(handle, "w", encoding="utf-8") as file:
            file.write(text)
        os.replace(temporary, path)
    except OSError:
        os.unlink(temporary)
        raise


def _is_running(entry: NodeEntry) -> bool:
    try:
        os.kill(entry.pid, 0)
    except ProcessLookupError:
        return False
    except PermissionError:
        pass
    return _start_time(entry.pid) == entry.born


def _start_time(pid: int) -> str:
    try:
        fields = Path(f"/proc/{pid}/stat").read_text("ascii", "replace").rpartition(")")[2].split()
    except OSError:
        return ""
    return "ended" if fields[_STATE_INDEX] in "ZX" else fields[_START_INDEX]
