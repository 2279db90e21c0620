"""Which lookups of the cache are answered from what a node has read ahead, and which go to the store."""

from collections.abc import Sequence
from typing import cast

import pytest

from meshflow.core.upkeep.result_generations import PERIOD_S, generation, lookup_requests
from meshflow.errors import StoreUnavailable
from meshflow.ids import RunId
from meshflow.processes.supervisor.cache_read_ahead import FRESH_S, MAX_MAPS, SMALL_BYTES, WINDOW_KEYS, ReadAhead
from meshflow.protocol.requests import Answer, GetBlob, Refused
from meshflow.store.store_thread import Refuse, Reply, StoreThread

WALL_AT = 100 * PERIOD_S
RUN = RunId("f" * 24 + "/main:1")
OTHER = RunId("e" * 24 + "/main:1")
AWAY = StoreUnavailable("away")


class World:
    """A store that answers when it is told to. Each result is its key, and is in the current generation."""

    def __init__(self) -> None:
        self.now = 0.0
        self.asked: list[tuple[Sequence[GetBlob], Reply, Refuse]] = []
        self.got: list[object] = []
        self.lookups = ReadAhead(cast(StoreThread, self), lambda: self.now, lambda: WALL_AT)

    def ask(self, requests: Sequence[GetBlob], reply: Reply, refuse: Refuse) -> None:
        self.asked.append((requests, reply, refuse))

    def answer(self, **instead: Answer) -> list[str]:
        """Answer the oldest request. Returns its keys."""
        requests, reply, _ = self.asked.pop(0)
        is_current = [each.run == generation(WALL_AT) for each in requests]
        found = [instead.get(each.key, each.key.encode()) for each in requests]
        reply([answer if current else None for answer, current in zip(found, is_current, strict=True)])
        return list(dict.fromkeys(each.key for each in requests))

    def look_up(self, *keys: str, run: RunId = RUN) -> None:
        for key in keys:
            self.lookups.look_up(run, key, self.got.append, self.got.append)

    def has_asked_only_for(self, key: str) -> bool:
        return [requests for requests, _, _ in self.asked] == [lookup_requests(key, WALL_AT)]


@pytest.fixture
def world() -> World:
    world = World()
    world.lookups.expect(RUN, ["a", "b", "c", "a"])
    return world


def test_one_request_answers_hits_and_misses_whether_they_wait_for_it_or_come_later(world: World) -> None:
    assert {each.max_bytes for each in world.asked[0][0]} == {SMALL_BYTES}
    world.look_up("b")
    assert world.got == []
    assert world.answer(c=None) == ["a", "b", "c"]
    world.look_up("c", "a")
    assert world.got == [[b"b", None], [None, None], [b"a", None]]
    assert world.asked == []


@pytest.mark.parametrize("reason", ["used", "saved", "other run", "not announced", "replaced"])
def test_other_lookups_ask_the_store(world: World, reason: str) -> None:
    world.answer()
    key = "z" if reason == "not announced" else "a"
    if reason == "used":
        world.look_up(key)
    if reason == "saved":
        world.lookups.forget(key)
    for _ in range(MAX_MAPS if reason == "replaced" else 0):
        world.lookups.expect(RUN, ["y"])
        world.answer()
    world.look_up(key, run=OTHER if reason == "other run" else RUN)
    assert world.has_asked_only_for(key)


def test_a_large_result_is_read_when_its_task_asks(world: World) -> None:
    world.answer(b=Refused("too large"))
    assert world.asked == []
    world.look_up("b")
    assert world.has_asked_only_for("b")
    assert world.got == []


def test_old_answers_are_read_again(world: World) -> None:
    world.answer(b=None, c=None)
    world.look_up("a")
    world.now = FRESH_S
    world.look_up("b")
    assert world.answer() == ["b", "c"]
    world.look_up("c")
    assert world.got == [[b"a", None], [b"b", None], [b"c", None]]


def test_a_long_map_is_read_in_windows() -> None:
    world = World()
    keys = [str(number) for number in range(WINDOW_KEYS + 3)]
    world.lookups.expect(RUN, keys)
    assert world.answer() == keys[:-3]
    world.look_up(*keys[:-3], keys[-2], keys[-3], keys[-1])
    assert [world.answer(), world.answer()] == [keys[-2:], keys[-3:-2]]
    assert len(world.got) == len(keys)


def test_an_outage_refuses_those_that_wait_and_is_not_remembered(world: World) -> None:
    world.look_up("a")
    _, _, refuse = world.asked.pop()
    refuse(AWAY)
    world.look_up("b")
    assert world.answer() == ["b", "c"]
    assert world.got == [AWAY, [b"b", None]]
