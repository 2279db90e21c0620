"""What clients of Redis Cluster are told of keys."""

import pytest

from meshflow.keyspace.cluster.slots import slot_of
from tests.keyspace.oracle import Both, parsed

# --- hash slots ---


@pytest.mark.parametrize(("key", "slot"), [(b"foo", 12182), (b"bar", 5061), (b"123456789", 12739), (b"", 0)])
def test_keys_are_in_the_slots_that_redis_has_them_in(key: bytes, slot: int) -> None:
    assert slot_of(key) == slot


@pytest.mark.parametrize(
    ("key", "tag"),
    [
        (b"{user1000}.following", b"user1000"),
        (b"{user1000}.followers", b"user1000"),
        (b"foo{{bar}}zap", b"{bar"),
        (b"foo{bar}{zap}", b"bar"),
        (b"}foo{bar}", b"bar"),
    ],
)
def test_only_first_hash_tag_determines_slot(key: bytes, tag: bytes) -> None:
    assert slot_of(key) == slot_of(tag)


@pytest.mark.parametrize("key", [b"foo{}{bar}", b"foo{bar", b"foo}bar{"])
def test_empty_hash_tag_is_ignored(key: bytes) -> None:
    assert slot_of(key) != slot_of(b"bar")
    assert slot_of(key) != slot_of(b"")


# --- requests ---


@pytest.mark.parametrize("line", ["SWAPDB 0 1", "XREAD COUNT 1 a", "GET a", "MSET a 1 b 2"])
def test_command_getkeys_matches_redis(both: Both, line: str) -> None:
    both(f"COMMAND GETKEYS {line}")


@pytest.mark.parametrize("name", [b"xgroup", b"xinfo", b"memory", b"config"])
def test_command_info_key_positions_of_subcommands_match_redis(both: Both, name: bytes) -> None:
    redis, ours = (parsed(say([b"COMMAND", b"INFO", name]))[0] for say in (both.redis.say, both.ours))
    assert ours[:7] == redis[:7]
    expected, found = ({each[0]: each[3:6] for each in about[9]} for about in (redis, ours))
    assert found
    assert found.items() <= expected.items()
