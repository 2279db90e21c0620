"""Which reports an owner has taken, and when it says so."""

from meshflow.core.owner.receipts import Receipts
from meshflow.protocol.messages import Finished, Reports
from tests.core.builders import ANN, BOB, RUN, attempt, finished


def message(first: int, *reports: Finished, acknowledged: int = 1) -> Reports:
    return Reports(RUN, first, acknowledged, reports, 0, 0)


def test_a_report_is_taken_once_and_none_after_a_gap() -> None:
    receipts = Receipts()
    one, two, three = (finished(attempt(number)) for number in range(3))
    assert receipts.take(ANN, message(1, one)) == (one,)
    assert receipts.take(ANN, message(3, three)) == ()
    assert receipts.take(ANN, message(1, one, two)) == (two,)
    assert receipts.due() == [(ANN, 3)]


def test_each_node_gets_one_acknowledgement() -> None:
    receipts = Receipts()
    receipts.take(ANN, message(1, finished(attempt(0))))
    receipts.take(ANN, message(2, finished(attempt(1))))
    receipts.take(BOB, message(1, finished(attempt(2))))
    assert receipts.due() == [(ANN, 3), (BOB, 2)]
    assert receipts.due() == []


def test_dead_node_gets_no_acknowledgement() -> None:
    receipts = Receipts()
    receipts.take(ANN, message(1, finished(attempt(0))))
    receipts.gone(ANN)
    assert receipts.due() == []
