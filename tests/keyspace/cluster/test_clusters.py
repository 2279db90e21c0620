"""What clients of one keeper see when the keys they ask for are with others."""

from typing import Any

import hiredis
import pytest

from meshflow.ids import NodeId
from meshflow.protocol.keyspace_messages import Ask
from tests.keyspace.cluster.world import Client, World


def away_from(world: World, key: str) -> Client:
    """Connected to a keeper that has to ask another one for `key`, which is there."""
    leader = world.leader_of(key)
    return Client(next(node for node in world.nodes.values() if node is not leader))


def refusal(answer: Any) -> str:
    assert isinstance(answer, hiredis.ReplyError), answer
    return str(answer)


@pytest.fixture
def world() -> World:
    """Two keepers, one of which has all keys."""
    world = World(hosts=2)
    world.run(3.0)
    Client(next(iter(world.nodes.values()))).ask("MSET", "a", 1, "b", 2)
    return world


def one_of_each(world: World) -> tuple[Client, Client]:
    one, two = map(Client, world.nodes.values())
    return one, two


# --- keys ---


def test_all_keys_are_found_through_every_keeper(world: World) -> None:
    one, two = one_of_each(world)
    assert one.ask("FLUSHALL") == b"OK"
    names = {f"key{each}" for each in range(60)}
    for name in names:
        assert one.ask("SET", name, name) == b"OK"
    assert [two.ask("GET", name) for name in sorted(names)] == [name.encode() for name in sorted(names)]
    found: list[bytes] = []
    after = b"0"
    while True:
        after, some = two.ask("SCAN", after, "COUNT", 7)
        found += some
        if after == b"0":
            break
    assert sorted(found) == sorted(two.ask("KEYS", "*")) == sorted(name.encode() for name in names)
    assert (two.ask("DBSIZE"), two.ask("RANDOMKEY") in found) == (60, True)
    assert two.ask("FLUSHALL") == b"OK"
    assert (one.ask("DBSIZE"), one.ask("RANDOMKEY")) == (0, None)
    assert one.ask("MSET", "a", 1, "b", 2) == b"OK"


def test_client_blocked_through_another_keeper_is_answered_once(world: World) -> None:
    """Whether CLIENT UNBLOCK can end that or not."""
    Client(next(iter(world.nodes.values()))).ask("SET", "{q}", 1)
    waiting = away_from(world, "{q}")
    other = Client(waiting.node)
    waiting.send(["BLPOP", "{q}list", 0])
    world.run(0.1)

    is_unblocked = other.ask("CLIENT", "UNBLOCK", waiting.client.number)
    assert other.ask("RPUSH", "{q}list", "x") == 1
    world.run(0.1)

    assert waiting.replies == [None if is_unblocked else [b"{q}list", b"x"]]
    assert other.ask("LRANGE", "{q}list", 0, -1) == ([b"x"] if is_unblocked else [])
    assert waiting.ask("PING") == b"PONG"


def test_request_resent_to_stalled_leader_is_executed_once(world: World, monkeypatch: pytest.MonkeyPatch) -> None:
    """It finds the request and its repetition at the same time."""
    waiting, writing, leader = away_from(world, "a"), away_from(world, "a"), world.leader_of("a")
    waiting.send(["BLPOP", "jobs", 0])
    world.run(0.1)
    received: list[tuple[NodeId, Any]] = []
    monkeypatch.setattr(leader, "receive", lambda sender, message: received.append((sender, message)))
    writing.send(["MULTI"], ["RPUSH", "jobs", "x", "y"], ["INCR", "a"], ["EXEC"])
    world.run(3.0)
    assert sum(isinstance(message, Ask) for _, message in received) > 2

    monkeypatch.undo()
    for sender, message in received:
        leader.member.handle(sender, message, world.now, world.now_ms)
    leader.turn()
    world.run(0.1)

    assert (waiting.replies, writing.replies[-1]) == ([[b"jobs", b"x"]], [2, 2])
    assert (writing.ask("LRANGE", "jobs", 0, -1), writing.ask("GET", "a")) == ([b"y"], b"2")


@pytest.mark.parametrize("element", [b"job", b""])
def test_popped_element_is_restored_if_client_did_not_receive_it(world: World, element: bytes) -> None:
    for client in one_of_each(world):
        other = Client(client.node)
        assert other.ask("RPUSH", "jobs", element, "next") == 2
        assert client.ask("LPOP", "jobs") == element
        client.leave(has_got_all=False)
        world.run(0.1)
        assert other.ask("LPOP", "jobs", 5) == [element, b"next"]


def test_a_pipeline_is_answered_in_order(world: World) -> None:
    one, two = one_of_each(world)
    before = len(one.replies)
    one.send(
        *(("SET", f"line{number}", number) for number in range(100)), ["GET", "line7"], ["INCR", "line7"], ["PING"]
    )
    world.until(lambda: len(one.replies) == before + 103)
    assert one.replies[before:] == [b"OK"] * 100 + [b"7", 8, b"PONG"]
    assert [two.ask("GET", f"line{number}") for number in (0, 7, 99)] == [b"0", b"8", b"99"]


