"""`up HOST...`: checks hosts, and starts a node on each. Each host has one ssh connection and one thread, so one that
fails or is slow harms no other.

Invariant: a host is noted in the state folder before anything is written there, and until all of it is removed. So
`down` finds what an interrupted command has left.
"""

import os
import shlex
import socket
import sys
import threading
import time
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import ExitStack, closing, suppress
from itertools import chain
from pathlib import Path
from typing import TypeVar
from urllib.parse import quote, unquote

from meshflow.config.config import Config, store_url
from meshflow.environments.packages import requirements
from meshflow.errors import MeshflowError, UsageError
from meshflow.ids import NodeId
from meshflow.interpreter.python_version import PYTHON
from meshflow.machines import environment, node_process, packages, succession
from meshflow.machines.local_node import (
    LocalNode,
    ensure_local_node,
    is_loopback,
    local_command,
    local_options,
    loopback_refusal,
    option_value,
)
from meshflow.machines.ssh import find_environment, folder_on, open_session
from meshflow.network.address import Address, parse_address
from meshflow.network.folder import runtime_folder, state_path
from meshflow.network.ssh import SshError, SshSession, check_host, prompts_in_turn
from meshflow.protocol.client_messages import AskStatus, NodeStatus
from meshflow.protocol.member import Member, Status
from meshflow.protocol.replicas import SET_PREFIX
from meshflow.protocol.structs import Struct
from meshflow.session.connection.connect import open_mesh
from meshflow.store.open import is_mongo
from meshflow.version import BUILD, __version__
from meshflow.views.replicas import missing_majority

T = TypeVar("T")

Notify = Callable[[str], None]
"""Tells the user of progress, or warns. Any thread may call it."""

_JOIN_S = 15.0
_POLL_S = 0.05


class Request(Struct):
    """What `up` should start."""

    hosts: tuple[str, ...]
    words: tuple[str, ...] = ()
    """Options of `meshflow node` for the nodes of the hosts."""
    local_words: tuple[str, ...] = ()
    """Those for a node that must be started here."""
    name: str = ""
    python: str = ""
    installs: bool = False

    def __post_init__(self) -> None:
        for host in self.hosts:
            check_host(host)
        if bind := option_value(self.local_words, "--bind"):
            parse_address(bind, 0)

    def name_on(self, host: str) -> str:
        """The name of the node of a host."""
        bare = host.rpartition("@")[2]
        return f"{self.name}-{bare}" if self.name and len(self.hosts) > 1 else self.name or bare


class HostNode(Struct):
    """The node of a host."""

    member: Member
    is_new: bool


def host_note(mesh: str, host: str) -> Path:
    """The file that notes a host. It has the path of a Python there."""
    return _notes(mesh) / quote(host, safe="")


def noted_hosts(mesh: str) -> list[str]:
    """The hosts on which `up` may have left something."""
    return sorted(unquote(path.name) for path in _notes(mesh).glob("*"))


def meant_hosts(mesh: str, hosts: Sequence[str]) -> list[str]:
    """The hosts as they are noted, for names that may lack the user.

    Raises:
        UsageError: a text is not the name of a host.
    """
    for host in hosts:
        check_host(host)
    noted = noted_hosts(mesh)
    meant = [[each for each in noted if host in (each, each.rpartition("@")[2])] or [host] for host in hosts]
    return [*chain(*meant)]


def _notes(mesh: str) -> Path:
    return state_path(mesh, os.environ) / "up" / "hosts"


def on_each(hosts: Iterable[str], function: Callable[[str], T]) -> dict[str, T | MeshflowError]:
    """The result of a function for all hosts at the same time, or its error. Ctrl-C does not wait for the threads."""
    results: dict[str, T | MeshflowError] = {host: MeshflowError(f"{host}: no result") for host in hosts}

    def call(host: str) -> None:
        try:
            results[host] = function(host)
        except (MeshflowError, OSError) as problem:
            results[host] = problem if isinstance(problem, SshError) else MeshflowError(f"{host}: {problem}")

    threads = [threading.Thread(target=call, args=(host,), daemon=True) for host in results]
    with prompts_in_turn():
        for thread in threads:
            thread.start()
        for thread in threads:
            thread.join()
    return results


def status_at(config: Config, address: str) -> NodeStatus | None:
    """The state of the node at this address. None: no node with the key of this host answers."""
    with closing(open_mesh(config.settings, address)) as mesh:
        answers = mesh.ask_each([Member(NodeId(""), address)], lambda _, number: AskStatus(number))
    return next((each for each in answers.values() if isinstance(each, NodeStatus)), None)


