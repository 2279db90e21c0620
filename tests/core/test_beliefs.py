"""How a node changes its mind: records, verdicts, refutation, death and return."""

from dataclasses import replace

import pytest

from meshflow.core.membership.view import MAX_INCARNATION, MAX_RECORD_LENGTH
from meshflow.ids import NodeId
from meshflow.protocol.client_messages import Drain
from meshflow.protocol.effects import Emit, Forget, Send
from meshflow.protocol.events import (
    MemberDied,
    MemberJoined,
    MemberLeft,
    MemberSuspected,
    MemberUpdated,
    OutdatedRefused,
    Refuted,
)
from meshflow.protocol.member import Status
from meshflow.protocol.messages import Gossip, News, Probe, ProbeAck, Sync
from meshflow.version import BUILD, OLDEST_BUILD
from tests.core.membership_builders import (
    ANN,
    BOB,
    CAT,
    DAN,
    EVE,
    ME,
    contacted,
    dead,
    events,
    gossip,
    left,
    machine,
    member,
    sent,
    status_of,
    suspect,
)

# --- records ---


def test_gossiped_record_adds_its_member() -> None:
    me = machine(ANN)
    effects = me.handle(ANN, gossip(member(BOB)), 1.0)
    assert effects == [Emit(MemberJoined(member(BOB)))]
    assert [each.id for each in me.alive()] == [ANN, ME, BOB]


def test_record_updates_member_only_at_higher_incarnation() -> None:
    me = machine(ANN, BOB)
    changed = member(BOB, incarnation=2, is_draining=True)
    assert events(me.handle(ANN, gossip(changed), 1.0)) == [MemberUpdated(changed)]
    assert me.handle(ANN, gossip(changed, member(BOB, slots=9), member(BOB, incarnation=2)), 1.0) == []
    assert me.members[BOB] == changed


def test_outdated_node_is_no_member_and_is_told_to_leave_only_if_it_speaks_itself() -> None:
    me, old = machine(ANN), member(BOB, build=OLDEST_BUILD - 1)
    me.update_self(0.0, build=BUILD)
    assert me.handle(ANN, gossip(old), 1.0) == [Emit(OutdatedRefused(old))]
    assert Send(BOB, Drain(0)) in me.handle(BOB, gossip(old), 1.0)
    me.handle(ANN, gossip(member(CAT, build=OLDEST_BUILD), member(DAN, is_keeper=True)), 1.0)
    assert [each.id for each in me.alive()] == [ANN, ME, CAT, DAN]


def test_gossip_of_old_incarnation_does_not_revive_dead_member() -> None:
    me = machine(ANN, BOB)
    me.handle(ANN, gossip(dead(BOB, 3)), 1.0)
    assert me.handle(ANN, gossip(member(BOB, incarnation=3), suspect(BOB, ANN, incarnation=3)), 1.0) == []
    assert status_of(me, BOB) is Status.DEAD


def test_dead_member_rejoins_at_higher_incarnation() -> None:
    me = machine(ANN, BOB)
    me.handle(ANN, gossip(dead(BOB, 3)), 1.0)
    assert events(me.handle(ANN, gossip(member(BOB, incarnation=4)), 1.0)) == [MemberJoined(member(BOB, incarnation=4))]
    assert [each.id for each in me.alive()] == [ANN, BOB, ME]


def test_non_member_gossip_is_accepted_only_about_its_sender() -> None:
    """Clients are strangers: they may speak to us, and still make nobody a member and nobody dead."""
    me = machine(ANN)
    me.handle(BOB, gossip(member(CAT), dead(ANN)), 1.0)
    assert list(me.members) == [ANN, ME]
    me.handle(BOB, gossip(member(BOB)), 1.0)
    assert list(me.members) == [ANN, ME, BOB]


def test_invalid_member_records_are_ignored() -> None:
    me = machine(ANN)
    for bad in (
        member(BOB, incarnation=-1),
        member(BOB, incarnation=MAX_INCARNATION + 1),
        member(BOB, address=""),
        member(BOB, name="x" * MAX_RECORD_LENGTH),
    ):
        assert me.handle(ANN, gossip(bad), 1.0) == []
    assert BOB not in me.members


