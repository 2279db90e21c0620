"""The answer of the store finds its way to who asked."""

from meshflow.protocol.asks import PendingAsks, RunLookup, RunScan
from meshflow.protocol.effects import Ask
from meshflow.protocol.requests import ListRuns, LoadRun
from tests.core.builders import RUN


def test_each_store_request_has_unique_token_and_its_purpose_is_taken_once() -> None:
    asks = PendingAsks()
    first = asks.ask(RunLookup(RUN), LoadRun(RUN))
    second = asks.ask(RunScan(), ListRuns(), LoadRun(RUN))
    assert (first, second) == (Ask(1, (LoadRun(RUN),)), Ask(2, (ListRuns(), LoadRun(RUN))))
    assert [asks.take(2), asks.take(1), asks.take(1), asks.take(9)] == [RunScan(), RunLookup(RUN), None, None]


def test_purpose_can_be_read_without_removing_it() -> None:
    asks = PendingAsks()
    asks.ask(RunScan(), ListRuns())
    assert [asks.purpose(1), asks.purpose(1), asks.purpose(2)] == [RunScan(), RunScan(), None]


def test_purpose_is_pending_until_all_its_requests_are_answered() -> None:
    asks = PendingAsks()
    assert not asks.is_pending(RunLookup(RUN))
    asks.ask(RunLookup(RUN), LoadRun(RUN))
    asks.ask(RunLookup(RUN), LoadRun(RUN))
    asks.take(1)
    assert asks.is_pending(RunLookup(RUN))
    asks.take(2)
    assert [asks.is_pending(RunLookup(RUN)), asks.is_pending(RunScan())] == [False, False]
