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


@pytest.mark.parametrize(("idle_slots", "kept_slots"), [(1, 1), (0, 0), (-1, 2)])
def test_waiting_job_takes_no_slot_from_plain_jobs_unless_some_are_prefetched(idle_slots: int, kept_slots: int) -> None:
    bookings = Bookings(2, Capacity())
    bookings.wanted(ANN, [Want("cpus=2", 1, priority=0, precedence=1, holds=True)], 0.0)
    bookings.book((), (), idle_slots, True, 0.0)
    assert (bookings.kept_slots, bookings.lacks_slots) == (kept_slots, True)