def test_new_id_at_known_address_replaces_old_member_on_direct_contact() -> None:
    me = machine(ANN, BOB)
    new = member(CAT, address=member(BOB).address)
    effects = me.handle(CAT, Sync(1, (new,)), 1.0)
    assert effects == [
        Emit(MemberDied(member(BOB, status=Status.DEAD), has_crashed=True)),
        Forget(BOB),
        Emit(MemberJoined(new)),
    ]


def test_gossiped_new_id_at_known_address_does_not_replace_old_member() -> None:
    """It may be the older of the two, of whom we hear late."""
    me = machine(ANN, BOB)
    assert events(me.handle(ANN, gossip(member(CAT, address=member(BOB).address)), 1.0)) == [
        MemberJoined(member(CAT, address=member(BOB).address))
    ]
    assert status_of(me, BOB) is Status.ALIVE


def test_hosts_with_several_networks_may_have_an_address_in_common() -> None:
    me = machine(ANN)
    for node, host in ((BOB, "10.1.0.2"), (CAT, "10.1.0.3")):
        me.handle(node, Sync(1, (member(node, address="tcp://10.0.2.15:47", further_hosts=(host,)),)), 1.0)
    assert (status_of(me, BOB), status_of(me, CAT)) == (Status.ALIVE, Status.ALIVE)


def test_all_addresses_of_a_member_are_contacted_only_while_it_is_dead() -> None:
    me, bob = machine(ANN, revive_interval_s=1.0), member(BOB, address="tcp://a:47", further_hosts=("10.1.0.2",))
    me.handle(ANN, gossip(bob), 0.0)
    assert contacted(me.join(["tcp://10.1.0.2:47"], 0.0)) == []
    me.handle(ANN, gossip(dead(BOB)), 0.5)
    assert contacted(me.flush(2.0)) == ["tcp://a:47", "tcp://10.1.0.2:47"]


def test_member_with_own_address_does_not_replace_local_node() -> None:
    me = machine(ANN)
    me.handle(CAT, Sync(1, (member(CAT, address=me.me.address),)), 1.0)
    assert me.me.status is Status.ALIVE


def test_member_over_max_members_is_rejected_unless_tombstone_can_be_evicted() -> None:
    me = machine(ANN, BOB, CAT, max_members=4)
    assert me.handle(ANN, gossip(member(DAN)), 1.0) == []
    me.handle(ANN, gossip(left(BOB)), 2.0)
    me.handle(ANN, gossip(dead(CAT)), 3.0)
    me.handle(ANN, gossip(member(DAN)), 4.0)
    assert sorted(me.members) == [ANN, CAT, DAN, ME], "BOB went first and is forgotten first"


# --- what others say about this node ---


@pytest.mark.parametrize("claim", [suspect(ME, ANN, incarnation=4), dead(ME, 4), left(ME, 4)])
def test_verdict_about_local_node_is_refuted_with_higher_incarnation(claim: object) -> None:
    me = machine(ANN, BOB)
    effects = me.handle(ANN, gossip(claim), 1.0)  # type: ignore[arg-type]
    refuted = member(ME, incarnation=5)
    assert effects == [Emit(Refuted(5)), Send(ANN, gossip(refuted))]
    assert me.me == me.members[ME] == refuted
    assert {message for _, message in sent(me.flush(1.0), Gossip)} == {gossip(refuted)}, "and spread"


def test_already_refuted_verdict_is_answered_with_current_record() -> None:
    me = machine(ANN)
    me.handle(ANN, gossip(dead(ME, 4)), 1.0)
    assert me.handle(ANN, gossip(suspect(ME, ANN)), 1.0) == [Send(ANN, gossip(me.me))]
    assert me.me.incarnation == 5


def test_sync_that_lists_local_node_as_dead_is_refuted() -> None:
    me = machine(ANN)
    assert events(me.handle(ANN, Sync(3, (member(ME, incarnation=2, status=Status.DEAD),)), 1.0)) == [Refuted(3)]


