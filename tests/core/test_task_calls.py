"""The owner of a dag run whose tasks call tasks."""

import random

import pytest

from meshflow.core.owner.validation import contradictions
from meshflow.core.run.task_table import TaskTable
from meshflow.protocol import wire
from meshflow.protocol.effects import Send
from meshflow.protocol.graph import DagSpec, Edge, TaskSpec
from meshflow.protocol.job_adapter import read_needs
from meshflow.protocol.limits import Limit
from meshflow.protocol.messages import Finished, Signal, SignalAnswer
from meshflow.protocol.outcomes import Cause, Outcome
from meshflow.protocol.records import State, Stop, Value
from meshflow.protocol.structs import replace
from meshflow.protocol.task_calls import AWAIT_CALLS, CALL, CallEnds, CancelCall, ReadEnds, StartCall
from meshflow.version import BUILD
from tests.core.builders import ANN, BOB, ME, RUN, member
from tests.core.driven import WALL, DrivenDag

ALONE = Limit(1, 0, 0.0, "fit").text
ROOTS = DagSpec(
    "d", True, "dag", tuple(TaskSpec(name, "task", name, retries=1, always=name == "c") for name in "abc"), ()
)


def call(key, argument=None, is_cleanup=False, **options):
    tasks = [TaskSpec("fit", "task", "code", **options), *[TaskSpec("argument", "task", "")] * bool(argument)]
    spec = DagSpec("call", True, "dag", tuple(tasks), (Edge(1, 0),) * bool(argument), "fit")
    arguments = {"argument": argument} if argument else {}
    return StartCall(key, key, wire.encode(spec), {"code": b"code"}, arguments, "", is_cleanup)


class Calling:
    """Drives the run, and checks its states after each step."""

    def __init__(self, **settings):
        self.entries, self.epoch, self.settings = [], 0, settings
        self.take_over()

    def take_over(self):
        self.epoch, self.report_count = self.epoch + 1, 0
        self.driven = DrivenDag(ROOTS, *self.entries, epoch=self.epoch, **self.settings)
        self.driven.dispatcher.set_members([member(node, build=BUILD) for node in (ME, ANN, BOB)])
        self.owner, self.fold = self.driven.owner, self.driven.fold
        self.owner.begin([ME, ANN, BOB], False, 0.0, WALL)
        self.settle()

    def settle(self):
        answers = []
        for _ in range(2):
            self.owner.wake(0.0)
            written = self.driven.write()
            self.entries += written.entries
            answers += [each.message for each in written.released if isinstance(each, Send)]
        scheduler = self.owner.scheduler
        assert [*scheduler.states.illegal_transitions(), *contradictions(scheduler, self.driven.dispatcher)] == []
        return [each for each in answers if isinstance(each, SignalAnswer)]

    def start_all(self, needs=""):
        for job in self.owner.make_jobs(
            self.owner.sendable(self.driven.dispatcher.remove_run(RUN), read_needs(needs)), ANN, 0.0
        ):
            assert job.payload in self.owner.codes_of(job)
        self.settle()

    def ask(self, task, request, action=CALL):
        self.owner.calls.signal(ANN, Signal(RUN, "key", action, {"request": wire.encode(request)}), task)
        return self.settle()

    def end(self, task, state=State.COMPLETED, row_count=2):
        report = Finished(self.owner.active.get(task)[0], state, Value(b"value"), None, "", 1.0, 2.0)
        self.report_count += 1
        self.driven.report(replace(report, rows=(Value(b"row"),) * row_count), first=self.report_count)
        return self.settle()


def test_a_caller_hears_of_ends_in_their_order_also_from_the_next_owner():
    run = Calling()
    run.start_all()
    for key in ("x", "y", "x"):
        run.ask(0, call(key))
    run.start_all()
    assert run.ask(0, ReadEnds(0), AWAIT_CALLS) == []
    assert len(run.end(4)) == 1
    run.end(3, State.FAILED)
    run.take_over()
    ends = wire.decode(CallEnds, run.ask(0, ReadEnds(0))[0].result).ends
    assert [(end.key, end.name, bool(end.failure)) for end in ends] == [("y", "fit_2", False), ("x", "fit", True)]
    assert run.fold.stop is Stop.NONE


