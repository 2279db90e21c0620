"""Sorted sets, compared with a real Redis."""

from hypothesis import strategies as st

from tests.keyspace.oracle import Both, Redis, line, same_for_any

KEYS = "a b text set"
MEMBERS = "x y z xx"
SCORES = "0 1 -1 2.5 0.1 inf -inf nan 1e30 x"
EDGES = "0 1 (1 -1 2.5 -inf +inf (x"
LEX = "- + [x (x [xx (y x"
RANKS = "0 1 -1 2 -3 9 x"

LINES = st.one_of(
    line("SET", "text", "1"),
    line("SADD", "set", MEMBERS),
    line("ZADD", KEYS, SCORES, MEMBERS),
    line("ZADD", KEYS, SCORES, MEMBERS, SCORES, MEMBERS),
    line("ZADD", KEYS, SCORES, MEMBERS, SCORES),
    line("ZADD", KEYS, "NX XX GT LT CH INCR", SCORES, MEMBERS),
    line("ZADD", KEYS, "NX XX GT LT CH INCR", "NX XX GT LT CH INCR", SCORES, MEMBERS, SCORES, MEMBERS),
    line("ZADD", KEYS, "GT LT XX", "CH INCR", SCORES, MEMBERS),
    line("ZINCRBY", KEYS, SCORES, MEMBERS),
    line("ZREM ZSCORE ZMSCORE ZRANK ZREVRANK", KEYS, MEMBERS),
    line("ZCARD ZPOPMIN ZPOPMAX", KEYS),
    line("ZPOPMIN ZPOPMAX", KEYS, RANKS),
    line("ZCOUNT ZRANGEBYSCORE ZREVRANGEBYSCORE ZREMRANGEBYSCORE", KEYS, EDGES, EDGES),
    line("ZLEXCOUNT ZRANGEBYLEX ZREVRANGEBYLEX ZREMRANGEBYLEX", KEYS, LEX, LEX),
    line("ZRANGE ZREVRANGE ZREMRANGEBYRANK", KEYS, RANKS, RANKS),
    line("ZRANGE ZREVRANGE", KEYS, RANKS, RANKS, "WITHSCORES REV nope"),
    line("ZRANGE", KEYS, EDGES, EDGES, "BYSCORE", "REV WITHSCORES"),
    line("ZRANGE", KEYS, EDGES, EDGES, "BYSCORE", "LIMIT", RANKS, RANKS),
    line("ZRANGE", KEYS, EDGES, EDGES, "BYSCORE", "REV", "LIMIT", RANKS, RANKS),
    line("ZRANGE", KEYS, LEX, LEX, "BYLEX", "REV WITHSCORES"),
    line("ZRANGE", KEYS, RANKS, RANKS, "LIMIT", RANKS, RANKS),
    line("ZRANGEBYSCORE ZREVRANGEBYSCORE", KEYS, EDGES, EDGES, "LIMIT", RANKS, RANKS),
    line("ZRANGEBYSCORE ZREVRANGEBYSCORE", KEYS, EDGES, EDGES, "WITHSCORES"),
    line("ZRANGESTORE", KEYS, KEYS, RANKS, RANKS),
    line("ZRANGESTORE", KEYS, KEYS, EDGES, EDGES, "BYSCORE WITHSCORES"),
    line("ZMPOP", "0 1 2 x", KEYS, KEYS, "MIN MAX nope"),
    line("ZMPOP", "2", KEYS, KEYS, "MIN MAX", "COUNT", RANKS),
    line("ZUNION ZINTER ZDIFF", "0 1 2 3 x", KEYS, KEYS),
    line("ZUNION ZINTER ZDIFF", "2", KEYS, KEYS, "WITHSCORES nope"),
    line("ZUNION ZINTER ZDIFF", "2", KEYS, KEYS, "WEIGHTS", SCORES, SCORES, "WITHSCORES"),
    line("ZUNION ZINTER ZDIFF", "2", KEYS, KEYS, "AGGREGATE", "SUM MIN MAX nope", "WITHSCORES"),
    line("ZUNIONSTORE ZINTERSTORE ZDIFFSTORE", KEYS, "2", KEYS, KEYS),
    line("ZINTERCARD", "0 1 2 3 x", KEYS, KEYS),
    line("ZINTERCARD", "2", KEYS, KEYS, "LIMIT", RANKS),
    line("ZRANDMEMBER", "none text"),
    line("ZRANDMEMBER", "none text", RANKS, "WITHSCORES nope"),
    line("ZSCAN", KEYS, "0 x", "COUNT", RANKS),
)


def test_random_sorted_set_commands_match_redis(redis: Redis) -> None:
    same_for_any(redis, LINES, examples=400)


def test_zrandmember_on_single_member_set_matches_redis(both: Both) -> None:
    both("ZADD a 1.5 x", "ZRANDMEMBER a", "ZRANDMEMBER a 3 WITHSCORES", "ZRANDMEMBER a -2 WITHSCORES", "ZSCAN a 0")


def test_scores_are_doubles_in_resp3(both: Both) -> None:
    both.say_version_3()
    both(
        "ZADD a 1.5 x 2 y inf z",
        "ZRANGE a 0 -1 WITHSCORES",
        "ZSCORE a x",
        "ZMSCORE a x none",
        "ZREM a y z",
        "ZRANDMEMBER a -1 WITHSCORES",
    )
    both("ZADD a INCR 1 x", "ZPOPMIN a", "ZPOPMIN a 1", "ZMPOP 1 a MIN")