def test_a_forged_record_of_this_node_is_overridden_and_an_old_one_is_ignored() -> None:
    me = machine(ANN)
    assert events(me.handle(ANN, gossip(member(ME, incarnation=7, queues=())), 1.0)) == [Refuted(8)]
    assert me.me.queues == member(ME).queues
    assert me.handle(ANN, gossip(member(ME, incarnation=7), member(ME, incarnation=8)), 1.0) == []


def test_verdict_with_out_of_range_incarnation_is_ignored() -> None:
    me = machine(ANN)
    assert events(me.handle(ANN, gossip(dead(ME, MAX_INCARNATION - 1)), 1.0)) == [Refuted(MAX_INCARNATION)]
    for claim in (dead(ME, MAX_INCARNATION), dead(ME, 2**62), dead(ME, -1), member(ME, incarnation=MAX_INCARNATION)):
        assert me.handle(ANN, gossip(claim), 1.0) == []
    assert me.me.status is Status.ALIVE


def test_node_declared_dead_stops_gossiping_its_own_death_verdicts() -> None:
    """Else one node behind a broken link would bury the rest of the mesh when it comes back."""
    me = machine(ANN, BOB, CAT, DAN)
    me.handle(ANN, gossip(dead(BOB), left(DAN), suspect(CAT, ANN)), 1.0)
    me.handle(ANN, gossip(dead(ME)), 2.0)
    spread = [message.news for _, message in sent(me.flush(2.0), Gossip)]
    assert all({verdict.id for verdict in news.verdicts} == {DAN, CAT} for news in spread)
    assert me.flush(13.9) is not None
    assert status_of(me, CAT) is Status.SUSPECT, "and its suspects have all their time again"


# --- accusations and deaths ---


def test_suspect_is_declared_dead_unless_it_refutes_in_time() -> None:
    me = machine(ANN, BOB, CAT)
    suspected = member(BOB, status=Status.SUSPECT)
    assert me.handle(ANN, gossip(suspect(BOB, ANN)), 1.0) == [Emit(MemberSuspected(suspected))]
    assert suspected in me.alive(), "a suspect is a living member"
    assert events(me.flush(12.9)) == []
    gone = member(BOB, status=Status.DEAD)
    effects = me.flush(13.0)
    assert [effect for effect in effects if isinstance(effect, Emit | Forget)] == [Emit(MemberDied(gone)), Forget(BOB)]
    assert me.members[BOB] == gone
    assert BOB not in [each.id for each in me.alive()]


def test_suspect_that_refutes_stays_alive() -> None:
    me = machine(ANN, BOB)
    me.handle(ANN, gossip(suspect(BOB, ANN)), 1.0)
    assert events(me.handle(ANN, gossip(member(BOB, incarnation=1)), 2.0)) == [
        MemberUpdated(member(BOB, incarnation=1))
    ]
    assert events(me.flush(100.0)) == []


def test_an_accusation_at_an_old_incarnation_is_ignored() -> None:
    me = machine(ANN)
    me.handle(ANN, gossip(member(BOB, incarnation=2)), 1.0)
    assert me.handle(ANN, gossip(suspect(BOB, ANN, incarnation=1)), 1.0) == []


def test_accusation_at_new_incarnation_restarts_suspicion_timeout() -> None:
    me = machine(ANN, BOB, CAT)
    me.handle(ANN, gossip(suspect(BOB, ANN)), 1.0)
    me.handle(ANN, gossip(suspect(BOB, ANN, incarnation=1)), 5.0)
    assert events(me.flush(16.9)) == []
    assert events(me.flush(17.0)) == [MemberDied(member(BOB, incarnation=1, status=Status.DEAD))]


def test_accusers_who_are_unknown_or_dead_do_not_count() -> None:
    me = machine(ANN, BOB, CAT)
    me.handle(ANN, gossip(dead(CAT)), 1.0)
    assert me.handle(ANN, gossip(suspect(BOB, CAT, EVE, NodeId("nobody"))), 1.0) == []
    assert status_of(me, BOB) is Status.ALIVE


