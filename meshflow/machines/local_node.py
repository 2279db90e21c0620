"""The node on the host where `up` is typed, which the nodes of other hosts join."""

import operator
import os
import socket
import sys
from collections.abc import Sequence
from contextlib import closing, suppress
from pathlib import Path
from urllib.parse import unquote

from meshflow.config.config import Config, store_url
from meshflow.errors import MeshflowError, UsageError
from meshflow.machines import environment, node_process, roster
from meshflow.machines.kept_node import changed, option_value, start_node
from meshflow.network.address import Address, NoAddress, advertised_address, is_loopback, parse_address, resolve
from meshflow.network.folder import find_key, runtime_folder, share_key, shared_key_path, state_folder, state_path
from meshflow.network.remote_host import up_nodes
from meshflow.protocol.member import Member
from meshflow.protocol.structs import Struct
from meshflow.session.connection.connect import open_mesh
from meshflow.session.connection.mesh import NoMesh
from meshflow.store.host_file import is_store_of_mesh, mark_of, own_file, owner_of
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


def local_folder(mesh: str) -> str:
    """The folder of the node that `up` starts on this host, wherever that is typed."""
    return node_process.folder_for(mesh, f"@{socket.gethostname()}")


def local_name(mesh: str) -> str:
    """The name of this host in the roster."""
    return os.path.basename(local_folder(mesh))


def other_local_hosts(mesh: str) -> list[str]:
    """The other hosts with this state folder on which `up` was typed, such as the login nodes of a cluster."""
    own = Path(local_folder(mesh))
    return sorted(path.name.removeprefix("@") for path in own.parent.glob("@*") if path != own)


def local_words(config: Config, typed: Sequence[str] = (), toward: str = "") -> list[str]:
    """All options for a node here, with the arguments of `ensure_local_node`."""
    mesh, folder = config.settings.mesh, local_folder(config.settings.mesh.name)
    node = node_process.noted(folder)
    if not local_name(mesh.name).startswith("@"):
        return changed(node.get("words") or _words_of_added_node(mesh.name, folder), typed)
    name = [] if config.settings.node.name else ["--name", socket.gethostname()]
    toward = toward or "".join(parse_address(each).host for each in _peers(mesh.name)[:1] if not is_loopback(each))
    words = node.get("words") or ["--mesh", mesh.name, *name, *place_words(mesh.bind, toward)]
    settings = {"--config": config.path and config.path.absolute(), "--key-file": mesh.key_file, "--bind": mesh.bind}
    words = changed(words, [word for option, value in settings.items() if value for word in (option, str(value))])
    return changed(words, changed(node.get("options", ()), typed))


def _words_of_added_node(mesh: str, folder: str) -> list[str]:
    """Version 0.2.0 has noted only the chosen options. With any `--join`, a node begins no store."""
    node = node_process.noted(folder)
    own, name = parse_address(node["address"] or _ANY, 0), unquote(local_name(mesh)).rpartition("@")[2]
    seed = own
    with suppress(MeshflowError):
        seed = resolve(Address(node["origin"], own.port))
    places = ["--bind", own.host, "--join", [*_peers(mesh), str(seed)][0], "--key-file", f"{folder}/mesh.key"]
    return ["--mesh", mesh, "--name", name, *places, *node["options"]]


def _peers(mesh: str) -> list[str]:
    return [at for name, entry in roster.read(mesh).items() if name != local_name(mesh) for at in entry["addresses"]]


