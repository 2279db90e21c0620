"""Hashes, compared with a real Redis."""

from hypothesis import strategies as st

from tests.keyspace.oracle import Both, Redis, line, same_for_any

KEYS = "a b text"
FIELDS = "f g h"
VALUES = "1 -5 x 2.5 9223372036854775807"

LINES = st.one_of(
    line("SET", "text", "1"),
    line("HSET HMSET HSETNX", KEYS, FIELDS, VALUES),
    line("HSET HMSET", KEYS, FIELDS, VALUES, FIELDS),
    line("HSET HMSET", KEYS, FIELDS, VALUES, FIELDS, VALUES),
    line("HGETALL HKEYS HVALS HLEN", KEYS),
    line("HGET HEXISTS HSTRLEN HDEL HMGET", KEYS, FIELDS),
    line("HMGET HDEL", KEYS, FIELDS, FIELDS),
    line("HINCRBY HINCRBYFLOAT", KEYS, FIELDS, VALUES),
    line("HRANDFIELD", "none"),
    line("HRANDFIELD", "none", "0 1 x", "WITHVALUES nope"),
    line("HSCAN", "none text", "0 1 x -1", "COUNT MATCH nope", "1 0 x *"),
)


def test_random_hash_commands_match_redis(redis: Redis) -> None:
    same_for_any(redis, LINES)


def test_hrandfield_on_single_field_hash_matches_redis(both: Both) -> None:
    both("HSET a f 1", "HRANDFIELD a", "HRANDFIELD a 3", "HRANDFIELD a -3", "HRANDFIELD a -2 WITHVALUES", "HSCAN a 0")
    both("HSCAN a 0 MATCH f*", "HSCAN a 0 MATCH g*", "HGETALL a")


def test_hscan_returns_small_hash_in_one_ordered_page(both: Both) -> None:
    both("HSET a g 1 f 2 h 3", "HDEL a f", "HSET a g 4 f 5", "HSCAN a 0 COUNT 1", "HSCAN a 7 MATCH [fh]")
