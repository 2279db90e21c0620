"""Calls whose large results wait for slower calls are paused."""

import random

import networkx as nx
import pytest

from meshflow.core.caller.backlogs import sources_of
from meshflow.core.caller.call_batches import MAX_DEPTH, Call, Function, RunningTotal
from meshflow.protocol.needs import Needs
from meshflow.protocol.structs import replace
from tests.core.builders import ANN, BOB, member
from tests.core.calling import CODE, Calling

DECODE = Function("decode's code", "decode")
INFER = Function("infer's code", "infer", queue="gpu", depth=1)


def with_backlog(count, size_bytes=2**24, consumer=INFER):
    """Ten calls of `decode` wait, and the results of earlier ones wait for a GPU with one slot."""
    calling = Calling()
    calling.caller.set_members([member(ANN), member(BOB, queues=("gpu",), slots=1)])
    producers = calling.add(*[b"path"] * 10, function=DECODE)
    consumers = [Call(consumer, b"batch", sources=(DECODE,), source_bytes=size_bytes) for _ in range(count)]
    calling.caller.add(consumers, CODE)
    calling.grant(ANN, 1)
    return calling, producers, consumers


@pytest.mark.parametrize(
    ("count", "size_bytes", "is_paused"), [(3, 2**24, True), (2, 2**30, False), (31, 2**20, False), (32, 2**20, True)]
)
def test_a_function_is_paused_if_many_large_results_wait(count, size_bytes, is_paused):
    calling, _, _ = with_backlog(count, size_bytes)
    assert (not calling.jobs(ANN)) == is_paused


def test_it_goes_on_when_a_consumer_starts():
    calling, _, _ = with_backlog(3)
    calling.grant(BOB, 1)
    calling.flush()
    assert [job.name for job in calling.jobs(ANN)] == ["decode"]


def test_it_goes_on_when_the_consumers_are_cancelled():
    calling, _, consumers = with_backlog(3)
    calling.caller.cancel(consumers)
    calling.flush()
    assert calling.jobs(ANN)


def test_it_goes_on_while_the_program_waits_for_its_next_result():
    calling, producers, _ = with_backlog(3)
    producers[0].is_awaited = True
    calling.flush()
    assert calling.jobs(ANN)


def test_it_goes_on_if_no_node_can_run_the_consumers():
    calling, _, _ = with_backlog(3)
    calling.meet(ANN)
    assert calling.jobs(ANN)


def test_it_goes_on_if_the_consumers_need_what_no_node_has():
    calling, _, _ = with_backlog(3, consumer=replace(INFER, needs=Needs(gpus=9)))
    assert calling.jobs(ANN)


def test_the_rest_of_a_running_total_counts_until_its_running_call_ends():
    calling = Calling()
    calling.caller.set_members([member(ANN), member(BOB, queues=("gpu",), slots=1)])
    calling.add(*[b"path"] * 10, function=DECODE)
    first = Call(INFER, b"batch", sources=(DECODE,), source_bytes=2**24, total=RunningTotal(3))
    calling.caller.add([first], CODE)
    calling.grant(BOB, 1)
    calling.grant(ANN, 1)
    assert calling.jobs(BOB)
    assert not calling.jobs(ANN)
    first.total = None
    calling.flush()
    assert calling.jobs(ANN)


def test_much_credit_takes_only_few_calls_with_large_results():
    calling = Calling()
    calling.caller.set_members([member(ANN, slots=1), member(BOB, queues=("gpu",), slots=1)])
    calling.add(*[b"path"] * 50, function=DECODE)
    calling.caller.add([Call(INFER, b"batch", sources=(DECODE,), source_bytes=2**24)], CODE)
    calling.grant(ANN, 50)
    assert len(calling.jobs(ANN)) == 4


def test_other_functions_are_not_paused():
    calling, _, _ = with_backlog(3)
    calling.add(b"7")
    assert [job.name for job in calling.jobs(ANN)] == ["square"]


def test_functions_never_pause_each_other_in_a_cycle():
    """Random chains of two functions, whose arguments are small, large, or on nodes."""
    rng = random.Random(1)
    calls = [Call(DECODE, b"")]
    for _ in range(3000):
        producers = rng.sample(calls[-5:], min(len(calls), 2))
        is_held = rng.random() < 0.02
        depth = min(MAX_DEPTH, 1 + max(each.function.depth for each in producers))
        call = Call(Function(rng.choice("fg"), "", depth=depth), b"", inputs=(None,) * is_held)
        call.sources = sources_of(call, producers)
        if is_held:
            call.function = replace(call.function, inputs="digest", depth=0)
        calls.append(call)
    pauses = {(source, call.function) for call in calls for source in call.sources}
    assert len(pauses) > 100
    assert nx.is_directed_acyclic_graph(nx.DiGraph(pauses))
