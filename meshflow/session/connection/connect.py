"""From settings to a connection: which nodes there may be, and with which key to speak to them."""

import os
import random
import re
import socket
from collections.abc import Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING

from meshflow.config.settings import SSH_PREFIX, MeshSettings, Settings
from meshflow.errors import UsageError
from meshflow.ids import new_node_id
from meshflow.network.address import BadAddress, parse_address
from meshflow.network.folder import runtime_folder, state_path
from meshflow.network.key_ring import KeyRing
from meshflow.network.mesh_key import MeshKey
from meshflow.protocol.member import Destination, Member
from meshflow.session.connection.mesh import Link, Mesh, NoMesh
from meshflow.session.connection.route import Route
from meshflow.system.platforms import IS_LINUX, NeedsLinux

if TYPE_CHECKING:
    from meshflow.config.config import Config
    from meshflow.network.limits import TransportSettings
    from meshflow.session.connection.loop import ClientLoop
    from meshflow.store.base import Store


class _NotOverSsh(NoMesh):
    hint = ""


def open_mesh(
    settings: Settings, connect: str | None = None, environ: Mapping[str, str] = os.environ, *, kind: type[Mesh] = Mesh
) -> Mesh:
    """The mesh for a client with these settings: the mesh of the node at `connect` (`host:port`, or `ssh://host`) or
    `mesh.connect`; otherwise the one whose nodes run on this host or are named in `mesh.join`. This does not connect
    yet.

    Raises:
        BadAddress: the argument is not an address.
        BadKey, UnsafeKeyFile, BadFolder: the key of the mesh cannot be read.
    """
    mesh = settings.mesh
    requested = connect or mesh.connect
    route = _route_to(mesh, requested, environ)

    def limits() -> "TransportSettings":
        from meshflow.network.limits import TransportSettings  # Importing ZeroMQ takes 40 ms; "no mesh" needs none.

        return TransportSettings(max_message_bytes=settings.limits.max_message_bytes)

    def dial(address: Destination) -> Link:
        from meshflow.session.connection.routed_link import RoutedLink

        return RoutedLink(route, address, limits())

    def start_loop(members: Sequence[Member], max_out: int | None, names: Mapping[str, str]) -> "ClientLoop":
        from meshflow.session.connection.loop import ClientLoop

        me = new_node_id(random.SystemRandom())
        return ClientLoop(me, route, members, limits(), max_out, names, mesh.timeout_s)

    def advice() -> str:
        return _ssh_advice(requested) if requested else _up_advice(state_path(mesh.name, environ))

    return kind(
        dial,
        route.addresses,
        start_loop,
        timeout_s=mesh.timeout_s,
        route=route,
        advice=advice,
        max_message_bytes=settings.limits.max_message_bytes,
    )


def _route_to(mesh: MeshSettings, requested: str, environ: Mapping[str, str]) -> Route:
    if not requested.startswith(SSH_PREFIX):
        return _direct_route(mesh, requested, environ)
    from meshflow.session.connection.tunnel import Tunnel

    return Tunnel(requested.removeprefix(SSH_PREFIX).rstrip("/"), mesh.name, mesh.timeout_s)


def _ssh_advice(requested: str) -> str:
    host = requested.removeprefix("tcp://").rpartition(":")[0]
    if requested.startswith(SSH_PREFIX) or host.startswith(("127.", "[::1]")) or host == "localhost":
        return ""
    return f"start a node there; from outside of its network, go through ssh: --connect {SSH_PREFIX}{host}"


def _up_advice(state: Path) -> str:
    """A node that is started by hand would lack the options of the one that `up` has started."""
    from meshflow.network.remote_host import up_nodes

    for node in up_nodes(state):
        place = "" if node["host"] in ("", socket.gethostname()) else ", there"
        return f"start the node of {node['host'] or 'this host'} again{place}: meshflow up"
    from meshflow.store.host_file import history_mark
    from meshflow.store.location import EMBEDDED_FILE

    if os.path.exists(history_mark(state / EMBEDDED_FILE)):
        return "start a node: meshflow node      or see what `meshflow run` has kept: meshflow runs"
    return ""


def _direct_route(mesh: MeshSettings, requested: str, environ: Mapping[str, str]) -> Route:
    """It has the current addresses and keys from the settings and files of this host."""
    if not IS_LINUX:
        raise _NotOverSsh(str(NeedsLinux("a mesh without ssh")))
    runtime = runtime_folder(mesh.name, environ)
    ring = KeyRing(runtime, state_path(mesh.name, environ), mesh.key_file)
    try:
        given = [str(parse_address(text)) for text in ([requested] if requested else mesh.join)]
    except BadAddress as problem:
        if re.fullmatch(r"[\w.@-]+", requested):
            problem.hint = f"to go through ssh: --connect {SSH_PREFIX}{requested}"
        raise

    def addresses() -> list[str]:
        if requested:
            return given
        return [*(peer.address for peer in runtime.peers()), *given] or _shared_addresses(
            state_path(mesh.name, environ)
        )

    def keys() -> tuple[MeshKey, ...]:
        with suppress(UsageError):  # The last keys are still the best guess.
            ring.reload()  # The keys may change while a client is running.
        return ring.keys

    return Route(addresses, keys)


def _shared_addresses(state: Path) -> list[str]:
    """Those that other hosts have left in the state folder, as the login nodes of a cluster do."""
    from meshflow.network.remote_host import pool_addresses, up_addresses

    return pool_addresses(state) or up_addresses(state)


def local_store(config: "Config", environ: Mapping[str, str], *, create: bool) -> "Store | None":
    """The store that a node started here would use. None: the store belongs to another host or is replicated, or it
    does not exist yet and `create` is false."""
    if not IS_LINUX:
        return None
    from meshflow.network.folder import state_folder
    from meshflow.session.connection.own_store import own_store_url
    from meshflow.store.location import EMBEDDED_FILE
    from meshflow.store.open import open_store

    url, name = own_store_url(config, environ), config.settings.mesh.name
    if url is None:
        return None
    embedded = state_path(name, environ) / EMBEDDED_FILE
    if not url and not embedded.exists():
        if not create:
            return None
        state_folder(name, environ)
    return open_store(url, embedded)
