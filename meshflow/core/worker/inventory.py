"""The large values on this node: their runs, and the time when they can be deleted.

The shelf of the shell contains the bytes. A blob that a task has made on this node is *made* here, and at first no
other node has it. The other blobs were copied for tasks that ran here.

Invariants:
1. A blob that was made here stays until the owner of its run says that it is no longer needed (BlobsDone), or until the
   run has ended.
2. This message may be lost. So every `check_s`, the store is asked about the runs whose blobs are here.
3. Before a node leaves, it saves the blobs that were made here and may still be needed in the store.
4. Blobs of calls stay as long as their client. It fetches them from a node that is about to leave, which waits for
   this.
"""

import math
from collections.abc import Callable, Sequence

from meshflow.core.timers import CachedDeadline
from meshflow.ids import NodeId, RunId, is_calls
from meshflow.protocol.asks import OwnerLookup, PendingAsks
from meshflow.protocol.blob_messages import BlobsDone, BlobsKept, BlobsWanted
from meshflow.protocol.effects import DropBlobs, Effect, SaveBlobs, Send
from meshflow.protocol.records import RunRecord, Value
from meshflow.protocol.requests import LoadRun

_CLIENT_S = 1.0
"""Seconds between two checks of a client, which need no store."""


class Inventory:
    """The blobs on one node. `check_s`: seconds between two checks of the record of a run. `has_client` says whether
    the client of some calls is still there."""

    def __init__(self, asks: PendingAsks, check_s: float, has_client: Callable[[RunId], bool] = bool) -> None:
        self._has_client = has_client
        self._asks = asks
        self._check_s = check_s
        self._created: dict[RunId, dict[str, float]] = {}
        """The blobs that only this node has, with the seconds of work that would be lost with each."""
        self._check_at: dict[RunId, float] = {}
        """The time of the next check for each run with blobs on this node."""
        self._saving: dict[int, tuple[NodeId | None, RunId, tuple[str, ...]]] = {}
        """The blobs that are being saved in the store, and who has requested this; None: this node itself, because it
        is leaving."""
        self._last_number = 0
        self._is_leaving = False
        self.cached_deadline = CachedDeadline()

    @property
    def is_leaving(self) -> bool:
        """Whether this node is about to leave."""
        return self._is_leaving

    @is_leaving.setter
    def is_leaving(self, is_leaving: bool) -> None:
        self.cached_deadline.clear()
        self._is_leaving = is_leaving

    @property
    def is_safe(self) -> bool:
        """Whether nothing is lost if this node leaves."""
        return not self._created and not self._saving

    def handle(self, sender: NodeId, message: BlobsDone | BlobsWanted) -> list[Effect]:
        """Process a message of an owner or a client about blobs."""
        if isinstance(message, BlobsWanted):
            return self._save(sender, message.run, message.keys)
        return self._drop(message.run, message.keys)

    def note_created(self, run: RunId, key: str, now: float, work_s: float = 0.0) -> None:
        """The result of a task stays on this node."""
        self._created.setdefault(run, {})[key] = work_s
        self.note_fetched(run, now)

    def work_in(self, run: RunId, values: Sequence[Value]) -> float:
        """The seconds that it would take to make those of the values again that only this node has."""
        created = self._created.get(run, {})
        return sum(created.get(value.blob, 0.0) for value in values)

    def note_fetched(self, run: RunId, now: float) -> None:
        """This node has a copy of a blob of that dag run."""
        self.cached_deadline.clear()
        self._check_at[run] = now + (_CLIENT_S if is_calls(run) else self._check_s)

    def _drop(self, run: RunId, keys: Sequence[str]) -> list[Effect]:
        self.cached_deadline.clear()
        created = self._created.get(run, {})
        for key in keys or list(created):
            created.pop(key, None)
        if not created:
            self._created.pop(run, None)
        if not keys:
            self._check_at.pop(run, None)
        return [DropBlobs(run, tuple(keys))]

    def _save(self, sender: NodeId | None, run: RunId, keys: Sequence[str]) -> list[Effect]:
        self._last_number += 1
        self._saving[self._last_number] = (sender, run, tuple(keys))
        return [SaveBlobs(run, tuple(keys), self._last_number)]

    def note_saved(self, number: int) -> list[Effect]:
        """The effect SaveBlobs with this number was performed."""
        sender, run, keys = self._saving.pop(number)
        return [] if sender is None else [Send(sender, BlobsKept(run, keys))]

    def located(self, run: RunId, record: RunRecord | None) -> list[Effect]:
        """The record of a run from the store. If the run has ended or no longer exists, its blobs are not needed."""
        is_over = record is None or record.state.is_final
        return self._drop(run, ()) if is_over and run in self._check_at else []

    def flush(self, now: float) -> list[Effect]:
        """Check the runs that are due. If this node is leaving, save its blobs."""
        self.cached_deadline.clear()
        effects: list[Effect] = []
        for run in self._to_save():
            effects += self._save(None, run, tuple(self._created.pop(run)))
        for run in [run for run, at in self._check_at.items() if now >= at]:
            self._check_at[run] = now + (_CLIENT_S if is_calls(run) else self._check_s)
            if is_calls(run):
                effects += [] if self._has_client(run) else self._drop(run, ())
            elif not self._asks.is_pending(OwnerLookup(run)):
                effects.append(self._asks.ask(OwnerLookup(run), LoadRun(run)))
        return effects

    def _to_save(self) -> list[RunId]:
        return [run for run in self._created if not is_calls(run)] if self._is_leaving else []

    def deadline(self) -> float:
        """When `flush` is next due without any input."""
        if self._to_save():
            return -math.inf
        return min(self._check_at.values(), default=math.inf)
