"""How long a terminated caller lives while its owner does not answer, as during a takeover."""

from meshflow.processes.supervisor.caller_grace import CallerGrace
from meshflow.protocol.task_calls import END_CALLS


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


def test_a_refusal_ends_the_wait():
    grace = asking()
    assert grace.extend(3.0)
    grace.note_answer(1, "the attempt no longer counts")
    assert not grace.extend(6.0)


def test_the_wait_ends_after_a_minute_or_a_second_kill():
    grace = asking()
    assert grace.extend(3.0)
    assert not grace.extend(63.0)
    grace = asking()
    grace.revoke()
    assert not grace.extend(3.0)
