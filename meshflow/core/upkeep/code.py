"""Storage for the code of runs: snapshots (`sources/snapshot.py`), each stored once for all runs that use it.

A snapshot is an entry of `protocol/catalog.py`. When a run is submitted, its snapshot is marked as used, and stored
only if it does not exist yet.

Invariants:
1. The id of the entry is computed from the content, so the content never changes.
2. Cleaning removes a snapshot only if no run refers to it, and if it was not marked as used for `UNUSED_S`. So it stays
   while a run that needs it is being submitted.
"""

import math
from collections.abc import Sequence

from meshflow.ids import RunId
from meshflow.protocol import catalog
from meshflow.protocol.catalog import SCHEDULES, SNAPSHOTS, Entry
from meshflow.protocol.records import RunRecord
from meshflow.protocol.requests import ListRuns, PutBlob, Request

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
"""Larger snapshots are sent before their entry, so that messages stay small."""


def save_requests(snapshot: str, files: bytes, digests: bytes, wall_at: float) -> list[Request]:
    """The requests that store a snapshot, in this order. Each may be repeated."""
    run = RunId(snapshot)
    blobs = {FILES: files, DIGESTS: digests}
    if len(files) > _MAX_TOGETHER_BYTES:
        return [*(PutBlob(run, key, data) for key, data in blobs.items()), SNAPSHOTS.put(run, "code", None, wall_at)]
    return [SNAPSHOTS.put(run, "code", None, wall_at, blobs=blobs)]


class UnusedCode:
    """Finds snapshots that no run uses, as a part of a cleaning that begins at `wall_at`."""

    def __init__(self, wall_at: float) -> None:
        self._wall_at = wall_at
        self._old: list[Entry[None]] = []
        """Snapshots without a recent note that they are in use."""
        self._request = SNAPSHOTS.all()
        self.is_done = False

    def requests(self) -> tuple[Request, ...]:
        """The first requests to the store."""
        return (self._request,)

    def answered(self, answer: object) -> tuple[Request, ...]:
        """The next requests to the store, after its answer; empty at the end."""
        if self._request == SNAPSHOTS.all():
            self._old = [each for each in SNAPSHOTS.read(answer) if each.used_at < self._wall_at - UNUSED_S]
            self._request = SCHEDULES.all()
        else:  # The schedules, and then the runs: the records of both name their snapshot.
            found: Sequence[RunRecord] = answer if isinstance(answer, tuple) else ()
            needed = {record.snapshot for record in found}
            self._old = [each for each in self._old if each.id not in needed]
            self.is_done = self._request.workflows_only and len(found) < _PAGE
            if self.is_done:  # A snapshot that was marked in the meantime stays.
                return tuple(catalog.remove(each.id, each.used_at) for each in self._old)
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
