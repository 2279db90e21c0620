"""`down`: drains the nodes that `up` has started, and removes all that it has written. Stores and replicas stay."""

import operator
import os
import shlex
import socket
import time
from collections.abc import Callable, Sequence
from contextlib import closing, suppress
from typing import Any

from meshflow.config.config import Config
from meshflow.errors import MeshflowError
from meshflow.machines import node_process, succession
from meshflow.machines.hosts import Notify, host_note, meant_hosts, noted_hosts, on_each, status_at
from meshflow.machines.local_node import key_note, local_folder, other_local_hosts
from meshflow.machines.ssh import folder_on, open_session
from meshflow.network.folder import runtime_folder, shared_key_path, state_path
from meshflow.network.remote_host import up_nodes
from meshflow.network.ssh import SshError
from meshflow.protocol.client_messages import NodeStatus
from meshflow.protocol.member import Status
from meshflow.session.connection.connect import open_mesh
from meshflow.session.connection.mesh import NoMesh
from meshflow.views.replicas import missing_majority

STOPPED, HAD_ENDED, NOT_STARTED = "stopped", "had ended", "has nothing from up"

_SAVE_S = 300.0
"""The time for a node without tasks to save its values, and to hand over its runs and its replica."""
_FAILING_STORE_S = 20.0
"""The same if its store has an error, which may pass, as after a move or in an election."""
_NO_STORE_S = 2.0
"""The same if it has no store, so that it would wait in vain."""
_POLL_S = 0.5


class Teardown:
    """Stops nodes of the mesh of these settings. With `at_once`, their running tasks do not finish."""

    def __init__(self, config: Config, notify: Notify, *, at_once: bool = False) -> None:
        self._config, self._notify, self._at_once = config, notify, at_once
        self._mesh = config.settings.mesh.name

    def stop_hosts(self, hosts: Sequence[str]) -> dict[str, str | MeshflowError]:
        """What has become of the node of each host, whose user may be left out. An error says what remains.

        Raises:
            UsageError: a text is not the name of a host.
        """
        return on_each(meant_hosts(self._mesh, hosts), self._stop_host)

    def _stop_host(self, host: str) -> str:
        note = host_note(self._mesh, host)
        try:
            with closing(open_session(host, note.read_text() if note.exists() else "")) as session:
                folder = folder_on(session, self._mesh)
                outcome = STOPPED if self._stop(host, folder, session.call) else HAD_ENDED
                outcome = outcome if session.call(node_process.remove, folder, self._mesh) else NOT_STARTED
        except SshError as problem:
            if note.exists():
                problem.hint = (
                    f"its node, key and log may remain; repeat this when it is back. If it is gone for good: rm {note}"
                )
            else:
                pools = sorted(path.name for path in state_path(self._mesh, os.environ).glob("pools/*"))
                known = (("pools", pools), ("hosts", noted_hosts(self._mesh)))
                problem.hint = "; ".join(f"the {kind} of up are: {', '.join(names)}" for kind, names in known if names)
            raise
        note.unlink(missing_ok=True)
        return outcome

    def stop_local(self) -> str:
        """Stop the node that `up` has started here. If the mesh has no other, remove the key that `up` has made.

        Raises:
            MeshflowError: the node does not end.
        """
        folder, state = local_folder(self._mesh), state_path(self._mesh, os.environ)
        for host in (others := other_local_hosts(self._mesh)):
            self._notify(f"up has also started a node on {host}; to stop it, type there: meshflow down")
        is_last = not (others or noted_hosts(self._mesh) or self._has_other_nodes(folder))
        try:
            outcome = STOPPED if self._stop("this host", folder, operator.call) else HAD_ENDED
        except RuntimeError as problem:
            raise MeshflowError(f"on this host, {problem}") from None
        outcome = outcome if os.path.isdir(folder) else NOT_STARTED
        if is_last and key_note(self._mesh).exists():
            shared_key_path(state).unlink(missing_ok=True)
            key_note(self._mesh).unlink()
        with suppress(OSError):
            host_note(self._mesh, "any").parent.rmdir()
        node_process.remove(folder, self._mesh, is_last)
        return outcome

    def advice(self) -> str:
        """What to do about a node that this command does not stop."""
        for node in up_nodes(state_path(self._mesh, os.environ)):
            if node["host"] == socket.gethostname() != node["origin"]:
                command = shlex.join(["meshflow", "down", node["word"]])
                return f"up has started the node of this host from {node['origin']}; type there: {command}"
        return "down stops only what up has started from this host; other nodes leave by: meshflow stop NODE"

    def _has_other_nodes(self, folder: str) -> bool:
        own = socket.gethostname(), node_process.noted(folder).get("pid")
        if not os.path.isdir(folder) and not key_note(self._mesh).exists():
            return True
        if not runtime_folder(self._mesh, os.environ).peers():
            return False
        with suppress(NoMesh), closing(open_mesh(self._config.settings)) as mesh:
            answering = [report.member for report in mesh.nodes() if report.state == "alive"]
            return any((each.host, each.pid) != own and not each.is_keeper for each in answering)
        return True

    def _stop(self, host: str, folder: str, call: Callable[..., Any]) -> bool:
        """`call` runs a function on the host. Returns whether the node was running."""
        call(succession.end_successor, folder)
        process = call(node_process.running, folder)
        if process is None:
            return False
        if not self._at_once and process["address"] and (status := status_at(self._config, process["address"])):
            self._drain(host, status, lambda: bool(call(node_process.wait, folder, _POLL_S)))
        call(node_process.stop, folder)
        return True

    def _drain(self, host: str, status: NodeStatus, has_ended: Callable[[], bool]) -> None:
        """A message drains it, because a second signal would end its tasks if the command is repeated."""
        with closing(open_mesh(self._config.settings, status.member.address)) as mesh:
            mesh.drain(status.member)
        busy_at, is_announced = time.monotonic(), False
        while not has_ended():
            latest = status_at(self._config, status.member.address)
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
