"""What the loop of a client asks the store: everybody is told something, and nodes that do not answer are left."""

import math

from meshflow.ids import RunId
from meshflow.protocol.client_messages import AskStatus
from meshflow.protocol.effects import Send
from meshflow.protocol.outcome_adapter import ANSWERS_TOO_LARGE
from meshflow.protocol.requests import GetBlob, LoadRun, PutBlob
from meshflow.session.connection.store_requests import STORE_S
from tests.client.asked_store import ALICE, BOB, TIMEOUT_S, AskedStore, member

RUN = RunId("0" * 24)


def ask(mesh, key):
    told = []
    mesh.asks.ask([LoadRun(RunId(key))], lambda answers, now: told.append(answers), mesh.now)
    return told


def test_requests_are_sent_in_order_and_answered_once():
    mesh = AskedStore()
    first, second = ask(mesh, "a"), ask(mesh, "b")
    sent = mesh.flush_requests()
    assert [each.message.requests[0].run for each in sent] == ["a", "b"]
    mesh.answer(sent)
    mesh.answer(sent)
    assert (first, second) == ([(None,)], [(None,)])
    assert mesh.asks.is_idle
    assert mesh.asks.deadline() == math.inf


def test_request_is_resent_after_node_disconnects_or_leaves():
    mesh = AskedStore()
    told = ask(mesh, "a")
    (lost,) = mesh.flush_requests()
    other = BOB if lost.to == ALICE else ALICE
    mesh.asks.broke(other, mesh.now)
    assert mesh.flush_requests() == []
    mesh.asks.broke(lost.to, mesh.now)
    assert mesh.flush_requests() == [lost]
    mesh.set_members([member(other)])
    (again,) = mesh.flush_requests()
    assert again.to == other
    mesh.answer([again])
    assert told == [(None,)]


def test_request_waits_until_node_is_available():
    mesh = AskedStore()
    mesh.set_members([])
    told = ask(mesh, "a")
    assert mesh.flush_requests() == []
    assert mesh.asks.deadline() == mesh.now + STORE_S
    mesh.set_members([member(BOB)])
    assert mesh.asks.deadline() == 0.0
    mesh.answer()
    assert told == [(None,)]


def test_a_silent_node_is_asked_whether_it_is_there_and_then_left():
    mesh = AskedStore()
    told = ask(mesh, "a")
    (first,) = mesh.flush_requests()
    mesh.now += TIMEOUT_S / 2
    assert mesh.flush_requests() == [Send(first.to, AskStatus(0))]
    mesh.now += TIMEOUT_S / 2
    (second,) = mesh.flush_requests()
    assert (second.message, told) == (first.message, [])
    assert second.to != first.to
    mesh.now += TIMEOUT_S
    mesh.flush_requests()
    assert told == [None]


def test_a_request_fails_only_when_every_node_has_refused_it():
    mesh = AskedStore()
    mesh.refuse = lambda ask: "it is away"
    told = ask(mesh, "a")
    mesh.answer()
    assert (told, len(mesh.asked)) == ([None], 2)


def test_nodes_with_direct_store_access_are_preferred():
    mesh = AskedStore()
    mesh.set_members([member(ALICE, has_store=False), member(BOB)])
    assert mesh.asks.home == BOB
    mesh.set_members([member(ALICE, has_store=False)])
    assert mesh.asks.home == ALICE


def test_requests_are_split_if_reply_exceeds_message_size():
    mesh = AskedStore()
    keys = [str(number) for number in range(5)]
    mesh.store.perform([PutBlob(RUN, key, key.encode()) for key in keys])
    mesh.refuse = lambda ask: ANSWERS_TOO_LARGE if len(ask.requests) > 2 or "3" in str(ask.requests) else ""
    told = []
    for some in (keys[:3], keys[2:]):
        mesh.asks.ask([GetBlob(RUN, key) for key in some], lambda answers, now: told.append(answers), mesh.now)
    mesh.answer()
    assert told == [(b"0", b"1", b"2"), None]


def test_close_resolves_pending_requests_with_none():
    mesh = AskedStore()
    told = ask(mesh, "a")
    mesh.asks.close(mesh.now)
    assert told == [None]
