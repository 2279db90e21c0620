"""What becomes of calls and their waits when the caller ends or starts again."""

import pytest

from meshflow.core.owner.relay import Relay
from meshflow.core.owner.task_states import QUEUED
from meshflow.protocol import wire
from meshflow.protocol.effects import Send
from meshflow.protocol.inbox import SentValue, inbox_of
from meshflow.protocol.job_adapter import read_needs
from meshflow.protocol.keys import attempt_key
from meshflow.protocol.messages import Signal
from meshflow.protocol.outcomes import Cause, Outcome
from meshflow.protocol.records import Batch, Noted, State, Stop, Value
from meshflow.protocol.task_calls import AWAIT_CALLS, CALL, INSTRUMENTS, CallEnds, CallStarted, ReadEnds
from tests.core.builders import ANN, RUN, attempt, finished, member
from tests.core.test_task_calls import Calling, call

ROOT = 0
CHILD = 3


def running(*calls):
    run = Calling()
    run.start_all()
    for request in calls:
        run.ask(ROOT, request)
    run.start_all()
    return run


def holding(needs):
    """A run in which `CHILD` runs with these needs."""
    run = running(call("holder", needs=needs, retries=1))
    run.start_all(needs)
    return run


def open_calls(run, caller=ROOT):
    return [*run.fold.calls.callers[caller].open]


def restart(run):
    run.end(ROOT, State.FAILED)
    run.start_all()


def test_a_call_is_neither_confirmed_nor_sent_before_it_is_logged():
    run = running()
    run.owner.calls.signal(ANN, Signal(RUN, "key", CALL, {"request": wire.encode(call("x"))}), ROOT)
    assert run.driven.queued() == []
    assert not any(isinstance(each, Send) for each in run.owner.flush(0.0, 0.0))


def test_only_the_current_attempt_can_call():
    run = running()
    restart(run)
    relay = Relay(run.owner, run.driven.asks, 1.0)
    for number, key in enumerate(("outdated", "current"), 1):
        signal = Signal(RUN, f"{attempt_key(attempt(ROOT, number))}/1", CALL, {"request": wire.encode(call(key))})
        relay.from_task(ANN, signal, 0.0)
    assert open_calls(run) == ["current"]


def test_only_cleanups_outlive_their_caller():
    run = running(call("plain"), call("finally", is_cleanup=True), call("always", always=True))
    run.end(ROOT)
    assert open_calls(run) == ["finally", "always"]
    assert run.fold.states[CHILD] is State.CANCELLED


def test_a_stopping_run_lets_calls_finish_and_admits_only_cleanups():
    run = running(call("running"))
    run.owner.ask_stop(Stop.STOP, Outcome(Cause.STOP_REQUESTED, "enough"))
    run.ask(ROOT, call("late"))
    run.ask(ROOT, call("finally", is_cleanup=True))
    run.end(ROOT)
    assert open_calls(run) == ["running", "finally"]


@pytest.mark.parametrize(("needs", "left"), [("stage=1", []), ("cpus=1", ["move"])])
def test_no_call_outlives_the_task_that_holds_a_named_resource(needs, left):
    run = holding(needs)
    for caller in (CHILD, CHILD + 1):
        run.ask(caller, call("move", is_cleanup=True))
        run.start_all()
    run.end(CHILD)
    assert open_calls(run, CHILD) == open_calls(run, CHILD + 1) == left


@pytest.mark.parametrize(
    ("state", "at_most_once", "expected"),
    [
        (State.FAILED, False, CallStarted("fit_2")),
        (State.FAILED, True, CallStarted("fit", has_ended=True)),
        (State.COMPLETED, False, CallStarted("fit", has_ended=True)),
    ],
)
def test_a_failed_caller_repeats_only_failed_calls_without_at_most_once(state, at_most_once, expected):
    request = call("x", at_most_once=at_most_once)
    run = running(request)
    run.end(CHILD, state)
    restart(run)
    assert wire.decode(CallStarted, run.ask(ROOT, request)[0].result) == expected


def first_request(run, token=""):
    arguments = {"request": wire.encode(ReadEnds(0)), INSTRUMENTS: token}
    run.owner.calls.signal(ANN, Signal(RUN, "key", CALL, arguments), CHILD)
    return wire.decode(CallEnds, run.settle()[0].result)


@pytest.mark.parametrize(("token", "is_refused"), [("first", False), ("other", True)])
def test_a_holder_cannot_start_afresh_after_a_call_with_at_most_once(token, is_refused):
    run = holding("stage=1")
    first_request(run, "first")
    run.ask(CHILD, call("expose", at_most_once=True))
    run.end(CHILD, State.FAILED)
    run.start_all("stage=1")
    first_request(run, token)
    assert ("at_most_once" in run.ask(CHILD, call("move"))[0].error) == is_refused


@pytest.mark.parametrize("has_new_owner", [False, True])
def test_calls_wait_for_the_next_attempt_of_their_holder_and_borrow_from_it(has_new_owner):
    run = holding("stage=1")
    run.driven.dispatcher.set_members([member(ANN, resources="cpus=2 stage=1")])
    run.ask(CHILD, call("series"))
    run.start_all()
    run.ask(CHILD + 1, call("move", needs="stage=1"))
    run.ask(CHILD + 1, call("plain"))
    run.end(CHILD, State.FAILED)
    run.start_all("stage=1")
    if has_new_owner:
        run.take_over()
    assert run.owner.scheduler.states.find(QUEUED) == []
    first_request(run)
    assert run.owner.scheduler.states.find(QUEUED) == [CHILD + 2, CHILD + 3]
    assert run.fold.needs.own[CHILD + 2].borrowed == read_needs("stage=1").lent_by(RUN, CHILD, 2)


