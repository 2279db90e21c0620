"""MULTI, EXEC and WATCH, compared with a real Redis."""

from tests.keyspace.oracle import Both


def test_a_transaction_gives_all_replies_at_once(both: Both) -> None:
    both("MULTI", "SET a 1", "INCR a", "GET a", "EXEC", "GET a")


def test_an_error_within_a_transaction_does_not_stop_the_rest(both: Both) -> None:
    both("SET a x", "MULTI", "INCR a", "SET b 1", "EXEC", "GET b")


def test_queueing_error_aborts_transaction(both: Both) -> None:
    both("MULTI", "GET", "NOSUCH a b", "EXEC", "MULTI", "MULTI", "DISCARD", "DISCARD", "EXEC")


def test_a_watched_key_that_was_written_stops_the_transaction(both: Both) -> None:
    both("SET a 1", "WATCH a", "SET a 2", "MULTI", "GET a", "EXEC", "MULTI", "GET a", "EXEC")
    both("WATCH a", "SET a 3", "UNWATCH", "MULTI", "GET a", "EXEC")
    both("WATCH a", "MULTI", "WATCH a", "DISCARD")
