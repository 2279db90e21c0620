"""Each task has one state that says why it waits, holds combine, and impossible states are found."""

import pytest

from meshflow.core.owner.task_states import ENDED, PAUSED, QUEUED, TRANSITIONS, UPSTREAM
from meshflow.core.owner.validation import contradictions
from meshflow.protocol.limits import Limit
from meshflow.protocol.outcomes import Cause, Outcome
from meshflow.protocol.records import State, Stop
from meshflow.protocol.waits import TaskState
from tests import state_diagram
from tests.core.builders import ANN, BOB, ME, attempt, dag, finished, task
from tests.core.driven import WALL, DrivenDag


def problems(driven):
    scheduler = driven.owner.scheduler
    return [*scheduler.states.illegal_transitions(), *contradictions(scheduler, driven.dispatcher)]


def states(driven):
    assert problems(driven) == []
    return " ".join(TaskState(code).name for code in driven.owner.scheduler.states.codes)


def test_a_task_passes_one_hold_after_the_other():
    limit = Limit(1, 0, 0.0, "both").text
    driven = DrivenDag(dag("a b c", "a>c", task("a", limit=limit), task("b", limit=limit)), epoch=2)
    driven.owner.pause(True)
    driven.owner.doubt(0.0)
    driven.owner.begin([ME, ANN, BOB], True, 0.0, WALL)
    assert states(driven) == "UNLOGGED UNLOGGED UPSTREAM"
    driven.write()
    assert states(driven) == "TAKEOVER TAKEOVER UPSTREAM"
    driven.owner.wake(1.0)
    assert states(driven) == "PAUSED PAUSED UPSTREAM"
    driven.owner.pause(False)
    driven.owner.wake(1.0)
    assert states(driven) == "QUEUED LIMITED UPSTREAM"
    driven.hand_out(0)
    driven.report(finished(attempt(0, epoch=2)))
    driven.owner.wake(1.0)
    assert states(driven) == "ENDED QUEUED QUEUED"


def test_a_pause_neither_shortens_a_retry_delay_nor_ends_with_it():
    driven = DrivenDag(dag("a", "", task("a", retries=1, retry_delay_s=5.0)))
    driven.begin()
    driven.report(finished(*driven.hand_out(0), state=State.FAILED))
    for is_paused, now, state in (
        (True, 1, "BACKOFF"),
        (False, 2, "BACKOFF"),
        (True, 6, "PAUSED"),
        (False, 7, "QUEUED"),
    ):
        driven.owner.pause(is_paused)
        driven.owner.wake(now)
        assert states(driven) == state


def test_a_ready_cleanup_waits_for_the_running_tasks_after_a_stop():
    driven = DrivenDag(dag("a b clean", "", task("clean", always=True)))
    driven.begin()
    job = driven.job(0)
    driven.owner.ask_stop(Stop.STOP, Outcome(Cause.STOP_REQUESTED, "enough"))
    assert states(driven) == "RUNNING ENDED UPSTREAM"
    driven.report(finished(job.attempt))
    assert (states(driven), driven.queued()) == ("ENDED ENDED QUEUED", [2])


@pytest.mark.parametrize(
    ("number", "state", "text"),
    [
        (1, QUEUED, "task 1 went from UPSTREAM to QUEUED"),
        (1, QUEUED, "task 1 is QUEUED, but the dispatcher lacks it"),
        (0, UPSTREAM, "task 0 is UPSTREAM, but should be QUEUED"),
        (1, ENDED, "task 1 is ENDED, but should be UPSTREAM"),
        (0, PAUSED, "task 0 is PAUSED, but nothing will release it"),
    ],
)
def test_impossible_states_are_found(number, state, text):
    driven = DrivenDag(dag("a b", "a>b"))
    driven.begin()
    driven.owner.scheduler.states.move([number], state)
    assert text in problems(driven)


def test_every_state_can_be_entered_and_left():
    assert {each.target for each in TRANSITIONS} == {state for each in TRANSITIONS for state in each.sources}
    assert {each.target for each in TRANSITIONS} == set(TaskState)


def test_the_diagram_of_the_architecture_is_that_of_the_table():
    assert state_diagram.diagram() in state_diagram.PAGE.read_text(), "run: python -m tests.state_diagram"