@pytest.mark.parametrize(
    ("settings", "options", "error"),
    [
        ({"max_call_depth": 1}, {}, "does the recursion end?"),
        ({"max_called_tasks": 1}, {}, "does the loop end?"),
        ({}, {"limit": ALONE}, "calls itself"),
    ],
)
def test_a_call_beyond_a_limit_is_refused(settings, options, error):
    run = Calling(**settings)
    run.start_all()
    assert not run.ask(0, call("x", **options))[0].error
    run.start_all()
    assert error in run.ask(3, call("y", **options))[0].error


def test_no_call_is_logged_that_is_invalid():
    run = Calling()
    run.start_all()
    assert "is invalid" in run.ask(0, call("x", "unknown"))[0].error
    assert run.fold.total_count == 3


def test_a_restarted_caller_avoids_nodes_of_the_previous_release_or_is_reported():
    run = Calling()
    run.driven.dispatcher.set_members([member(ANN, build=BUILD - 1), member(BOB, build=BUILD)])
    assert run.owner.placement.allows(0, ANN)
    run.start_all()
    run.ask(0, ReadEnds(0))
    run.ask(0, call("x"))
    run.owner.liveness.node_gone(ANN)
    assert [run.owner.placement.allows(0, node) for node in (ANN, BOB)] == [False, True]
    assert "0.4.0" not in run.fold.final_entry().reason
    run.start_all()
    run.ask(0, ReadEnds(0))
    assert "0.4.0" in run.fold.final_entry().reason


def _act(run, draw, key):
    task, chance = draw.choice([*run.fold.started_on]), draw.random()
    earlier = [*run.fold.calls.callers[task].by_key] if task in run.fold.calls.callers else []
    if chance < 0.45 and run.fold.tasks.shapes[task].splits is None:
        maps = [{"splits": ()}, {"splits": ("argument",), "follows": ("argument",), "skip_failed": True}]
        options = draw.choice([{}, {"retries": 1}, {"limit": ALONE}, {"always": True}, {"at_most_once": True}, *maps])
        run.ask(task, call(key, draw.choice([None, *earlier]), draw.random() < 0.15, **options))
    elif chance < 0.55 and earlier:
        run.ask(task, CancelCall(draw.choice(earlier)))
    elif chance < 0.6:
        run.take_over()
    elif chance < 0.62:
        run.owner.liveness.node_gone(ANN)
        run.settle()
        run.take_over()
    elif chance < 0.63:
        run.owner.ask_stop(draw.choice([Stop.STOP, Stop.STOP, Stop.CANCEL]), Outcome(Cause.STOP_REQUESTED, "asked"))
    elif task >= 3 or chance > 0.95:
        run.end(task, draw.choice([State.COMPLETED, State.COMPLETED, State.FAILED]), draw.randrange(3))
    run.ask(task, ReadEnds(0))


@pytest.mark.parametrize("seed", range(40))
def test_any_sequence_of_calls_failures_stops_and_takeovers_ends(seed):
    run, draw = Calling(), random.Random(seed)
    for step in range(80):
        if draw.random() < 0.5 or not run.fold.started_on:
            run.start_all()
        if run.fold.started_on:
            _act(run, draw, str(step))
    while run.start_all() or run.fold.started_on:
        run.end(max(run.fold.started_on))
    assert run.fold.is_done
    assert not any(caller.open for caller in run.fold.calls.callers.values())
    (table := TaskTable()).define(ROOTS)
    for entry in run.entries:
        table.apply(entry)
    assert ([each.name for each in table.tasks], table.counts) == ([*run.fold.tasks.names], run.fold.counts)
