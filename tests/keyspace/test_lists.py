"""Lists, compared with a real Redis."""

from hypothesis import strategies as st

from tests.keyspace.oracle import Both, Redis, line, same_for_any

KEYS = "a b text"
ELEMENTS = "x y z"
NUMBERS = "0 1 2 -1 -2 7 -7 x"
SIDES = "LEFT right nowhere"

LINES = st.one_of(
    line("SET", "text", "1"),
    line("LPUSH RPUSH LPUSHX RPUSHX", KEYS, ELEMENTS),
    line("LPUSH RPUSH LPUSHX RPUSHX", KEYS, ELEMENTS, ELEMENTS, ELEMENTS),
    line("LPOP RPOP LLEN", KEYS),
    line("LPOP RPOP", KEYS, NUMBERS),
    line("LINDEX", KEYS, NUMBERS),
    line("LRANGE LTRIM", KEYS, NUMBERS, NUMBERS),
    line("LSET LREM", KEYS, NUMBERS, ELEMENTS),
    line("LINSERT", KEYS, "BEFORE after nowhere", ELEMENTS, ELEMENTS),
    line("LPOS", KEYS, ELEMENTS),
    line("LPOS", KEYS, ELEMENTS, "RANK COUNT MAXLEN nope", NUMBERS),
    line("LPOS", KEYS, ELEMENTS, "RANK", NUMBERS, "COUNT MAXLEN", NUMBERS),
    line("LPOS", KEYS, ELEMENTS, "RANK", NUMBERS, "COUNT", NUMBERS, "MAXLEN", NUMBERS),
    line("RPOPLPUSH", KEYS, KEYS),
    line("LMOVE", KEYS, KEYS, SIDES, SIDES),
    line("LMPOP", "1 2", KEYS, SIDES),
    line("LMPOP", "0 1 2 x", KEYS, KEYS, SIDES),
    line("LMPOP", "2", KEYS, KEYS, SIDES, "COUNT", NUMBERS),
)


def test_random_list_commands_match_redis(redis: Redis) -> None:
    same_for_any(redis, LINES)


def test_blocking_command_returns_immediately_when_data_is_available(both: Both) -> None:
    both("RPUSH a 1 2 3 4 5", "BLPOP none a 0", "BRPOP a 0", "BLMOVE a b LEFT RIGHT 0", "BRPOPLPUSH a b 0")
    both("BLMPOP 0 2 none a LEFT COUNT 5", "EXISTS a", "LRANGE b 0 -1")
    both(
        "BLPOP a -1",
        "BLPOP a x",
        "SET text 1",
        "BLPOP text 0",
        "BLMOVE b text LEFT LEFT 0",
    )


def test_blocking_commands_do_not_block_in_transaction(both: Both) -> None:
    both("MULTI", "BLPOP a 0", "BLMOVE a b LEFT LEFT 0", "BLMPOP 0 1 a LEFT", "EXEC")
