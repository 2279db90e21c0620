"""Storage for the code of runs: snapshots (`sources/snapshot.py`), each stored once for all runs that use it.

A snapshot is an entry of `protocol/catalog.py`. When a run is submitted, its snapshot is marked as used, and stored
only if it does not exist yet.

Invariants:
1. The id of the entry is computed from the content, so the content never changes.
2. Cleaning removes a snapshot only if no run refers to it, and if it was not marked as used for `UNUSED_S`. So it stays
   while a run that needs it is being submitted.
"""

import math
from collections.abc import Generator, Sequence
from typing import TypeVar

from meshflow.ids import RunId
from meshflow.protocol import catalog
from meshflow.protocol.catalog import SCHEDULES, SNAPSHOTS
from meshflow.protocol.records import RunRecord
from meshflow.protocol.requests import ListRuns, PutBlob, Request
from meshflow.protocol.stored_blobs import FILES as FILES

T = TypeVar("T")

Steps = Generator[tuple[Request, ...], Sequence[object], T]
"""A part of a cleaning. It yields requests, and receives their answers."""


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


def find_unused(snapshots: object, wall_at: float) -> Steps[list[Request]]:
    """Returns the requests that remove the snapshots which nothing uses. `snapshots` is the store's list of them."""
    old = [each for each in SNAPSHOTS.read(snapshots) if each.used_at < wall_at - UNUSED_S]
    request = SCHEDULES.all()  # The schedules, and then the runs: the records of both name their snapshot.
    while old:
        (answer,) = yield (request,)
        found: Sequence[RunRecord] = answer if isinstance(answer, tuple) else ()
        needed = {record.snapshot for record in found}
        old = [each for each in old if each.id not in needed]
        if request.workflows_only and len(found) < _PAGE:
            break
        before = _next_page(found) if request.workflows_only else None
        request = ListRuns(workflows_only=True, limit=_PAGE, before=before)
    return [catalog.remove(each.id, each.used_at) for each in old]  # One that was marked in the meantime stays.


def _next_page(found: Sequence[RunRecord]) -> float:
    """The start of the next page: the last record of this one, because more records may have been created at the same
    time."""
    first, last = found[0].created_at, found[-1].created_at
    return last if first == last else math.nextafter(last, math.inf)
