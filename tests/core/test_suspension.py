"""Which waiting callers a node asks to suspend, and how their owner holds them."""

import math

import pytest

from meshflow.core.owner.suspension_requests import answer_suspension
from meshflow.core.owner.task_states import LIMITED, QUEUED, SUSPENDED
from meshflow.core.worker.waiting_callers import WaitingCallers, suspended_report
from meshflow.core.worker.worker_settings import WorkerSettings
from meshflow.protocol import wire
from meshflow.protocol.messages import Signal
from meshflow.protocol.outcome_adapter import read_outcome
from meshflow.protocol.outcomes import Cause
from meshflow.protocol.records import TaskEnded
from meshflow.protocol.suspension import RECURSION_DEPTH, SUSPEND, Suspension, Trigger
from tests.core.builders import RUN, attempt, finished
from tests.core.test_task_calls import ALONE, Calling, call

CALLER = 3


def waiting(count, depth=0, may_suspend=False):
    callers = WaitingCallers(WorkerSettings(max_waiting_callers=5, few_waiting_callers=2))
    for task in range(count):
        callers.begin_wait(attempt(task), depth, 0.0, may_suspend=may_suspend)
    return callers


def asked(callers, now=0.0):
    return [each.task for each in callers.requests(now)] if now >= callers.due_at else []


def test_plain_callers_are_asked_only_for_a_reason():
    callers = waiting(5)
    assert callers.due_at == math.inf
    callers.note_memory_shortage()
    assert asked(callers) == [0, 1, 2]
    assert asked(callers, 1e6) == []
    callers.drain()
    assert asked(callers) == [3, 4]


def test_the_longest_waits_above_a_bound_are_asked():
    assert asked(waiting(6)) == [0]
    assert asked(waiting(4, RECURSION_DEPTH)) == [0, 1]
    assert asked(waiting(4, may_suspend=True)) == [0, 1]


def test_a_caller_that_stays_is_asked_less_and_less_often():
    callers = waiting(1, may_suspend=True)
    times = []
    for now in range(40):
        if asked(callers, now):
            times.append(now)
            callers.begin_wait(attempt(0), 0, now, may_suspend=True)
    assert times == [3, 4, 5, 7, 11, 19, 35]


def with_caller(callee=None, **options):
    """The caller has the running calls x and y, which are the tasks 4 and 5."""
    run = Calling()
    run.start_all()
    run.ask(0, call("caller", **options))
    run.start_all(options.get("needs", ""))
    for key in "xy":
        run.ask(CALLER, call(key, **callee or {}))
    run.start_all()
    return run


def suspend(run, trigger=Trigger.DRAIN, **fields):
    request = {"request": wire.encode(Suspension(trigger, 0, **fields))}
    if answer_suspension(run.owner, Signal(RUN, "key", SUSPEND, request), CALLER, 0.0).error:
        return False
    run.report_count += 1
    run.driven.report(suspended_report(finished(run.owner.active.get(CALLER)[0])), first=run.report_count)
    run.settle()
    return True


def state(run, task=CALLER):
    return run.owner.scheduler.states.codes[task]


def test_a_suspended_caller_keeps_its_place_and_waits_for_its_call_through_a_takeover():
    run = with_caller(limit=ALONE)
    run.ask(1, call("rival", limit=ALONE))
    assert suspend(run, keys=("y",))
    assert state(run, 6) == LIMITED
    run.take_over()
    run.end(4)
    assert state(run) == SUSPENDED
    assert not run.fold.calls.is_orphaned(run.fold.calls.of_task[5])
    run.end(5)
    assert state(run) != SUSPENDED


def test_the_logged_end_has_no_cause_that_version_0_4_0_would_lose():
    run = with_caller()
    suspend(run)
    (end,) = [each for each in run.entries if isinstance(each, TaskEnded)]
    assert end.facts is None
    assert read_outcome(end).cause is Cause.SUSPENDED


def test_a_timer_resumes_a_caller_any_number_of_times():
    run = with_caller()
    for _ in range(12):
        assert suspend(run, timeout_s=5.0)
        run.owner.wake(4.0)
        assert state(run) == SUSPENDED
        run.owner.wake(run.owner.scheduler.deadline())
        assert state(run) == QUEUED
        run.start_all()
    assert not run.fold.history.losses + run.fold.history.failures


@pytest.mark.parametrize(
    ("options", "trigger", "is_suspended"),
    [
        ({}, Trigger.MEMORY, True),
        ({"at_most_once": True}, Trigger.DRAIN, False),
        ({"needs": "stage=1"}, Trigger.DRAIN, False),
        ({"needs": "stage=1", "callee": {"wait_name": "approval"}}, Trigger.DRAIN, True),
        ({"needs": "stage=1", "callee": {"wait_name": "approval"}}, Trigger.MEMORY, False),
    ],
)
def test_who_may_be_suspended(options, trigger, is_suspended):
    assert suspend(with_caller(**options), trigger) is is_suspended


def test_a_timeout_goes_on_across_a_suspension_and_a_takeover():
    run = with_caller(timeout_s=100.0)
    run.owner.start_timeout(CALLER, 0.0)
    suspend(run)
    run.take_over()
    run.owner.start_timeout(CALLER, 50.0)
    run.owner.wake(99.0)
    assert state(run) == SUSPENDED
    run.owner.wake(102.0)
    assert run.fold.calls.callers[CALLER].ending.cause is Cause.TIMEOUT
    assert state(run) == QUEUED


def test_the_other_branches_of_an_endless_recursion_are_refused():
    run = Calling(max_call_depth=3)
    for task, key in [(0, "top"), (3, "left"), (3, "right"), (4, "deepest")]:
        run.start_all()
        assert not run.ask(task, call(key))[0].error
    run.start_all()
    assert run.ask(6, call("beyond"))[0].error
    assert "does the recursion end?" in run.ask(5, call("branch"))[0].error
    assert not run.ask(0, call("fallback"))[0].error
