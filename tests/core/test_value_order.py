"""When a value may overtake an earlier one, for which its caller has no wait yet."""

import pytest

from meshflow.protocol.inbox import SentValue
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
    [(None, 1e6, False), (("add",), 1e6, False), (("add", "checkout"), 0.0, True), ((), 59.0, False), ((), 60.0, True)],
)
def test_a_value_overtakes_only_if_its_caller_is_blocked_on_it(awaited, now, overtakes):
    run = after_first_item("item", "item", "checkout")
    run.ask(ROOT, call("add"))
    if awaited is not None:
        run.ask(ROOT, ReadEnds(1, awaited), AWAIT_CALLS)
    assert answered(run, now) == ([0, 2] if overtakes else [0])


def test_a_cancelled_wait_leaves_its_value_to_the_next():
    run = after_first_item("item", "checkout")
    assert answered(run, 0.0) == [0]
    run.ask(ROOT, CancelCall("checkout"))
    run.ask(ROOT, call("next", wait_name="checkout"))
    run.ask(ROOT, ReadEnds(2, ("next",)), AWAIT_CALLS)
    assert answered(run, 0.0) == [0, 1]
