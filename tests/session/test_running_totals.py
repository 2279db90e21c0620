"""Which calls of a running total count as its backlog."""

from meshflow.core.caller.call_batches import Call, Function
from meshflow.session.calls.running_totals import RunningTotals


def call_of(name):
    return Call(Function(name, name), b"")


def chain(totals, length):
    """The calls of a total, and for each one but the first, the call that makes its other argument."""
    adds = [call_of("add") for _ in range(length)]
    loads = {add: call_of("load") for add in adds[1:]}
    for previous, add in zip(adds, loads, strict=False):
        totals.add(add, [previous, loads[add]])
    return adds, loads


def test_a_call_counts_while_it_lacks_only_the_total():
    totals = RunningTotals()
    (first, second, third), loads = chain(totals, 3)
    assert first.total.waiting_count == 0

    totals.note_result(second, loads[second], remaining_count=1)
    totals.note_result(third, loads[third], remaining_count=1)
    assert first.total.waiting_count == 2

    totals.note_result(second, first, remaining_count=0)
    assert first.total is None
    assert second.total.waiting_count == 1


def test_a_total_ends_with_its_cancelled_call():
    totals = RunningTotals()
    (first, second), loads = chain(totals, 2)
    total = first.total
    totals.note_result(second, loads[second], remaining_count=1)

    totals.remove(second)

    assert first.total is None
    assert total.waiting_count == 0


def test_a_call_with_two_arguments_of_its_own_function_is_no_total():
    totals = RunningTotals()
    left, right = call_of("add"), call_of("add")
    totals.add(call_of("add"), [left, right])
    assert (left.total, right.total) == (None, None)
