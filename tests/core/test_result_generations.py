"""Generations of kept results, and how they go."""

import random

from meshflow.core.upkeep.cleaner import Cleaner
from meshflow.core.upkeep.result_generations import PERIOD_S, generation, lookup_requests, outdated, save_requests
from meshflow.ids import new_run_id
from meshflow.protocol.catalog import GENERATIONS
from meshflow.protocol.requests import CreateRun, Request
from meshflow.store.memory import MemoryStore

NOW = 100 * PERIOD_S


def kept(store: MemoryStore, key: str, at: float) -> None:
    store.perform(save_requests(key, b"data", at))


def found(store: MemoryStore, key: str, at: float) -> list[object]:
    return list(store.perform(lookup_requests(key, at)))


def clean(store: MemoryStore, at: float, *, clears_cache: bool = False, is_dry: bool = False) -> Cleaner:
    cleaning = Cleaner([], at, clears_cache=clears_cache, is_dry=is_dry)
    while requests := cleaning.requests():
        cleaning.answered(store.perform(requests))
    return cleaning


def test_cached_result_is_found_in_its_period_and_the_next() -> None:
    store = MemoryStore()
    kept(store, "k", NOW)
    assert found(store, "k", NOW + PERIOD_S - 1) == [b"data", None]
    assert found(store, "k", NOW + PERIOD_S) == [None, b"data"]
    assert found(store, "k", NOW + 2 * PERIOD_S) == [None, None]
    assert found(store, "other", NOW) == [None, None]


def test_cleanup_removes_expired_cache_generations() -> None:
    store = MemoryStore()
    for number in range(4):
        kept(store, f"k{number}", NOW + number * PERIOD_S)
    cleaning = clean(store, NOW + 3 * PERIOD_S)
    (left,) = store.perform([GENERATIONS.all()])
    assert isinstance(left, tuple)
    assert sorted(record.run for record in left) == [generation(NOW + number * PERIOD_S) for number in (2, 3)]
    assert (cleaning.run_count, cleaning.row_count, cleaning.size_bytes) == (0, 2, 8)
    assert clean(store, NOW + 30 * PERIOD_S, is_dry=True).row_count == 0


def test_clearing_cache_removes_all_generations() -> None:
    store = MemoryStore()
    kept(store, "k", NOW)
    assert clean(store, NOW, clears_cache=True).row_count == 1
    assert found(store, "k", NOW) == [None, None]
    kept(store, "k", NOW)
    assert found(store, "k", NOW) == [b"data", None]


def test_run_id_is_never_mistaken_for_generation() -> None:
    assert len(generation(NOW)) == len(GENERATIONS.parent) == len(new_run_id(random.Random(1))) == 24
    assert generation(-5.0) > GENERATIONS.parent
    assert outdated((None, "x"), NOW, is_all=True) == []


def test_caching_a_result_creates_its_generation_first() -> None:
    first: Request = save_requests("k", b"", NOW)[0]
    assert isinstance(first, CreateRun)
    assert first.record.state.is_final
    assert first.record.parent == GENERATIONS.parent
