"""The node's end of the cache: what it asks of the store for its task processes, and what it does without one."""

from collections.abc import Sequence
from typing import Any, cast

import pytest

from meshflow.core.upkeep.result_generations import MAX_RESULT_BYTES, PERIOD_S, generation
from meshflow.ids import RunId
from meshflow.processes.supervisor import cache_service
from meshflow.processes.supervisor.cache_service import ResultCache
from meshflow.processes.supervisor.supervisor import Supervisor
from meshflow.protocol.attempts import Attempt
from meshflow.protocol.requests import CreateRun, ExpectLookups, GetBlob, PutBlob, Request
from meshflow.store.store_thread import Refuse, Reply, StoreThread

NOW = 100 * PERIOD_S
ATTEMPT = Attempt(RunId("f" * 24 + "/main:1"), 0, 1, 1)
NONE = RunId("")


class World:
    """A store and an executor that only take note."""

    def __init__(self) -> None:
        self.asked: list[tuple[Sequence[Request], Reply, Refuse | None]] = []
        self.answers: list[tuple[Attempt, int, object]] = []
        self.reads_ahead = True
        self.cache = ResultCache(cast(StoreThread, self), cast(Supervisor, self), lambda: self.reads_ahead)

    def ask(self, requests: Sequence[Request], reply: Reply, refuse: Refuse | None = None) -> None:
        self.asked.append((requests, reply, refuse))

    def answer(self, attempt: Attempt, call: int, result: object, error: str = "") -> None:
        self.answers.append((attempt, call, result))


@pytest.fixture
def world(monkeypatch: pytest.MonkeyPatch) -> World:
    class Clock:
        time = staticmethod(lambda: NOW)
        monotonic = staticmethod(lambda: 0.0)

    monkeypatch.setattr(cache_service, "time", Clock)
    return World()


def find(world: World, *answers: Any) -> None:
    world.cache.perform(ATTEMPT, 5, GetBlob(NONE, "k"))
    requests, reply, _ = world.asked.pop()
    assert requests == (GetBlob(generation(NOW), "k"), GetBlob(generation(NOW - PERIOD_S), "k"))
    reply(list(answers))


def test_cache_lookup_checks_current_and_previous_generation(world: World) -> None:
    find(world, b"now", b"before")
    find(world, None, None)
    assert world.answers == [(ATTEMPT, 5, b"now"), (ATTEMPT, 5, None)]
    assert not world.asked


def test_hit_in_previous_generation_is_copied_to_current(world: World) -> None:
    find(world, None, b"before")
    assert world.answers == [(ATTEMPT, 5, b"before")]
    [(requests, _, refuse)] = world.asked
    assert requests[1] == PutBlob(generation(NOW), "k", b"before")
    assert refuse is not None, "it is not repeated until the store is back"


def test_unavailable_store_counts_as_cache_miss(world: World) -> None:
    world.cache.perform(ATTEMPT, 5, GetBlob(NONE, "k"))
    _, _, refuse = world.asked[0]
    assert refuse is not None
    refuse("away")
    assert world.answers == [(ATTEMPT, 5, None)]


def test_pending_cache_writes_are_bounded(world: World) -> None:
    half = bytes(MAX_RESULT_BYTES // 2)
    for key in ("a", "b", "c"):
        world.cache.perform(ATTEMPT, 1, PutBlob(NONE, key, half))
    kept = [requests[1].key for requests, _, _ in world.asked if isinstance(requests[1], PutBlob)]
    assert kept == ["a", "b"]
    assert all(isinstance(requests[0], CreateRun) for requests, _, _ in world.asked)
    (_, reply, _), (_, _, refuse) = world.asked
    assert refuse is not None
    reply([True, True])
    refuse("away")
    world.cache.perform(ATTEMPT, 1, PutBlob(NONE, "d", bytes(MAX_RESULT_BYTES)))
    assert len(world.asked) == 3
    assert world.answers == []


@pytest.mark.parametrize("reads_ahead", [False, True])
def test_a_split_learns_whether_its_keys_are_of_use(world: World, reads_ahead: bool) -> None:
    world.reads_ahead = reads_ahead
    world.cache.expect(ATTEMPT, 1, ExpectLookups(()))
    world.cache.expect(ATTEMPT, 2, ExpectLookups(("k",)))
    assert world.answers == [(ATTEMPT, 1, reads_ahead), (ATTEMPT, 2, reads_ahead)]
    assert len(world.asked) == reads_ahead


def test_a_saved_result_replaces_a_miss_that_was_read_ahead(world: World) -> None:
    world.cache.expect(ATTEMPT, 1, ExpectLookups(("k",)))
    _, reply, _ = world.asked.pop()
    reply([None, None])
    world.cache.perform(ATTEMPT, 2, PutBlob(NONE, "k", b"new"))
    find(world, b"new", None)
    assert world.answers[-1] == (ATTEMPT, 5, b"new")
