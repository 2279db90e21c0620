"""How long a terminated caller lives while its owner does not answer, as during a takeover."""

import pytest

from meshflow.processes.supervisor.caller_grace import CallerGrace
from meshflow.protocol.task_calls import CALL, END_CALLS


def asking():
    grace = CallerGrace()
    grace.note_signal(1, END_CALLS)
    return grace


def test_the_wait_for_the_owner_is_not_the_time_for_the_cleanup():
    grace = asking()
    assert grace.extend(3.0)
    assert grace.extend(6.0)
    grace.note_answer(1, "")
    assert grace.extend(9.0)
    assert not grace.extend(12.0)


@pytest.mark.parametrize("is_killed_again", [False, True])
def test_after_a_late_refusal_its_own_code_has_a_whole_period(is_killed_again):
    grace = asking()
    assert grace.extend(3.0)
    if is_killed_again:  # A new owner does not know of the first cancellation.
        grace.revoke()
    assert grace.extend(6.0)
    grace.note_answer(1, "the attempt no longer counts")
    assert grace.extend(9.0)
    assert not grace.extend(12.0)


def test_a_prompt_refusal_gives_no_further_time():
    grace = asking()
    grace.note_answer(1, "the attempt no longer counts")
    assert not grace.extend(3.0)


def test_the_wait_ends_after_a_minute():
    grace = asking()
    assert grace.extend(3.0)
    assert not grace.extend(63.0)


def test_a_second_kill_ends_the_time_for_cleanup_calls():
    grace = asking()
    grace.note_answer(1, "")
    grace.note_signal(2, CALL)
    assert grace.extend(3.0)
    grace.revoke()
    assert not grace.extend(6.0)
