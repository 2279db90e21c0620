"""DUMP, RESTORE, OBJECT and functions beside a real Redis: what one has dumped the other can restore."""

from hypothesis import given, settings
from hypothesis import strategies as st

from meshflow.keyspace.rdb import crc64
from tests.keyspace.oracle import Both, Redis
from tests.patience import PATIENCE_S

FILL = (
    "SET text hello",
    "SET number 12345",
    "RPUSH list a b 1 -7 70000 5000000000 " + "x" * 300,
    "SADD numbers 1 2 -3 70000",
    "SADD set a b c",
    "HSET hash field value other 7",
    "ZADD scores 1 a 2.5 b -3 c",
)
KEYS = ("text", "number", "list", "numbers", "set", "hash", "scores")
SHOW = {
    "text": "GET text",
    "number": "GET number",
    "list": "LRANGE list 0 -1",
    "numbers": "SMEMBERS numbers",
    "set": "SMEMBERS set",
    "hash": "HGETALL hash",
    "scores": "ZRANGE scores 0 -1 WITHSCORES",
}


def _payload(reply: bytes) -> bytes:
    """The content of a bulk string."""
    return reply.partition(b"\r\n")[2][:-2]


def test_the_checksum_is_that_of_redis() -> None:
    assert crc64(b"123456789") == 0xE9C6D914C4B8D9CA


def test_dump_payloads_are_interchangeable_with_redis(both: Both) -> None:
    both(*FILL)
    for key in KEYS:
        theirs = _payload(both.redis.say([b"DUMP", key.encode()]))
        ours = _payload(both.ours([b"DUMP", key.encode()]))
        both([b"DEL", key.encode()])
        assert both.redis.say([b"RESTORE", key.encode(), b"0", ours]) == b"+OK\r\n"
        assert both.ours([b"RESTORE", key.encode(), b"0", theirs]) == b"+OK\r\n"
        both(SHOW[key])


def test_restore_errors_match_redis(both: Both) -> None:
    payload = _payload(both.redis.say([b"DUMP", b"a"])) if both("SET a 1") else b""
    both([b"RESTORE", b"a", b"0", payload], [b"RESTORE", b"b", b"-1", payload], [b"RESTORE", b"b", b"x", payload])
    both(
        [b"RESTORE", b"b", b"0", payload + b"x"],
        [b"RESTORE", b"b", b"0", b""],
        [b"RESTORE", b"b", b"0", payload, b"NO"],
    )
    both([b"RESTORE", b"a", b"0", payload, b"REPLACE"], "TTL a", [b"RESTORE", b"b", b"100000", payload], "PERSIST b")
    both([b"RESTORE", b"c", b"9999999999999", payload, b"ABSTTL"], "PEXPIRETIME c", "DUMP none")


@settings(max_examples=200)
@given(st.binary(max_size=60))
def test_restore_of_arbitrary_bytes_does_not_raise(data: bytes) -> None:
    from meshflow.keyspace.engine import Engine

    engine = Engine()
    client = engine.connect()
    sealed = data + b"\x0a\x00"
    engine.run(client, [[b"RESTORE", b"a", b"0", sealed + crc64(sealed).to_bytes(8, "little")]], 0)
    assert client.output[0][:1] in b"+-"


def test_object_encoding_matches_redis(both: Both) -> None:
    both(*FILL, "SET long " + "x" * 45, "HSET wide f " + "x" * 65, "SET huge 99999999999999999999", "SET zero 007")
    both(*(f"OBJECT ENCODING {key}" for key in (*KEYS, "long", "wide", "huge", "zero", "none")))
    both("OBJECT REFCOUNT list", "OBJECT REFCOUNT none", "OBJECT IDLETIME none", "OBJECT FREQ list", "OBJECT NOPE a")
    assert int(both.ours([b"OBJECT", b"IDLETIME", b"list"])[1:]) < PATIENCE_S  # Redis counts the strokes of its clock.


def test_lcs_matches_redis(both: Both) -> None:
    both("SET a ohmytext", "SET b mynewtext", "LCS a b", "LCS a b LEN", "LCS a b IDX", "LCS a b IDX MINMATCHLEN 4")
    both("LCS a b IDX MINMATCHLEN 4 WITHMATCHLEN", "LCS a b LEN IDX", "LCS a none", "LCS a b NOPE", "LCS none nil IDX")


def test_function_commands_match_redis(both: Both) -> None:
    library = "#!lua name=mylib\nredis.register_function('echo', function(keys, args) return args[1] end)"
    both([b"FUNCTION", b"LOAD", library.encode()])
    both("FCALL echo 0 hello", "FCALL nope 0", "FUNCTION LIST", "FUNCTION STATS", "FCALL_RO echo 0 hello")
    both([b"FUNCTION", b"LOAD", library.encode()], [b"FUNCTION", b"LOAD", b"REPLACE", library.encode()])
    both("FUNCTION LOAD nothing", "FUNCTION DELETE nope", "FUNCTION DELETE mylib", "FCALL echo 0 hello")
    both("FUNCTION FLUSH", "FUNCTION LIST")


def test_functions_of_redis_can_be_restored(redis: Redis, both: Both) -> None:
    library = b"#!lua name=mylib\nredis.register_function('echo', function(keys, args) return args[1] end)\n" * 1
    both([b"FUNCTION", b"LOAD", library])
    theirs = _payload(both.redis.say([b"FUNCTION", b"DUMP"]))
    ours = _payload(both.ours([b"FUNCTION", b"DUMP"]))
    both("FUNCTION FLUSH")
    assert both.ours([b"FUNCTION", b"RESTORE", theirs]) == b"+OK\r\n"
    assert both.redis.say([b"FUNCTION", b"RESTORE", ours]) == b"+OK\r\n"
    both("FCALL echo 0 hello", "FUNCTION FLUSH")
