"""Strings as bits, compared with a real Redis."""

from hypothesis import strategies as st

from tests.keyspace.oracle import Both, Redis, line, same_for_any

KEYS = "a b list"
OFFSETS = "0 1 7 8 13 100 -1 x 4294967296"
PLACES = "0 1 2 -1 -2 9 x"
TYPES = "u8 i8 i5 u63 i64 u64 x"

LINES = st.one_of(
    line("RPUSH", "list", "1"),
    line("SET", "a b", "abc x"),
    line("SETBIT", KEYS, OFFSETS, "0 1 2"),
    line("GETBIT", KEYS, OFFSETS),
    line("BITCOUNT GET", KEYS),
    line("BITCOUNT", KEYS, PLACES),
    line("BITCOUNT", KEYS, PLACES, PLACES),
    line("BITCOUNT", KEYS, PLACES, PLACES, "BIT byte nope"),
    line("BITPOS", KEYS, "0 1 2"),
    line("BITPOS", KEYS, "0 1", PLACES),
    line("BITPOS", KEYS, "0 1", PLACES, PLACES),
    line("BITPOS", KEYS, "0 1", PLACES, PLACES, "BIT BYTE nope"),
    line("BITOP", "AND OR XOR NOT nope", KEYS, KEYS),
    line("BITOP", "AND OR XOR NOT", KEYS, KEYS, KEYS),
    line("BITFIELD BITFIELD_RO", KEYS, "GET", TYPES, "0 3 #1 x"),
    line("BITFIELD", KEYS, "SET INCRBY", TYPES, "0 3 #1", "0 1 -1 200 9223372036854775807"),
    line(
        "BITFIELD", KEYS, "OVERFLOW", "WRAP SAT FAIL nope", "SET INCRBY", TYPES, "0 3", "1 -1 200 9223372036854775807"
    ),
)


def test_random_bit_commands_match_redis(redis: Redis) -> None:
    same_for_any(redis, LINES, examples=300)


def test_setbit_at_large_offset_extends_string(both: Both) -> None:
    both("SETBIT a 100000 1", "STRLEN a", "BITCOUNT a", "BITPOS a 1", "BITPOS a 0", "APPEND a x", "GETRANGE a -2 -1")
