"""Runs as keys: what programs that speak Redis see of them."""

import pytest

from meshflow.ids import NodeId, RunId
from meshflow.keyspace.client import Client
from meshflow.keyspace.engine import Engine
from meshflow.keyspace.run_keys import RunKeys
from meshflow.protocol.records import RunRecord, State
from tests.keyspace.late_store import LateStore, say

RUN = RunRecord(
    RunId("r1"),
    "fit",
    "fit",
    "default",
    state=State.RUNNING,
    owner=NodeId("n1"),
    created_at=1.5,
    started_at=2.0,
    total=3,
)
SHOWN = {
    "id": "r1",
    "workflow": "fit",
    "name": "fit",
    "queue": "default",
    "state": "running",
    "reason": "",
    "created_at": "1.5",
    "started_at": "2.0",
    "total": "3",
    "done": "0",
    "owner": "n1",
}


class Seen:
    """One client of a keeper, and its store."""

    def __init__(self) -> None:
        self.store = LateStore(RUN)
        self.engine = Engine()
        self.turns = 0
        self.engine.host.route_reserved = RunKeys(self.engine, self.store.as_storage, self.have_turn).route
        self.client = self.engine.connect()

    def have_turn(self) -> None:
        self.turns += 1

    def say(self, *lines: str, client: Client | None = None) -> list[object]:
        return say(self.engine, client or self.client, *lines)

    def ask(self, line: str) -> object:
        assert self.say(line) == []
        self.store.answer()
        (reply,) = self.say()
        return reply


@pytest.fixture
def seen() -> Seen:
    return Seen()


def test_run_is_readable_as_hash_without_unset_fields(seen: Seen) -> None:
    flat = seen.ask("HGETALL meshflow:run:r1")
    assert isinstance(flat, list)
    assert dict(zip(flat[::2], flat[1::2], strict=True)) == SHOWN
    assert seen.turns == 1


def test_hash_commands_work_on_run_keys(seen: Seen) -> None:
    assert seen.ask("HMGET meshflow:run:r1 state nothing") == ["running", None]
    assert seen.ask("TYPE meshflow:run:r1") == "hash"
    assert seen.ask("EXISTS meshflow:run:r1") == 1
    assert seen.ask("TTL meshflow:run:r1") == -1
    assert str(seen.ask("GET meshflow:run:r1")).startswith("WRONGTYPE")
    assert str(seen.ask("HGET meshflow:run:r1")).startswith("ERR wrong number")


def test_resp3_client_gets_run_as_map(seen: Seen) -> None:
    seen.say("HELLO 3")
    assert seen.ask("HGETALL meshflow:run:r1") == SHOWN


def test_key_of_unknown_run_does_not_exist(seen: Seen) -> None:
    assert seen.ask("HGETALL meshflow:run:r2") == []
    assert seen.ask("EXISTS meshflow:run:r2") == 0


@pytest.mark.parametrize("line", ["HSET meshflow:run:r1 state x", "DEL meshflow:run:r1", "SET meshflow:run:r3 1"])
def test_runs_cannot_be_written(seen: Seen, line: str) -> None:
    assert str(seen.say(line)[0]).startswith("READONLY")
    assert not seen.store.asked
    assert not seen.engine.space.databases[0].values


def test_run_lookup_blocks_only_requesting_client(seen: Seen) -> None:
    assert seen.say("HGET meshflow:run:r1 state", "SET a 1") == []
    assert seen.say("GET a", client=seen.engine.connect()) == [None]
    seen.store.answer()
    assert seen.say() == ["running", "OK"]


def test_run_lookup_returns_tryagain_when_store_is_unavailable(seen: Seen) -> None:
    seen.say("HGETALL meshflow:run:r1", "PING")
    seen.store.fail("no route")
    refusal, pong = seen.say()
    assert (str(refusal), pong) == ("TRYAGAIN the store does not answer: no route", "PONG")


def test_run_lookup_of_disconnected_client_is_dropped(seen: Seen) -> None:
    seen.say("HGETALL meshflow:run:r1")
    seen.engine.disconnect(seen.client)
    seen.store.answer()
    assert (seen.client.output, seen.turns) == ([], 0)


def test_late_store_answer_is_not_used_as_reply_to_next_command(seen: Seen) -> None:
    seen.say("HGET meshflow:run:r1 state")
    other = seen.engine.connect()
    if seen.say(f"CLIENT UNBLOCK {seen.client.number}", client=other) == [1]:
        assert seen.say("BLPOP a 0") == [None]
        seen.store.answer()
        assert seen.say() == []
    else:
        seen.store.answer()
        assert seen.say("BLPOP a 0") == ["running"]
    seen.say("RPUSH a x", client=other)
    assert seen.say() == [["a", "x"]]


def test_released_client_gets_one_reply_to_run_lookup(seen: Seen) -> None:
    """All that wait are released when keys move to other keepers."""
    seen.say("HGET meshflow:run:r1 state", "BLPOP a 0")
    seen.engine.release(seen.client)
    seen.store.answer()
    assert seen.say() == ["running"]
    seen.say("RPUSH a x", client=seen.engine.connect())
    assert seen.say() == [["a", "x"]]
