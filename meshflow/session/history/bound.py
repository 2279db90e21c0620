"""Keeps the history of foreground commands within the settings `history.runs` and `history.size`.

Each foreground run has an entry of `HISTORY`, and so has each command that added results to the cache. Sizes are known
only in SQLite, and are noted in the entries, so that each run is measured once.

Invariants:
1. Nothing is removed that a foreground command has not written.
2. What a living command has written stays. So the newest run stays, whatever its size.
"""

import hashlib
import json
import time
from collections.abc import Collection, Container

from meshflow.core.upkeep.cleaner import Cleaner
from meshflow.core.upkeep.result_generations import PERIOD_S, forget_request
from meshflow.ids import RunId
from meshflow.protocol import catalog
from meshflow.protocol.catalog import HISTORY, Entry, HistoryItem
from meshflow.protocol.records import RunRecord
from meshflow.protocol.requests import CreateRun, GetBlob, LoadRun, RemoveRun, Request, Sweep, Swept
from meshflow.store.base import Store
from meshflow.store.sqlite import SqliteStore

_KEYS_BLOB = "keys"


def run_entry(record: RunRecord, command: str) -> CreateRun:
    """The request that adds a workflow run to the history."""
    id = RunId(hashlib.sha256(f"{command}/{record.run}".encode()).hexdigest()[:24])
    return HISTORY.put(id, "run", HistoryItem(command, record.run), record.created_at)


def note_cached(store: Store, command: str, blobs: Collection[tuple[RunId, str]]) -> None:
    """Add the results that a command has cached to the history."""
    if blobs and isinstance(store, SqliteStore):
        item, keys = HistoryItem(command, None, store.blob_bytes(blobs)), json.dumps([*blobs]).encode()
        store.perform([HISTORY.put(RunId(command), "cache", item, time.time(), blobs={_KEYS_BLOB: keys})])


def trim(store: Store, max_runs: int, max_bytes: int, living: Container[str]) -> None:
    """Remove the oldest items beyond the bounds, except those of the `living` commands. A bound of 0 is none."""
    requests: list[Request] = []
    run_count, total_bytes, has_removed = 0, 0, False
    for entry in HISTORY.read(store.perform([HISTORY.all()])[0]):
        command, run, size_bytes = entry.value
        if run is not None and not size_bytes and isinstance(store, SqliteStore):
            size_bytes = store.run_bytes(run)
            if command not in living:
                requests.append(catalog.note_size(entry.id, size_bytes))
        if run is None:
            is_old = entry.created_at < time.time() - 2 * PERIOD_S
        else:
            run_count += 1
            is_old = 0 < max_runs < run_count
        if command not in living and (is_old or 0 < max_bytes < total_bytes + size_bytes):
            requests += _removal(store, entry)
            has_removed = True
        elif size_bytes <= max_bytes:  # An item that is too large by itself goes next time, and displaces nothing.
            total_bytes += size_bytes
    if requests:
        store.perform(requests)
    while has_removed and isinstance(swept := store.perform([Sweep(), Sweep()])[-1], Swept) and not swept.is_done:
        pass


def _removal(store: Store, entry: Entry[HistoryItem]) -> list[Request]:
    command, run, _ = entry.value
    if run is None:
        (keys,) = store.perform([GetBlob(entry.id, _KEYS_BLOB)])
        blobs = json.loads(keys) if isinstance(keys, bytes) else []
        return [*(forget_request(*each) for each in blobs), catalog.remove(entry.id)]
    (record,) = store.perform([LoadRun(run)])
    if not isinstance(record, RunRecord) or record.foreground != command:  # A submitted run has taken the id first.
        return [catalog.remove(entry.id)]
    return [RemoveRun(run), catalog.remove(entry.id)] if record.state.is_final else []


def remove_unused(store: Store, limit_s: float) -> None:
    """Remove code that no run needs and expired cache, as `meshflow gc` does, for at most this time."""
    cleaner, give_up_at = Cleaner([], time.time()), time.monotonic() + limit_s
    while (requests := cleaner.requests()) and time.monotonic() < give_up_at:
        cleaner.answered(store.perform(requests))