def place_words(bind: str, toward: str) -> list[str]:
    """Where the node of the first host listens, with the setting `bind`; for `toward`, see `ensure_local_node`."""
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
    ends. It is the one that this host has kept, if any, and `words` change its options. `toward` is the numeric address
    of a host that will join. The node listens on all interfaces, and the one that leads there has its main address,
    which is all that replicas use.

    Raises:
        UsageError: the nodes of this host listen only on loopback, and nobody has asked for this.
        MeshflowError: the node does not start.
    """
    mesh, runtime = config.settings.mesh, runtime_folder(config.settings.mesh.name, os.environ)
    options, all_words = changed(local_options(mesh.name), words), local_words(config, words, toward)
    addresses = sorted((entry.address for entry in runtime.peers()), key=is_loopback)
    if not addresses and (process := node_process.running(local_folder(mesh.name))) and process["address"]:
        addresses = [process["address"]]  # Its session had another runtime folder, or a logout has removed it.
    if not addresses:
        _check_store_is_here(config, all_words)
    asked = option_value(options, "--bind") or mesh.bind or toward
    if addresses and is_loopback(addresses[0]) and not (asked and is_loopback(asked)) and "--join" not in all_words:
        raise loopback_refusal(toward)
    state = state_folder(mesh.name, os.environ)
    key = find_key(runtime, state, option_value(all_words, "--key-file"))
    if not key.is_shared:
        key = share_key(runtime, state)
        node_process.create(str(node_process.key_note(mesh.name).parent))
        node_process.key_note(mesh.name).touch()
    elif key.path == runtime.key_path:  # This link is lost at a reboot.
        all_words += ["--key-file", os.path.realpath(key.path)]
    address = addresses[0] if addresses else _start(mesh.name, all_words, options)
    if (member := member_at(config, address)) is None:
        raise UsageError("the node of this host is about to leave; repeat this when it has")
    port = parse_address(address).port
    fixed_port = parse_address(option_value(all_words, "--bind") or _ANY, 0).port or port * (port < _FIRST_FREE_PORT)
    return LocalNode(member, key.path, not addresses, fixed_port)


def member_at(config: Config, address: str) -> Member | None:
    """The node at this address; None: it is draining.

    Raises: as `Mesh.connect`.
    """
    with closing(open_mesh(config.settings, address)) as connection:
        connection.connect()
        return next((each for each in connection.living() if each.address == address and not each.is_draining), None)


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
    if not node_process.noted(local_folder(mesh.name)) and not shared_key_path(state).exists():
        for node in up_nodes(state):
            raise UsageError(
                f"this state folder has the node of {node['host']}, and this host is not of its mesh; on a host of "
                f"that mesh, type: meshflow up {socket.gethostname()}; or use another --mesh"
            )
    first = state / EMBEDDED_FILE
    stores = [*filter(is_store_of_mesh, (first, *state.glob(f"{first.stem}-*{first.suffix}")))]
    if stores and own_file(first) not in stores and (owner := owner_of(stores[0])) != socket.gethostname():
        advice = f"use another --mesh; if that host is gone for good: rm {mark_of(stores[0])}"
        raise UsageError(text.format(owner, advice))


def local_options(mesh: str) -> list[str]:
    """The options with which `up` has started the node here."""
    return [*node_process.noted(local_folder(mesh)).get("options", ())]


def loopback_refusal(toward: str = "") -> UsageError:
    """The error for a mesh that other hosts cannot reach."""
    bind = _ANY
    with suppress(NoAddress):
        bind = _bind(toward)
    return UsageError(
        "the mesh listens only on loopback, which other hosts cannot reach; stop its nodes (meshflow stop NODE), and "
        f"repeat this, or start them with: meshflow node --bind {bind}"
    )


def _start(mesh: str, words: Sequence[str], options: Sequence[str]) -> str:
    """The first host uses the Python of the command; the others keep the one that was found or installed for them."""
    folder, node = local_folder(mesh), node_process.noted(local_folder(mesh))
    kept = [] if local_name(mesh).startswith("@") else [node.get("python", ""), environment.python_in(folder)]
    python = next(filter(os.path.exists, kept), sys.executable)
    try:
        return start_node(operator.call, mesh, folder, python, words, options, node.get("variables", {}))
    except (RuntimeError, OSError) as problem:
        if not node:
            node_process.remove(folder, mesh, keeps_roster=True)
        raise MeshflowError(f"on this host, {problem}") from None
