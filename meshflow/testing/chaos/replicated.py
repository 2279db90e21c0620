"""An experiment with a replicated store: three equal hosts, of which one after the other is lost.

A host stays away until all runs have ended without it, because its return would hide a delay. It returns under load,
and the next round begins when the nodes have made the set whole.
"""

import time
from collections.abc import Sequence
from contextlib import ExitStack

from meshflow.protocol.replicas import Replica, ReplicaState
from meshflow.replication.admin import open_replicated
from meshflow.replication.certificates import certificates
from meshflow.store.base import Store
from meshflow.store.location import read_location
from meshflow.testing.chaos import evidence
from meshflow.testing.chaos.experiment import POLL_S, RECOVERY_S
from meshflow.testing.chaos.faults import ActiveFault, lose
from meshflow.testing.chaos.half_broken import HalfBrokenExperiment
from meshflow.testing.chaos.history import Applied, Proved, Written
from meshflow.testing.chaos.hosts import Host
from meshflow.testing.chaos.schedule import Fault, Round, Victim
from meshflow.testing.chaos.three_hosts import NAMES, WRITER, ThreeHosts
from meshflow.views.nodes import NodeReport
from meshflow.views.replicas import replication_of

_MIX_COUNT = 3
"""The number of other runs before the fault. Three servers on one machine leave no time for all kinds."""


class ReplicatedExperiment(ThreeHosts):
    """The mesh and its faults. It needs a sandbox."""

    _primary = ""
    """The name of the host that had the primary when the set was last seen whole."""

    def _open_store(self, cleanup: ExitStack) -> Store:
        self._hosts.store.command("store", "replicate")
        self._hosts.store.joins = tuple(self._hosts.nodes[1:])  # It may come back empty.
        return super()._open_store(cleanup)

    def _connect(self) -> Store:
        files = certificates(self._folder, [self._hosts.key])
        return open_replicated(read_location(self._hosts.store.state), files)

    def _play(self, round_: Round) -> str:
        began_at = time.monotonic()
        self._submit(round_, (WRITER, WRITER, *round_.before[:_MIX_COUNT]))
        time.sleep(round_.lead_s)
        self._await_write(began_at)
        victim = self._victim(round_)
        at = time.monotonic()
        fault = lose(round_.fault, victim)
        self._history.append(Applied(at, round_.number, round_.fault.value, round_.victim.value, fault.nodes))
        away_s = self._hold(round_, fault)
        repair_s = self._recover(round_)
        if round_.fault is Fault.MOVE:
            self._reconnect()
        what = f"{round_.fault.value} of {victim.name} ({round_.victim.value}) for {away_s:.1f} s"
        return f"{what}; the set was whole {repair_s:.1f} s later"

    def _await_write(self, since: float) -> None:
        """On a busy machine, no run may be working yet. The fault would then interrupt nothing."""
        while time.monotonic() < since + RECOVERY_S:
            if any(isinstance(note, Written) and note.at > since for note in evidence.notes(self._folder)):
                return
            time.sleep(POLL_S)

    def _hold(self, round_: Round, fault: ActiveFault) -> float:
        """Keep the host away until the runs have ended, and bring it back. Returns the seconds until then."""
        began = time.monotonic()
        try:
            self._submit(round_, round_.during)
            time.sleep(round_.hold_s)
            self._await_end()
            self._history.append(Proved(time.monotonic(), round_.number, *fault.prove()))
            self._submit(round_, (WRITER,))
            return time.monotonic() - began
        finally:
            fault.heal()

    def _victim(self, round_: Round) -> Host:
        wants_primary = round_.victim is Victim.PRIMARY
        hosts = [host for host in self._hosts.nodes if (host.name == self._primary) == wants_primary]
        return hosts[round_.choice % len(hosts)]

    def _is_whole(self, reports: Sequence[NodeReport]) -> bool:
        """Whether each host has a current replica at its address, and `status` says that any host may be lost."""
        statuses = [each.status for each in reports if each.status is not None]
        # All must agree, because a host that was frozen first tells what it saw before.
        primaries = {self._primary_in(status.replicas) for status in statuses}
        found = replication_of(statuses)
        if len(statuses) != len(NAMES) or len(primaries) != 1 or not (found and found.may_lose_host):
            return False
        self._primary = primaries.pop()
        return bool(self._primary)

    def _primary_in(self, replicas: Sequence[Replica]) -> str:
        """The name of the host with the primary; empty: these replicas are no whole set."""
        states = {each.address.partition(":")[0]: each.state for each in replicas if each.has_vote}
        primaries = [host.name for host in self._hosts.nodes if states.get(host.ip) is ReplicaState.PRIMARY]
        current = [host for host in self._hosts.nodes if states.get(host.ip) is ReplicaState.CURRENT]
        return primaries[0] if (len(replicas), len(primaries), len(current)) == (3, 1, 2) else ""


class HalfBrokenReplicas(HalfBrokenExperiment, ReplicatedExperiment):
    """The rounds of the first, with the store and the victims of the second."""
