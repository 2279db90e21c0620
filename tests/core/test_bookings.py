"""Which jobs with needs get a reservation on a node."""

import pytest

from meshflow.core.worker.bookings import Bookings, Capacity
from meshflow.protocol.messages import Want
from tests.core.builders import ANN


@pytest.mark.parametrize(("precedence", "expected"), [(0, {ANN: ["cpus=1"]}), (-1, {})])
def test_higher_priority_wins_unless_the_owner_defers_the_job(precedence: int, expected: object) -> None:
    """The owner would refuse the reservation and ask again, without end."""
    bookings = Bookings(1, Capacity())
    bookings.wanted(ANN, [Want("cpus=1", 1, priority=2, precedence=precedence)], 0.0)
    assert bookings.book((), (), 1, True, 0.0, plain_priority=1) == expected
