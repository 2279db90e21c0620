"""`up`: checks hosts, and starts a node on each; without names, on all hosts of the roster (`roster.py`).

Invariants:
1. A host is in the roster before anything is written there, and until all of it is removed. So `down` finds what an
   interrupted command has left.
2. Of two keys of one mesh, the later one holds. So a host that has missed a change revives no revoked key.
"""

import getpass
import os
import shlex
import sys
import time
from collections.abc import Callable, Mapping, Sequence
from contextlib import ExitStack, suppress
from urllib.parse import quote

from meshflow.config.config import Config, store_url
from meshflow.environments.packages import builds
from meshflow.errors import MeshflowError, UsageError
from meshflow.interpreter.python_version import PYTHON
from meshflow.machines import environment, node_process, packages, roster, succession, tunnel_end, tunnels, user_service
from meshflow.machines.kept_node import changed, option_value, start_node
from meshflow.machines.local_node import (
    LocalNode,
    ensure_local_node,
    local_folder,
    local_name,
    local_words,
    loopback_refusal,
    member_at,
    place_words,
)
from meshflow.machines.node_status import status_at, status_on
from meshflow.machines.ssh import find_environment
from meshflow.machines.visits import Visit, keys_in, on_all, on_each, other_hosts, spread_roster
from meshflow.network import remote_host
from meshflow.network.address import Address, is_loopback, parse_address
from meshflow.network.folder import runtime_folder, state_path
from meshflow.network.problems import WrongKey
from meshflow.network.ssh import SshError, SshSession, check_host, printable_lines
from meshflow.protocol.client_messages import NodeStatus
from meshflow.protocol.member import FIRST_BUILD_WITH_GATEWAYS, Member, Status
from meshflow.protocol.replicas import SET_PREFIX
from meshflow.protocol.structs import Struct, replace
from meshflow.store.open import is_mongo
from meshflow.version import BUILD, __version__
from meshflow.views.replicas import missing_majority

Notify = Callable[[str], None]
"""Tells the user of progress, or warns. Any thread may call it."""

_NODE = ("-P", "-m", "meshflow", "node")
_NO_TASKS = ("--queues", "workflow,dag")
_JOIN_S = 15.0
_POLL_S = 0.05
_RETRY_S = 0.25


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
    pool_arguments: tuple[str, ...] = ()
    """If the host is the login node of a cluster: the arguments of `up` that make a pool there."""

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
    has_got_key: bool = False
    """Whether its host was added to the mesh just now."""
    pool_lines: tuple[str, ...] = ()
    """What the host has said about its pool."""


def start_hosts(
    config: Config, request: Request, notify: Notify
) -> tuple[LocalNode | None, Mapping[str, HostNode | MeshflowError]]:
    """Start the nodes that are missing, and wait until they are members. The node here is None if no host that was
    named has passed its checks.

    Raises: as `ensure_local_node`.
    """
    mesh = config.settings.mesh.name
    before = roster.read(mesh)
    with ExitStack() as opened:

        def check(host: str) -> _Host:
            return _Host(Visit(mesh, host, opened, request.python), config, request, notify)

        def find(host: str) -> _Host | Member | None:
            return _find_host(config, host, opened, notify)

        found = {**on_each(request.hosts, check)} if request.hosts else on_all(mesh, find)
        hosts = {host: each for host, each in found.items() if isinstance(each, _Host)}
        failed = {host: each for host, each in found.items() if isinstance(each, MeshflowError)}
        if request.hosts and not hosts:
            for error in failed.values() if request.pool_arguments else ():
                error.hint = error.hint or "it was taken for the login node; words for sbatch go after --"
            return None, failed
        _take_later_keys(mesh, [each.visit for each in hosts.values()], notify)
        addresses = [each.address for each in hosts.values() if each.address]
        toward = min(addresses, key=lambda each: (is_loopback(each), ":" in each), default="")
        local = ensure_local_node(config, request.local_words, toward)
        if found:
            _note_local(mesh, local.member, [*found])

        def join(host: str) -> HostNode:
            if isinstance(each := found[host], Member):
                return HostNode(
                    _await_member(config, each.host, each.address, local) or _refuse_apart(each), is_new=False
                )
            node = hosts[host].start(local)
            return replace(node, pool_lines=hosts[host].start_pool()) if request.pool_arguments else node

        results = on_each([host for host, each in found.items() if isinstance(each, _Host | Member)], join)
        visits = {host: each.visit for host, each in hosts.items() if each.visit.belongs}
        gone = [*(before.keys() - roster.read(mesh).keys())]
        on_each(visits, lambda host: visits[host].tell_hosts(gone))
    if roster.read(mesh) != before:
        told = {each.name for each in visits.values()}
        rest = [host for host, name in other_hosts(mesh).items() if name not in told and host not in failed]
        spread_roster(mesh, rest, gone)
    if local.is_new and not local.member.has_store and roster.survey(mesh, local_folder(mesh))["has_own_runs"]:
        notify(_former_runs_note("this host"))
    if added := [host for host, each in results.items() if isinstance(each, HostNode) and each.has_got_key]:
        notify(f"note: the mesh key is now on {', '.join(added)} too; whoever has it can run code on all nodes")
    if problem := _store_problem(config, local.member):
        notify(f"warning: {problem}")
    return local, {host: (failed | results)[host] for host in found if host in failed | results}


