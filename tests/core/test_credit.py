"""How credit is shared between owners, and how it comes back."""

import math

import pytest

from meshflow.core.worker.credit import Credit
from tests.core.builders import ANN, BOB, ME


def credit(*demanding: str) -> Credit:
    made = Credit(linger_s=0.005)
    for owner in demanding:
        made.offered({"ann": ANN, "bob": BOB, "me": ME}[owner], share=1)
    return made


def test_offering_owner_is_granted_all_free_slots_and_notified_once() -> None:
    made = credit("ann")
    made.grant(3, 0, 0.0)
    assert list(made.unsent()) == [ANN]
    assert made.totals(ANN) == (3, 0)
    assert list(made.unsent()) == []
    made.grant(3, 0, 0.1)
    assert list(made.unsent()) == []


def test_no_credit_is_granted_without_offer() -> None:
    made = credit()
    made.grant(3, 0, 0.0)
    made.arrived(ANN, 2, share=1)
    made.grant(3, 0, 0.0)
    assert (list(made.unsent()), made.totals(ANN)) == ([], (0, 0))


def test_credit_is_split_evenly_and_remainder_rotates() -> None:
    made = credit("ann", "bob")
    made.grant(3, 0, 0.0)
    assert (made.totals(ANN), made.totals(BOB)) == ((2, 0), (1, 0))
    for owner, count in [(ANN, 2), (BOB, 1)]:
        made.arrived(owner, count, share=1)
    made.grant(3, 0, 0.1)
    assert (made.totals(ANN), made.totals(BOB)) == ((3, 2), (3, 1))


def test_owner_without_grant_stays_queued() -> None:
    made = credit("ann", "bob", "me")
    made.grant(1, 0, 0.0)
    assert list(made.unsent()) == [ANN]
    made.arrived(ANN, 1, share=0)
    made.grant(2, 0, 0.1)
    assert sorted(made.unsent()) == [ANN, BOB, ME]
    assert (made.totals(BOB), made.totals(ME)) == ((1, 0), (1, 0))


def test_spare_credit_goes_to_owner_that_sent_work_last() -> None:
    made = credit("ann", "bob")
    made.grant(2, 0, 0.0)
    made.arrived(ANN, 1, share=0)
    made.arrived(BOB, 1, share=0)
    made.grant(2, 0, 0.1)
    assert (made.totals(ANN), made.totals(BOB)) == ((1, 1), (3, 1))
    made.gone(BOB)
    made.grant(2, 0, 0.2)
    assert list(made.unsent()) == []


def test_unused_credit_is_revoked_for_another_owner_after_linger_time() -> None:
    made = credit("ann")
    made.grant(2, 0, 0.0)
    made.totals(ANN)
    made.offered(BOB, 2)
    made.grant(2, 0, 0.001)
    assert (list(made.unsent()), made.deadline()) == ([], 0.005)
    made.grant(2, 0, 0.005)
    assert made.deadline() == math.inf
    assert (made.totals(ANN), made.totals(BOB)) == ((0, 0), (2, 0))


def test_no_more_is_taken_back_than_another_owner_needs() -> None:
    made = credit("ann")
    made.grant(4, 0, 0.0)
    made.totals(ANN)
    made.offered(BOB, 1)
    made.grant(4, 0, 1.0)
    assert (made.totals(ANN), made.totals(BOB)) == ((3, 0), (1, 0))


def test_credit_of_owner_that_withdraws_offer_is_reassigned_immediately() -> None:
    made = credit("ann")
    made.grant(1, 0, 0.0)
    made.totals(ANN)
    made.offered(BOB, 1)
    made.offered(ANN, 0)
    made.grant(1, 0, 0.001)
    assert (made.totals(ANN), made.totals(BOB)) == ((0, 0), (1, 0))


def test_withdrawn_offer_gets_no_credit() -> None:
    made = credit("ann", "bob")
    made.offered(ANN, 0)
    made.grant(2, 0, 0.0)
    assert (made.totals(ANN), made.totals(BOB)) == ((0, 0), (2, 0))


# --- more than the free slots ---


@pytest.mark.parametrize(("share", "granted"), [(1, 2), (2, 2), (4, 4), (9, 7)])
def test_prefetch_credit_is_limited_to_owner_share_minus_one(share: int, granted: int) -> None:
    """With a job for each node or less, a slot of another one may be free for it."""
    made = Credit(linger_s=0.005)
    made.offered(ANN, share)
    made.grant(2, 5, 0.0)
    assert made.totals(ANN) == (granted, 0)


def test_without_free_slot_only_owner_with_backlog_gets_credit() -> None:
    made = Credit(linger_s=0.005)
    made.offered(ANN, 1)
    made.offered(BOB, 3)
    made.grant(-1, 6, 0.0)
    assert (made.totals(ANN), made.totals(BOB)) == ((0, 0), (2, 0))


def test_prefetch_credit_is_granted_once_a_quarter_is_free() -> None:
    """A message for each job that ends would cost more than a short one."""
    made = Credit(linger_s=0.005)
    made.offered(ANN, 99)
    made.grant(-8, 10, 0.0)
    assert made.totals(ANN) == (0, 0)
    made.grant(-7, 10, 0.0)
    assert made.totals(ANN) == (3, 0)


