"""A person who watches a run, and sends values to its waits as `meshflow send` does."""

import random
from functools import partial

from meshflow.ids import RunId, dag_run_id
from meshflow.protocol.inbox import SentValue, inbox_of
from meshflow.protocol.noted_adapter import (
    WaitChanged,
    as_noted,
    read_noted,
)
from meshflow.protocol.records import Batch, Noted
from meshflow.protocol.requests import Append
from meshflow.testing.sim.call_scripts import APPROVAL, CALLING_DAG, OFFER
from meshflow.testing.sim.checks import log_of
from meshflow.testing.sim.cluster import WALL_OFFSET_S, Cluster

_POLL_S = 0.2
_DELAYS_S = (0.0, 0.0, 0.3, 1.0)


class Sender:
    """Sends one value for each wait without a timeout, and for half of the others, sometimes too late. Some values are
    sent before any wait. All values differ."""

    def __init__(self, cluster: Cluster, run: RunId, rng: random.Random) -> None:
        self._cluster = cluster
        self._run = run
        self._dag_run = dag_run_id(run, f"{CALLING_DAG}:1")
        self._rng = rng
        self._read_count = 0

    def start(self) -> None:
        """Watch the run until it ends."""
        for name in (APPROVAL, OFFER):
            if self._rng.random() < 0.2:
                self._send(name)
        self._watch()

    def _watch(self) -> None:
        clock = self._cluster.world.clock
        batches = log_of(self._cluster, self._dag_run)[self._read_count :]
        self._read_count += len(batches)
        notes = [read_noted(entry) for batch in batches for entry in batch.entries if isinstance(entry, Noted)]
        waits = [note.wait for note in notes if isinstance(note, WaitChanged)]
        for wait in waits:
            if not wait.is_over and (wait.until is None or self._rng.random() < 0.5):
                clock.after(self._rng.choice(_DELAYS_S), partial(self._send, wait.name))
        if not self._cluster.record(self._run).state.is_final:
            clock.after(_POLL_S, self._watch)

    def _send(self, name: str) -> None:
        cluster = self._cluster
        inbox = inbox_of(self._run)
        seq = len(log_of(cluster, inbox))
        value = SentValue(name, f"value {seq} for {self._run}", is_json=False)
        batch = Batch(inbox, seq, value.text, (as_noted(value),), cluster.now + WALL_OFFSET_S)
        assert cluster.world.store.perform([Append(batch)]) == [True]
        cluster.hint(self._dag_run)
