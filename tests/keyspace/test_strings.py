"""Strings, compared with a real Redis."""

import time

import pytest
from hypothesis import strategies as st

from meshflow.keyspace.engine import Engine
from tests.keyspace.oracle import Both, Redis, line, same_for_any

KEYS = st.sampled_from(["a", "b", "list"])
VALUES = st.sampled_from(["", "x", "hello", "0", "-7", "3.25", "007", "9223372036854775807", "1e3", " 1", "+1", "inf"])
NUMBERS = st.sampled_from(["0", "1", "-1", "3", "-3", "40", "x", "1.5", "-9223372036854775808", "9223372036854775808"])


LINES = st.one_of(
    line("GET", KEYS),
    line("SET", KEYS, VALUES),
    line("SET", KEYS, VALUES, st.sampled_from(["NX", "XX", "GET", "KEEPTTL", "nope", "EX"])),
    line("SET", KEYS, VALUES, st.sampled_from(["NX", "XX", "GET"]), st.sampled_from(["NX", "XX", "GET"])),
    line("SET", KEYS, VALUES, st.sampled_from(["PXAT", "EXAT"]), st.sampled_from(["0", "-1", "99999999999", "x"])),
    line("SETNX", KEYS, VALUES),
    line("GETSET", KEYS, VALUES),
    line("GETDEL", KEYS),
    line("GETEX", KEYS, st.sampled_from(["PERSIST", "EX", "nope"])),
    line("MGET", KEYS, KEYS),
    line("MSET", KEYS, VALUES, KEYS, VALUES),
    line("MSETNX", KEYS, VALUES, KEYS, VALUES),
    line("MSET", KEYS, VALUES, KEYS),
    line("INCR", KEYS),
    line("DECR", KEYS),
    line("INCRBY", KEYS, NUMBERS),
    line("DECRBY", KEYS, NUMBERS),
    line("INCRBYFLOAT", KEYS, VALUES | NUMBERS),
    line("STRLEN", KEYS),
    line("APPEND", KEYS, VALUES),
    line("GETRANGE", KEYS, NUMBERS, NUMBERS),
    line("SETRANGE", KEYS, NUMBERS, VALUES),
)


def test_random_string_commands_match_redis(redis: Redis) -> None:
    same_for_any(redis, LINES)


def test_a_key_expires(both: Both) -> None:
    both("SETEX a 100 x", "PSETEX b 100000 x", "SETEX a 0 x", "PSETEX a -1 x", "SETEX a x x")
    both("SET a x PX 1", "SET b x PXAT 1")
    time.sleep(0.002)
    both("GET a", "GET b", "SET a y XX", "SET a y NX", "GET a")


@pytest.mark.parametrize("protocol", [2, 3])
@pytest.mark.parametrize(
    "last", [b"GET a", b"GET none", b"GET old", b"GET bits", b"GET list", b"GET", b"GET a b", b"get a", b"DEL a"]
)
def test_a_pipeline_of_reads_is_answered_as_its_requests_one_by_one(protocol: int, last: bytes) -> None:
    def answers(*pipelines: list[bytes]) -> list[bytes]:
        engine = Engine()
        client = engine.connect()
        engine.run(client, [each.split() for each in (b"SET a 1", b"SET old 2 PX 5", b"SETBIT bits 1 1")], 0)
        engine.run(client, [b"RPUSH list 1".split()], 0)
        client.protocol = protocol
        for pipeline in pipelines:
            engine.run(client, [each.split() for each in pipeline], 10)
        return client.output

    assert answers([b"GET a", last, b"GET a"]) == answers([b"GET a"], [last], [b"GET a"])
