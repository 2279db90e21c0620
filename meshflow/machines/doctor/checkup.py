"""One call of `meshflow doctor`: finds the sites, and asks their inspectors, all at the same time.

Invariants:
1. It connects only to members, to the addresses of its settings, and to the hosts that were named.
2. It needs no slot and no store, and each wait has a limit. What it could not check is named in its report.
3. Nodes that have no inspector get no message that they do not know.
"""

import os
import random
import sys
import threading
import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import closing, suppress
from functools import cache, partial
from typing import Any, TypeVar

from meshflow.client.pools import pools_of
from meshflow.config.settings import SSH_PREFIX, Settings
from meshflow.core import findings
from meshflow.core.findings import Finding, Route, Site, Use
from meshflow.core.run.task_table import TaskTable, detailed_rows
from meshflow.dependencies.check import ON_VOLUMES
from meshflow.environments import installer
from meshflow.errors import MeshflowError, PeerError
from meshflow.ids import dag_run_name, workflow_of
from meshflow.machines import environment, node_process, user_service
from meshflow.machines.doctor import inspector, ports, relay
from meshflow.machines.ssh import find_environment
from meshflow.network import remote_host
from meshflow.network.private import runtime_location, state_location
from meshflow.network.problems import WrongKey
from meshflow.network.ssh import SshError, SshSession, check_host, prompts_in_turn
from meshflow.node import inspectors
from meshflow.pickling.pickler import load_restricted
from meshflow.protocol import wire
from meshflow.protocol.client_messages import NodeStatus
from meshflow.protocol.dependencies import Kind, decode
from meshflow.protocol.graph import DagDefinition
from meshflow.protocol.inspection import AskContacts, AskFacts, Contacts, Facts, Failure, Target
from meshflow.protocol.inspection_messages import AskInspection, Inspected
from meshflow.protocol.job_adapter import read_needs
from meshflow.protocol.member import Member, Status
from meshflow.protocol.records import RunRecord
from meshflow.protocol.replicas import ReplicaState
from meshflow.protocol.requests import GetBlob, ListRuns, ReadLog, Request
from meshflow.protocol.structs import Struct, from_line, to_line
from meshflow.session.connection.connect import open_mesh
from meshflow.session.connection.inspection import ask
from meshflow.session.connection.mesh import Link, Mesh, NoMesh
from meshflow.system import pinned_code
from meshflow.system.time_limit import results_within
from meshflow.version import OLDEST_BUILD, __version__
from meshflow.views.hindrances import hindered
from meshflow.views.nodes import FIND_STORE, NodeReport, Problem, find_problems, node_reports, replication_in

T = TypeVar("T")

_PEER_COUNT = 16
"""The most targets of one inspector, besides the replicas."""
_START_S = 15.0
"""The time for the start of an inspector on a busy host."""
_LOGIN_S = 120.0
"""The time for the logins, at which the user may have to type."""
_STORE_S = 5.0
_END_S = 8.0
_PREFIX = inspectors.PREFIX.decode()

Exchange = Callable[[str], str]
"""Gives a line to an inspector, and returns its answer."""


class Report(Struct):
    """The outcome."""

    has_mesh: bool
    checked: list[str]
    unchecked: list[tuple[str, str]]
    """What was not checked whole, and why."""
    findings: list[Finding]
    routes: list[Route]
    distant: list[Member]
    """The nodes with a slow link or a gateway."""
    names: dict[str, str]
    """Those of all members, by id."""


