"""What can be done with keys of any type, compared with a real Redis."""

import time

from hypothesis import strategies as st

from tests.keyspace.oracle import Both, Redis, line, same_for_any

KEYS = "text list hash set zset"
TIMES = "-5 0 1 99999999999 99999999999999 9223372036854775807 x"
CONDITIONS = "NX XX gt LT nope"

LINES = st.one_of(
    line("SET", "text", "1"),
    line("RPUSH", "list", "a"),
    line("HSET", "hash", "f", "1"),
    line("SADD", "set", "m"),
    line("DEL UNLINK EXISTS TOUCH MGET", KEYS, KEYS),
    line("TYPE GET PERSIST EXPIRETIME PEXPIRETIME", KEYS),
    line("EXPIREAT PEXPIREAT", KEYS, TIMES),
    line("EXPIREAT PEXPIREAT", KEYS, TIMES, CONDITIONS),
    line("EXPIREAT", KEYS, TIMES, CONDITIONS, CONDITIONS),
    line("EXPIRE PEXPIRE", KEYS, "-1 0 9223372036854775807 x"),
    line("RENAME RENAMENX COPY", KEYS, KEYS),
    line("COPY", KEYS, KEYS, "REPLACE nope"),
    line("COPY", KEYS, KEYS, "DB", "0 1 16 x"),
    line("MOVE", KEYS, "0 1 16 x"),
    line("SELECT", "0 0 1 16 x"),
    line("SWAPDB", "0 1", "0 1 16 x"),
    line("DBSIZE"),
    line("KEYS", "* t* [l-z]* ?e? [^t]*"),
    line("FLUSHDB FLUSHALL", "ASYNC nope"),
    line("SCAN", "0 x", "MATCH TYPE COUNT nope", "nothing 0 x"),
)


def test_random_key_commands_match_redis(redis: Redis) -> None:
    same_for_any(redis, LINES)


def test_expired_key_is_invisible_to_commands(both: Both) -> None:
    both("SET a 1 PX 1", "SET b 1 PX 100000", "EXPIRE b 1000")
    assert 500 < int(both.ours([b"TTL", b"b"])[1:]) <= 1000
    time.sleep(0.002)
    both("KEYS *", "SCAN 0", "EXISTS a", "TYPE a", "TTL a", "PERSIST a", "DEL a", "RENAME a b", "RANDOMKEY", "DBSIZE")


def test_scan_returns_every_key_despite_concurrent_writes(both: Both) -> None:
    for number in range(1000):
        both.ours([b"SET", b"%d" % number, b""])
    cursor, seen = b"0", set[bytes]()
    while True:
        _, _, cursor, count, *found = both.ours([b"SCAN", cursor, b"COUNT", b"7"]).split(b"\r\n")[:-1]
        seen.update(found[1::2])
        assert len(found) == 2 * int(count[1:])
        for gone in found[1::4]:
            both.ours([b"DEL", gone])
        both.ours([b"SET", b"new %d" % len(seen), b""])
        if cursor == b"0":
            break
    assert seen >= {b"%d" % number for number in range(1000)}
