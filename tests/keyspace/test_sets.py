"""Sets, compared with a real Redis."""

from hypothesis import strategies as st

from tests.keyspace.oracle import Both, Redis, line, same_for_any

KEYS = "a b c text"
MEMBERS = "x y z 1"

LINES = st.one_of(
    line("SET", "text", "1"),
    line("SADD SREM SMISMEMBER", KEYS, MEMBERS, MEMBERS),
    line("SADD SREM SISMEMBER", KEYS, MEMBERS),
    line("SMEMBERS SCARD", KEYS),
    line("SMOVE", KEYS, KEYS, MEMBERS),
    line("SINTER SUNION SDIFF", KEYS, KEYS),
    line("SINTERSTORE SUNIONSTORE SDIFFSTORE", KEYS, KEYS, KEYS),
    line("SINTERCARD", "0 1 2 9 x", KEYS, KEYS),
    line("SINTERCARD", "2", KEYS, KEYS, "LIMIT nope", "0 1 -1 x"),
    line("SPOP SRANDMEMBER", "none text", "0 1 -1 x"),
    line("SPOP SRANDMEMBER", "none text"),
    line("SSCAN", "none text", "0 1 x -1", "COUNT MATCH nope", "1 0 x *"),
)


def test_random_set_commands_match_redis(redis: Redis) -> None:
    same_for_any(redis, LINES)


def test_srandmember_and_spop_on_single_member_set_match_redis(both: Both) -> None:
    both("SADD a x", "SRANDMEMBER a", "SRANDMEMBER a 3", "SRANDMEMBER a -3", "SSCAN a 0", "SPOP a", "EXISTS a")
    both("SADD a x", "SPOP a 0", "SPOP a 7", "EXISTS a")


def test_sscan_returns_small_integer_set_in_one_ordered_page(both: Both) -> None:
    both("SADD a 10 9 -1 2", "SSCAN a 0", "SSCAN a 0 COUNT 1", "SSCAN a 7 MATCH *1*")
