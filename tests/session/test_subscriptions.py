"""Followers in the loop of a client: all hear the same, whatever is lost on the way."""

import math
from concurrent.futures import Future

import pytest

from meshflow.protocol.client_messages import Watched
from meshflow.protocol.requests import Append
from meshflow.session.connection import subscriptions
from meshflow.session.connection.subscriptions import HostedSubscriptions, RunSubscription
from meshflow.views.follower import Follower
from meshflow.views.references import NotFound
from tests.client.asked_store import AskedStore
from tests.client.run_stories import RUN, creation, dag_log, node_name, printed, whole_run, workflow_log


class Hosting(AskedStore):
    """Turns of a loop with followers, whose mesh this is."""

    def __init__(self):
        super().__init__()
        self.listeners = HostedSubscriptions(self.asks)
        self.watched = []
        self.node_name = node_name

    def living(self):
        return ()

    def follow(self):
        return RunSubscription(self, Follower(RUN, node_name=node_name))

    def step(self, listening):
        future = Future()
        self.listeners.step(listening, future)
        return future

    def rest(self):
        """Until something is due."""
        self.now = max(self.now, min(self.listeners.deadline(), self.asks.deadline()))
        self.watched += [each.message.run for each in self.listeners.flush(self.now)]
        self.answer()

    def next(self, listening):
        step = self.step(listening)
        while not step.done():
            self.rest()
        return step.result(0)

    def next_push(self, listening):
        """All until the end."""
        told, is_done = [], False
        while not is_done:
            news, is_done = self.next(listening)
            told += news
        self.listeners.unsubscribe(listening)
        return told


@pytest.fixture
def whole():
    """What there is to tell."""
    mesh = Hosting()
    mesh.store.perform(whole_run())
    return mesh.next_push(mesh.follow())


def test_past_events_are_read_and_new_events_are_pushed(whole):
    mesh = Hosting()
    mesh.store.perform([creation()])
    listening = mesh.follow()
    told, _ = mesh.next(listening)
    assert mesh.watched == [RUN]
    begin, end = workflow_log()
    for batch in (begin, *dag_log(), end):
        mesh.store.perform([Append(batch)])
        mesh.listeners.receive(Watched(batch), mesh.now)
    mesh.store.perform([chunk := printed("print", "The value is: 5\n")])
    mesh.listeners.receive(Watched(None, (chunk,)), mesh.now)
    told += mesh.next_push(listening)
    assert sorted(map(str, told)) == sorted(map(str, whole))
    assert mesh.listeners.is_idle
    assert mesh.listeners.deadline() == math.inf


def test_slow_subscriber_rereads_events_after_buffer_overflow(whole, monkeypatch):
    monkeypatch.setattr(subscriptions, "_MAX_BUFFERED_COUNT", 1)
    mesh = Hosting()
    mesh.store.perform([creation()])
    listening = mesh.follow()
    told, _ = mesh.next(listening)
    for batch in (*workflow_log(), *dag_log()):
        mesh.store.perform([Append(batch)])
        mesh.listeners.receive(Watched(batch), mesh.now)
    mesh.store.perform([printed("print", "The value is: 5\n")])
    told += mesh.next_push(listening)
    assert sorted(map(str, told)) == sorted(map(str, whole))


def test_read_is_retried_after_store_outage(whole):
    mesh = Hosting()
    mesh.store.perform(whole_run())
    refusals = iter(["away", "away"])
    mesh.refuse = lambda ask: next(refusals, "")
    assert mesh.next_push(mesh.follow()) == whole


def test_following_unknown_run_raises_not_found():
    mesh = Hosting()
    with pytest.raises(NotFound, match=RUN):
        mesh.next_push(mesh.follow())


def test_close_fails_subscribers_with_given_error():
    mesh = Hosting()
    step = mesh.step(mesh.follow())
    mesh.listeners.close(RuntimeError("closed"))
    with pytest.raises(RuntimeError, match="closed"):
        step.result(0)
