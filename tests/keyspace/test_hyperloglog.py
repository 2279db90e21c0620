"""Estimates of how many different things were seen."""

from tests.keyspace.oracle import Both


def test_hyperloglog_commands_match_redis(both: Both) -> None:
    both("PFADD a", "PFADD a", "PFADD a x y z", "PFADD a x", "PFCOUNT a", "PFADD b x q", "PFCOUNT a b", "PFMERGE c a b")
    both("PFCOUNT c", "PFCOUNT none", "SET t 1", "PFADD t x", "PFCOUNT t", "RPUSH l 1", "PFADD l x")


def test_pfcount_error_is_below_three_percent(both: Both) -> None:
    for start in range(0, 100_000, 1000):
        both.ours([b"PFADD", b"a", *(b"%d" % each for each in range(start, start + 1000))])
    assert abs(int(both.ours([b"PFCOUNT", b"a"])[1:]) - 100_000) < 3000
