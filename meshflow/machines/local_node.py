"""The node on the host where `up` is typed, which the nodes of other hosts join."""

import os
import socket
import sys
from collections.abc import Sequence
from contextlib import closing, suppress
from pathlib import Path

from meshflow.config.config import Config, store_url
from meshflow.errors import MeshflowError, UsageError
from meshflow.machines import node_process
from meshflow.network.address import Address, NoAddress, advertised_address, parse_address, resolve
from meshflow.network.folder import find_key, runtime_folder, share_key, state_folder, state_path
from meshflow.network.remote_host import up_nodes
from meshflow.passwords import hide_passwords
from meshflow.protocol.member import Member
from meshflow.protocol.structs import Struct
from meshflow.session.connection.connect import open_mesh
from meshflow.session.connection.mesh import NoMesh
from meshflow.store.host_file import mark_of, own_file, owner_of
from meshflow.store.location import EMBEDDED_FILE, is_automatic, read_location

_ANY = "0.0.0.0"
_FIRST_FREE_PORT = 32768
"""The system chooses ports from here on."""


class LocalNode(Struct):
    """A node of this host."""

    member: Member
    key_file: Path
    is_new: bool
    """Whether it was started just now."""
    fixed_port: int = 0
    """The port that the user has chosen, probably for a firewall; 0: none."""


def option_value(words: Sequence[str], option: str) -> str:
    """The word after this option; empty: it is not there."""
    return words[words.index(option) + 1] if option in words else ""


def local_folder(mesh: str) -> str:
    """The folder of the node that `up` starts here."""
    return node_process.folder_of(mesh, f"@{socket.gethostname()}")


def other_local_hosts(mesh: str) -> list[str]:
    """The other hosts with this state folder on which `up` was typed, such as the login nodes of a cluster."""
    own = Path(local_folder(mesh))
    return sorted(path.name.removeprefix("@") for path in own.parent.glob("@*") if path != own)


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
    return [*command, *([] if "--bind" in words else _place(config.settings.mesh.bind, toward)), *words]


def _place(bind: str, toward: str) -> list[str]:
    if bind or not toward or is_loopback(toward):
        return ["--bind", bind or toward or _ANY]
    return ["--bind", "::" if parse_address(toward, 0).is_ipv6 else _ANY, "--toward", toward]


def _bind(toward: str) -> str:
    if not toward or is_loopback(toward):
        return toward or _ANY
    peer = parse_address(toward, 0)
    return advertised_address(Address("::" if peer.is_ipv6 else _ANY, 0), [peer]).host


def ensure_local_node(config: Config, words: Sequence[str] = (), toward: str = "") -> LocalNode:
    """A node of this host that other hosts can reach. If there is none, one is started, and stays when this process
    ends. `words` are its options; empty: those of the one that has died. `toward` is the numeric address of a host that
    will join. The node listens on all interfaces, and the one that leads there has its main address, which is all that
    replicas use.

    Raises:
        UsageError: the nodes of this host listen only on loopback, and nobody has asked for this.
        MeshflowError: the node does not start.
    """
    mesh = config.settings.mesh
    words, runtime = words or local_options(mesh.name), runtime_folder(mesh.name, os.environ)
    addresses = sorted((entry.address for entry in runtime.peers()), key=is_loopback)
    if not addresses and (process := node_process.running(local_folder(mesh.name))) and process["address"]:
        addresses = [process["address"]]  # Its session had another runtime folder, or a logout has removed it.
    if not addresses:
        _check_store_is_here(config, words)
    asked = option_value(words, "--bind") or mesh.bind or toward
    if addresses and is_loopback(addresses[0]) and not (asked and is_loopback(asked)):
        raise loopback_refusal(toward)
    state = state_folder(mesh.name, os.environ)
    key = find_key(runtime, state, mesh.key_file)
    if not key.is_shared:
        key = share_key(runtime, state)
        node_process.create(str(key_note(mesh.name).parent))
        key_note(mesh.name).touch()
    address = addresses[0] if addresses else _start(mesh.name, local_command(config, words, toward), words)
    with closing(open_mesh(config.settings, address)) as connection:
        connection.connect()
        member = next((each for each in connection.living() if each.address == address), None)
    if member is None or member.is_draining:
        raise UsageError("the node of this host is about to leave; repeat this when it has")
    return LocalNode(member, key.path, not addresses, _fixed_port(config, words, parse_address(address).port))


def _check_store_is_here(config: Config, words: Sequence[str]) -> None:
    """A node would silently begin a second store, if another host with this state folder has the first."""
    mesh = config.settings.mesh
    state, url = state_path(mesh.name, os.environ), option_value(words, "--store") or store_url(config.settings.store)
    if mesh.join or "--join" in words or not is_automatic(url) or read_location(state).generation:
        return
    text = "the runs of this mesh are on {}, which shares this state folder; type this there, or {}"
    for node in up_nodes(state):
        if node["host"] != socket.gethostname() and node["address"] and not node["word"]:
            with suppress(NoMesh), closing(open_mesh(config.settings, node["address"])) as connection:
                connection.connect()
                raise UsageError(text.format(node["host"], f"add --join {node['address'].removeprefix('tcp://')}"))
    if (store := state / EMBEDDED_FILE).exists() and not own_file(store).exists():
        advice = f"use another --mesh; if that host is gone for good: rm {mark_of(store)}"
        raise UsageError(text.format(owner_of(store), advice))


def local_options(mesh: str) -> list[str]:
    """The options with which `up` has started the node here."""
    return [*node_process.noted(local_folder(mesh)).get("options", ())]


def _fixed_port(config: Config, words: Sequence[str], port: int) -> int:
    mesh = config.settings.mesh
    bind = option_value([*words, *local_options(mesh.name)], "--bind") or mesh.bind or _ANY
    return parse_address(bind, 0).port or (port if port < _FIRST_FREE_PORT else 0)


def loopback_refusal(toward: str = "") -> UsageError:
    """The error for a mesh that other hosts cannot reach."""
    bind = _ANY
    with suppress(NoAddress):
        bind = _bind(toward)
    return UsageError(
        "the mesh listens only on loopback, which other hosts cannot reach; stop its nodes (meshflow stop NODE), and "
        f"repeat this, or start them with: meshflow node --bind {bind}"
    )


def _start(mesh: str, command: list[str], words: Sequence[str]) -> str:
    folder, variables, url = local_folder(mesh), {}, option_value(words, "--store")
    if hide_passwords(url) != url:  # Other users of this host see the arguments.
        command, variables = [word for word in command if word not in ("--store", url)], {"MESHFLOW_STORE__URL": url}
    note = {"options": [*words], "origin": socket.gethostname()}
    try:
        return node_process.start(folder, mesh, command, variables, "", note)
    except (RuntimeError, OSError) as problem:
        node_process.stop(folder)
        node_process.remove(folder, mesh)
        raise MeshflowError(f"on this host, {problem}") from None