class Checkup:
    """The check of the mesh of these settings, and of these hosts. Up to `count` nodes are checked."""

    def __init__(self, settings: Settings, hosts: Sequence[str], folders: Sequence[str], count: int, python: str):
        """Raises:
        UsageError: one of `hosts` is not the name of a host.
        """
        for host in hosts:
            check_host(host)
        self._settings, self._hosts, self._count, self._python = settings, list(dict.fromkeys(hosts)), count, python
        self._folders = [os.path.abspath(folder) for folder in folders]
        self._is_tunnelled = settings.mesh.connect.startswith(SSH_PREFIX)
        self._mesh: Mesh | None = None
        self._sessions: list[SshSession] = []
        self._here = Site("", "this host", version=__version__, clock=(0.0, 0.0))
        self._sites: list[Site] = []
        self._members: dict[str, Member] = {}
        self._named: set[str] = set()
        """The ids of the members that are checked in any case."""
        self._statuses: dict[str, NodeStatus] = {}
        self._links: dict[str, _NodeLink] = {}
        self._exchanges: dict[str, Exchange] = {}
        self._found: list[Finding] = []
        self._unchecked: list[tuple[str, str]] = []

    def run(self) -> Report:
        """Check everything.

        Raises:
            UsageError: the settings or the key cannot be used.
        """
        try:
            mesh = self._find_mesh()
            self._log_in()
            if mesh is None:
                relay.start(pinned_code.command(inspectors.START))
                self._exchanges[self._here.id] = partial(relay.exchange, prefix=_PREFIX)
            else:
                self._here.name, self._here.is_client = "this command", True
                self._here.software = inspector.software()
                self._visit_members(mesh)
            uses = [] if mesh is None else self._read_store(mesh)
            self._sites.append(self._here)
            self._inspect(uses)
            sites = self._staying_sites()
        finally:
            self._close()
        self._unchecked += [(site.name, site.unchecked) for site in sites if site.unchecked]
        reason = "no host may write there, so it is unknown whether it is shared"
        self._unchecked += [(folder, reason) for folder in findings.unmarked_folders(sites)]
        checked = [site.name for site in sites if site.contacts is not None]
        found = [*self._found, *findings.judge(sites, self._folders, uses), *self._store_findings()]
        found += self._hindrances(sites)
        distant = [each for each in self._members.values() if (each.link or each.via) and each.status is Status.ALIVE]
        names = {node: each.name for node, each in self._members.items()}
        return Report(mesh is not None, checked, self._unchecked, found, findings.routes(sites), distant, names)

    # --- the mesh ---

    def _find_mesh(self) -> Mesh | None:
        own = self._settings.mesh
        folders = (locate(own.name, os.environ).path for locate in (runtime_location, state_location))
        if not (own.connect or own.join or any(map(os.path.exists, folders))):
            return None  # Looking for a mesh would make a key.
        self._mesh = mesh = open_mesh(self._settings)
        try:
            mesh.connect()
        except WrongKey as problem:
            text, _, remedy = str(problem).rpartition("; ")
            self._found.append(Finding("wrong_key", text, remedy))
            return None
        except NoMesh as problem:
            advice = "" if problem.hint == NoMesh.hint else problem.hint
            if own.connect or mesh.addresses() or advice:
                text = str(problem).partition("; check")[0]
                self._found.append(
                    Finding("no_mesh", text, advice or "start or continue a node there, and open its port")
                )
            return None
        self._members = {member.id: member for member in mesh.living() if not member.is_keeper}
        if not own.connect:
            self._add_strays(remote_host.nodes(own.name))
        return mesh

    def _add_strays(self, entries: Sequence[dict[str, Any]]) -> None:
        """A node of a host may be unknown to the mesh, for example if it announces the address of another one."""
        for each in entries:
            if each["id"] not in self._members:
                stray = Member(each["id"], each["address"], name=each["name"], host=each["host"], pid=each["pid"])
                self._members[stray.id] = stray
                self._named.add(stray.id)

    def _visit_members(self, mesh: Mesh) -> None:
        living = random.sample(list(self._members.values()), len(self._members))
        named = [member for member in living if member.id in self._named]
        self._visit(mesh, list({each.id: each for each in (*named, *findings.sample(living, self._count))}.values()))
        # A node that cannot be reached is dead for most of the time, and only some members may know of it.
        others = {each.id: each for status in self._statuses.values() for each in status.members}
        others = {each.member.id: each.member for each in node_reports(others.values(), [*self._statuses.values()])}
        others = {node: each for node, each in others.items() if node not in self._members and not each.is_keeper}
        self._members.update(others.items())
        self._visit(mesh, [each for each in others.values() if findings.is_expected(each, living)][: self._count])
        if rest := len({member.id for member in living} - {site.id for site in self._sites}):
            self._unchecked.append((f"{rest} of {len(living)} nodes", "they are not in the sample (--sample)"))

    def _visit(self, mesh: Mesh, members: Sequence[Member]) -> None:
        sites = [Site(each.id, f"node {each.name}", each) for each in sorted(members, key=lambda each: each.name)]
        self._sites += sites
        limit_s = ports.CHOICE_S + ports.LIMIT_S + self._settings.mesh.timeout_s
        failures = results_within(limit_s, {site.id: partial(self._greet, mesh, site) for site in sites})
        self._here.failures += tuple(filter(None, failures.values()))

    def _greet(self, mesh: Mesh, site: Site) -> Failure | None:
        target, site.unchecked = Target(site.id, site.address, further=site.further), "it does not answer this command"
        is_indirect = self._is_tunnelled or bool(mesh.route.entry) or site.has_gateway
        if target.further and not is_indirect:
            target = ports.choose_address(target, mesh.dial)
            self._here.chosen[site.id] = target.address
        if not is_indirect and (failure := ports.try_port(target)):
            return failure
        destination = mesh.destination_of(site.member) if site.member and is_indirect else target.address
        self._links[site.id] = link = _NodeLink(site.id, mesh.dial(destination))
        sent_at = time.time()
        if isinstance(status := link.status(self._settings.mesh.timeout_s), Failure):
            return None if is_indirect else status  # A tunnel hides the cause; the other nodes tell it.
        self._statuses[site.id] = status
        site.member, site.version, site.unchecked = status.member, status.version, ""
        site.clock = (status.wall_at - time.time(), status.wall_at - sent_at) if status.wall_at else None
        if status.member.is_outdated:
            site.unchecked = "it is too old"
        else:
            self._exchanges[site.id] = link.exchange
        return None

    def _read_store(self, mesh: Mesh) -> list[Use]:
        """Check the pools. Returns the uses of recent runs."""
        reports = [NodeReport.of(each, self._statuses.get(each.id)) for each in self._members.values()]

        def read(own: Mesh) -> tuple[list[Use], list[Problem]] | None:
            with closing(own), suppress(MeshflowError):
                return recent_uses(own), pools_of(own, reports)[1]
            return None

        is_down = any(status.store_error for status in self._statuses.values())
        found = None if is_down else results_within(_STORE_S, {0: partial(read, mesh.clone())}).get(0)
        if found is None:
            self._unchecked.append(("the volumes and packages of recent runs", "the store does not answer"))
        uses, problems = found or ([], [])
        for each in (each for each in problems if each.fix):
            self._found.append(Finding(each.code, "; ".join((each.text, *each.output[-1:])), each.fix))
        return uses

    def _store_findings(self) -> list[Finding]:
        reports = [NodeReport.of(each, self._statuses.get(each.id)) for each in self._members.values()]
        problems = {each.code: each for each in reversed(find_problems(reports, ()))}
        if "store_down" in problems:  # It says in plain words why the nodes have errors.
            problems["store_error"] = problems["store_down"]
        remedy = "let that node reach the host of the store; if no node or MongoDB runs there, start it"
        if not any(each.member.has_store for each in reports if each.member.status <= Status.SUSPECT):
            remedy = FIND_STORE
        failure = "store_lost" if "store_lost" in problems else "store_error"
        codes = [code for code in ("outdated_nodes", "several_stores", failure) if code in problems]
        found = [Finding(code, problems[code].text, problems[code].fix or remedy) for code in codes]
        replication = replication_in(reports)
        for host, reason in replication.unable if replication and not replication.may_lose_host else ():
            cause, _, fix = reason.partition("; ")
            found.append(
                Finding("no_replica", f"host {host} keeps no replica: {cause}", fix or "see the log of its node")
            )
        known = {member.host for member in self._members.values()}
        if (
            replication
            and replication.fix
            and any(each.state is ReplicaState.SILENT and each.host not in known for each in replication.replicas)
            and not found
        ):
            found.append(Finding("no_replica", replication.text, replication.fix))
        return found

    def _hindrances(self, sites: Sequence[Site]) -> list[Finding]:
        """What the nodes have noticed themselves. A connection that has failed here is a finding already."""
        ends = {end for site in sites for failure in site.failures for end in (site.id, failure.target)}
        unreached = [site.member.name for site in sites if site.member and site.id in ends]
        found = hindered([*self._statuses.values()])
        found = [each for each in found if each.code in ("ailing_node", "failing_node") or each.node not in unreached]
        return [Finding(each.code, each.text, each.fix) for each in found]

    def _staying_sites(self) -> list[Site]:
        """A node that has left in the meantime is no finding."""
        asks = {
            each.id: partial(self._links[each.id].status, 1.0) for each in self._sites if each.member and each.contacts
        }
        statuses = [each for each in results_within(_END_S, asks).values() if isinstance(each, NodeStatus)]
        left = {member.id for status in statuses for member in status.members if member.status is Status.LEFT}
        return [site for site in self._sites if site.id not in left]

    # --- named hosts ---

    def _log_in(self) -> None:
        if not self._hosts:
            return
        sites = [Site(f"ssh:{host}", f"host {host}", unchecked="the login takes too long") for host in self._hosts]
        with prompts_in_turn():
            starts = {
                each.id: partial(self._start_on, host, each) for host, each in zip(self._hosts, sites, strict=True)
            }
            are_new = results_within(_LOGIN_S, starts)
        self._sites += [site for site in sites if are_new.get(site.id, True)]

    def _start_on(self, host: str, site: Site) -> bool:
        """Start the inspector of a host. False: a member runs there, which is checked instead."""
        mesh, remedy = self._settings.mesh.name, f"make `ssh {host}` work"
        code = "ssh_fails"
        try:
            modules = (installer, environment, user_service, node_process, relay)
            session = SshSession(host, modules, (self._python, sys.executable))
            self._sessions.append(session)
            if nodes := {entry["id"] for entry in session.call(remote_host.nodes, mesh)} & self._members.keys():
                self._named |= nodes
                return False
            code = "no_meshflow"
            remedy = f"meshflow up {host} --install, or name its Python with --python"
            found = find_environment(session, mesh, self._python)
            site.version, site.unchecked = found["meshflow"], f"MeshFlow {found['meshflow']} cannot check its host"
            if found["build"] >= OLDEST_BUILD:
                session.call(relay.start, [found["python"], "-P", "-c", inspectors.START])
                self._exchanges[site.id], site.unchecked = lambda line: session.call(relay.exchange, line, _PREFIX), ""
        except SshError as problem:
            self._found.append(Finding(code, str(problem).partition("; name another")[0], remedy))
            site.unchecked = "see the finding"
        return True

    # --- inspectors ---

    def _inspect(self, uses: Sequence[Use]) -> None:
        modules = tuple(dict.fromkeys(use.module for use in uses if use.module))
        addresses = (each for site in self._sites if site.member for each in site.member.addresses)
        toward = tuple(each for each in addresses if not findings.is_loopback(each))

        def describe(site: Site) -> None:
            folders = findings.folders_of(site, self._folders, uses)
            ask = AskFacts(self._settings.mesh.name, folders, modules, site.address, None if site.member else toward)
            site.facts = self._ask(site, ask, Facts)
            site.software = site.facts.software

        def connect(site: Site) -> None:
            assert site.facts is not None
            marks = tuple(mark for folder, mark in all_marks if folder in site.facts.folders)
            sent_at = time.time()
            site.contacts = contacts = self._ask(site, AskContacts(self._targets_of(site), marks, identities), Contacts)
            site.clock = site.clock or (contacts.ended_at - time.time(), contacts.began_at - sent_at)
            site.failures, site.chosen = contacts.failures, contacts.chosen

        self._each([site for site in self._sites if site.id in self._exchanges], describe, inspector.FACTS_S + _START_S)
        described = [site for site in self._sites if site.facts]
        folders = [each for site in described if site.facts for each in site.facts.folders.items()]
        all_marks = [(path, folder.mark) for path, folder in folders if folder.mark]
        identities = {folder.mark: folder.identity for _, folder in folders if folder.identity}
        self._each(described, connect, inspector.CONTACTS_S + ports.ANSWER_S)

    def _ask(self, site: Site, request: AskFacts | AskContacts, kind: type[T]) -> T:
        return from_line(self._exchanges[site.id](to_line(request)), kind)

    def _each(self, sites: Iterable[Site], step: Callable[[Site], None], limit_s: float) -> None:
        def attempt(site: Site) -> str:
            try:
                step(site)
            except (MeshflowError, OSError, ValueError) as problem:
                return f"its check has failed: {problem}"
            return ""

        sites = list(sites)
        problems = results_within(limit_s, {site.id: partial(attempt, site) for site in sites})
        for site in sites:
            site.unchecked = problems.get(site.id, f"its check has not ended within {limit_s:g} s")
            if site.id not in problems:
                del self._exchanges[site.id]

    def _targets_of(self, source: Site) -> tuple[Target, ...]:
        """Its neighbours in the list on both sides, so that each connection is tried in both directions."""
        if source.has_gateway:
            return ()
        sites = [site for site in self._sites if site.address and not site.has_gateway]
        place = sites.index(source) if source in sites else 0
        replicas = {each.id for status in self._statuses.values() for each in status.replicas}
        ill = (each.member.replica for each in self._statuses.values() if each.replica_problem)
        replicas -= {offer.replica for offer in ill if offer}  # Their nodes say why, and it is no firewall.
        targets = []
        for index, site in enumerate(sites):
            offer = site.member and site.member.replica
            port = offer.port if offer and offer.replica in replicas else 0
            is_near = min((index - place) % len(sites), (place - index) % len(sites)) <= _PEER_COUNT // 2
            is_senseless = not source.member and findings.is_loopback(site.address)
            if site is not source and (is_near or port) and not is_senseless:
                has_value = bool(site.member and site.facts)
                targets.append(Target(site.id, site.address, bool(site.member), has_value, port, site.further))
        return tuple(targets)

    def _close(self) -> None:
        """The inspectors have removed their marks when this returns."""

        def end(exchange: Exchange) -> None:
            with suppress(MeshflowError, OSError, ValueError):  # A session that has failed is closed.
                exchange("")

        results_within(_END_S, {site: partial(end, exchange) for site, exchange in self._exchanges.items()})
        for link in self._links.values():
            link.close()
        results_within(_END_S, dict(enumerate(session.close for session in self._sessions)))
        if self._mesh is not None:
            self._mesh.end()


