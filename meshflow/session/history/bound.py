"""Keeps the history of foreground commands within the settings `history.runs` and `history.size`.

Each foreground run has an entry of `HISTORY`, and so has each command that added results to the cache. Sizes are known
only in SQLite, and are noted in the entries, so that each run is measured once.

Invariants:
1. Nothing is removed that a foreground command has not written.
2. What a living command has written stays. So does the newest run with its cache, whatever their size.
"""

import hashlib
import json
import time
from collections import Counter
from collections.abc import Collection, Sequence, Set
from itertools import islice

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

_SINGLE, _MERGED = "cache", "merged cache"
_MERGE_COUNT = 100
"""The entries for the cache of this many old commands become one, because each command reads all entries."""


def run_entry(record: RunRecord, command: str) -> CreateRun:
    """The request that adds a workflow run to the history."""
    return HISTORY.put(_entry_id(command, record.run), "run", HistoryItem(command, record.run), record.created_at)


def note_cached(store: Store, command: str, blobs: Collection[tuple[RunId, str]]) -> None:
    """Add the results that a command has cached to the history."""
    if blobs and isinstance(store, SqliteStore):
        item, keys = HistoryItem(command, None, store.blob_bytes(blobs)), json.dumps([*blobs]).encode()
        store.perform([HISTORY.put(RunId(command), _SINGLE, item, time.time(), blobs={_KEYS_BLOB: keys})])


def trim(
    store: Store, max_runs: int, max_bytes: int, living: Set[str], used: Set[tuple[RunId, str]] = frozenset()
) -> Counter[str]:
    """Remove the oldest items beyond the bounds, except those of the `living` commands, and the `used` blobs of
    the cache. A bound of 0 is none. Returns the size of what remains, by command."""
    entries = _measured_entries(store, living)
    with_run = (each.value for each in entries if each.value.run and store.perform([LoadRun(each.value.run)])[0])
    protected = {*living, *(each.command for each in islice(with_run, 1))}
    requests: list[Request] = []
    kept, sizes, run_count, total_bytes = [], Counter[str](), 0, 0
    for entry in entries:
        command, run, size_bytes = entry.value
        run_count += run is not None
        is_old = entry.created_at < time.time() - 2 * PERIOD_S if run is None else 0 < max_runs < run_count
        if command not in protected and (is_old or 0 < max_bytes < total_bytes + size_bytes):
            requests += _removal(store, entry, used)
            continue
        kept.append(entry)
        sizes[command] += size_bytes
        if total_bytes + size_bytes <= max_bytes:  # An item that does not fit goes next time, and displaces nothing.
            total_bytes += size_bytes
    if requests := [*requests, *_merger(store, kept)]:
        remove(store, requests)
    return sizes


def remove(store: Store, requests: Sequence[Request]) -> None:
    """Perform these removals, and release their space."""
    store.perform(requests)
    while isinstance(swept := store.perform([Sweep(), Sweep()])[-1], Swept) and not swept.is_done:
        pass


def remove_runs_of(store: Store, command: str) -> bool:
    """Remove the ended runs of a command. Returns whether it has had any in this store."""
    items = [entry.value for entry in HISTORY.read(store.perform([HISTORY.all()])[0])]
    removals = [RemoveRun(item.run) for item in items if item.command == command and item.run is not None]
    remove(store, removals)
    return bool(removals)


def _measured_entries(store: Store, living: Set[str]) -> list[Entry[HistoryItem]]:
    """The entries, from the newest. The size of a run is noted when it is final."""
    entries, notes = HISTORY.read(store.perform([HISTORY.all()])[0]), []
    for index, entry in enumerate(entries):
        command, run, size_bytes = entry.value
        if run is not None and not size_bytes and isinstance(store, SqliteStore):
            size_bytes = store.run_bytes(run)
            entries[index] = entry._replace(value=HistoryItem(command, run, size_bytes))
            if command not in living:
                notes.append(catalog.note_size(entry.id, size_bytes) if size_bytes else catalog.remove(entry.id))
    if notes:
        store.perform(notes)
    return entries


def _removal(store: Store, entry: Entry[HistoryItem], used: Set[tuple[RunId, str]]) -> list[Request]:
    command, run, _ = entry.value
    if run is None:
        blobs = _cached_blobs(store, [entry])
        left_bytes = store.blob_bytes(blobs & used) if isinstance(store, SqliteStore) else 0
        rest = catalog.note_size(entry.id, left_bytes) if left_bytes else catalog.remove(entry.id)
        return [*(forget_request(*each) for each in blobs - used), rest]
    (record,) = store.perform([LoadRun(run)])
    if not isinstance(record, RunRecord) or record.foreground != command:  # A submitted run has taken the id first.
        return [catalog.remove(entry.id)]
    return [RemoveRun(run), catalog.remove(entry.id)] if record.state.is_final else []


def _cached_blobs(store: Store, entries: Sequence[Entry[HistoryItem]]) -> set[tuple[RunId, str]]:
    lists = store.perform([GetBlob(each.id, _KEYS_BLOB) for each in entries])
    return {(run, key) for each in lists if isinstance(each, bytes) for run, key in json.loads(each)}


def _merger(store: Store, entries: Sequence[Entry[HistoryItem]]) -> list[Request]:
    """The requests that replace the oldest entries for the cache by one, if there are many."""
    single = [each for each in entries if each.name == _SINGLE]
    if len(single) < 2 * _MERGE_COUNT:
        return []
    old = single[-_MERGE_COUNT:]
    item = HistoryItem("", None, sum(each.value.size_bytes for each in old))
    blobs = {_KEYS_BLOB: json.dumps([*_cached_blobs(store, old)]).encode()}
    merged = HISTORY.put(_entry_id(old[0].id, _MERGED), _MERGED, item, old[0].created_at, blobs=blobs)
    return [merged, *(catalog.remove(each.id) for each in old)]


def _entry_id(command: str, subject: str) -> RunId:
    return RunId(hashlib.sha256(f"{command}/{subject}".encode()).hexdigest()[:24])


def remove_unused(store: Store, limit_s: float) -> None:
    """Remove code that no run needs and expired cache, as `meshflow gc` does, for at most this time."""
    cleaner, give_up_at = Cleaner([], time.time()), time.monotonic() + limit_s
    while (requests := cleaner.requests()) and time.monotonic() < give_up_at:
        cleaner.answered(store.perform(requests))