def start_hosts(
    config: Config, request: Request, notify: Notify
) -> tuple[LocalNode | None, Mapping[str, HostNode | MeshflowError]]:
    """Start the nodes that are missing, and wait until they are members. The node here is None if no host has passed
    its checks.

    Raises: as `ensure_local_node`.
    """
    with ExitStack() as sessions:

        def check(name: str) -> _Host:
            session = sessions.enter_context(closing(open_session(name, request.python)))
            return _Host(session, config, request, notify)

        checked = on_each(request.hosts, check)
        hosts = {name: each for name, each in checked.items() if isinstance(each, _Host)}
        failed = {name: each for name, each in checked.items() if isinstance(each, MeshflowError)}
        if failed and not hosts:
            return None, failed
        addresses = [each.address for each in hosts.values() if each.address]
        toward = min(addresses, key=lambda each: (is_loopback(each), ":" in each), default="")
        local = ensure_local_node(config, request.local_words, toward)
        results = {**failed, **on_each(hosts, lambda name: hosts[name].start(local))}
    if problem := _store_problem(config, local.member):
        notify(f"warning: {problem}")
    return local, {name: results[name] for name in request.hosts}


def _store_problem(config: Config, member: Member) -> str:
    """A node knows the other replicas when the server of its own one has started."""
    has_replica = member.store.startswith(SET_PREFIX) and (state_path(member.mesh, os.environ) / "replica").exists()
    give_up_at = time.monotonic() + _JOIN_S
    while has_replica and time.monotonic() < give_up_at and (status := status_at(config, member.address)):
        if status.replicas or status.replica_problem:
            return missing_majority(status)
        time.sleep(_POLL_S)
    return ""


def planned_commands(config: Config, request: Request) -> list[str]:
    """What `start_hosts` would run. This asks no host, so what only a host knows is in capitals."""
    mesh = config.settings.mesh.name
    seeds = sorted((entry.address for entry in runtime_folder(mesh, os.environ).peers()), key=is_loopback)
    commands = [] if seeds else [shlex.join(local_command(config, request.local_words))]
    for host in request.hosts:
        folder = f"STATE-FOLDER/up/nodes/{quote(host, safe='')}"
        python = environment.python_in(folder) if request.installs else request.python or sys.executable
        if request.installs:
            install = ["uv", "pip", "install", "--python", python, "--no-deps", *requirements()]
            commands.append(shlex.join(["ssh", host, shlex.join(install)]))
        places = ["--bind", "ADDRESS-THERE", "--join", seeds[0] if seeds else "ADDRESS-HERE:PORT"]
        command = _node_command(python, mesh, request, host, places, folder)
        commands.append(shlex.join(["ssh", host, shlex.join(command)]))
    return commands


def _node_command(python: str, mesh: str, request: Request, host: str, places: Sequence[str], folder: str) -> list[str]:
    command = [python, "-P", "-m", "meshflow", "node", "--mesh", mesh, "--name", request.name_on(host)]
    return [*command, *places, "--key-file", f"{folder}/mesh.key", *request.words]


def install_on(session: SshSession, folder: str, base: str, notify: Notify) -> str:
    """Make an environment like this one in a folder of a host, from the Python `base`. Returns its Python."""
    pins = requirements()
    notify(f"{session.host}: installing MeshFlow and {len(pins)} packages")
    session.call(node_process.create, folder)
    session.call(environment.install, folder, base, PYTHON, pins, packages.archive())
    return environment.python_in(folder)


