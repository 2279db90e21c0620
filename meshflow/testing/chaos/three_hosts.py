"""What the experiments on three equal hosts have in common. Each host manages runs and runs tasks, so a fault hits all
of this at once. The first has the embedded store, unless a subclass replicates it.
"""

import threading
import time
from collections.abc import Callable, Sequence
from contextlib import ExitStack, closing, suppress

from meshflow.errors import StoreError
from meshflow.protocol.requests import ListRuns
from meshflow.session.connection.mesh import NoMesh
from meshflow.store.base import Store
from meshflow.store.sqlite import SqliteStore
from meshflow.testing.chaos.experiment import POLL_S, RECOVERY_S, SUBMITTER, Experiment
from meshflow.testing.chaos.history import Ended, Healed, Repaired
from meshflow.testing.chaos.hosts import ChaosFailed, Host
from meshflow.testing.chaos.schedule import Round
from meshflow.views.nodes import NodeReport

NAMES = ("host1", "host2", "host3")

WRITER = "writes"
"""The kind of run that is in every round. It lasts long enough to be under way at any fault."""

_SLOTS = 8
"""With these, two hosts have a slot for every task, so that no run stands still for lack of one."""


class ThreeHosts(Experiment):
    """The mesh. It needs a sandbox."""

    _PLAN = (*((name, ("workflow", "dag", "task"), _SLOTS) for name in NAMES), (SUBMITTER, (), 0))
    _DISK_BYTES = 4 * 1024**3  # MongoDB's journal and its log of operations may take 1.3 GB.

    def _open_store(self, cleanup: ExitStack) -> Store:
        if not self._await_whole():
            raise ChaosFailed(f"the mesh was not whole after {RECOVERY_S:g} s")
        is_over = threading.Event()
        watcher = threading.Thread(target=self._note_ends, args=(self._connect, is_over), name="ends", daemon=True)
        watcher.start()
        cleanup.callback(watcher.join)
        cleanup.callback(is_over.set)
        return self._connect()

    def _connect(self) -> Store:
        """A connection to the store that needs no node."""
        return SqliteStore(self._hosts.store.store_path)

    def _note_ends(self, connect: Callable[[], Store], is_over: threading.Event) -> None:
        """Note when the store first shows the end of each run. The time in the record is that of the decision, which
        may be long before."""
        seen: set[str] = set()
        with closing(connect()) as store:
            while not is_over.wait(POLL_S):
                with suppress(StoreError):
                    (records,) = store.perform([ListRuns(workflows_only=True)])
                    assert isinstance(records, tuple)
                    ended = {record.run for record in records if record.state.is_final}
                    self._history.extend([Ended(time.monotonic(), run) for run in ended - seen])
                    seen = ended

    def _victim(self, round_: Round) -> Host:
        return self._hosts.nodes[1 + round_.choice % 2]

    def _recover(self, round_: Round) -> float:
        """The fault has ended: wait until the mesh is whole, and all runs have ended. Returns the seconds until the
        former.

        Raises:
            ChaosFailed: it does not become whole.
        """
        self._history.append(Healed(healed_at := time.monotonic(), round_.number))
        is_whole = self._await_whole()
        self._history.append(Repaired(repaired_at := time.monotonic(), round_.number, is_whole))
        self._await_end()
        if not is_whole:
            raise ChaosFailed("the mesh is not whole, so no further host may fail")
        return repaired_at - healed_at

    def _await_whole(self) -> bool:
        until = time.monotonic() + RECOVERY_S
        while time.monotonic() < until:
            with suppress(NoMesh), closing(self._open_mesh()) as mesh:
                if self._is_whole(mesh.nodes()):
                    return True
            time.sleep(2 * POLL_S)
        return False

    def _is_whole(self, reports: Sequence[NodeReport]) -> bool:
        return sum(each.state == "alive" for each in reports) == len(NAMES)