class _NodeLink:
    """A link for one thread at a time. One that was left behind with it keeps it."""

    def __init__(self, node: str, link: Link) -> None:
        self._node, self._link, self._lock = node, link, threading.Lock()

    def status(self, timeout_s: float) -> NodeStatus | Failure:
        with self._lock:
            return ports.status_of(Target(self._node, ""), self._link, timeout_s)

    def exchange(self, line: str) -> str:
        timeout_s = inspector.FACTS_S + _START_S if line else _END_S
        with self._lock:
            answer = ask(self._link, lambda number: AskInspection(number, line.encode()), timeout_s)
        if not isinstance(answer, Inspected) or answer.problem:
            raise PeerError(answer.problem if isinstance(answer, Inspected) else "the node does not answer")
        return answer.line.decode()

    def close(self) -> None:
        if self._lock.acquire(blocking=False):
            self._link.close()


# --- what the latest runs have used that their nodes must have: folders as volumes, and installed packages ---

_RUN_COUNT = 20
_DAG_COUNT = 5
_LOG_BYTES = 256 * 1024
"""The beginning of a log shows what its tasks use."""


def recent_uses(mesh: Mesh) -> list[Use]:
    """The uses of the newest run of each workflow among the last runs.

    Raises:
        NoMesh, StoreUnavailable: the mesh or its store did not answer.
    """
    newest = {each.workflow: each for each in reversed(_ask(mesh, ListRuns(workflows_only=True, limit=_RUN_COUNT)))}
    dags = [dag for each in newest.values() for dag in _ask(mesh, ListRuns(parent=each.run, limit=_DAG_COUNT))]
    return list(dict.fromkeys(use for dag in dags for use in _uses(mesh, dag)))