class _Host:
    """A host that has passed the checks.

    Raises:
        SshError: it has no fitting Python.
    """

    def __init__(self, session: SshSession, config: Config, request: Request, notify: Notify) -> None:
        self._session, self._config, self._request, self._notify = session, config, request, notify
        self._name, self._mesh = session.host, config.settings.mesh.name
        self._folder = folder_on(session, self._mesh)
        self.address = session.call(node_process.ssh_address)
        """The address at which ssh has reached it; empty: unknown."""
        self._nodes = self._running_nodes()
        self._python = "" if self._nodes or request.installs else self._check(request.python)

    def _running_nodes(self) -> list[str]:
        own = self._session.call(node_process.running, self._folder)
        if own is None or not own["address"]:  # `node_process.start` waits for one that is starting.
            return [] if own else self._session.call(node_process.addresses, self._mesh)
        if own["options"] != [*self._request.words] and self._request.words:
            self._notify(f"warning: the node of {self._name} keeps its options; first: meshflow down {self._name}")
        return [own["address"]]

    def _check(self, python: str) -> str:
        found = find_environment(self._session, self._mesh, python)
        warnings = packages.differences(packages.versions(), found["packages"])
        if (found["meshflow"], found["build"]) != (__version__, BUILD):
            here = f"{__version__} (build {BUILD})"
            warnings.insert(0, f"has MeshFlow {found['meshflow']} (build {found['build']}), and this is {here}")
        if warnings and not self._request.installs:
            warnings[-1] += "; --install makes an environment like this one"
        for text in warnings:
            self._notify(f"warning: {self._name} {text}")
        return found["python"]

    def start(self, local: LocalNode) -> HostNode:
        """Start its node, unless it has one, and wait until that is a member.

        Raises:
            MeshflowError: it does not start or join. A node that was started is then stopped.
        """
        if nodes := self._nodes or self._running_nodes():  # It may be this host.
            return HostNode(self._member_among(nodes, local), is_new=False)
        places = self._places(local)
        note = host_note(self._mesh, self._name)
        node_process.create(str(note.parent))
        note.write_text(self._python or self._request.python)
        try:
            return HostNode(self._await_member(self._start_node(local, places), local), is_new=True)
        except MeshflowError:
            with suppress(SshError):
                self._session.call(node_process.stop, self._folder)
                self._session.call(node_process.remove, self._folder, self._mesh)
                note.unlink()
            raise

    def _member_among(self, addresses: Sequence[str], local: LocalNode) -> Member:
        here = status_at(self._config, local.member.address)
        for member in here.members if here else ():
            is_ready = member.status is Status.ALIVE and not member.is_draining
            if is_ready and member.further_hosts and member.address in addresses:  # That may be in another network.
                return member
        is_here = is_loopback(local.member.address)
        for address in (each for each in addresses if is_here or not is_loopback(each)):
            if status_at(self._config, address) is not None:
                return self._await_member(address, local)
        raise UsageError(
            f"it has a node at {addresses[0]} that cannot be reached from here, or is of another mesh with the name "
            f"{self._mesh!r}; end that node (meshflow down {self._name}, if up has started it), or use another --mesh"
        )

    def _places(self, local: LocalNode) -> list[str]:
        """The options that say where its node listens, and which address it joins."""
        seed, further = parse_address(local.member.address), local.member.further_hosts
        if not is_loopback(str(seed)):
            reached, host = self._session.call(node_process.route_to, [seed.host, *further], seed.port)
            seed = Address(reached, seed.port)
        elif not is_loopback(host := self.address or seed.host):
            raise loopback_refusal(host)
        own = Address(host, 0 if host == seed.host else local.fixed_port)
        if further:  # With several networks, the hosts may reach each other by another one than they reach this host.
            own = Address("::" if own.is_ipv6 else "0.0.0.0", own.port)
        return ["--bind", str(own), "--join", str(seed)]

    def _start_node(self, local: LocalNode, places: Sequence[str]) -> str:
        python, request = self._python or self._install(), self._request
        if self._session.call(node_process.kills_at_logout):
            self._notify(
                f"warning: {self._name} ends the processes of users who log out (KillUserProcesses), so its node may "
                "end with this command; run it there as a service: meshflow deploy systemd"
            )
        command = _node_command(python, self._mesh, request, self._name, places, self._folder)
        variables, keys = _shared_settings(self._config, request.local_words), local.key_file.read_text("utf-8")
        note = {"options": [*request.words], "origin": socket.gethostname()}
        return self._session.call(node_process.start, self._folder, self._mesh, command, variables, keys, note)

    def _install(self) -> str:
        self._session.call(succession.tidy_environments, self._folder)
        return self._check(install_on(self._session, self._folder, self._request.python, self._notify))

    def _await_member(self, address: str, local: LocalNode) -> Member:
        """Both nodes answer this host, and the one here knows the other."""
        give_up_at = time.monotonic() + _JOIN_S
        while (status := status_at(self._config, address)) is not None and time.monotonic() < give_up_at:
            if status.member.is_draining:
                raise UsageError(f"its node is draining; repeat this after: meshflow down {self._name}")
            here = status_at(self._config, local.member.address)
            known = (here.member, *here.members) if here else ()
            if any(each.id == status.member.id and each.status is Status.ALIVE for each in known):
                return status.member
            time.sleep(_POLL_S)
        if status is None and not self._session.call(node_process.wait, self._folder, 0.0):
            raise UsageError(
                f"its node at {address} cannot be reached from here; with a firewall, open a port on all hosts, and "
                "name it: --bind ADDRESS:PORT"
            )
        raise UsageError(f"its node has not joined the mesh: {self._session.call(node_process.log_end, self._folder)}")


def _shared_settings(config: Config, local_words: Sequence[str]) -> dict[str, str]:
    """The variables for the settings that all nodes must have in common. Arguments would show a password."""
    settings = config.settings
    url = option_value([*local_words, *local_options(settings.mesh.name)], "--store") or store_url(settings.store)
    is_shared = is_mongo(url) and not any(name in url for name in ("localhost", "127.0.0.1", "[::1]"))
    variables = {
        "MESHFLOW_STORE__URL": url if is_shared else "",
        "MESHFLOW_MESH__PRESET": settings.mesh.preset,
        "MESHFLOW_LIMITS__MAX_MESSAGE_BYTES": str(settings.limits.max_message_bytes),
    }
    # Hosts may share a settings file that has the address of another.
    return {name: value for name, value in variables.items() if value} | {"MESHFLOW_MESH__ADVERTISE": ""}
