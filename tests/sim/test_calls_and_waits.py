"""Scenarios really contain calls and waits under faults, and their checks catch bugs in the core."""

from dataclasses import replace

import pytest

from meshflow.core.owner.call_handler import CallHandler
from meshflow.core.owner.value_waits import ValueWaits
from meshflow.core.run.task_calls import TaskCalls
from meshflow.core.worker.waiting_callers import WaitingCallers
from meshflow.protocol.events import RunClaimed
from meshflow.protocol.outcomes import Cause, Outcome
from meshflow.protocol.records import State
from meshflow.testing.sim.scenario import Scenario
from meshflow.testing.sim.violation import Violation
from tests.sim.playing import VARIED, play


def test_ordinary_scenarios_interrupt_callers_and_end_waits_in_both_ways():
    worlds = [play(Scenario(seed)).cluster.world for seed in range(6)]
    executions = [each for world in worlds for each in world.executions]
    callers = [each for each in executions if each.is_caller]
    claims = [event for world in worlds for _, _, event in world.events if isinstance(event, RunClaimed)]
    assert any(each.state is None and each.ended_calls for each in callers)
    assert {each.attempt.run for each in callers} & {claim.run for claim in claims if claim.is_takeover}
    assert {each.wait.value is None for each in executions if each.wait} == {False, True}


def test_scenarios_hold_if_callers_are_suspended_in_every_wait(monkeypatch):
    begin_wait = WaitingCallers.begin_wait

    def lack_memory(self, *arguments, **keywords):
        begin_wait(self, *arguments, **keywords)
        self.note_memory_shortage()

    monkeypatch.setattr(WaitingCallers, "begin_wait", lack_memory)
    for seed in range(4):
        executions = play(Scenario(seed, runs=0, callers=4)).cluster.world.executions
        assert any(
            each.is_caller and each.state is State.FAILED and not each.has_planned_failure for each in executions
        )


def forget_used_values(original, self, *arguments):
    original(self, *arguments)
    self._index.by_seq.clear()


def skip_a_value(original, self, batches):
    self._index.by_seq[0] = None
    original(self, batches)


def time_out_early(original, self):
    return original(self) - 0.04


def reverse_ends(original, *arguments):
    answer = original(*arguments)
    return replace(answer, ends=answer.ends[::-1])


def drop_rows(original, *arguments):
    answer = original(*arguments)
    return replace(answer, ends=tuple(replace(end, values=end.values[:1]) for end in answer.ends))


def repeat_failed_calls_after_a_loss(original, self, task, *lost_attempt):
    original(self, task, *lost_attempt)
    self.supersede_failed(task, Outcome(Cause.NODE_LOST, "lost"))


def play_all():
    for seed in VARIED:
        play(Scenario(seed, runs=0, callers=8))


@pytest.mark.parametrize(
    ("owner", "method", "bug", "violation"),
    [
        (ValueWaits, "__init__", forget_used_values, "next unused value"),
        (ValueWaits, "note_read", skip_a_value, "never ended|next unused value|sent in time"),
        (ValueWaits, "_timeout_at", time_out_early, "timed out early"),
        (CallHandler, "_ends", reverse_ends, "saw the ends"),
        (CallHandler, "_ends", drop_rows, "the reference"),
        (TaskCalls, "note_restart", repeat_failed_calls_after_a_loss, "made again"),
    ],
)
def test_the_checks_catch_a_bug(monkeypatch, owner, method, bug, violation):
    original = getattr(owner, method)
    monkeypatch.setattr(owner, method, lambda *arguments: bug(original, *arguments))
    with pytest.raises(Violation, match=violation):
        play_all()
