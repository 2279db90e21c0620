"""`up --restart`: replaces the nodes of this host and of the hosts of `up`, one after the other (`succession.py`).

Invariants:
1. All hosts are checked, and get their new environment, before any node is drained.
2. A node is drained only while its store answers, and while the successors of those before it are members.
"""

import operator
import os
import shlex
import socket
import sys
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, closing
from typing import Any

from meshflow.config.config import Config
from meshflow.errors import MeshflowError, UsageError
from meshflow.ids import NO_NODE
from meshflow.machines import node_process, succession
from meshflow.machines.hosts import Notify, Request, install_on
from meshflow.machines.node_status import status_on
from meshflow.machines.visits import Visit, meant_hosts, on_each, other_hosts
from meshflow.network import remote_host
from meshflow.network.address import parse_address
from meshflow.passwords import hide_passwords
from meshflow.protocol.client_messages import AskStatus, NodeStatus, StoreAnswers, StoreAsk
from meshflow.protocol.member import Member, Status
from meshflow.protocol.replicas import ReplicaState
from meshflow.protocol.requests import ListNodes
from meshflow.protocol.structs import Struct, replace
from meshflow.session.connection.connect import open_mesh
from meshflow.version import BUILD, __version__
from meshflow.volumes.keys import format_keys

_HERE = "here"
_VERSION = f"{__version__} build {BUILD}"
_SEED_COUNT = 16
_READY_S = 120.0
"""The time for a successor to become a member, and for its store to answer."""
_SLOW_S = 10.0
"""The time for a store that should be there, and for a drain without tasks."""
_POLL_S = 0.1
_UP_TO_DATE = (ReplicaState.PRIMARY, ReplicaState.CURRENT)


class Turn(Struct):
    """A node to replace."""

    host: str
    member: Member
    launch: dict[str, Any]
    """That of its successor; see `succession.launch_of`."""
    call: Callable[..., Any]
    """Runs a function on its host."""

    @property
    def command(self) -> str:
        """The command of its successor, for a shell."""
        command = [*self.launch["python"], "-m", "meshflow", *self.launch["words"]]
        return f"cd {shlex.quote(self.launch['working_folder'])} && {shlex.join(command)}"


