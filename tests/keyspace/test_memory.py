"""A limit for memory: what is weighed, what goes when it is reached, and what is refused."""

import random

import pytest

from meshflow.keyspace.engine import Engine
from meshflow.keyspace.memory import size_of
from meshflow.keyspace.upkeep import reset_meter
from tests.keyspace.oracle import parsed

NOW_MS = 1_700_000_000_000


class Limited:
    """A client of a keyspace that has a limit."""

    def __init__(self, policy: str = "noeviction", max_bytes: int = 100_000) -> None:
        self.engine = Engine()
        self.client = self.engine.connect()
        self.ask("CONFIG", "SET", "maxmemory", max_bytes, "maxmemory-policy", policy)

    def ask(self, *request: str | int) -> object:
        self.engine.run(self.client, [[str(part).encode() for part in request]], NOW_MS)
        reply = b"".join(self.client.output)
        self.client.output.clear()
        return parsed(reply)

    def fill(self, name: str, *options: str | int) -> int:
        """Write keys of 1000 bytes until one has to go, or is refused; gives how many there are."""
        count = 0
        while (
            not self.engine.statistics["evicted_keys"]
            and self.ask("SET", f"{name}{count}", "x" * 1000, *options) == "OK"
        ):
            count += 1
        return count

    @property
    def used_bytes(self) -> int:
        assert self.engine.space.meter is not None
        return self.engine.space.meter.used_bytes

    @property
    def keys(self) -> set[bytes]:
        return set(self.engine.space.databases[0].values)


def test_at_maxmemory_writes_get_oom_but_reads_and_deletes_work() -> None:
    limited = Limited()
    count = limited.fill("key")
    assert 70 < count < 100
    assert str(limited.ask("LPUSH", "list", 1)).startswith("OOM")
    assert limited.ask("GET", "key0") == "x" * 1000
    assert limited.ask("DBSIZE") == count

    assert limited.ask("DEL", "key0", "key1") == 2
    assert limited.ask("LPUSH", "list", 1) == 1


def test_writes_in_transaction_or_script_get_oom_too() -> None:
    limited = Limited()
    limited.fill("key")
    limited.ask("MULTI")
    limited.ask("SET", "a", 1)
    replies = limited.ask("EXEC")
    assert isinstance(replies, list)
    assert str(replies[0]).startswith("OOM")
    assert "OOM" in str(limited.ask("EVAL", "return redis.call('SET', 'a', 1)", 0))


@pytest.mark.parametrize("policy", ["allkeys-lru", "volatile-lru"])
def test_least_recently_used_keys_are_evicted_first(policy: str) -> None:
    limited = Limited(policy)
    limited.fill("key", "EX", 100)
    used = {f"key{number}" for number in range(0, 40, 2)}
    for name in used:
        limited.ask("GET", name)
    for number in range(20):
        assert limited.ask("SET", f"new{number}", "x" * 1000, "EX", 100) == "OK"
    assert len({name.encode() for name in used} & limited.keys) >= 18
    assert {b"new%d" % number for number in range(20)} <= limited.keys


def test_allkeys_random_evicts_arbitrary_keys() -> None:
    limited = Limited("allkeys-random")
    count = limited.fill("key")
    for number in range(count):
        assert limited.ask("SET", f"new{number}", "x" * 1000) == "OK"
    gone = {b"key%d" % number for number in range(count)} - limited.keys
    assert count / 4 < len(gone) < count
    assert limited.engine.statistics["evicted_keys"] > count - 5


@pytest.mark.parametrize("policy", ["volatile-lru", "volatile-random", "volatile-ttl"])
def test_volatile_policy_keeps_keys_without_ttl_and_then_returns_oom(policy: str) -> None:
    limited = Limited(policy)
    for number in range(50):
        limited.ask("SET", f"kept{number}", "x" * 1000)
    limited.fill("key", "EX", 100)
    while limited.ask("SET", f"kept{len(limited.keys)}-{limited.used_bytes}", "x" * 1000) == "OK":
        assert limited.used_bytes < 102_000
    assert {b"kept%d" % number for number in range(50)} <= limited.keys
    assert not [key for key in limited.keys if key.startswith(b"key")]
    assert str(limited.ask("SET", "a", 1)).startswith("OOM")


def test_volatile_ttl_evicts_soonest_expiring_key_first() -> None:
    limited = Limited("volatile-ttl", 10_000)
    due_s = {"late": 300, "soon": 100, "later": 400, "next": 200}
    for name, seconds in due_s.items():
        limited.ask("SET", name, "x" * 2000, "EX", seconds)
    gone = []
    for number in range(4):
        limited.ask("SET", f"new{number}", "x" * 2000)
        gone.append({name for name in due_s if name.encode() not in limited.keys})
    assert gone == [set(), {"soon"}, {"soon", "next"}, {"soon", "next", "late"}]


def test_evictions_are_replicated_to_followers() -> None:
    limited, follower = Limited("allkeys-random"), Engine()
    for number in range(150):
        limited.ask("SET", f"key{number}", "x" * 1000)
    for change in limited.engine.log:
        follower.replay(change)
    assert len(limited.keys) < 100
    assert set(follower.space.databases[0].values) == limited.keys


REQUESTS = """
    SET a xxx|SET a y EX 100|APPEND a xxxx|SETRANGE b 50 x|SETBIT b 900 1|DEL a|DEL b|GETDEL a|RENAME a b
    COPY a b REPLACE
    RPUSH l 1 22 333|LPOP l|LTRIM l 1 1|LSET l 0 yyyy|RPOPLPUSH l m|HSET h f v g w|HDEL h f|HINCRBY h n 1|SADD s x y z
    SPOP s|SINTERSTORE t s s|ZADD z 1 a 2 b|ZREM z a|ZPOPMIN z|ZRANGESTORE y z 0 -1|XADD x * f v|XTRIM x MAXLEN 1|DEL x
    MOVE a 1|SWAPDB 0 1|FLUSHDB|EXPIRE a 10|PEXPIREAT a 1|PERSIST a|SORT l ALPHA STORE m|BITOP NOT b a|PFADD p 1|GET a
    MSET a 1 b 2|SMOVE s t x|GEOADD g 1 1 x|RESTORE r 0 x|SUNIONSTORE s t|MULTI|EXEC|SELECT 0|SELECT 1|UNLINK l h s
"""


def test_used_memory_equals_size_of_keys_after_random_requests() -> None:
    limited, rng = Limited(max_bytes=1 << 30), random.Random(1)
    requests = [each.split() for line in REQUESTS.split("\n") for each in line.split("|") if each.strip()]
    for _ in range(3000):
        request = rng.choice(requests)
        limited.ask(*request)
        there = [(key, value) for each in limited.engine.space.databases for key, value in each.values.items()]
        assert limited.used_bytes == sum(size_of(key, value) for key, value in there), request


def test_memory_accounting_stops_when_maxmemory_is_zero() -> None:
    limited = Limited()
    limited.fill("key")
    assert limited.ask("CONFIG", "SET", "maxmemory", 0) == "OK"
    assert limited.engine.space.meter is None
    assert limited.ask("SET", "a", 1) == "OK"


def test_memory_limit_set_later_counts_existing_keys() -> None:
    limited = Limited()
    limited.fill("key")
    used_bytes = limited.used_bytes
    reset_meter(limited.engine)
    assert limited.used_bytes == used_bytes
