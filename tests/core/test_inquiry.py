"""Tasks wait after a take-over until all members have told what they hold, or time is up."""

from meshflow.core.owner.inquiry import TakeoverInquiry
from meshflow.ids import NodeId

ANN, BOB = NodeId("a" * 16), NodeId("b" * 16)


def begun() -> TakeoverInquiry:
    """One of two members, until 5."""
    inquiry = TakeoverInquiry()
    inquiry.begin([ANN, BOB], 5.0)
    return inquiry


def test_without_a_takeover_or_members_nothing_waits() -> None:
    inquiry = TakeoverInquiry()
    assert (inquiry.is_open, inquiry.awaits(ANN)) == (False, False)
    inquiry.begin([], 5.0)
    assert not inquiry.is_open


def test_tasks_wait_for_the_last_member() -> None:
    inquiry = begun()
    inquiry.settle(ANN)
    assert (inquiry.is_open, inquiry.until) == (True, 5.0)
    inquiry.settle(BOB)
    assert not inquiry.is_open


def test_closed_inquiry_still_tracks_members_that_did_not_answer() -> None:
    inquiry = begun()
    inquiry.settle(BOB)
    inquiry.close()
    assert (inquiry.is_open, inquiry.awaits(ANN), inquiry.awaits(BOB)) == (False, True, False)
