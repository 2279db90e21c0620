"""The contract, part five: results that are kept beyond their run are blobs of what no list of runs shows."""

from meshflow.core.upkeep.result_generations import PERIOD_S, generation, lookup_requests, save_requests
from meshflow.protocol.catalog import GENERATIONS
from meshflow.protocol.records import RunRecord
from meshflow.protocol.requests import ListRuns, RemoveOrphans, RemoveRun
from meshflow.store.base import Store
from tests.store.contract_base import ContractPart, ask, sweep

NOW = 100 * PERIOD_S


class CacheContract(ContractPart):
    """What the cache of results needs."""

    def test_cached_results_of_any_size_are_found(self, store: Store) -> None:
        for key, data in (("a", b"1"), ("b", b"x" * 9_000_000)):
            assert store.perform(save_requests(key, data, NOW))[1] is True
            assert store.perform(lookup_requests(key, NOW)) == [data, None]
            assert store.perform(lookup_requests(key, NOW + PERIOD_S)) == [None, data]

    def test_caching_a_result_twice_is_harmless(self, store: Store) -> None:
        store.perform([*save_requests("a", b"1", NOW), *save_requests("a", b"1", NOW + 5.0)])
        assert store.perform(lookup_requests("a", NOW)) == [b"1", None]

    def test_generations_are_listed_by_their_parent_only(self, store: Store) -> None:
        store.perform(save_requests("a", b"1", NOW))
        assert store.perform([ListRuns(workflows_only=True), ListRuns(is_open=True)]) == [(), ()]
        found = ask(store, GENERATIONS.all())
        assert isinstance(found, tuple)
        assert [each.run for each in found if isinstance(each, RunRecord)] == [generation(NOW)]

    def test_a_generation_is_removed_like_a_run_and_never_taken_for_an_orphan(self, store: Store) -> None:
        store.perform([*save_requests("a", b"1", NOW), *save_requests("b", b"22", NOW)])
        for at in (NOW, NOW + 1.0):
            assert ask(store, RemoveOrphans(at, noted_before=NOW + 1.0)) in ("", generation(NOW), "chunks:")
        assert sweep(store) == (0, 0)
        assert ask(store, RemoveRun(generation(NOW))) is True
        assert sweep(store) == (2, 3)
        assert store.perform(lookup_requests("a", NOW)) == [None, None]
        store.perform(save_requests("a", b"1", NOW))
        assert store.perform(lookup_requests("a", NOW)) == [b"1", None]
