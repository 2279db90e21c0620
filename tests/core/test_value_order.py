"""When a value may overtake an earlier one, for which its caller has no wait yet."""

import pytest

from meshflow.protocol.inbox import SentValue
from meshflow.protocol.noted_adapter import read_noted
from meshflow.protocol.outcomes import Note, Topic
from meshflow.protocol.records import Noted
from meshflow.protocol.task_calls import AWAIT_CALLS, CancelCall, ReadEnds
from tests.core.test_call_lifetimes import CHILD, ROOT, read_inbox, running
from tests.core.test_task_calls import call


def answered(run, now, *names):
    return sorted(wait.seq for wait in read_inbox(run, [SentValue(name, "1", False) for name in names], now))


def after_first_item(*names):
    run = running(call("checkout", wait_name="checkout"), call("item", wait_name="item"))
    run.ask(ROOT, ReadEnds(0, ("checkout", "item")), AWAIT_CALLS)
    assert answered(run, 0.0, *names) == [0]
    run.settle()
    run.start_all()
    run.end(CHILD + 1)
    return run


@pytest.mark.parametrize(
    ("awaited", "now", "overtakes"),
    [
        (None, 1e6, False),
        (("add",), 1e6, False),
        (("add", "checkout"), 0.0, True),
        ((), 599.0, False),
        ((), 600.0, True),
    ],
)
def test_a_value_overtakes_only_if_its_caller_is_blocked_on_it(awaited, now, overtakes):
    run = after_first_item("item", "item", "checkout")
    run.ask(ROOT, call("add"))
    if awaited is not None:
        run.ask(ROOT, ReadEnds(1, awaited), AWAIT_CALLS)
    assert answered(run, now) == ([0, 2] if overtakes else [0])
    assert topics(run) == ([Topic.OVERTAKEN_VALUE] if overtakes and not awaited else [])


def topics(run):
    run.settle()
    noted = [read_noted(entry) for entry in run.entries if isinstance(entry, Noted)]
    return [each.topic for each in noted if isinstance(each, Note)]


def awaiting_all(run, times, *, is_blocked=False):
    """The answered waits, while an event loop repeats its request whenever it is asked."""
    for now in times:
        run.ask(ROOT, ReadEnds(len(run.fold.calls.callers[ROOT].ended), is_blocked=is_blocked), AWAIT_CALLS)
        seqs = answered(run, now)
    return seqs


def test_own_work_after_a_long_call_keeps_the_order_for_a_time_and_then_warns():
    run = after_first_item("item", "item", "checkout")
    run.ask(ROOT, call("add"))
    run.start_all()
    assert awaiting_all(run, [0.0, 100.0]) == [0]
    run.end(CHILD + 2)
    assert awaiting_all(run, [100.0, 110.0, 159.0]) == [0]
    assert awaiting_all(run, [160.0]) == [0, 2]
    assert topics(run) == [Topic.OVERTAKEN_VALUE]


def test_a_surplus_value_does_not_hold_up_an_idle_event_loop():
    run = after_first_item("item", "item", "checkout")
    assert awaiting_all(run, [0.0, 2.0], is_blocked=True) == [0, 2]
    assert topics(run) == []


def test_a_first_wait_for_an_overtaken_value_warns():
    run = running(call("checkout", wait_name="checkout"), call("prepare"))
    answered(run, 0.0, "item", "checkout")
    assert (awaiting_all(run, [5.0]), topics(run)) == ([1], [])
    run.ask(ROOT, call("item", wait_name="item"))
    answered(run, 5.0)
    assert topics(run) == [Topic.OVERTAKEN_VALUE]


def test_a_caller_that_ends_without_its_held_value_warns():
    run = after_first_item("item", "item", "checkout")
    run.ask(ROOT, CancelCall("checkout"))
    assert (answered(run, 0.0), topics(run)) == ([0], [])
    run.end(ROOT)
    answered(run, 0.0)
    assert topics(run) == [Topic.IGNORED_VALUE]


def test_a_cancelled_wait_leaves_its_value_to_the_next():
    run = after_first_item("item", "checkout")
    assert answered(run, 0.0) == [0]
    run.ask(ROOT, CancelCall("checkout"))
    run.ask(ROOT, call("next", wait_name="checkout"))
    run.ask(ROOT, ReadEnds(2, ("next",)), AWAIT_CALLS)
    assert answered(run, 0.0) == [0, 1]


def test_a_cancelled_wait_leaves_its_value_to_a_wait_that_holds_a_later_one():
    run = after_first_item("item", "checkout", "checkout")
    run.ask(ROOT, call("next", wait_name="checkout"))
    assert answered(run, 0.0) == [0]
    run.ask(ROOT, CancelCall("checkout"))
    run.ask(ROOT, ReadEnds(2, ("next",)), AWAIT_CALLS)
    assert answered(run, 0.0) == [0, 1]


def behind_a_held_checkout(checkouts):
    """A run in which a second caller is blocked on a checkout, and the task of that wait. Its deadline has passed."""
    run = after_first_item("item", "item", *["checkout"] * checkouts)
    run.ask(ROOT, call("other"))
    run.start_all()
    run.ask(CHILD + 2, call("second", wait_name="checkout", wait_s=1.0))
    run.ask(CHILD + 2, ReadEnds(0, ("second",)), AWAIT_CALLS)
    for now in (0.0, 2.0, 59.0):
        assert answered(run, now) == [0]
    return run, CHILD + 3


@pytest.mark.parametrize("checkouts", [1, 2])
def test_the_wait_of_another_caller_gets_a_held_value_that_comes_back(checkouts):
    run, second = behind_a_held_checkout(checkouts)
    run.ask(ROOT, CancelCall("checkout"))
    assert answered(run, 59.0) == [0, 2]
    assert run.fold.value_waits[second].seq == 2


@pytest.mark.parametrize(("checkouts", "seq"), [(1, -1), (2, 3)], ids=["timeout", "value"])
def test_a_held_value_does_not_block_another_wait_forever(checkouts, seq):
    run, second = behind_a_held_checkout(checkouts)
    assert run.owner.scheduler.value_waits.deadline() == 60.0
    assert answered(run, 60.0) == sorted([0, 2, seq])
    assert run.fold.value_waits[second].seq == seq
