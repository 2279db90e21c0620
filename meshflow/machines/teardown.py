"""`down`: drains the nodes that `up` has started, and removes all that it has written. Stores and replicas stay."""

import operator
import os
import time
from collections.abc import Callable, Sequence
from contextlib import ExitStack, closing, suppress
from typing import Any

from meshflow.config.config import Config
from meshflow.errors import MeshflowError, UsageError
from meshflow.machines import node_process, roster, succession, tunnels
from meshflow.machines.hosts import Notify
from meshflow.machines.local_node import local_folder, local_name, other_local_hosts
from meshflow.machines.node_status import status_on
from meshflow.machines.visits import Visit, meant_hosts, on_all, on_each, other_hosts, spread_roster
from meshflow.network.folder import state_path
from meshflow.network.ssh import SshError
from meshflow.protocol.client_messages import NodeStatus
from meshflow.protocol.member import Status
from meshflow.session.connection.connect import open_mesh
from meshflow.session.connection.mesh import NoMesh
from meshflow.views.replicas import missing_majority

STOPPED, HAD_ENDED, NOT_STARTED, FORGOTTEN = "stopped", "had ended", "has nothing from up", "forgotten"
HERE = "here"

Outcomes = dict[str, str | MeshflowError]
"""What has become of the node of each host. An error says what remains."""

_SAVE_S = 300.0
"""The time for a node without tasks to save its values, and to hand over its runs and its replica."""
_FAILING_STORE_S = 20.0
"""The same if its store has an error, which may pass, as after a move or in an election."""
_NO_STORE_S = 2.0
"""The same if it has no store, so that it would wait in vain."""
_POLL_S = 0.5


def is_added_host(mesh: str) -> bool:
    """Whether the mesh was begun on another host."""
    own, firsts = local_name(mesh), [name for name in roster.read(mesh) if name.startswith("@")]
    return not own.startswith("@") or (bool(firsts) and own not in firsts)


def local_pools(mesh: str) -> list[str]:
    """The names of the pools that have their folders here."""
    return sorted(path.name for path in state_path(mesh, os.environ).glob("pools/*"))


