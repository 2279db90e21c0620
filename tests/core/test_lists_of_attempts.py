"""When the list of a node proves that an attempt is lost."""

from meshflow.core.owner.active_attempts import ActiveAttempts
from tests.core.builders import ANN, attempt


def test_an_answer_says_nothing_of_a_job_that_was_sent_after_the_question() -> None:
    active = ActiveAttempts(lost_s=2.0)
    active.put(attempt(0), ANN, 0.0)
    assert active.ask(since=0.0, now=3.0) == (ANN,)
    active.put(attempt(1), ANN, 3.5)
    assert active.ask(since=3.0, now=6.0) == (ANN,)
    assert active.missing(ANN, [attempt(0)], 0, 9.0) == []
    assert active.missing(ANN, [attempt(0)], 0, 9.0) == []
    assert active.ask(since=9.0, now=12.0) == (ANN,)
    assert active.missing(ANN, [attempt(0)], 0, 12.0) == [1]


def test_a_node_whose_list_lacks_an_attempt_is_asked_whatever_else_it_sends() -> None:
    active = ActiveAttempts(lost_s=2.0)
    active.put(attempt(0), ANN, 0.0)
    assert active.missing(ANN, [], 0, 2.5, is_answer=False) == []
    active.note_contact(ANN, 2.6)
    assert active.ask(since=-0.4, now=2.6) == (ANN,)
    assert active.missing(ANN, [attempt(0)], 0, 2.7) == []
    assert active.ask(since=-0.2, now=2.8) == ()