def _former_runs_note(host: str) -> str:
    return (
        f"note: the earlier runs of {host} stay in its own store; `runs`, `status RUN` and `result` still read them "
        "there, but they cannot be retried"
    )


def _find_host(config: Config, host: str, opened: ExitStack, notify: Notify) -> "_Host | Member | None":
    """A host of the roster, or its node if that answers, which needs no login. None: it is not to have one."""
    mesh, hint = config.settings.mesh.name, f"type there: meshflow up; if it is gone: meshflow down --forget {host}"
    name = other_hosts(mesh)[host]
    try:
        for address in () if tunnels.read(mesh, name) else roster.read(mesh)[name]["addresses"][:1]:
            if member := member_at(config, address):
                return member
    except WrongKey:
        hint = "its node refuses the key of this host; if that was changed meanwhile, type there: meshflow up"
    except MeshflowError:
        pass
    try:
        visit = Visit(mesh, host, opened)
    except SshError as problem:
        problem.hint = hint
        raise
    if not visit.belongs and not visit.session.call(node_process.addresses, mesh):
        notify(f"warning: {host} has left the mesh, or lost its files; to add it again: meshflow up {host}")
        roster.forget(mesh, [name])
        return None
    if "--lifetime" in visit.kept["node"].get("options", ()):  # It was lent for one time.
        return None
    return _Host(visit, config, Request(()), notify)


def _take_later_keys(mesh: str, visits: Sequence[Visit], notify: Notify) -> None:
    own = roster.survey(mesh, folder := local_folder(mesh))
    known = [each for each in visits if each.belongs and each.name in other_hosts(mesh).values()]
    latest = max(known, key=lambda each: each.kept["keys_at"], default=None)
    if latest and own["node"] and latest.kept["keys_at"] > own["keys_at"] and not keys_in(own) & keys_in(latest.kept):
        roster.give_keys(folder, own["node"], latest.kept["keys"], latest.kept["keys_at"])
        notify(f"the key of the mesh was changed while this host was away; it now has that of {latest.host}")


def _note_local(mesh: str, member: Member, hosts: Sequence[str]) -> None:
    """Hosts that are named with a user have other accounts than this one."""
    entry = roster.entry_for(name := local_name(mesh))
    user = f"{getpass.getuser()}@" if name.startswith("@") and any("@" in host for host in hosts) else ""
    python = node_process.noted(local_folder(mesh)).get("python", sys.executable)
    roster.add(mesh, {name: {"word": user + entry["word"], "python": python, "addresses": [*member.addresses]}})


def _await_member(config: Config, host: str, address: str, local: LocalNode) -> Member | None:
    """The node of this host and address, when it answers this host, and the node here knows it. None: this does
    not happen."""
    give_up_at = time.monotonic() + _JOIN_S
    while (status := status_on(config, host, address)) is not None and time.monotonic() < give_up_at:
        if status.member.is_draining:
            raise UsageError("its node is draining; repeat this when it has ended")
        here = status_at(config, local.member.address)
        known = (here.member, *here.members) if here else ()
        if any(each.id == status.member.id and each.status is Status.ALIVE for each in known):
            return status.member
        time.sleep(_POLL_S)
    return None