def test_prefetch_credit_is_shared_between_owners() -> None:
    made = Credit(linger_s=0.005)
    made.offered(ANN, 9)
    made.offered(BOB, 9)
    made.grant(0, 5, 0.0)
    assert (made.totals(ANN), made.totals(BOB)) == ((3, 0), (2, 0))


def test_jobs_may_wait_for_slot_only_up_to_prefetch_credit() -> None:
    made = Credit(linger_s=0.005)
    made.offered(ANN, 9)
    made.grant(1, 1, 0.0)
    assert made.totals(ANN) == (2, 0)
    assert [made.may_wait(ANN), made.may_wait(ANN), made.may_wait(BOB)] == [True, False, True]


def test_used_up_prefetch_credit_lets_no_job_wait() -> None:
    made = Credit(linger_s=0.005)
    made.offered(ANN, 9)
    made.grant(0, 2, 0.0)
    made.arrived(ANN, 2, 0)
    made.grant(0, 0, 0.0)
    assert not made.may_wait(ANN)


def test_spare_credit_is_granted_for_free_slots_only() -> None:
    made = credit("ann")
    made.grant(1, 0, 0.0)
    made.arrived(ANN, 1, share=0)
    made.grant(2, 9, 0.1)
    assert made.totals(ANN) == (3, 1)


@pytest.mark.parametrize("share", [-5, 0])
def test_empty_offer_is_ignored(share: int) -> None:
    made = Credit(linger_s=0.005)
    made.offered(ANN, share)
    made.grant(2, 2, 0.0)
    assert list(made.unsent()) == []


def test_credit_is_not_taken_from_owners_that_want_it_too() -> None:
    made = credit("ann")
    made.grant(2, 0, 0.0)
    made.offered(ANN, 1)
    made.offered(BOB, 1)
    made.grant(2, 0, 1.0)
    assert (made.totals(ANN), made.totals(BOB)) == ((2, 0), (0, 0))


def test_credit_is_resent_when_owner_with_credit_offers_again() -> None:
    made = credit("ann")
    made.grant(2, 0, 0.0)
    made.totals(ANN)
    made.offered(ANN, 1)
    assert list(made.unsent()) == [ANN]
    assert made.totals(ANN) == (2, 0)


def test_offer_from_owner_without_credit_gets_no_reply() -> None:
    made = credit("ann")
    made.grant(0, 0, 0.0)
    made.offered(ANN, 1)
    assert list(made.unsent()) == []


def test_jobs_beyond_granted_credit_are_counted_in_later_grants() -> None:
    made = credit("ann")
    made.grant(1, 0, 0.0)
    made.arrived(ANN, 5, share=1)
    made.grant(1, 0, 0.1)
    assert made.totals(ANN) == (6, 5)


def test_an_owner_that_is_gone_has_no_credit_and_its_late_jobs_bring_none() -> None:
    made = credit("ann", "bob")
    made.grant(2, 0, 0.0)
    made.gone(ANN)
    made.gone(ME)
    made.arrived(ANN, 1, share=1)
    assert made.totals(ANN) == (0, 0)
    made.arrived(BOB, 1, share=0)
    made.grant(5, 0, 0.1)
    assert made.totals(BOB) == (6, 1)


def test_unused_credit_rotates_among_waiting_owners() -> None:
    made = credit("ann")
    made.grant(1, 0, 0.0)
    assert made.totals(ANN) == (1, 0)
    for owner in (BOB, ME):
        made.offered(owner, 1)
    made.grant(1, 0, 0.1)
    assert made.totals(BOB) == (1, 0)
    assert made.deadline() == pytest.approx(0.105)
    made.grant(1, 0, made.deadline())
    assert (made.totals(BOB), made.totals(ME)) == ((0, 0), (1, 0))


def test_owner_that_leaves_credit_unused_loses_it_despite_its_offer() -> None:
    """Its offer had crossed the credit for an earlier one, and then its jobs went elsewhere."""
    made = credit("ann", "bob")
    made.grant(1, 0, 0.0)
    made.offered(ANN, 1)
    made.grant(1, 0, 0.0)
    assert made.totals(ANN) == (1, 0)
    made.grant(1, 0, 1.0)
    assert (made.totals(ANN), made.totals(BOB)) == ((0, 0), (1, 0))


def test_unannounced_credit_is_not_revoked_as_unused() -> None:
    """Messages gather, for longer than credit may lie unused."""
    made = credit("ann", "bob")
    made.grant(1, 0, 0.0)
    made.grant(1, 0, 1.0)
    assert made.totals(ANN) == (1, 0)
    made.grant(1, 0, 1.004)
    assert made.totals(ANN) == (1, 0)
    made.grant(1, 0, 1.005)
    assert (made.totals(ANN), made.totals(BOB)) == ((0, 0), (1, 0))


def test_an_owner_with_one_job_gets_credit_after_a_while_if_another_keeps_the_slots_busy() -> None:
    made, granted = Credit(linger_s=0.005), []
    made.offered(ANN, 1)
    made.offered(BOB, 3000)
    for _ in range(13):
        made.grant(-1, 6, 0.0)
        total, received = made.totals(BOB)
        made.arrived(BOB, total - received, 3000)
        granted.append(made.totals(ANN)[0])
    assert granted == [0] * 12 + [1]
