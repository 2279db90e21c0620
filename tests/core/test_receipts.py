"""Which reports an owner has taken, and when it says so."""

import math

from meshflow.core.owner.receipts import Receipts
from meshflow.protocol.messages import Finished, Reports
from meshflow.protocol.records import Value
from tests.core.builders import ANN, BOB, RUN, attempt, finished


def message(first: int, *reports: Finished, acknowledged: int = 1) -> Reports:
    return Reports(RUN, first, acknowledged, reports, 0, 0)


def test_a_report_is_taken_once_and_none_after_a_gap() -> None:
    receipts = Receipts()
    one, two, three = (finished(attempt(number)) for number in range(3))
    assert receipts.take(ANN, message(1, one)) == (one,)
    assert receipts.take(ANN, message(3, three)) == ()
    assert receipts.take(ANN, message(1, one, two)) == (two,)
    assert receipts.due(0.0, is_busy=False) == [(ANN, 3)]


def test_idle_owner_acknowledges_immediately() -> None:
    receipts = Receipts()
    receipts.take(ANN, message(1, finished(attempt(0))))
    assert receipts.due(1.0, is_busy=False) == [(ANN, 2)]
    assert (receipts.due(1.0, is_busy=False), receipts.deadline()) == ([], math.inf)


def test_busy_owner_batches_acknowledgements() -> None:
    receipts = Receipts()
    receipts.take(ANN, message(1, finished(attempt(0))))
    assert receipts.due(1.0, is_busy=True) == [(ANN, 2)]
    receipts.take(ANN, message(2, finished(attempt(1))))
    receipts.take(BOB, message(1, finished(attempt(2))))
    assert receipts.due(1.01, is_busy=True) == []
    assert receipts.deadline() == 1.2
    assert receipts.due(1.2, is_busy=True) == [(ANN, 3), (BOB, 2)]
    assert receipts.deadline() == math.inf


def test_large_reports_are_acknowledged_without_delay() -> None:
    receipts = Receipts()
    receipts.take(ANN, message(1, finished(attempt(0))))
    receipts.due(1.0, is_busy=True)
    for number in range(2, 18):
        receipts.take(ANN, message(number, finished(attempt(number), value=Value(bytes(64 * 1024)))))
    assert receipts.due(1.001, is_busy=True) == [(ANN, 18)]


def test_dead_node_gets_no_acknowledgement() -> None:
    receipts = Receipts()
    receipts.take(ANN, message(1, finished(attempt(0))))
    receipts.gone(ANN)
    assert receipts.due(1.0, is_busy=False) == []