def test_only_first_suspicion_confirmations_are_gossiped() -> None:
    me = machine(ANN, BOB, CAT, DAN, EVE, transmit_mult=0.1, confirmations=1, probe_interval_s=1000.0)
    passed_on = []
    for accuser in (ANN, CAT, DAN):
        me.handle(accuser, gossip(suspect(BOB, accuser)), 1.0)
        passed_on.append([message.news.verdicts[0].accusers for _, message in sent(me.flush(me.deadline()), Gossip)])
    assert passed_on == [[(ANN,)], [(ANN, CAT)], []]


def test_gossiped_suspicion_keeps_accusers_and_their_cut_off_marks() -> None:
    me = machine(ANN, BOB, CAT)
    reported = suspect(BOB, ANN, CAT, cut_off=(CAT,))
    me.handle(ANN, gossip(reported), 1.0)
    assert sent(me.flush(1.0), Gossip)[0][1] == gossip(reported)


def test_death_verdict_is_accepted_and_gossiped() -> None:
    me = machine(ANN, BOB)
    gone = member(BOB, incarnation=1, status=Status.DEAD)
    assert me.handle(ANN, gossip(dead(BOB, 1)), 1.0) == [Emit(MemberDied(gone)), Forget(BOB)]
    assert sent(me.flush(1.0), Gossip) == [(ANN, gossip(dead(BOB, 1)))]
    assert me.handle(ANN, gossip(dead(BOB, 1)), 1.0) == [], "once"


def test_death_verdict_on_recently_heard_member_only_suspects_and_notifies_it() -> None:
    me = machine(ANN, BOB)
    me.note_contact(BOB, 0.5)
    effects = me.handle(ANN, gossip(dead(BOB)), 1.0)
    assert events(effects) == [MemberSuspected(member(BOB, status=Status.SUSPECT))]
    assert sent(effects, Gossip) == [(BOB, gossip(suspect(BOB, ANN)))]
    assert events(me.handle(ANN, gossip(dead(BOB)), 1.5)) == [MemberDied(member(BOB, status=Status.DEAD))], (
        "not for ever"
    )


def test_death_verdict_on_recently_heard_member_is_accepted_after_disconnect() -> None:
    me = machine(ANN, BOB)
    me.note_contact(BOB, 0.9)
    me.disconnected(BOB, 0.95)
    assert events(me.handle(ANN, gossip(dead(BOB)), 1.0)) == [MemberDied(member(BOB, status=Status.DEAD), True)]


def test_verdict_from_dead_member_is_ignored() -> None:
    """Whoever we hold for dead was cut off, and so is what it says of others."""
    me = machine(ANN, BOB, CAT)
    me.handle(ANN, gossip(dead(CAT)), 1.0)
    assert me.handle(CAT, gossip(dead(BOB)), 1.0) == []
    assert status_of(me, BOB) is Status.ALIVE


def test_death_verdict_from_recently_revived_member_only_raises_suspicion() -> None:
    """It may have said so while it was cut off, and TCP delivers it late."""
    me = machine(ANN, BOB, CAT)
    me.handle(ANN, gossip(dead(CAT)), 1.0)
    me.handle(CAT, gossip(member(CAT, incarnation=1)), 2.0)
    effects = me.handle(CAT, gossip(dead(BOB)), 121.9)
    assert events(effects) == [MemberSuspected(member(BOB, status=Status.SUSPECT))]
    assert sent(effects, Gossip) == [(BOB, gossip(suspect(BOB, CAT)))]
    assert events(me.handle(CAT, gossip(dead(BOB)), 122.0)) == [MemberDied(member(BOB, status=Status.DEAD))]


def test_recently_heard_suspect_gets_new_timeout_and_is_notified() -> None:
    me = machine(ANN, BOB, CAT)
    me.handle(ANN, gossip(suspect(BOB, ANN)), 1.0)
    me.note_contact(BOB, 12.0)
    effects = me.flush(13.0)
    assert events(effects) == []
    assert (BOB, gossip(suspect(BOB, ANN))) in sent(effects, Gossip)
    assert events(me.flush(25.0)) == [MemberDied(member(BOB, status=Status.DEAD))]


