"""An experiment with a replicated store: three equal hosts, of which one after the other is lost.

Each host has a replica, manages runs and runs tasks, so a loss hits all of this at once. A host stays away until all
runs have ended without it, because its return would hide a delay. It returns under load, and the next round begins
when the nodes have made the set whole.
"""

import threading
import time
from collections.abc import Sequence
from contextlib import ExitStack, closing, suppress

from meshflow.errors import StoreError
from meshflow.protocol.replicas import Replica, ReplicaState
from meshflow.protocol.requests import ListRuns
from meshflow.replication.admin import open_replicated
from meshflow.replication.certificates import certificates
from meshflow.session.connection.mesh import NoMesh
from meshflow.store.base import Store
from meshflow.store.location import read_location
from meshflow.testing.chaos.experiment import POLL_S, RECOVERY_S, SUBMITTER, Experiment
from meshflow.testing.chaos.faults import ActiveFault, lose
from meshflow.testing.chaos.history import Applied, Ended, Healed, Proved, Repaired
from meshflow.testing.chaos.hosts import ChaosFailed, Host
from meshflow.testing.chaos.schedule import Fault, Round, Victim
from meshflow.views.replicas import replication_of

_NAMES = ("host1", "host2", "host3")

_SLOTS = 8
"""With these, two hosts have a slot for every task, so that no run stands still for lack of one."""

_WRITER = "writes"
"""The kind of run that is in every round. It lasts long enough to be under way at any fault."""

_MIX_COUNT = 3
"""The number of other runs before the fault. Three servers on one machine leave no time for all kinds."""


class ReplicatedExperiment(Experiment):
    """The mesh and its faults. It needs a sandbox."""

    _PLAN = (*((name, ("workflow", "dag", "task"), _SLOTS) for name in _NAMES), (SUBMITTER, (), 0))
    _DISK_BYTES = 4 * 1024**3  # MongoDB's journal and its log of operations may take 1.3 GB.

    _primary = ""
    """The name of the host that had the primary when the set was last seen whole."""

    def _open_store(self, cleanup: ExitStack) -> Store:
        self._hosts.store.command("store", "replicate")
        self._hosts.store.joins = tuple(self._hosts.nodes[1:])  # It may come back empty.
        if not self._await_whole():
            raise ChaosFailed(f"the store had no three replicas after {RECOVERY_S:g} s")
        is_over = threading.Event()
        watcher = threading.Thread(target=self._note_ends, args=(self._connect(), is_over), name="ends", daemon=True)
        watcher.start()
        cleanup.callback(watcher.join)
        cleanup.callback(is_over.set)
        return self._connect()

    def _connect(self) -> Store:
        """A connection to the servers that needs no node."""
        files = certificates(self._folder, [self._hosts.key])
        return open_replicated(read_location(self._hosts.store.state), files)

    def _note_ends(self, store: Store, is_over: threading.Event) -> None:
        """Note when the store first shows the end of each run. The time in the record is that of the decision, which
        may be long before."""
        seen: set[str] = set()
        with closing(store):
            while not is_over.wait(POLL_S):
                with suppress(StoreError):
                    (records,) = store.perform([ListRuns(workflows_only=True)])
                    assert isinstance(records, tuple)
                    ended = {record.run for record in records if record.state.is_final}
                    self._history.extend([Ended(time.monotonic(), run) for run in ended - seen])
                    seen = ended

    def _play(self, round_: Round) -> str:
        self._submit(round_, (_WRITER, _WRITER, *round_.before[:_MIX_COUNT]))
        time.sleep(round_.lead_s)
        victim = self._victim(round_)
        at = time.monotonic()
        fault = lose(round_.fault, victim)
        self._history.append(Applied(at, round_.number, round_.fault.value, round_.victim.value, fault.nodes))
        away_s = self._hold(round_, fault)
        self._history.append(Healed(healed_at := time.monotonic(), round_.number))
        is_whole = self._await_whole()
        self._history.append(Repaired(time.monotonic(), round_.number, is_whole))
        repair_s = time.monotonic() - healed_at
        self._await_end()
        if not is_whole:
            raise ChaosFailed("the set of replicas is not whole, so no further host may be lost")
        if round_.fault is Fault.MOVE:
            self._reconnect()
        what = f"{round_.fault.value} of {victim.name} ({round_.victim.value}) for {away_s:.1f} s"
        return f"{what}; the set was whole {repair_s:.1f} s later"

    def _hold(self, round_: Round, fault: ActiveFault) -> float:
        """Keep the host away until the runs have ended, and bring it back. Returns the seconds until then."""
        began = time.monotonic()
        try:
            self._submit(round_, round_.during)
            time.sleep(round_.hold_s)
            self._await_end()
            self._history.append(Proved(time.monotonic(), round_.number, *fault.prove()))
            self._submit(round_, (_WRITER,))
            return time.monotonic() - began
        finally:
            fault.heal()

    def _victim(self, round_: Round) -> Host:
        wants_primary = round_.victim is Victim.PRIMARY
        hosts = [host for host in self._hosts.nodes if (host.name == self._primary) == wants_primary]
        return hosts[round_.choice % len(hosts)]

    def _await_whole(self) -> bool:
        """Wait until each host has a current replica at its address, and `status` says that any host may be lost."""
        until = time.monotonic() + RECOVERY_S
        while time.monotonic() < until:
            with suppress(NoMesh), closing(self._open_mesh()) as mesh:
                statuses = [each.status for each in mesh.nodes() if each.status is not None]
                # All must agree, because a host that was frozen first tells what it saw before.
                primaries = {self._primary_in(status.replicas) for status in statuses}
                found = replication_of(statuses)
                is_agreed = len(statuses) == len(_NAMES) and len(primaries) == 1
                if is_agreed and found and found.may_lose_host and (primary := primaries.pop()):
                    self._primary = primary
                    return True
            time.sleep(2 * POLL_S)
        return False

    def _primary_in(self, replicas: Sequence[Replica]) -> str:
        """The name of the host with the primary; empty: these replicas are no whole set."""
        states = {each.address.partition(":")[0]: each.state for each in replicas if each.has_vote}
        primaries = [host.name for host in self._hosts.nodes if states.get(host.ip) is ReplicaState.PRIMARY]
        current = [host for host in self._hosts.nodes if states.get(host.ip) is ReplicaState.CURRENT]
        return primaries[0] if (len(replicas), len(primaries), len(current)) == (3, 1, 2) else ""