def _check_gateway(local: Member) -> None:
    if local.build < FIRST_BUILD_WITH_GATEWAYS:
        raise UsageError(
            "it and this host cannot connect to each other, and the node here is too old to be its gateway; upgrade "
            "that node: meshflow up --restart"
        )


def _refuse_apart(member: Member) -> Member:
    raise UsageError(f"its node at {member.address} runs, but has not met the one here; see why: meshflow doctor")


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
    commands = [] if seeds else [shlex.join([sys.executable, *_NODE, *local_words(config, request.local_words)])]
    for host in request.hosts:
        folder = f"STATE-FOLDER/up/nodes/{quote(host, safe='')}"
        python = environment.python_in(folder) if request.installs else request.python or sys.executable
        if request.installs:
            install = ["uv", "pip", "install", "--python", python, "--no-deps", *builds()]
            commands.append(shlex.join(["ssh", host, shlex.join(install)]))
        places = ["--bind", "ADDRESS-THERE", "--join", seeds[0] if seeds else "ADDRESS-HERE:PORT"]
        command = [python, *_NODE, *_new_words(mesh, request.name_on(host), places, folder), *request.words]
        commands.append(shlex.join(["ssh", host, shlex.join(command)]))
    return commands + [f"# on {host}: the node that it has kept" for host in other_hosts(mesh) if not request.hosts]


def _new_words(mesh: str, name: str, places: Sequence[str], folder: str) -> list[str]:
    return ["--mesh", mesh, "--name", name, *places, "--key-file", f"{folder}/mesh.key"]


def _words_of_first_node(visit: Visit) -> list[str]:
    """Version 0.2.0 has noted only the chosen options, so not a key or a store of its settings."""
    node = visit.kept["node"]
    if not (visit.kept["keys"] and node["address"] and (visit.kept["has_store"] or "--store" in node["options"])):
        raise UsageError("an older version has started its node; type there: meshflow up")
    return ["--mesh", visit.mesh, "--name", node["host"], *place_words("", parse_address(node["address"]).host)]


def install_on(session: SshSession, folder: str, base: str, notify: Notify) -> str:
    """Make an environment like this one in a folder of a host, from the Python `base`. Returns its Python."""
    pins = builds()
    notify(f"{session.host}: installing MeshFlow and {len(pins)} packages")
    session.call(node_process.create, folder)
    session.call(environment.install, folder, base, PYTHON, pins, packages.archive())
    return environment.python_in(folder)


