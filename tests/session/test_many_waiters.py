"""Waiting for any number of runs in the loop of a client."""

from concurrent.futures import Future
from dataclasses import replace

import pytest

from meshflow.ids import RunId
from meshflow.protocol.client_messages import Watched
from meshflow.protocol.records import State
from meshflow.protocol.requests import Append, CreateRun
from meshflow.session.connection.waiters import ALL_RUNS, QUIET_S, WATCH_S, RunWaiters
from meshflow.views.references import NotFound
from tests.client.asked_store import AskedStore
from tests.client.run_stories import RECORD, workflow_log


class Waiting(AskedStore):
    """Turns of a loop that waits for runs; `watched` is what news it has asked for."""

    def __init__(self):
        super().__init__()
        self.waits = RunWaiters(self.asks)
        self.watched = []

    def wait(self, run):
        future = Future()
        self.waits.add(run, future)
        return future

    def turn(self):
        self.watched += [each.message.run for each in self.waits.flush(self.now)]
        self.answer()

    def rest(self):
        """Until something is due."""
        self.now = max(self.now, self.waits.deadline())
        self.turn()


def runs(count):
    return [RunId(f"{number:024x}") for number in range(count)]


def begin(mesh, *begun):
    mesh.store.perform([CreateRun(replace(RECORD, run=run), {}) for run in begun])


def end(mesh, *ended):
    mesh.store.perform([Append(replace(batch, run=run)) for run in ended for batch in workflow_log()])


def test_thousand_runs_are_polled_in_batches_and_less_often():
    mesh = Waiting()
    begin(mesh, *runs(1000))
    waiting = [mesh.wait(run) for run in runs(1000)]
    for _ in range(4):
        mesh.rest()
    assert len(mesh.asked) == 4
    mesh.asked.clear()
    quiet_at = mesh.now + 1000 / 200
    end(mesh, *runs(1000))
    while not all(future.done() for future in waiting):
        mesh.rest()
    assert {future.result(0).state for future in waiting} == {State.COMPLETED}
    assert len(mesh.asked) == 4
    assert mesh.now >= quiet_at
    assert mesh.watched == [ALL_RUNS]
    assert mesh.waits.is_idle


def test_pushed_end_resolves_wait_without_polling():
    mesh = Waiting()
    (run,) = runs(1)
    begin(mesh, run)
    future = mesh.wait(run)
    mesh.turn()
    asked = len(mesh.asked)
    for batch in workflow_log():
        mesh.waits.receive(Watched(replace(batch, run=run)), mesh.now)
    assert future.result(0).state is State.COMPLETED
    assert len(mesh.asked) == asked


def test_one_run_is_watched_by_id_and_several_by_watching_all_runs():
    mesh = Waiting()
    first, second, third = runs(3)
    begin(mesh, first, second, third)
    for run in (first, second):
        end(mesh, run)
        assert not mesh.wait(run).done()
        mesh.turn()
    assert mesh.watched == [first, ALL_RUNS]
    mesh.wait(third)
    mesh.turn()
    assert mesh.watched == [first, ALL_RUNS]
    mesh.now += WATCH_S
    mesh.turn()
    assert mesh.watched == [first, ALL_RUNS, third]
    mesh.asks.broke(mesh.asks.home, mesh.now)
    mesh.rest()
    assert mesh.watched[3:] == [third]


def test_cancelling_one_waiter_does_not_affect_others_of_same_run():
    mesh = Waiting()
    (run,) = runs(1)
    begin(mesh, run)
    one, other, given_up = (mesh.wait(run) for _ in range(3))
    mesh.turn()
    assert given_up.cancel()
    end(mesh, run)
    mesh.now += QUIET_S
    mesh.turn()
    assert one.result(0) == other.result(0)


def test_run_without_waiters_is_not_polled():
    mesh = Waiting()
    (run,) = runs(1)
    begin(mesh, run)
    mesh.wait(run).cancel()
    mesh.turn()
    assert mesh.waits.is_idle
    assert mesh.asked == []


def test_unknown_run_raises_not_found_without_affecting_other_waiters():
    mesh = Waiting()
    here, missing = runs(2)
    begin(mesh, here)
    waiting, told = mesh.wait(here), mesh.wait(missing)
    mesh.turn()
    with pytest.raises(NotFound, match=missing):
        told.result(0)
    assert not waiting.done()


def test_poll_is_retried_after_store_outage():
    mesh = Waiting()
    (run,) = runs(1)
    begin(mesh, run)
    end(mesh, run)
    mesh.refuse = lambda ask: "it is away"
    future = mesh.wait(run)
    mesh.turn()
    assert mesh.waits.deadline() > mesh.now
    mesh.refuse = lambda ask: ""
    mesh.rest()
    assert future.result(0).state is State.COMPLETED


def test_close_fails_waiters_with_given_error():
    mesh = Waiting()
    future = mesh.wait(runs(1)[0])
    mesh.waits.close(RuntimeError("closed"))
    with pytest.raises(RuntimeError, match="closed"):
        future.result(0)
