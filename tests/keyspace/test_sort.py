"""SORT, compared with a real Redis."""

from tests.keyspace.oracle import Both


def test_sort_options_match_redis(both: Both) -> None:
    both(
        "RPUSH l 3 1 10 2", "SORT l", "SORT l DESC", "SORT l ALPHA", "SORT l LIMIT 1 2", "SORT l ALPHA DESC LIMIT 0 -1"
    )
    both(
        "MSET w1 9 w2 8 w3 7 w10 6", "HSET h1 f 1", "HSET h2 f 0", "SORT l BY w*", "SORT l BY nosort", "SORT l BY h*->f"
    )
    both(
        "SORT l BY w* GET # GET w* GET none* GET h*->f",
        "SORT l STORE d",
        "LRANGE d 0 -1",
        "SORT none STORE d",
        "EXISTS d",
    )
    both("SADD s b a", "SORT s", "SORT s ALPHA", "SORT s nope", "SET t 1", "SORT t", "SORT_RO l", "SORT_RO l STORE d")
    both("ZADD z 2 a 1 b", "SORT z ALPHA", "SORT z BY nosort", "SORT z BY nosort DESC")
