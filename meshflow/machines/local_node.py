"""The node on the host where `up` is typed, which the nodes of other hosts join."""

import os
import socket
import sys
from collections.abc import Sequence
from contextlib import closing, suppress
from pathlib import Path

from meshflow.config.config import Config
from meshflow.errors import MeshflowError, UsageError
from meshflow.machines import node_process
from meshflow.network.address import Address, NoAddress, advertised_address, parse_address, resolve
from meshflow.network.folder import find_key, runtime_folder, share_key, state_folder, state_path
from meshflow.protocol.member import Member
from meshflow.protocol.structs import Struct
from meshflow.session.connection.connect import open_mesh

_ANY = "0.0.0.0"


class LocalNode(Struct):
    """A node of this host."""

    member: Member
    key_file: Path
    is_new: bool
    """Whether it was started just now."""


def local_folder(mesh: str) -> str:
    """The folder of the node that `up` starts here."""
    return node_process.folder_of(mesh, f"@{socket.gethostname()}")


def key_note(mesh: str) -> Path:
    """This file exists if it was `up` that made the key permanent."""
    return state_path(mesh, os.environ) / "up" / "made-key"


def is_loopback(address: str) -> bool:
    """Whether only one host can reach this address."""
    return resolve(parse_address(address, 0)).is_loopback


def local_command(config: Config, words: Sequence[str] = (), toward: str = "") -> list[str]:
    """The command for a node here, with the arguments of `ensure_local_node`."""
    command = [sys.executable, "-P", "-m", "meshflow", "node", "--mesh", config.settings.mesh.name]
    command += ["--config", str(config.path.absolute())] if config.path else []
    command += ["--key-file", config.settings.mesh.key_file] if config.settings.mesh.key_file else []
    command += [] if config.settings.node.name or "--name" in words else ["--name", socket.gethostname()]
    return [*command, *([] if "--bind" in words else ["--bind", config.settings.mesh.bind or _bind(toward)]), *words]


def _bind(toward: str) -> str:
    if not toward or is_loopback(toward):
        return toward or _ANY
    peer = parse_address(toward, 0)
    return advertised_address(Address("::" if peer.is_ipv6 else _ANY, 0), [peer]).host


def ensure_local_node(config: Config, words: Sequence[str] = (), toward: str = "") -> LocalNode:
    """A node of this host that other hosts can reach. If there is none, one is started with the options `words`, and
    stays when this process ends. `toward` is the numeric address of a host that will join. The node listens on the
    interface that leads there; without it, on all.

    Raises:
        UsageError: the nodes of this host listen only on loopback, and nobody has asked for this.
        MeshflowError: the node does not start.
    """
    mesh = config.settings.mesh
    runtime = runtime_folder(mesh.name, os.environ)
    addresses = sorted((entry.address for entry in runtime.peers()), key=is_loopback)
    asked = words[words.index("--bind") + 1] if "--bind" in words else mesh.bind or toward
    if addresses and is_loopback(addresses[0]) and not (asked and is_loopback(asked)):
        raise loopback_refusal(toward)
    state = state_folder(mesh.name, os.environ)
    key = find_key(runtime, state, mesh.key_file)
    if not key.is_shared:
        key = share_key(runtime, state)
        node_process.create(str(key_note(mesh.name).parent))
        key_note(mesh.name).touch()
    address = addresses[0] if addresses else _start(mesh.name, local_command(config, words, toward))
    with closing(open_mesh(config.settings, address)) as connection:
        connection.connect()
        return LocalNode({each.address: each for each in connection.living()}[address], key.path, not addresses)


def loopback_refusal(toward: str = "") -> UsageError:
    """The error for a mesh that other hosts cannot reach."""
    bind = _ANY
    with suppress(NoAddress):
        bind = _bind(toward)
    return UsageError(
        "the mesh listens only on loopback, which other hosts cannot reach; stop its nodes (meshflow stop NODE), and "
        f"repeat this, or start them with: meshflow node --bind {bind}"
    )


def _start(mesh: str, command: list[str]) -> str:
    folder = local_folder(mesh)
    try:
        return node_process.start(folder, mesh, command, {}, "", [])
    except (RuntimeError, OSError) as problem:
        node_process.stop(folder)
        node_process.remove(folder, mesh)
        raise MeshflowError(f"on this host, {problem}") from None