class _Host:
    """A host that has passed the checks.

    Raises:
        SshError: it has no fitting Python.
    """

    def __init__(self, visit: Visit, config: Config, request: Request, notify: Notify) -> None:
        self.visit, self._config, self._request, self._notify = visit, config, request, notify
        self._session, self._name, self._mesh, self._folder = visit.session, visit.host, visit.mesh, visit.folder
        self._kept = visit.kept["node"] if visit.belongs else {}
        is_new_login_node = bool(request.pool_arguments) and not self._kept
        self._options = changed(self._kept.get("options", ()), _NO_TASKS if is_new_login_node else request.words)
        self.address = self._session.call(node_process.ssh_address)
        """The address at which ssh has reached it; empty: unknown."""
        self._host_name = self._session.call(succession.host_name)
        self._nodes = self._running_nodes()
        if visit.name.startswith("@") and "words" not in self._kept and not self._nodes:
            self._kept["words"] = _words_of_first_node(visit)
        self._python = "" if self._nodes or request.installs else self._check(request.python)
        visit.learn_hosts()
        if self._kept.get("address") and visit.name in other_hosts(self._mesh).values():
            self._note([self._kept["address"]])  # The node here may have to look for it.

    def _note(self, addresses: Sequence[str]) -> None:
        python = self._python or self._request.python or self._kept.get("python", "")
        roster.add(self._mesh, {self.visit.name: {"word": self._name, "python": python, "addresses": [*addresses]}})

    def _running_nodes(self) -> list[str]:
        own = self._session.call(node_process.running, self._folder)
        if own is None or not own["address"]:  # `node_process.start` waits for one that is starting.
            return [] if own else self._session.call(node_process.addresses, self._mesh)
        if own["options"] != changed(own["options"], self._request.words):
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
        if self._kept and (tunnel := tunnels.read(self._mesh, self.visit.name)):
            self._open_tunnel(tunnel.port)
        if self._kept and not keys_in(self.visit.kept) & keys_in({"keys": local.key_file.read_text("utf-8")}):
            self._give_keys(local)
        if nodes := self._nodes or self._running_nodes():  # It may be this host.
            member = self._member_among(nodes, local)
            if self._kept and (self.visit.name in roster.read(self._mesh) or not self.visit.name.startswith("@")):
                self._note(member.addresses)
            return HostNode(member, is_new=False)
        self._note(roster.read(self._mesh).get(self.visit.name, {}).get("addresses", ()))
        try:
            member = self._await_member(self._start_node(local, self._words(local)), local)
        except MeshflowError:
            with suppress(SshError):
                self._session.call(node_process.stop, self._folder)
                if not self._kept:
                    tunnels.close(self._mesh, self.visit.name)
                    self._session.call(node_process.remove, self._folder, self._mesh)
                    roster.forget(self._mesh, [self.visit.name])
            raise
        self._note(member.addresses)
        self.visit.belongs = True
        if not self._kept and member.via:
            way = "an ssh tunnel" if self._has_tunnel else "the node here"
            self._notify(f"note: {self._name} is reached through {way}, so its work pauses while this host is off")
        if not self._kept and self.visit.kept["has_own_runs"] and not member.has_store:
            self._notify(_former_runs_note(self._name))
        return HostNode(member, is_new=True, has_got_key=not self._kept)

    def start_pool(self) -> tuple[str, ...]:
        """Run `up` for the pool there, and return the lines of its output.

        Raises:
            MeshflowError: it has failed. The node stays.
        """
        python = self._session.call(node_process.noted, self._folder).get("python") or self._check(self._request.python)
        command = [python, "-P", "-m", "meshflow", "up", "--mesh", self._mesh, *self._request.pool_arguments]
        code, output, errors = self._session.call(remote_host.run, command)
        if code:
            reason = "; ".join(printable_lines(errors.splitlines()))
            raise MeshflowError(f"its node runs, but its pool has failed: {reason}")
        for line in printable_lines(errors.splitlines()):
            self._notify(line)
        return (*printable_lines(output.splitlines()),)

    @property
    def _has_tunnel(self) -> bool:
        return tunnels.read(self._mesh, self.visit.name) is not None

    def _open_tunnel(self, port: int) -> Address:
        """The address there that leads to the node here. The port 0 stands for any."""
        python = self._python or self._kept.get("python", "")
        tunnel = tunnels.Tunnel(self._mesh, self.visit.name, self._name, python, self._folder, port)
        return Address(tunnel_end.LOOPBACK, tunnels.ensure(tunnel))

    def _give_keys(self, local: LocalNode) -> None:
        keys, keys_at = local.key_file.read_text("utf-8"), local.key_file.stat().st_mtime
        self._session.call(roster.give_keys, self._folder, self._kept, keys, keys_at)
        give_up_at = time.monotonic() + _JOIN_S
        while self._nodes and self._status(self._nodes[0]) is None and time.monotonic() < give_up_at:
            time.sleep(_POLL_S)  # A node reads its key file once a second.

    def _status(self, address: str) -> NodeStatus | None:
        return status_on(self._config, self._host_name, address)

    def _words(self, local: LocalNode) -> list[str]:
        name = self._request.name_on(self._name)
        words = self._kept.get("words") or _new_words(self._mesh, name, self._places(local), self._folder)
        return changed(words, [*self._options, *(["--name", name] if self._request.name else [])])

    def _member_among(self, addresses: Sequence[str], local: LocalNode) -> Member:
        here = status_at(self._config, local.member.address)
        for member in here.members if here else ():
            is_ready = member.status is Status.ALIVE and not member.is_draining
            if is_ready and member.further_hosts and member.address in addresses:  # That may be in another network.
                return member
        own = self._session.call(node_process.running, self._folder)
        if own and self._has_tunnel:
            return self._await_member(own["address"], local)
        is_here = is_loopback(local.member.address)
        for address in (each for each in addresses if is_here or not is_loopback(each)):
            if self._status(address) is not None:
                return self._await_member(address, local)
        raise UsageError(
            f"it has a node at {addresses[0]} that cannot be reached from here, or is of another mesh with the name "
            f"{self._mesh!r}; end that node (there: meshflow down, if up has started it), or use another --mesh"
        )

    def _places(self, local: LocalNode) -> list[str]:
        """The options that say where its node listens, and which address it joins."""
        seed, further = parse_address(local.member.address), local.member.further_hosts
        if not is_loopback(str(seed)):
            route = self._session.call(node_process.route_to, [seed.host, *further], seed.port)
            if route is None:
                _check_gateway(local.member)
                bind = "0.0.0.0" if self._request.pool_arguments else tunnel_end.LOOPBACK  # Its jobs connect to it.
                return ["--bind", bind, "--join", str(self._open_tunnel(0))]
            tunnels.close(self._mesh, self.visit.name)  # The name may have belonged to another machine.
            reached, host = route
            seed = Address(reached, seed.port)
        elif not is_loopback(host := self.address or seed.host):
            raise loopback_refusal(host)
        own = Address(host, 0 if host == seed.host else local.fixed_port)
        # With several networks, hosts and jobs may reach each other by another one than they reach this host.
        if further or self._request.pool_arguments:
            own = Address("::" if own.is_ipv6 else "0.0.0.0", own.port)
        return ["--bind", str(own), "--join", str(seed)]

    def _start_node(self, local: LocalNode, words: Sequence[str]) -> str:
        python = self._python or self._install()
        if self._session.call(node_process.kills_at_logout) and not self._session.call(user_service.is_available):
            self._notify(
                f"warning: {self._name} ends the processes of users who log out (KillUserProcesses), so its node may "
                "end with this command; run it there as a service: meshflow deploy systemd"
            )
        if not self._kept:
            self._session.call(node_process.forget, self._folder)
        self._give_keys(local)
        self.visit.tell_hosts()
        variables = self._kept.get("variables", {})
        if "--join" in words and (self._request.hosts or not variables):
            variables |= _shared_settings(self._config, self._request.local_words)
        if self._has_tunnel:
            variables.pop("MESHFLOW_STORE__URL", None)  # It uses the store through its gateway.
            variables.setdefault("MESHFLOW_MESH__PRESET", "lan")
        return start_node(self._session.call, self._mesh, self._folder, python, words, self._options, variables)

    def _install(self) -> str:
        self._session.call(succession.tidy_environments, self._folder)
        return self._check(install_on(self._session, self._folder, self._request.python, self._notify))

    def _await_member(self, address: str, local: LocalNode) -> Member:
        """A node that this host cannot connect to needs some seconds to notice that, and to take a gateway."""
        give_up_at = time.monotonic() + _JOIN_S
        while time.monotonic() < give_up_at:
            if member := _await_member(self._config, self._host_name, address, local):
                return member
            if self._session.call(node_process.wait, self._folder, _RETRY_S):
                break
        _check_gateway(local.member)
        raise UsageError(f"its node has not joined the mesh: {self._session.call(node_process.log_end, self._folder)}")


def _shared_settings(config: Config, typed: Sequence[str]) -> dict[str, str]:
    """The variables for the settings that all nodes must have in common. Arguments would show a password."""
    settings, node = config.settings, node_process.noted(local_folder(config.settings.mesh.name))
    url = option_value([*typed, *node.get("options", ())], "--store") or store_url(settings.store)
    is_shared = is_mongo(url) and not any(name in url for name in ("localhost", "127.0.0.1", "[::1]"))
    variables = {
        "MESHFLOW_STORE__URL": url if is_shared else "",
        "MESHFLOW_MESH__PRESET": settings.mesh.preset,
        "MESHFLOW_LIMITS__MAX_MESSAGE_BYTES": str(settings.limits.max_message_bytes),
    }
    variables |= node.get("variables", {}) if "--join" in node.get("words", ()) else {}  # It was given these itself.
    # Hosts may share a settings file that has the address of another.
    return {name: value for name, value in variables.items() if value} | {"MESHFLOW_MESH__ADVERTISE": ""}
