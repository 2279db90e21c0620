"""Streams and their groups of consumers, compared with a real Redis."""

from hypothesis import strategies as st

from meshflow.keyspace.engine import Engine
from tests.keyspace.oracle import Both, Redis, line, parsed, same_for_any

KEYS = "s t text"
IDS = "1-1 1-2 2-1 2 3-* 5-0 0-0 0-* x 1-x"
EDGES = "- + 1 1-1 2 (1-1 (2 3 x"
GROUPS = "g h"
CONSUMERS = "ann bob"
COUNTS = "0 1 2 -1 x"

LINES = st.one_of(
    line("SET", "text", "1"),
    line("XADD", KEYS, IDS, "f", "v"),
    line("XADD", KEYS, IDS, "f", "v", "g"),
    line("XADD", KEYS, "MAXLEN", "0 1 2 -1 x", IDS, "f", "v"),
    line("XADD", KEYS, "MAXLEN MINID", "= ~", "1 2", IDS, "f", "v"),
    line("XADD", KEYS, "NOMKSTREAM", IDS, "f", "v"),
    line("XLEN", KEYS),
    line("XDEL", KEYS, IDS, IDS),
    line("XTRIM", KEYS, "MAXLEN MINID nope", "0 1 2 x"),
    line("XTRIM", KEYS, "MAXLEN MINID", "= ", "1 2", "LIMIT", "5"),
    line("XRANGE XREVRANGE", KEYS, EDGES, EDGES),
    line("XRANGE XREVRANGE", KEYS, "- +", "- +", "COUNT nope", COUNTS),
    line("XREAD", "STREAMS", KEYS, "0 $ 1-1 x"),
    line("XREAD", "COUNT", COUNTS, "STREAMS", KEYS, KEYS, "0 1-1", "0 $"),
    line("XREAD", "STREAMS", KEYS, KEYS, "0"),
    line("XSETID", KEYS, IDS),
    line("XSETID", KEYS, IDS, "ENTRIESADDED", "1 5 -1", "MAXDELETEDID", IDS),
    line("XGROUP", "CREATE", KEYS, GROUPS, "0 $ 1-1 x"),
    line("XGROUP", "CREATE", KEYS, GROUPS, "0 $", "MKSTREAM nope"),
    line("XGROUP", "CREATE SETID", KEYS, GROUPS, "0 $ 1-1", "ENTRIESREAD", "-2 -1 0 1 3"),
    line("XGROUP", "SETID", KEYS, GROUPS, "0 $ 1-1 x"),
    line("XGROUP", "DESTROY", KEYS, GROUPS),
    line("XGROUP", "CREATECONSUMER DELCONSUMER", KEYS, GROUPS, CONSUMERS),
    line("XREADGROUP", "GROUP", GROUPS, CONSUMERS, "STREAMS", KEYS, "> 0 1-1 $ x"),
    line("XREADGROUP", "GROUP", GROUPS, CONSUMERS, "COUNT", COUNTS, "STREAMS", KEYS, "> 0"),
    line("XREADGROUP", "GROUP", GROUPS, CONSUMERS, "NOACK", "STREAMS", KEYS, KEYS, ">", "> 0"),
    line("XACK", KEYS, GROUPS, IDS, IDS),
    line("XPENDING", KEYS, GROUPS),
    line("XCLAIM", KEYS, GROUPS, CONSUMERS, "0 x", IDS, "JUSTID"),
    line("XCLAIM", KEYS, GROUPS, CONSUMERS, "0", IDS, IDS, "FORCE"),
    line("XCLAIM", KEYS, GROUPS, CONSUMERS, "0 99999999", IDS, "RETRYCOUNT", "3", "FORCE"),
    line("XAUTOCLAIM", KEYS, GROUPS, CONSUMERS, "0 99999999 x", "0 1-1 2", "JUSTID COUNT"),
    line("XAUTOCLAIM", KEYS, GROUPS, CONSUMERS, "0", "0 2", "COUNT", COUNTS),
    line("XINFO", "STREAM GROUPS", KEYS),
    line("TYPE EXISTS DEL", KEYS),
)


def test_random_stream_commands_match_redis(redis: Redis) -> None:
    same_for_any(redis, LINES, examples=400)


def test_xpending_lists_unacknowledged_entries(both: Both) -> None:
    both("XADD s 1-1 f v", "XADD s 2-1 f v", "XADD s 3-1 f v", "XGROUP CREATE s g 0")
    both("XREADGROUP GROUP g ann COUNT 2 STREAMS s >", "XREADGROUP GROUP g bob STREAMS s >", "XPENDING s g")
    both("XREADGROUP GROUP g ann STREAMS s 0", "XACK s g 1-1", "XDEL s 2-1", "XREADGROUP GROUP g ann STREAMS s 0")
    both("XPENDING s g IDLE 1000000 - + 10", "XPENDING s g - + 10 carl", "XPENDING s g - +", "XINFO GROUPS s")


def test_approximate_xtrim_removes_whole_nodes(both: Both) -> None:
    for number in range(1, 251):
        both(f"XADD s {number}-0 a b")
    both("XTRIM s MAXLEN ~ 60", "XLEN s", "XTRIM s MAXLEN ~ 40 LIMIT 50", "XTRIM s MINID ~ 220", "XTRIM s MAXLEN ~ 0")
    both("XLEN s")


def test_each_delivery_is_counted(both: Both) -> None:
    """Also of what a consumer reads again or claims first, and by the copies; who watches the key is not told of
    that."""
    both("XADD s 1-1 f v", "XADD s 2-1 f v", "XGROUP CREATE s g 0", "XREADGROUP GROUP g ann STREAMS s >", "XDEL s 2-1")
    both("XADD s 3-1 f v", "XCLAIM s g bob 0 3-1 FORCE")
    both("WATCH s", "XREADGROUP GROUP g ann STREAMS s 0", "XREADGROUP GROUP g ann STREAMS s 0", "MULTI", "PING", "EXEC")
    copy = Engine()
    for change in both.engine.log:
        copy.replay(change)
    request = [b"XPENDING", b"s", b"g", b"-", b"+", b"9"]
    copy.run(reader := copy.connect(), [request], both.engine.space.now_ms)
    for answer in (both.redis.say(request), both.ours(request), *reader.output):
        assert [each[3] for each in parsed(answer)] == [3, 1, 2]
