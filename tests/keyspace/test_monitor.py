"""MONITOR and SLOWLOG."""

from itertools import count

from meshflow.keyspace.engine import Engine
from tests.keyspace.oracle import parsed


def test_monitor_shows_commands_of_other_clients() -> None:
    engine = Engine()
    observer, other = engine.connect(), engine.connect()
    other.address = "1.2.3.4:5"
    engine.run(observer, [[b"MONITOR"]], 0)
    engine.run(other, [[b"SET", b'a "\n\x00', b"1"], [b"AUTH", b"secret"], [b"MULTI"], [b"GET", b"a"], [b"EXEC"]], 1500)
    _, *seen = b"".join(observer.output).decode().splitlines()
    assert seen[0] == r'+1.500000 [0 1.2.3.4:5] "SET" "a \"\n\x00" "1"'
    assert [line.partition("] ")[2] for line in seen[1:]] == ['"MULTI"', '"GET" "a"', '"EXEC"']


def test_disconnected_monitor_gets_no_output() -> None:
    engine = Engine()
    observer, other = engine.connect(), engine.connect()
    engine.run(observer, [[b"MONITOR"]], 0)
    engine.disconnect(observer)
    engine.run(other, [[b"PING"]], 0)
    assert b"".join(observer.output) == b"+OK\r\n"


def test_slowlog_records_slow_requests() -> None:
    engine = Engine()
    client = engine.connect()
    ticks = count(0, 20_000_000)  # each request takes 20 ms
    engine.host.clock_ns = lambda: next(ticks)
    engine.run(client, [[b"CONFIG", b"SET", b"slowlog-max-len", b"2"]], 7000)
    engine.run(client, [[b"GET", b"a"], [b"DEL", *[b"x"] * 40], [b"SET", b"a", b"y" * 200], [b"SLOWLOG", b"GET"]], 7000)
    (_, at_s, took_us, request, _, _), (_, _, _, longer, _, _) = parsed(client.output[-1])
    assert (at_s, took_us, request) == (7, 20_000, ["SET", "a", "y" * 128 + "... (72 more bytes)"])
    assert (len(longer), longer[-1]) == (32, "... (10 more arguments)")