class Teardown:
    """Stops nodes of the mesh of these settings. With `at_once`, their running tasks do not finish. With `forgets`,
    hosts that cannot be reached leave the roster too.

    Its methods raise MeshflowError if the node here does not end.
    """

    def __init__(self, config: Config, notify: Notify, *, at_once: bool = False, forgets: bool = False) -> None:
        self._config, self._notify, self._at_once, self._forgets = config, notify, at_once, forgets
        self._mesh = config.settings.mesh.name
        self._folder, self._name = local_folder(self._mesh), local_name(self._mesh)

    def stop_hosts(self, hosts: Sequence[str]) -> Outcomes:
        """Let these hosts leave the mesh, which goes on. Their users may be left out, and this host may be among them.

        Raises:
            UsageError: a text is not the name of a host.
        """
        before = roster.read(self._mesh)
        own, meant = before.get(self._name, {}).get("word"), meant_hosts(self._mesh, hosts)
        with ExitStack() as opened:
            outcomes = on_each([each for each in meant if each != own], lambda host: self._leave(host, opened))
        if own in meant:
            return outcomes | self.leave()
        if gone := [*(before.keys() - roster.read(self._mesh).keys())]:
            spread_roster(self._mesh, other_hosts(self._mesh), gone)
            self._dismiss([address for name in gone for address in before[name]["addresses"]])
        return outcomes

    def _dismiss(self, addresses: Sequence[str]) -> None:
        """A node that had died before its host left the mesh is no longer missed."""
        with suppress(MeshflowError), closing(open_mesh(self._config.settings)) as mesh:
            if lost := [each for each in mesh.lost() if set(each.addresses) & set(addresses)]:
                mesh.dismiss(lost)

    def leave(self) -> Outcomes:
        """Let this host leave the mesh, which goes on."""
        self._check_store_stays(self._folder, operator.call)
        was_running = self._stop_local()
        if others := other_hosts(self._mesh):
            if not was_running:
                self._dismiss([node_process.noted(self._folder).get("address", "")])
            spread_roster(self._mesh, others, [self._name])
            self._notify(
                f"the mesh goes on with {', '.join(others)}; to stop all of it, type on one: meshflow down --all"
            )
        roster.forget(self._mesh, [self._name])
        return self._remove_local(was_running, is_last=False, keeps_roster=False)

    def stop_all(self) -> Outcomes:
        """Stop the nodes of all hosts, last that of the first host, which has the store. If the mesh has no other
        node, remove the key that `up` has made."""
        with ExitStack() as opened:
            found = on_all(self._mesh, lambda host: self._visit(host, opened))
            visits = {host: each for host, each in found.items() if isinstance(each, Visit)}
            outcomes: Outcomes = {host: each for host, each in found.items() if not isinstance(each, Visit)}
            firsts = [host for host, each in visits.items() if each.name.startswith("@")]
            outcomes |= on_each([each for each in visits if each not in firsts], lambda host: self._end(visits[host]))
            is_last = not other_hosts(self._mesh) and not self._has_other_nodes(self._folder, operator.call)
            was_running = self._stop_local()
            outcomes |= on_each(firsts, lambda host: self._end(visits[host], may_be_last=True))
        for host in (others := other_local_hosts(self._mesh)):
            self._notify(f"up has also started a node on {host}; to stop it, type there: meshflow down")
        if not (is_left := any(isinstance(each, MeshflowError) for each in outcomes.values())):
            roster.forget(self._mesh, [self._name])
        return outcomes | self._remove_local(was_running, is_last=is_last and not others, keeps_roster=is_left)

    def _visit(self, host: str, opened: ExitStack) -> Visit | str:
        try:
            visit = Visit(self._mesh, host, opened)
        except SshError as problem:
            if (name := other_hosts(self._mesh).get(host)) and self._forgets:
                tunnels.close(self._mesh, name)
                roster.forget(self._mesh, [name])
                return FORGOTTEN
            known = (("pools", local_pools(self._mesh)), ("hosts", other_hosts(self._mesh)))
            problem.hint = (
                "its node, key and log may remain; repeat this when it is back. If it is gone for good, add --forget"
                if name
                else "; ".join(f"the {kind} of up are: {', '.join(names)}" for kind, names in known if names)
            )
            raise
        visit.learn_hosts()
        return visit

    def _leave(self, host: str, opened: ExitStack) -> str:
        if isinstance(visit := self._visit(host, opened), str):
            return visit
        self._check_store_stays(visit.folder, visit.session.call)
        return self._end(visit)

    def _end(self, visit: Visit, *, may_be_last: bool = False) -> str:
        call, names = visit.session.call, [visit.name, other_hosts(self._mesh).get(visit.host, visit.name)]
        is_last = may_be_last and len(other_hosts(self._mesh)) == 1 and not self._has_other_nodes(visit.folder, call)
        outcome = NOT_STARTED
        if visit.belongs or not call(node_process.noted, visit.folder):  # Otherwise another mesh has it by now.
            outcome = STOPPED if self._stop(visit.host, visit.folder, call) else HAD_ENDED
            tunnels.close(self._mesh, visit.name)
            call(roster.forget, self._mesh, names)
            outcome = outcome if call(node_process.remove, visit.folder, self._mesh, is_last) else NOT_STARTED
        roster.forget(self._mesh, names)
        return outcome

    def _stop_local(self) -> bool:
        try:
            return self._stop("this host", self._folder, operator.call)
        except RuntimeError as problem:
            raise MeshflowError(f"on this host, {problem}") from None

    def _remove_local(self, was_running: bool, *, is_last: bool, keeps_roster: bool) -> Outcomes:
        was_there = node_process.remove(self._folder, self._mesh, is_last, keeps_roster)
        return {HERE: STOPPED if was_running else HAD_ENDED} if was_there else {}

    def _check_store_stays(self, folder: str, call: Callable[..., Any]) -> None:
        process = call(node_process.running, folder)
        if process and (status := self._status(process, call)):
            others = [each for each in status.members if each.status is Status.ALIVE and each.id != status.member.id]
            nodes = [each for each in others if not each.is_keeper]
            if status.member.has_store and nodes and not any(each.has_store for each in nodes):
                raise UsageError("the other hosts need its store; to stop them all: meshflow down --all")

    def _status(self, process: dict[str, Any], call: Callable[..., Any]) -> NodeStatus | None:
        return status_on(self._config, call(succession.host_name), process["address"]) if process["address"] else None

    def _has_other_nodes(self, folder: str, call: Callable[..., Any]) -> bool:
        process = call(node_process.noted, folder)
        if not process and not node_process.key_note(self._mesh).exists():
            return True
        if not (addresses := call(node_process.addresses, self._mesh)):
            return False
        with suppress(NoMesh), closing(open_mesh(self._config.settings, addresses[0])) as mesh:
            answering = [report.member for report in mesh.nodes() if report.state == "alive"]
            return any(each.address != process.get("address") and not each.is_keeper for each in answering)
        return True

    def _stop(self, host: str, folder: str, call: Callable[..., Any]) -> bool:
        """`call` runs a function on the host. Returns whether the node was running."""
        call(node_process.end_restarts, folder)
        call(succession.end_successor, folder)
        process = call(node_process.running, folder)
        if process is None:
            return False
        if not self._at_once and (status := self._status(process, call)):
            self._drain(host, status, lambda: bool(call(node_process.wait, folder, _POLL_S)))
        call(node_process.stop, folder)
        return True

    def _drain(self, host: str, status: NodeStatus, has_ended: Callable[[], bool]) -> None:
        """A message drains it, because a second signal would end its tasks if the command is repeated."""
        with closing(open_mesh(self._config.settings)) as mesh:
            with suppress(MeshflowError):  # It shows whether this host needs a gateway itself.
                mesh.connect()
            mesh.drain(status.member)
        busy_at, is_announced = time.monotonic(), False
        while not has_ended():
            latest = status_on(self._config, status.member.host, status.member.address)
            status = latest or status
            if latest is not None and latest.running:
                busy_at = time.monotonic()
                if not is_announced:
                    self._notify(f"{host}: waiting for running tasks ({len(latest.running)}); down --now ends them")
                is_announced = True
            elif time.monotonic() - busy_at > _patience_s(status):
                self._notify(f"warning: the node of {host} cannot hand over its work; what is not saved runs again")
                return


def _patience_s(status: NodeStatus) -> float:
    holders = [each for each in (status.member, *status.members) if each.has_store and each.status is Status.ALIVE]
    if not holders or missing_majority(status):
        return _NO_STORE_S
    return _FAILING_STORE_S if status.store_error else _SAVE_S
