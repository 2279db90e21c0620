"""Which runs are looked at, and when."""

import math

from meshflow.core.owner.agenda import Agenda
from meshflow.ids import RunId

A, B = RunId("a"), RunId("b")


def test_touched_runs_are_taken_once_in_touch_order() -> None:
    agenda = Agenda()
    for run in (B, A, B):
        agenda.touch(run)
    assert agenda.touched == (B, A)
    assert [agenda.take(), agenda.take()] == [(B, A), ()]


def test_run_is_touched_when_its_deadline_is_due() -> None:
    agenda = Agenda()
    assert agenda.deadline() == math.inf
    agenda.schedule(A, 2.0)
    agenda.schedule(B, 1.0)
    assert agenda.deadline() == 1.0
    agenda.touch_due(0.9)
    assert agenda.take() == ()
    agenda.touch_due(1.0)
    assert (agenda.take(), agenda.deadline()) == ((B,), 2.0)
    agenda.touch_due(9.0)
    assert (agenda.take(), agenda.deadline()) == ((A,), math.inf)


def test_only_the_earliest_time_of_a_run_counts() -> None:
    agenda = Agenda()
    for at in (3.0, 1.0, 2.0, 1.0, math.inf):
        agenda.schedule(A, at)
    agenda.touch_due(1.0)
    assert agenda.take() == (A,)
    agenda.touch_due(9.0)
    assert (agenda.take(), agenda.deadline()) == ((), math.inf)


def test_dropped_run_is_never_taken() -> None:
    agenda = Agenda()
    agenda.touch(A)
    agenda.schedule(A, 1.0)
    agenda.drop(A)
    agenda.drop(B)
    agenda.touch_due(1.0)
    assert agenda.take() == ()