@pytest.mark.parametrize(("token", "left"), [("", ["move"]), ("instrument", [])])
def test_the_keys_of_a_holder_stay_those_of_version_0_4_0(token, left):
    run = holding("stage=1")
    run.ask(CHILD, call("move"))
    run.end(CHILD, State.FAILED)
    run.entries = [each for each in run.entries if not isinstance(each, Noted)]
    run.take_over()
    run.start_all("stage=1")
    assert first_request(run, token).salt == f"Attempt(run={RUN!r}, task={CHILD}, attempt=1, epoch=1)"
    assert open_calls(run, CHILD) == left


def test_a_call_cannot_borrow_more_than_its_caller_holds():
    run = holding("stage=1")
    assert "holds only stage=1" in run.ask(CHILD, call("move", needs="stage=2"))[0].error


def test_a_called_map_ends_with_its_last_instance():
    run = running(call("map", splits=()))
    for task in range(CHILD, CHILD + 3):
        assert open_calls(run) == ["map"]
        run.end(task, row_count=2)
        run.start_all()
    (end,) = wire.decode(CallEnds, run.ask(ROOT, ReadEnds(0))[0].result).ends
    assert end.count == 2


def read_inbox(run, values, now):
    """Let the owner read the inbox to its end, value by value. Returns the waits that are over."""
    scheduler = run.owner.scheduler
    batches = [Batch(inbox_of(RUN), seq, "", (Noted("", sent=value),), 0.0) for seq, value in enumerate(values)]
    scheduler.release_awaiting(now, 0.0, run.owner.calls)
    for answer in [*([batch] for batch in batches), []]:
        scheduler.value_waits.request(now)
        scheduler.value_waits.note_read(answer)
        scheduler.release_awaiting(now, 0.0, run.owner.calls)
    return [wait for wait in run.fold.value_waits.values() if wait.is_over]


@pytest.mark.parametrize("value", [SentValue("ok", "1", False), None], ids=["value", "timeout"])
@pytest.mark.parametrize("is_nested", [False, True])
def test_an_orphaned_wait_ends_only_after_its_call_is_made_again(value, is_nested):
    wait = call("wait", wait_name="ok", wait_s=10.0)
    request = call("outer") if is_nested else wait
    run = running(request)
    if is_nested:
        run.ask(CHILD, wait)
    assert read_inbox(run, [], 0.0) == []
    restart(run)
    assert read_inbox(run, [value] if value else [], 10_000.0) == []
    run.ask(ROOT, request)
    assert [each.value for each in read_inbox(run, [], 10_000.0)] == [value]


def test_an_orphaned_wait_is_cancelled_when_its_caller_makes_other_calls():
    run = running(call("work"), call("wait", wait_name="ok"))
    restart(run)
    run.ask(ROOT, call("other"))
    assert open_calls(run) == ["work", "other"]


def test_a_task_gets_its_value_only_after_the_log_has_it():
    run = running(call("wait", wait_name="ok"))
    assert read_inbox(run, [SentValue("ok", "1", False)], 0.0)
    assert run.driven.queued() == []
    run.settle()
    assert run.driven.queued() == [CHILD]


def test_the_wait_that_has_begun_first_gets_the_first_value():
    run = running(call("work"), call("late", "work", wait_name="ok"), call("early", wait_name="ok"))
    read_inbox(run, [], 0.0)
    run.driven.report(finished(run.owner.active.get(CHILD)[0]))
    run.owner.scheduler.release_awaiting(10_000.0, 0.0, run.owner.calls)
    assert len(run.fold.value_waits) == 2
    assert read_inbox(run, [SentValue("ok", "1", False)], 10_000.0) == [run.fold.value_waits[CHILD + 2]]


def test_a_wait_does_not_time_out_before_the_whole_inbox_was_read():
    run = running(call("wait", wait_name="ok", wait_s=10.0))
    run.ask(ROOT, ReadEnds(0), AWAIT_CALLS)
    assert read_inbox(run, [], 0.0) == []
    values = [SentValue("other", "0", False), SentValue("ok", "1", False)]
    assert [each.value for each in read_inbox(run, values, 10_000.0)] == values[1:]


def test_an_orphaned_cleanup_gets_its_value_after_its_caller_has_ended():
    run = running(call("wait", is_cleanup=True, wait_name="ok"))
    restart(run)
    assert not read_inbox(run, [SentValue("ok", "1", False)], 0.0)
    run.end(ROOT)
    assert read_inbox(run, [], 0.0)


@pytest.mark.parametrize("change", [{"result": b"other"}, {"running_key": "other"}], ids=["result", "open call"])
def test_the_context_of_a_wait_covers_the_calls_and_results_before_it(change):
    def context(result=b"draft", running_key="plot"):
        run = running(call("draft"), call(running_key))
        run.driven.report(finished(run.owner.active.get(CHILD)[0], value=Value(result)))
        run.ask(ROOT, call("wait", wait_name="ok"))
        read_inbox(run, [], 0.0)
        return run.fold.value_waits[CHILD + 2].context

    assert context() == context() != context(**change)


@pytest.mark.parametrize("has_new_owner", [False, True])
@pytest.mark.parametrize("was_orphaned", [False, True])
def test_a_caller_whose_node_comes_back_has_the_same_waits_as_before(was_orphaned, has_new_owner):
    values = [SentValue("ok", "1", False)]
    run = running(call("wait", wait_name="ok"))
    if was_orphaned:
        restart(run)
    run.owner.liveness.node_gone(ANN)
    assert not read_inbox(run, values, 0.0)
    assert run.owner.liveness.node_back(ANN, 0.0)
    run.settle()
    if has_new_owner:
        run.take_over()
    assert len(read_inbox(run, values if has_new_owner else [], 0.0)) == (0 if was_orphaned else 1)