def test_request_waits_until_new_keeper_has_joined() -> None:
    world = World(hosts=2)
    client = Client(world.start())
    assert client.ask("SET", "a", 1) == b"OK"


def test_the_first_transactions_of_a_new_mesh_are_carried_out() -> None:
    """Through any keeper, while the others still come. Task queues take a refusal for "this job is there already"."""
    world = World(hosts=1)
    nodes = [*world.nodes.values(), *(world.start() for _ in range(2))]
    for number in range(60):
        world.run(0.02)
        client = Client(nodes[number % 3])
        client.send(["WATCH", f"job{number}"], ["EXISTS", f"job{number}"], ["MULTI"])
        client.send(["SET", f"job{number}", 1], ["RPUSH", "queue", number], ["EXEC"])
        world.until(lambda client=client: len(client.replies) == 6)  # type: ignore[misc]
        assert client.replies[-1] == [b"OK", number + 1]


def test_transactions_through_different_keepers_are_atomic(world: World) -> None:
    one, two = one_of_each(world)
    one.ask("MSET", "a", 1, "b", 0)
    one.send(["MULTI"], ["INCR", "a"], ["INCR", "b"], ["GET", "c"], ["EXEC"])
    two.send(["MULTI"], ["INCR", "b"], ["INCR", "a"], ["EXEC"])
    world.until(lambda: len(one.replies) == 6 and len(two.replies) == 4)
    assert [one.replies[-1], two.replies[-1]] in ([[2, 1, None], [2, 3]], [[3, 2, None], [1, 2]])


def test_swapdb_works_through_non_leader_keeper(world: World) -> None:
    client = away_from(world, "a")
    assert client.ask("SWAPDB", 0, 1) == b"OK"
    assert client.ask("GET", "a") is None
    assert client.ask("SWAPDB", 1, 0) == b"OK"
    assert client.ask("GET", "a") == b"1"


def test_a_function_can_be_called_through_every_keeper(world: World) -> None:
    library = "#!lua name=lib\nredis.register_function('f', function(keys) return redis.call('INCR', keys[1]) end)"
    one, two = one_of_each(world)
    for client in (one, two):
        assert client.ask("FUNCTION", "LOAD", "REPLACE", library) == b"lib"
        assert [two.ask("FCALL", "f", 1, "count"), one.ask("FCALL", "f", 1, "count")] == [1, 2]
        assert client.ask("DEL", "count") == 1


# --- users ---


def test_script_obeys_user_acl_through_non_leader_keeper(world: World) -> None:
    client = away_from(world, "a")
    assert client.ask("ACL", "SETUSER", "u", "on", "nopass", "~a*", "+get", "+eval", "+set") == b"OK"
    assert client.ask("AUTH", "u", "") == b"OK"

    assert client.ask("EVAL", "return redis.call('GET', KEYS[1])", 1, "a") == b"1"
    assert "can't access" in refusal(client.ask("EVAL", "return redis.call('GET', 'b')", 0))
    assert "can't run" in refusal(client.ask("EVAL", "return redis.call('DEL', 'a')", 0))
    assert refusal(client.ask("GET", "b")).startswith("NOPERM")
    assert client.ask("SET", "a", 1) == b"OK"

    assert client.ask("RESET") == b"RESET"
    assert client.ask("EVAL", "return redis.call('GET', 'b')", 0) == b"2"


def test_user_without_unwatch_permission_can_continue_after_discard(world: World) -> None:
    Client(next(iter(world.nodes.values()))).ask("SET", "a", 1)
    client = away_from(world, "a")
    rights = ("+watch", "+multi", "+exec", "+discard", "+set")
    assert client.ask("ACL", "SETUSER", "u", "on", "nopass", "~*", *rights) == b"OK"
    assert client.ask("AUTH", "u", "") == b"OK"
    for request in (["WATCH", "a"], ["MULTI"], ["DISCARD"], ["SET", "a", 2], ["MULTI"], ["SET", "a", 3]):
        client.ask(*request)
    assert client.ask("EXEC") == [b"OK"]


# --- WATCH ---


def test_write_to_watched_key_aborts_transaction_through_non_leader_keeper(world: World) -> None:
    other = Client(next(iter(world.nodes.values())))
    other.ask("SET", "a", 1)
    client = away_from(world, "a")
    for is_written, expected in ((False, [2]), (True, None), (False, [12])):
        assert client.ask("WATCH", "a") == b"OK"
        if is_written:
            assert other.ask("INCRBY", "a", 9) == 11
        client.ask("MULTI")
        client.ask("INCR", "a")
        assert client.ask("EXEC") == expected
