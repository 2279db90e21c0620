"""Which attempts count, and which are lost."""

import math

import pytest

from meshflow.core.owner.active_attempts import ActiveAttempts
from tests.core.builders import ANN, BOB, attempt

LOST_S = 2.0


def active(*tasks: int, at: float = 0.0) -> ActiveAttempts:
    made = ActiveAttempts(LOST_S)
    for task in tasks:
        made.put(attempt(task), ANN, at)
    return made


def test_an_attempt_is_current_only_if_number_epoch_and_node_match() -> None:
    made = active(0)
    assert made.is_current(attempt(0), ANN)
    for other, node in [(attempt(0, 2), ANN), (attempt(0, 1, 2), ANN), (attempt(0), BOB), (attempt(1), ANN)]:
        assert not made.is_current(other, node)


def test_taking_last_attempt_of_node_removes_the_node() -> None:
    made = active(0, 1)
    made.put(attempt(2), BOB, 0.0)
    assert made.take(2) == (attempt(2), BOB)
    assert (made.nodes, made.at(BOB), 2 in made, len(made)) == ((ANN,), (), False, 2)
    assert (made.has(ANN), made.has(BOB)) == (True, False)
    assert made.take(0) == (attempt(0), ANN)
    assert (made.nodes, made.attempts, made.at(ANN)) == ((ANN,), (attempt(1),), ((1, attempt(1)),))


def test_a_task_has_one_current_attempt() -> None:
    with pytest.raises(AssertionError):
        active(0).put(attempt(0, 2), BOB, 0.0)


def test_attempt_not_listed_by_its_node_is_lost_after_grace_period() -> None:
    made = active(0, 1)
    assert made.missing(ANN, [attempt(1)], epoch=1, now=LOST_S) == []
    assert made.missing(ANN, [attempt(1)], epoch=1, now=LOST_S + 0.1) == [0]
    assert made.missing(BOB, [], epoch=1, now=LOST_S + 0.1) == []


def test_unsent_attempt_is_never_lost() -> None:
    made = active()
    made.put(attempt(0), ANN, 0.0, is_sent=False)
    assert made.missing(ANN, [], epoch=1, now=1e9) == []
    made.note_sent(attempt(0), 10.0)
    made.note_sent(attempt(1), 10.0)
    assert made.missing(ANN, [], epoch=1, now=10.0 + LOST_S) == []
    assert made.missing(ANN, [], epoch=1, now=10.1 + LOST_S) == [0]


def test_under_way_lists_only_sent_attempts() -> None:
    made = active(0, at=5.0)
    made.put(attempt(1), BOB, 6.0, is_sent=False)
    assert made.in_flight == [(0, ANN, 5.0)]
    made.note_sent(attempt(1), 7.0)
    assert made.in_flight == [(0, ANN, 5.0), (1, BOB, 7.0)]


def test_late_send_of_old_attempt_does_not_extend_grace_period_of_new_one() -> None:
    made = active()
    made.put(attempt(0, 2), ANN, 0.0)
    made.note_sent(attempt(0, 1), 10.0)
    assert made.missing(ANN, [], epoch=1, now=LOST_S + 0.1) == [0]


def test_an_attempt_of_an_earlier_owner_is_lost_as_soon_as_it_is_not_listed() -> None:
    assert active(0).missing(ANN, [], epoch=2, now=0.0) == [0]


def test_a_node_is_silent_if_it_has_attempts_and_was_not_heard_of_since() -> None:
    made = active(0)
    made.put(attempt(1), BOB, 1.0)
    made.note_contact(ANN, 3.0)
    assert (made.silent(0.9), made.silent(1.0), made.silent(3.0)) == ((), (BOB,), (ANN, BOB))


def test_dispatching_another_job_does_not_reset_node_silence() -> None:
    made = active(0)
    made.put(attempt(1), ANN, 5.0)
    assert made.earliest_contact_at == 0.0


def test_earliest_heard_at_counts_only_nodes_with_attempts() -> None:
    made = active()
    made.note_contact(ANN, 1.0)
    assert made.earliest_contact_at == math.inf
    made.put(attempt(0), ANN, 2.0)
    made.put(attempt(1), BOB, 1.0)
    assert made.earliest_contact_at == 1.0
    made.take(1)
    assert made.earliest_contact_at == 2.0
