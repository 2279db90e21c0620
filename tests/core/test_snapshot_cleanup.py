"""Snapshots in the store: kept once, and removed when no run names them."""

import pytest

from meshflow.core.upkeep.cleaner import PAGE, Cleaner
from meshflow.core.upkeep.code import DIGESTS, FILES, UNUSED_S, save_requests
from meshflow.ids import RunId
from meshflow.protocol.catalog import SNAPSHOTS, as_schedule, mark_used
from meshflow.protocol.records import RunRecord, Schedule, State
from meshflow.protocol.requests import CreateRun, GetBlob
from meshflow.store.memory import MemoryStore

NOW = 1_000_000.0
OLD, USED = f"{1:024x}", f"{2:024x}"


def left(store: MemoryStore, at: float = NOW) -> list[str]:
    """The snapshots that a cleaning leaves."""
    cleaning = Cleaner([], at)
    while requests := cleaning.requests():
        cleaning.answered(store.perform(requests))
    assert cleaning.run_count == 0
    (found,) = store.perform([SNAPSHOTS.all()])
    assert isinstance(found, tuple)
    return sorted(record.run for record in found)


def run(number: int, snapshot: str, state: State = State.FAILED) -> RunRecord:
    ended_at = NOW if state.is_final else None
    name = f"{100 + number:024x}"
    return RunRecord(RunId(name), "x", "x", "", state=state, created_at=1.0, ended_at=ended_at, snapshot=snapshot)


@pytest.fixture
def store() -> MemoryStore:
    """With two snapshots that were noted long ago."""
    store = MemoryStore()
    for name in (OLD, USED):
        assert store.perform([mark_used(name, 0.0)]) == [False]
        store.perform(save_requests(name, b"files", b"digests", NOW - 2 * UNUSED_S))
    return store


def test_snapshot_is_stored_with_its_digests(store: MemoryStore) -> None:
    assert store.perform([GetBlob(RunId(OLD), FILES), GetBlob(RunId(OLD), DIGESTS)]) == [b"files", b"digests"]


@pytest.mark.parametrize("state", [State.RUNNING, State.FAILED])
def test_snapshot_referenced_by_a_run_is_kept_among_many_runs(store: MemoryStore, state: State) -> None:
    store.perform([CreateRun(run(number, ""), {}) for number in range(PAGE)])
    store.perform([CreateRun(run(PAGE, USED, state), {})])
    assert left(store) == [USED]


def test_snapshot_referenced_by_a_schedule_is_kept(store: MemoryStore) -> None:
    record = as_schedule(run(0, USED), Schedule("* * * * *", "UTC", ()))
    store.perform([CreateRun(record, {})])
    assert left(store) == [USED]


def test_recently_used_snapshot_is_kept_for_grace_period(store: MemoryStore) -> None:
    assert store.perform([mark_used(USED, NOW - 1.0)]) == [True]
    assert left(store) == [USED]
    assert left(store, NOW + UNUSED_S) == []