def _uses(mesh: Mesh, dag: RunRecord) -> Iterator[Use]:
    batches = _ask(mesh, ReadLog(dag.run, 0, _LOG_BYTES))
    entries = [entry for batch in batches for entry in batch.entries]
    if not any(row.dependencies for row in detailed_rows(entries)):
        return
    if not (definition := _ask(mesh, GetBlob(workflow_of(dag.run), f"dag/{dag_run_name(dag.run).rpartition(':')[0]}"))):
        return
    table = TaskTable()
    table.define(spec := wire.decode(DagDefinition, definition).spec)
    served = {"", *(each.path for each in spec.folders if each.identity.is_local)}  # They need not be shared.
    for row in table.read(entries):
        if not row.dependencies:
            continue
        task = table.spec_of(row.task)
        for each in decode(row.dependencies).dependencies:
            if each.kind is Kind.PACKAGE and not each.detail:
                yield Use(dag.workflow, task.queue, read_needs(task.needs), module=each.name)
            elif each.kind in ON_VOLUMES and (folder := _folder_of(each.detail)).rstrip("/") not in served:
                yield Use(dag.workflow, task.queue, read_needs(task.needs), folder=folder)


@cache
def _folder_of(volume: str) -> str:
    """The path of a volume in a record; empty: it is on a server."""
    with suppress(ValueError):
        url = str(load_restricted(bytes.fromhex(volume))[1]).removeprefix("file://")
        return url if url.startswith("/") else ""
    return ""


def _ask(mesh: Mesh, request: Request) -> Any:
    return mesh.perform([request])[0]
