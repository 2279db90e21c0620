"""CLIENT PAUSE: who waits, for how long, and in which order all goes on."""

from itertools import count

import pytest

from meshflow.keyspace.client import Client
from meshflow.keyspace.engine import Engine
from tests.keyspace.oracle import parsed


class Room:
    """Some clients of an engine."""

    def __init__(self) -> None:
        self.engine = Engine()
        self.now_ms = 1_700_000_000_000
        self.boss, self.one, self.two = (self.engine.connect() for _ in range(3))

    def say(self, client: Client, *lines: str) -> list[object]:
        """Gives what the client has got since the last time."""
        self.engine.run(client, [line.encode().split() for line in lines], self.now_ms)
        return self.heard(client)

    def heard(self, client: Client) -> list[object]:
        replies = [parsed(each) for each in client.output]
        client.output.clear()
        return replies

    def pass_ms(self, length_ms: int) -> None:
        self.now_ms += length_ms
        if self.engine.wakes_at_ms <= self.now_ms:
            self.engine.wake(self.now_ms)


@pytest.fixture
def room() -> Room:
    return Room()


def test_all_requests_wait_until_the_time_is_over(room: Room) -> None:
    assert room.say(room.boss, "CLIENT PAUSE 100") == ["OK"]
    assert room.say(room.one, "GET a", "INCR a", "PING") == []
    room.pass_ms(99)
    assert room.heard(room.one) == []
    room.pass_ms(1)
    assert room.heard(room.one) == [None, 1, "PONG"]
    assert room.say(room.one, "INCR a") == [2]


def test_unpause_resumes_requests_immediately(room: Room) -> None:
    room.say(room.boss, "CLIENT PAUSE 1000000")
    room.say(room.one, "RPUSH a 1", "RPUSH a 2")
    room.say(room.two, "RPUSH a 3")
    assert room.say(room.boss, "CLIENT UNPAUSE") == ["OK"]
    assert (room.heard(room.one), room.heard(room.two)) == ([1, 2], [3])
    assert room.say(room.boss, "LRANGE a 0 -1") == [["1", "2", "3"]]


def test_write_pause_allows_reads(room: Room) -> None:
    room.say(room.one, "SET a 1")
    room.say(room.boss, "CLIENT PAUSE 100 WRITE")
    assert room.say(room.one, "GET a", "PING", "SET a 2", "GET a") == ["1", "PONG"]
    assert room.say(room.two, "GET a") == ["1"]
    room.pass_ms(100)
    assert room.heard(room.one) == ["OK", "2"]


@pytest.mark.parametrize("line", ["PUBLISH c x", "SPUBLISH c x", "EVAL x 0", "FCALL x 0"])
def test_write_pause_blocks_commands_that_may_replicate(room: Room, line: str) -> None:
    """Source: https://redis.io/docs/latest/commands/client-pause/"""
    room.say(room.boss, "CLIENT PAUSE 100 WRITE")
    assert room.say(room.one, line) == []


def test_a_transaction_waits_as_a_whole(room: Room) -> None:
    assert room.say(room.one, "MULTI", "INCR a", "INCR a") == ["OK", "QUEUED", "QUEUED"]
    room.say(room.boss, "CLIENT PAUSE 100 WRITE")
    assert room.say(room.one, "EXEC") == []
    assert room.say(room.two, "GET a") == [None]
    room.pass_ms(100)
    assert room.heard(room.one) == [[1, 2]]


def test_read_only_transaction_runs_during_write_pause(room: Room) -> None:
    room.say(room.boss, "CLIENT PAUSE 100 WRITE")
    assert room.say(room.one, "MULTI", "GET a", "EXEC") == ["OK", "QUEUED", [None]]


def test_extended_pause_applies_to_already_paused_clients(room: Room) -> None:
    room.say(room.boss, "CLIENT PAUSE 100")
    room.say(room.one, "INCR a")
    room.say(room.boss, "CLIENT PAUSE 300")
    room.pass_ms(100)
    assert room.heard(room.one) == []
    room.pass_ms(200)
    assert room.heard(room.one) == [1]


def test_a_shorter_pause_does_not_end_a_longer_one(room: Room) -> None:
    """As in Redis, where several programs may pause the same server."""
    room.say(room.boss, "CLIENT PAUSE 300 WRITE", "CLIENT PAUSE 100 WRITE")
    room.pass_ms(100)
    assert room.say(room.one, "INCR a") == []
    room.pass_ms(200)
    assert room.heard(room.one) == [1]


def test_paused_client_cannot_be_unblocked(room: Room) -> None:
    room.say(room.boss, "CLIENT PAUSE 100 WRITE")
    room.say(room.one, "INCR a")
    assert room.say(room.boss, f"CLIENT UNBLOCK {room.one.number}") == [0]
    room.pass_ms(100)
    assert room.heard(room.one) == [1]


def test_blocked_pop_gets_element_after_pause(room: Room) -> None:
    room.say(room.one, "BLPOP a 0")
    room.say(room.boss, "CLIENT PAUSE 100 WRITE")
    assert room.say(room.two, "RPUSH a x") == []
    room.pass_ms(100)
    assert (room.heard(room.two), room.heard(room.one)) == ([1], [["a", "x"]])


def test_paused_request_of_disconnected_client_is_dropped(room: Room) -> None:
    room.say(room.boss, "CLIENT PAUSE 100")
    room.say(room.one, "SET a 1")
    room.engine.disconnect(room.one)
    room.pass_ms(100)
    assert room.say(room.two, "GET a") == [None]


@pytest.mark.parametrize("line", ["CLIENT PAUSE x", "CLIENT PAUSE -1", "CLIENT PAUSE 1 READ"])
def test_invalid_client_pause_is_rejected(room: Room, line: str) -> None:
    assert str(room.say(room.boss, line)[0]).startswith("ERR")
    assert room.say(room.one, "GET a") == [None]


def test_client_yields_to_others_after_slow_request() -> None:
    """What it has sent behind a request that took long waits a moment."""
    room, seconds = Room(), count()
    room.engine.host.clock_ns = lambda: next(seconds) * 1_000_000_000
    assert room.say(room.one, "SET a 1", "GET a") == ["OK"]
    room.pass_ms(1000)
    assert room.say(room.two, "SET a 2") == ["OK"]
    room.pass_ms(200)
    assert room.heard(room.one) == ["2"]
