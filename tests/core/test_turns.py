"""Functions in line, by queue and priority."""

import time

from meshflow.core.caller.call_batches import Function
from meshflow.core.caller.waiting_calls import RoundRobin

ONE, TWO, URGENT = Function("1", "one"), Function("2", "two"), Function("3", "urgent", priority=1)
OTHER = Function("4", "other", queue="gpu")


def test_functions_are_ordered_by_priority_then_arrival() -> None:
    turns = RoundRobin()
    for function in (ONE, TWO, URGENT, OTHER, ONE):
        turns.join(function)
    assert turns.queues == ("task", "gpu")
    assert turns.first("task") == URGENT
    turns.leave(URGENT)
    assert turns.first("task") == ONE
    turns.rotate(ONE)
    assert turns.first("task") == TWO
    assert turns.first("gpu") == OTHER
    assert turns.all_of("task") == {TWO: None, ONE: None}


def test_single_queue_mode_orders_all_functions_together() -> None:
    turns = RoundRobin(has_one_queue=True)
    for function in (OTHER, ONE, URGENT):
        turns.join(function)
    assert list(turns.in_order()) == [URGENT, OTHER, ONE]
    turns.rotate(OTHER)
    assert list(turns.in_order()) == [URGENT, ONE, OTHER]
    for function in (OTHER, ONE, URGENT):
        turns.leave(function)
    assert list(turns.in_order()) == []


def test_queue_without_functions_is_removed() -> None:
    turns = RoundRobin()
    turns.leave(ONE)
    assert (turns.queues, turns.all_of("task")) == ((), {})
    turns.join(ONE)
    turns.leave(TWO)
    turns.leave(ONE)
    assert turns.queues == ()


def test_turn_cost_does_not_depend_on_number_of_functions() -> None:
    def seconds(count: int) -> float:
        turns = RoundRobin()
        for number in range(count):
            turns.join(Function(str(number), "f"))
        best = 1e9
        for _ in range(5):
            began_at = time.process_time()
            for _ in range(500):
                turns.rotate(turns.first("task"))
            best = min(best, time.process_time() - began_at)
        return best

    assert seconds(20_000) < 10 * seconds(20)
