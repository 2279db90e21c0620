"""Storage for the code of runs: snapshots (`sources/snapshot.py`), each stored once for all runs that use it.

A snapshot has a record like an ended run. No list of runs shows it, because its parent is not a run. When a run is
submitted, its snapshot is marked as used, and stored only if it does not exist yet.

Invariants:
1. The id of the record is computed from the content, so the content never changes.
2. Cleaning removes a snapshot only if no run refers to it, and if it was not marked as used for `UNUSED_S`. So it stays
   while a run that needs it is being submitted.
"""

import math
from collections.abc import Sequence

from meshflow.ids import SCHEDULES, RunId
from meshflow.protocol.records import RunRecord, State
from meshflow.protocol.requests import CreateRun, ListRuns, PutBlob, RemoveRun, Request, UpdateRun

SNAPSHOTS = RunId("code")
"""The parent in the records of snapshots. No run has this id."""

FILES = "files"
"""The blob with all files, in the form of `sources/snapshot.py`."""

DIGESTS = "digests"
"""The blob with the digest of each file."""

UNUSED_S = 86400.0
"""This time is longer than any submission, and than any difference between clocks. Calls of programs, which do not
belong to a run, are finished by then."""

_PAGE = 200
"""The number of runs that are checked in one step."""

_MAX_TOGETHER_BYTES = 4 * 1024 * 1024
"""Larger snapshots are sent before their record, so that messages stay small."""


def mark_used(snapshot: str, wall_at: float) -> UpdateRun:
    """The request that notes that a snapshot is in use. The answer tells whether the snapshot exists."""
    return UpdateRun(RunId(snapshot), 0, ended_at=wall_at)


def save_requests(snapshot: str, files: bytes, digests: bytes, wall_at: float) -> list[Request]:
    """The requests that store a snapshot, in this order. Each may be repeated."""
    run = RunId(snapshot)
    record = RunRecord(run, "code", "", "", SNAPSHOTS, State.COMPLETED, created_at=wall_at, ended_at=wall_at)
    blobs = {FILES: files, DIGESTS: digests}
    if len(files) > _MAX_TOGETHER_BYTES:
        return [*(PutBlob(run, key, data) for key, data in blobs.items()), CreateRun(record, {})]
    return [CreateRun(record, blobs)]


class UnusedCode:
    """Finds snapshots that no run uses, as a part of a cleaning that begins at `wall_at`."""

    def __init__(self, wall_at: float) -> None:
        self._wall_at = wall_at
        self._old: list[RunRecord] = []
        """Snapshots without a recent note that they are in use."""
        self._request = ListRuns(parent=SNAPSHOTS)
        self.is_done = False

    def requests(self) -> tuple[Request, ...]:
        """The first requests to the store."""
        return (self._request,)

    def answered(self, records: Sequence[object]) -> tuple[Request, ...]:
        """The next requests to the store, after the records that it has returned; empty at the end."""
        found = [record for record in records if isinstance(record, RunRecord)]
        if self._request.parent == SNAPSHOTS:
            self._old = [record for record in found if (record.ended_at or 0.0) < self._wall_at - UNUSED_S]
            self._request = ListRuns(parent=SCHEDULES)
        else:
            needed = {record.snapshot for record in found}
            self._old = [record for record in self._old if record.run not in needed]
            self.is_done = self._request.workflows_only and len(found) < _PAGE
            if self.is_done:
                # A snapshot that was noted in the meantime has a later `ended_at`, and stays.
                return tuple(RemoveRun(record.run, ended_at=record.ended_at) for record in self._old)
            self._request = ListRuns(workflows_only=True, limit=_PAGE, before=self._next_page(found))
        self.is_done = not self._old
        return () if self.is_done else (self._request,)

    def _next_page(self, found: Sequence[RunRecord]) -> float | None:
        """The start of the next page: the last record of this one, because more records may have been created at the
        same time."""
        if not self._request.workflows_only:
            return None
        first, last = found[0].created_at, found[-1].created_at
        return last if first == last else math.nextafter(last, math.inf)