class Restart:
    """The restart of the nodes of the hosts in `request`; without any, of this host and all hosts of `up`.

    Raises:
        UsageError: there is no mesh, or its nodes are too old.
    """

    def __init__(self, config: Config, request: Request, notify: Notify, opened: ExitStack) -> None:
        self._request, self._notify, self._opened, self._name = request, notify, opened, config.settings.mesh.name
        self._config = config
        self._mesh = opened.enter_context(closing(open_mesh(config.settings)))
        self._mesh.check_versions()
        nodes = (each for each in self._mesh.living() if not each.is_keeper)
        self._members = sorted(nodes, key=lambda each: (each.is_guest, each.name))
        self._unvisited = {each.id: each for each in self._members}

    def plan(self) -> tuple[list[Turn], dict[str, MeshflowError]]:
        """The turns, and the errors of hosts that have none. The user is told of the nodes that stay."""
        asked = self._request.hosts
        turns = [] if asked else self._turns(_HERE, socket.gethostname(), operator.call, {})
        found = on_each(meant_hosts(self._name, asked) if asked else other_hosts(self._name), self._turns_on)
        turns += [turn for each in found.values() if isinstance(each, list) for turn in each]
        for member in () if asked else self._unvisited.values():
            advice = "it ends by itself" if member.is_guest else "type there: meshflow up --restart"
            self._notify(f"warning: node {member.name} on {member.host} stays as it is; {advice}")
        return turns, {host: each for host, each in found.items() if isinstance(each, MeshflowError)}

    def _turns_on(self, host: str) -> list[Turn]:
        visit = Visit(self._name, host, self._opened, self._request.python)
        session, folder, python = visit.session, visit.folder, self._request.python
        if self._request.installs and session.call(node_process.running, folder):
            python = install_on(session, f"{folder}/{succession.INSTALLED}{time.time_ns()}", python, self._notify)
        name = session.call(succession.host_name)
        if not any(each.host == name for each in self._members):
            if session.call(node_process.running, folder):
                raise UsageError(f"its node cannot reach the mesh; run: meshflow down {host} && meshflow up {host}")
            raise UsageError(f"it has no node; start one: meshflow up {host}")
        return self._turns(host, name, session.call, {folder: python})

    def _turns(self, host: str, name: str, call: Callable[..., Any], pythons: dict[str, str]) -> list[Turn]:
        """`pythons` has the new Pythons by the folders of nodes."""
        turns = []
        for member in (each for each in self._members if each.host == name):
            if self._unvisited.pop(member.id, None) is None:  # Two names lead to this host.
                continue
            launch = call(succession.launch_of, self._name, member.name, member.pid)
            if member.is_guest or (member.is_draining and not launch.get("has_successor")):
                launch["obstacle"] = "it ends by itself"
            if launch["obstacle"]:
                self._notify(f"warning: node {member.name} on {member.host} stays as it is; {launch['obstacle']}")
                continue
            if python := pythons.get(launch["folder"]):
                launch["python"] = [python, "-P"]
            turns.append(self._with_new_code(Turn(host, member, launch, call)))
        return turns

    def _with_new_code(self, turn: Turn) -> Turn:
        """A node keeps its Python, unless it is here, and only the Python of this command has the new version."""
        version, python = turn.call(succession.version_of, turn.launch), turn.launch["python"][0]
        if version == _VERSION:
            return turn
        has = f"MeshFlow {version}" if version else "an older MeshFlow, or none"
        text = f"{python} of node {turn.member.name} has {has}"
        if turn.host == _HERE:
            self._notify(f"warning: {text}, so the node gets the Python of this command, {sys.executable}")
            variables = turn.launch["variables"] | {"PYTHONPATH": os.environ.get("PYTHONPATH", "")}
            return replace(turn, launch=turn.launch | {"python": [sys.executable, "-P"], "variables": variables})
        if not version:
            raise UsageError(f"{text}; upgrade it there, or add --install or --python")
        self._notify(f"warning: {turn.host}: {text}, and this is {_VERSION}")
        return turn

    def run(self, turns: Sequence[Turn]) -> Iterator[tuple[Turn, Member]]:
        """Replace these nodes, and yield each with its successor.

        Raises:
            MeshflowError: one has not come back. The later ones are untouched.
        """
        for place, turn in enumerate(turns):
            try:
                yield turn, self._replace(turn)
            except (MeshflowError, OSError) as problem:
                rest = ", ".join(each.member.name for each in turns[place + 1 :])
                text = f"node {turn.member.name}: {problem}{rest and f'; untouched: {rest}'}"
                raise MeshflowError(hide_passwords(text)) from None

    def _replace(self, turn: Turn) -> Member:
        old, others = turn.member, [each for each in self._members if each.id != turn.member.id]
        if error := self._store_error(old, _SLOW_S):
            raise UsageError(f"it stays, because it could not hand over its work: {error}")
        seeds = [address for each in others for address in each.addresses][:_SEED_COUNT]
        replica_count = self._replica_count(self._members)
        pid = turn.call(succession.start_successor, turn.launch, old.pid, parse_address(old.address).port, seeds)
        self._await_end(turn, pid)
        new = self._await_member(turn, pid, replica_count, has_peers=any(not each.is_guest for each in others))
        self._members = [*others, new]
        if error := self._store_error(new, _READY_S):
            raise UsageError(f"it has started again, but {error}")
        turn.call(succession.tidy_environments, turn.launch["folder"])
        return new

    def _status(self, member: Member) -> NodeStatus | None:
        """That of any node at the addresses of this one."""
        if member.via or self._mesh.route.entry:
            return status_on(self._config, member.host, member.address)
        answer = self._mesh.ask_each([replace(member, id=NO_NODE)], lambda _, number: AskStatus(number)).get(NO_NODE)
        return answer if isinstance(answer, NodeStatus) else None

    def _replica_count(self, members: Sequence[Member]) -> int:
        """The number of replicas that are up to date, as the servers of these nodes see it."""
        answers = self._mesh.ask_each([each for each in members if each.replica], lambda _, number: AskStatus(number))
        views = [each.replicas for each in answers.values() if isinstance(each, NodeStatus)]
        return max((sum(each.state in _UP_TO_DATE for each in view) for view in views), default=0)

    def _store_error(self, member: Member, wait_s: float) -> str:
        """Why the store does not answer this node in time; empty: it does."""
        give_up_at, error = time.monotonic() + wait_s, ""
        while time.monotonic() < give_up_at:
            answers = self._mesh.ask_each([member], lambda _, number: StoreAsk(number, (ListNodes(time.time()),)))
            answer = answers.get(member.id)
            if isinstance(answer, StoreAnswers) and not answer.error:
                return ""
            if (status := self._status(member)) is None:
                return "it does not answer"
            error = status.store_error
            time.sleep(_POLL_S)
        return f"its store does not answer ({error})"

    def _await_end(self, turn: Turn, successor: int) -> None:
        """Running tasks may take any time."""
        old, slow_at, is_told = turn.member, time.monotonic() + _SLOW_S, False
        while turn.call(remote_host.start_time, old.pid):
            status = self._status(old)
            is_draining = status is not None and status.member.is_draining
            if not is_draining:
                self._check_successor(turn, successor, "it goes on as it was")
            elif status is not None and not is_told and (status.running or time.monotonic() > slow_at):
                what = f"running tasks ({len(status.running)})" if status.running else "the store to take its work"
                names = format_keys([name for _, name, _ in status.running], 3)
                what += f": {names} (see `meshflow explain`)" if names else ""
                self._notify(f"node {old.name} waits for {what}; to cut that short, on {old.host}: kill {old.pid}")
                is_told = True
            time.sleep(_POLL_S)

    def _await_member(self, turn: Turn, successor: int, replica_count: int, *, has_peers: bool) -> Member:
        """Its replica must be back too, or the store would lose its majority with the next host."""
        give_up_at = time.monotonic() + _READY_S
        while time.monotonic() < give_up_at:
            self._check_successor(turn, successor, f"when that is fixed, start it there: {turn.command}")
            if (status := self._status(turn.member)) is not None:
                alive = [each for each in status.members if each.status is Status.ALIVE]
                if len(alive) > has_peers and self._replica_count(alive) >= replica_count:
                    return status.member
            time.sleep(_POLL_S)
        reason = turn.call(node_process.log_end, turn.launch["folder"])
        raise UsageError(f"its successor has not joined{', or a replica is not back' * bool(replica_count)}: {reason}")

    def _check_successor(self, turn: Turn, pid: int, advice: str) -> None:
        if not turn.call(remote_host.start_time, pid):
            reason = turn.call(node_process.log_end, turn.launch["folder"])
            raise UsageError(f"its successor has not started: {reason}; {advice}")
