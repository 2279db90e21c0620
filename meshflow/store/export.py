"""The content of a store as a sequence of requests, which any other store can perform.

Invariants:
1. An export is the store as it was at one moment, or as a crash could have left it.
2. Records come last, and those of workflow runs after those of their dag runs. So a run is visible only when it is
   whole, wherever an import ends.
3. An import changes nothing that the store has, and may be repeated.
"""

import hashlib
from collections.abc import Iterable, Iterator, Sequence

from meshflow.errors import StoreRefusal
from meshflow.ids import RunId, workflow_of
from meshflow.protocol import wire
from meshflow.protocol.catalog import FLOWS, SCHEDULES, Entry, FlowVersion
from meshflow.protocol.records import RunRecord
from meshflow.protocol.requests import (
    Answer,
    Append,
    CopyBlob,
    CreateDocument,
    CreateRun,
    ListRuns,
    PutBlob,
    Refused,
    RegisterNode,
    RemoveDocument,
    Request,
    Sweep,
    Swept,
    WriteOutput,
)
from meshflow.protocol.structs import Struct
from meshflow.store.base import Store, through_election

Item = CreateRun | CreateDocument | RemoveDocument | PutBlob | Append | WriteOutput | RegisterNode
"""The requests of an export."""

_BATCH_COUNT, _BATCH_BYTES = 500, 8 * 1024 * 1024
"""The most that is imported at once, because other writers wait meanwhile."""


class Imported(Struct, frozen=False):
    """What an import has done."""

    added_count: int = 0
    """The number of workflow runs that it has added."""
    present_count: int = 0
    """The number of those that the store had already."""
    schedule_count: int = 0
    """The number of schedules that it has added."""
    left_out: tuple[str, ...] = ()
    """The names of registered workflows that it has not added, because the store has others with these names."""
    has_left_keys: bool = False
    """Whether it had Redis keys, and the store has a keyspace of its own, whose keys hold."""


def creations(records: Iterable[RunRecord]) -> list[CreateRun]:
    """The end of an export."""
    return [CreateRun(each, {}) for each in sorted(records, key=lambda each: each.run == workflow_of(each.run))]


def is_workflow_run(item: Item) -> bool:
    """Whether it creates a run that users see as one, unlike dag runs, schedules and the cache."""
    return isinstance(item, CreateRun) and item.record.parent is None


def digest(items: Iterable[Item]) -> int:
    """A number that is the same for exports with the same content, in any order."""
    return sum(int.from_bytes(hashlib.sha256(wire.encode(each, is_sound=True)).digest()) for each in items)


def import_items(store: Store, items: Iterable[Item], registered: Sequence[Entry[FlowVersion]] = ()) -> Imported:
    """Add what the store lacks. A run that it has only gets missing blobs, because such runs hold the cache and the
    code of all others. `registered` are the versions of workflows among the items. If the store has other code under
    one of their numbers, no version of this name is added, because an old one could pass for the newest.

    Raises:
        StoreRefusal: the store cannot keep one of the items.
        StoreUnavailable, StoreError: as `Store.perform`.
    """
    while isinstance(swept := _answers(store, [Sweep()])[0], Swept) and not swept.is_done:
        pass  # A sweep would remove the first parts of a run that comes back.
    present = _contents(store)
    rivals = {each.name for each in registered if present.get(each.id) not in (None, each.value.content)}
    left_out, imported = {each.id for each in registered if each.name in rivals}, Imported(left_out=(*sorted(rivals),))
    for batch in _batches(each for each in items if _owner(each) not in left_out):
        blobs = [each for each in batch if isinstance(each, PutBlob)]
        found = _answers(store, [CopyBlob(each.run, each.run, each.key) for each in blobs])
        requests: list[Request] = [each for each, exists in zip(blobs, found, strict=True) if not exists]
        for each in batch:
            is_present = _owner(each) in present
            imported.present_count += is_present and is_workflow_run(each)
            imported.added_count += not is_present and is_workflow_run(each)
            imported.schedule_count += not is_present and _has_parent(each, SCHEDULES.parent)
            if not is_present and not isinstance(each, PutBlob):
                requests.append(each)
        _perform(store, requests)
    return imported


def _contents(store: Store) -> dict[RunId, object]:
    (records,) = _answers(store, [ListRuns()])
    assert isinstance(records, tuple), records
    return dict.fromkeys(each.run for each in records) | {each.id: each.value.content for each in FLOWS.read(records)}


def _has_parent(item: Item, parent: RunId) -> bool:
    return isinstance(item, CreateRun) and item.record.parent == parent


def _owner(item: Item) -> RunId | None:
    match item:
        case CreateRun(record=record):
            return workflow_of(record.run)
        case Append(batch=batch):
            return workflow_of(batch.run)
        case RegisterNode():
            return None
        case _:
            return workflow_of(item.run)


def _batches(items: Iterable[Item]) -> Iterator[list[Item]]:
    batch: list[Item] = []
    size_bytes = 0
    for item in items:
        batch.append(item)
        size_bytes += len(item.data if isinstance(item, PutBlob) else wire.encode(item, is_sound=True))
        # A removal takes the values of its run with it, so later ones must not share its batch.
        if len(batch) == _BATCH_COUNT or size_bytes >= _BATCH_BYTES or isinstance(item, RemoveDocument):
            yield batch
            batch, size_bytes = [], 0
    yield batch


def _answers(store: Store, requests: Sequence[Request]) -> list[Answer]:
    return through_election(lambda: store.perform(requests))


def _perform(store: Store, requests: Sequence[Request]) -> None:
    for request, answer in zip(requests, _answers(store, requests), strict=True):
        if isinstance(answer, Refused):
            raise StoreRefusal(f"the store refuses a part of a run: {answer.reason}")
        if answer is False and isinstance(request, Append):
            raise StoreRefusal(f"the store has another log for run {request.batch.run}")