def test_death_in_peer_sync_only_suspects_and_notifies_member() -> None:
    me = machine(ANN, BOB)
    effects = me.handle(ANN, Sync(3, (member(BOB, status=Status.DEAD),)), 1.0)
    assert events(effects) == [MemberSuspected(member(BOB, status=Status.SUSPECT))]
    assert sent(effects, Gossip) == [(BOB, gossip(dead(BOB)))]


def test_death_in_sync_from_dead_peer_only_notifies_member() -> None:
    """So two halves of a mesh that meet again do not suspect half of their own."""
    me = machine(ANN, BOB, CAT)
    me.handle(CAT, gossip(dead(ANN)), 1.0)
    assert me.handle(ANN, Sync(3, (member(BOB, status=Status.DEAD),)), 1.0) == [Send(BOB, gossip(dead(BOB)))]


def test_deaths_of_unknown_members_leave_no_tombstone() -> None:
    """Else tombstones would pass from node to node for ever."""
    me = machine(ANN)
    gone = (member(BOB, status=Status.DEAD), member(CAT, status=Status.LEFT))
    assert me.handle(ANN, Sync(3, gone), 1.0) == []
    assert me.handle(ANN, gossip(dead(BOB), left(CAT)), 1.0) == []
    assert list(me.members) == [ANN, ME]


def test_suspect_in_peer_sync_is_added_as_alive() -> None:
    me = machine(ANN)
    me.handle(ANN, Sync(3, (member(BOB, status=Status.SUSPECT),)), 1.0)
    assert me.members[BOB] == member(BOB)


def test_leave_in_gossip_or_sync_ends_membership() -> None:
    me = machine(ANN, BOB, CAT)
    me.note_contact(BOB, 1.0)
    effects = me.handle(ANN, gossip(left(BOB)), 1.0)
    assert effects == [Emit(MemberLeft(member(BOB, status=Status.LEFT))), Forget(BOB)]
    effects = me.handle(ANN, Sync(3, (member(CAT, status=Status.LEFT),)), 1.0)
    assert events(effects) == [MemberLeft(member(CAT, status=Status.LEFT))]


def test_leave_of_dead_member_emits_no_second_event() -> None:
    me = machine(ANN, BOB)
    me.handle(ANN, gossip(dead(BOB)), 1.0)
    assert me.handle(ANN, gossip(left(BOB)), 1.0) == []
    assert status_of(me, BOB) is Status.LEFT


def test_verdict_with_alive_status_is_ignored() -> None:
    me = machine(ANN, BOB)
    assert me.handle(ANN, gossip(replace(dead(BOB, 5), status=Status.ALIVE)), 1.0) == []


def test_probe_from_dead_member_is_answered_with_its_death_verdict() -> None:
    """Even without Lifeguard; a partition could not heal otherwise."""
    me = machine(ANN, BOB, has_lifeguard=False)
    me.handle(ANN, gossip(dead(BOB)), 1.0)
    me.flush(1.0)
    assert me.handle(BOB, Probe(7), 2.0) == [Send(BOB, ProbeAck(7, News(verdicts=(dead(BOB),))))]


def test_suspect_is_not_notified_directly_without_lifeguard() -> None:
    me = machine(ANN, BOB, has_lifeguard=False)
    me.handle(ANN, gossip(suspect(BOB, ANN)), 1.0)
    me.note_contact(BOB, 2.0)
    assert me.handle(ANN, gossip(dead(BOB)), 2.5) == []
    assert sent(me.handle(BOB, Probe(7), 2.5), ProbeAck)[0][1].news == News(verdicts=(suspect(BOB, ANN),)), (
        "as news only"
    )
    for _ in range(20):
        me.handle(BOB, Probe(7), 2.5)
    assert me.handle(BOB, Probe(8), 2.5) == [Send(BOB, ProbeAck(8))]
