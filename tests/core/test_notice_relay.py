"""The notice of a run reaches one node with recipients."""

from types import SimpleNamespace

import pytest

from meshflow.core.notice_relay import NoticeRelay
from meshflow.protocol.client_messages import RelayedNotice
from meshflow.protocol.effects import Send
from tests.core.builders import ANN, BOB, ME, WF, member

NOTICE = RelayedNotice(WF, b"{}")
MEMBERS = {node: member(node, notified_states=() if node == ME else ("failed",)) for node in (ME, ANN, BOB)}


def relay_of(node, living=MEMBERS):
    return NoticeRelay(SimpleNamespace(me=MEMBERS[node], members=MEMBERS, nodes=lambda: [*map(MEMBERS.get, living)]))


def test_only_an_owner_without_recipients_relays():
    assert relay_of(ME).is_wanted_elsewhere("failed")
    assert not relay_of(ME).is_wanted_elsewhere("completed")
    assert not relay_of(BOB).is_wanted_elsewhere("failed")


def test_a_repeated_notice_is_accepted_once():
    owner = relay_of(ME)
    notifier = relay_of(ANN)
    assert owner.relay(NOTICE, "failed") == owner.poll() == [Send(ANN, NOTICE)]
    notifier.handle(ME, NOTICE)
    owner.handle(ANN, notifier.handle(ME, NOTICE)[0].message)
    assert (notifier.received, owner.poll()) == ([b"{}"], [])


def test_a_notice_waits_for_a_node_and_stays_with_it_while_it_lives():
    living = [ME]
    owner = relay_of(ME, living)
    assert owner.relay(NOTICE, "failed") == []
    for node in (BOB, ANN):
        living.append(node)
        assert owner.poll() == [Send(BOB, NOTICE)]
    living.remove(BOB)
    assert owner.poll() == [Send(ANN, NOTICE)]


@pytest.mark.parametrize(("late_s", "is_sent"), [(100, True), (700, False)])
def test_a_new_node_keeps_failures_for_a_notifier_that_starts_later(late_s, is_sent):
    known = {ME: MEMBERS[ME]}
    owner = NoticeRelay(SimpleNamespace(me=MEMBERS[ME], members=known, nodes=lambda: [*known.values()]))
    assert owner.is_wanted_elsewhere("failed")
    owner.relay(NOTICE, "failed")
    for _ in range(late_s):
        assert owner.poll() == []
    assert owner.is_wanted_elsewhere("failed") == is_sent
    known[ANN] = MEMBERS[ANN]
    assert owner.poll() == [Send(ANN, NOTICE)] * is_sent
