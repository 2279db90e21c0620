"""Decides when the log of one dag run is written, and what goes with each batch: acknowledgements, counts, the end.

Invariant: a report is acknowledged, and a value is deleted, only after the log contains the entries that allow it.
"""

import math
from collections.abc import Mapping

from meshflow.core.dispatch.dispatch import Dispatcher
from meshflow.core.owner.blob_tracker import BlobTracker
from meshflow.core.owner.owner_settings import OwnerSettings
from meshflow.core.owner.ranking import Ranking
from meshflow.core.owner.receipts import Receipts
from meshflow.core.owner.scheduler import DagScheduler
from meshflow.core.run.dagrun import DagRun
from meshflow.core.run.provenance import dag_provenance
from meshflow.ids import NodeId, RunId, dag_run_name, workflow_of
from meshflow.protocol.effects import Effect, Send
from meshflow.protocol.messages import ReportsAck
from meshflow.protocol.outcome_adapter import with_end
from meshflow.protocol.records import RunRecord, State
from meshflow.protocol.requests import SetFields, UpdateRun

_MANY = 64
"""If at least this number of attempts is running, acknowledgements may be collected (`receipts.py`)."""

_FIRST_GATHERS = 2
"""The first entries of a run are collected this many times longer, so that a small analysis needs only one append."""

_FREED_BYTES = 4 * 1024 * 1024
"""Entries are not collected if nodes can delete this much once the log has them."""


class DagWriter:
    """Writes the log and the record of the dag run of `scheduler`."""

    def __init__(
        self,
        record: RunRecord,
        scheduler: DagScheduler,
        dispatcher: Dispatcher,
        receipts: Receipts,
        blobs: BlobTracker,
        ranking: Ranking,
        names: Mapping[NodeId, str],
        settings: OwnerSettings,
    ) -> None:
        self.is_ending = False
        """Whether the last entry has been added."""
        self._record, self._scheduler, self._dispatcher, self._receipts = record, scheduler, dispatcher, receipts
        self._blobs, self._ranking, self._names, self._settings = blobs, ranking, names, settings
        self._fold, self._log, self._active = scheduler.fold, scheduler.log, scheduler.active
        self._progress = ProgressWriter(record.run, self._log.epoch, self._fold, settings.progress_s)
        self._gather_until = -math.inf
        self._is_gathering = False
        """Whether the last `flush` has left the entries to a later one."""
        self._wall_offset_s = 0.0

    def gather(self, now: float, *, is_first: bool = False) -> None:
        """Collect entries for a while, because an append for each of many short tasks costs more than the tasks."""
        self._gather_until = now + self._settings.gather_s * (_FIRST_GATHERS if is_first else 1)

    def flush(self, now: float, wall_at: float, *, is_last: bool = False) -> list[Effect]:
        """End the run if it is complete, and send the next batch. `is_last`: if the run completes, the document of the
        workflow run is removed, so nobody can read its timings."""
        fold, log, is_done = self._fold, self._log, self._fold.is_done
        self._wall_offset_s = wall_at - now
        self._is_gathering = now < self._gather_until and not (
            is_done or log.is_urgent or fold.unneeded_bytes >= _FREED_BYTES
        )
        if self._is_gathering:
            return []
        if not log.is_appending:  # Otherwise, there would be one acknowledgement after the other.
            self.gather(now)
            if owed := self._receipts.due(now, is_busy=len(self._active) >= _MANY):
                log.add(then=[Send(node, ReportsAck(log.run, upto)) for node, upto in owed])
            if drops := self._blobs.drop():
                log.add(then=drops)
        effects: list[Effect] = []
        if self._is_saving:
            effects = self._blobs.save_needed(self._dispatcher.members, now)
            if self._blobs.is_saved:
                self._end(wall_at, is_last=is_last)
        elif not self.is_ending and (counts := self._progress.due(now)):
            log.add(requests=counts)
        return effects + log.flush(wall_at)

    @property
    def _is_saving(self) -> bool:
        """Whether the run ends as soon as the values for a retry are in the store."""
        return self._fold.is_done and not self.is_ending and not self._active

    def _end(self, wall_at: float, *, is_last: bool) -> None:
        self.is_ending = True
        end = self._fold.final_entry()
        lists = []
        if self._fold.calls.callers and end.state is State.COMPLETED:
            from meshflow.core.run.passed_results import list_requests  # Few runs need it.

            lists = list_requests(self._log.run, self._fold)
        # Not together with the append, because such a request is performed even if the append is refused.
        last = [self._log.final_ask(*lists, with_end(self._progress.update(wall_at), end)), *self._blobs.drop_all()]
        self._log.add(requests=self._ranking.save_requests(self._record.workflow, wall_at))
        self._scheduler.record(end, then=last)
        if not (is_last and end.state is State.COMPLETED):
            self.write_provenance(wall_at)

    def write_provenance(self, wall_at: float | None) -> None:
        """Write the timings so far to the `meta` section with the next batch. `wall_at` is the end of the run."""
        record = self._record
        if self._fold.total_count > self._settings.max_provenance_tasks:
            return
        running = {
            task: (self._names.get(node, node), sent_at + self._wall_offset_s)
            for task, node, sent_at in self._active.in_flight
            if task in self._fold.started_on
        }
        tree = dag_provenance(self._fold, record.queue, record.started_at or record.created_at, wall_at, running)
        self._log.add(requests=[SetFields(workflow_of(record.run), "meta", {f"log.{dag_run_name(record.run)}": tree})])

    def deadline(self) -> float:
        """When `flush` is next due without any input."""
        if self._is_gathering:  # Everything else in the next batch waits too.
            return self._gather_until
        has_progress = not (self.is_ending or self._is_saving)
        due = min(self._blobs.deadline(), self._progress.deadline() if has_progress else math.inf)
        return due if self._log.is_appending else min(due, self._receipts.deadline())


class ProgressWriter:
    """The counts of one dag run in its record, which the owner of that epoch writes at most every `pause_s` seconds."""

    def __init__(self, run: RunId, epoch: int, fold: DagRun, pause_s: float) -> None:
        self._run = run
        self._epoch = epoch
        self._fold = fold
        self._pause_s = pause_s
        self._next_at = 0.0
        self._written_count = -1

    def due(self, now: float) -> list[UpdateRun]:
        """The requests that must be written now. They count as written afterwards."""
        if now < self.deadline():
            return []
        self._next_at, self._written_count = now + self._pause_s, self._fold.done_count
        return [self.update()]

    def update(self, ended_at: float | None = None) -> UpdateRun:
        """The request that updates the counts, and the time of the end if it is given."""
        done, total = self._fold.counts.done, self._fold.counts.total
        return UpdateRun(self._run, self._epoch, ended_at=ended_at, total=total, done=done)

    def deadline(self) -> float:
        """The next time at which `due` returns something."""
        return math.inf if self._fold.done_count == self._written_count else self._next_at
