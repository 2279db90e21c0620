"""What the membership machine sends, and when: joining, syncs, probes for others, hints, lateness, leaving."""

import math
import random
from dataclasses import replace

import pytest
from hypothesis import given
from hypothesis import strategies as st

from meshflow.core.membership.membership import Membership
from meshflow.core.membership.view import DIGEST_PARTS, MAX_RECORD_LENGTH
from meshflow.errors import UsageError
from meshflow.ids import NodeId
from meshflow.protocol.effects import Send, SendTo
from meshflow.protocol.events import MemberDied, MemberSuspected, StrangerRefused
from meshflow.protocol.member import Status
from meshflow.protocol.messages import Gossip, Probe, ProbeAck, ProbeNack, ProbeRequest, Sync
from tests.core.membership_builders import (
    ANN,
    BOB,
    CAT,
    DAN,
    ME,
    SETTINGS,
    contacted,
    converse,
    dead,
    events,
    gossip,
    left,
    live,
    machine,
    member,
    next_probe,
    sent,
    status_of,
    suspect,
)

# --- joining and comparing ---


def opening(of: Membership) -> Sync:
    """What a machine would open a sync with now."""
    [message] = [effect.message for effect in of.join(["sim://nowhere"], 1.0) if isinstance(effect, SendTo)]
    assert isinstance(message, Sync)
    return message


def test_joining_contacts_every_address_but_the_own_one() -> None:
    me = machine()
    assert contacted(me.join(["sim://ann", me.me.address, "sim://bob"], 1.0)) == ["sim://ann", "sim://bob"]


def test_seed_is_retried_with_backoff_until_it_is_a_member() -> None:
    me = machine(join_retry_s=1.0, join_retry_max_s=5.0)
    me.join(["sim://ann"], 0.0)
    tried_at = [at for at in range(1, 30) if contacted(me.flush(float(at)))]
    assert tried_at == [1, 3, 7, 12, 17, 22, 27]
    me.handle(ANN, Sync(2, (member(ANN),)), 29.5)
    assert [at for at, effects in live(me, range(30, 60), ANN) if contacted(effects)] == []


def test_a_seed_that_dies_is_contacted_again() -> None:
    """So a partition heals even if it outlasts all tombstones."""
    me = machine(ANN, BOB, join_retry_s=1.0, join_retry_max_s=5.0)
    assert contacted(me.join(["sim://ann"], 1.0)) == [], "it is a member already"
    me.handle(BOB, gossip(dead(ANN)), 2.0)
    assert contacted(me.flush(6.0)) == ["sim://ann"]


def test_one_sync_merges_views_of_joiner_and_seed() -> None:
    joiner, seed = machine(DAN, me=ANN), machine(CAT, me=BOB)
    converse(joiner, seed, effects=[(joiner, joiner.join(["sim://bob"], 1.0))], now=1.0)
    assert sorted(joiner.members) == sorted(seed.members) == [ANN, BOB, CAT, DAN]


def test_equal_views_are_compared_and_not_sent() -> None:
    ann, bob = machine(BOB, me=ANN), machine(ANN, me=BOB)
    assert bob.handle(ANN, opening(ann), 1.0) == []


def test_sync_sends_only_differing_parts_in_bounded_messages() -> None:
    peers = [NodeId(f"n{number}") for number in range(100)]
    seed = machine(*peers, me=BOB, max_sync_members=30)
    answers = [
        message for _, message in sent(seed.handle(ANN, Sync(1, (member(ANN),), (0,) * DIGEST_PARTS), 1.0), Sync)
    ]
    assert all(len(answer.members) <= 31 and answer.members[0].id == BOB for answer in answers)
    assert len(answers) == 4
    assert {each.id for answer in answers for each in answer.members} == {*peers, ANN, BOB}
    assert [bool(answer.digests) for answer in answers] == [False, False, False, True]
    assert all(answer.step == 2 for answer in answers)


def test_peer_with_smaller_view_learns_missing_members_by_sync() -> None:
    """Here ANN knows CAT, and BOB has nobody in that part of the view."""
    ann, bob = machine(BOB, CAT, me=ANN), machine(ANN, me=BOB)
    converse(ann, bob, effects=[(ann, [Send(BOB, opening(ann))])], now=1.0)
    assert CAT in bob.members


def test_a_sync_ends_after_three_messages_even_between_views_that_cannot_agree() -> None:
    ann, bob = machine(BOB, me=ANN), machine(ANN, me=BOB)
    ann.handle(BOB, gossip(member(CAT)), 1.0)
    bob.handle(ANN, gossip(member(CAT)), 1.0)
    bob.handle(ANN, gossip(dead(CAT)), 1.0)
    converse(ann, bob, effects=[(ann, [Send(BOB, opening(ann))])], now=1.0)


def test_unknown_sync_step_is_ignored() -> None:
    assert machine(ANN).handle(ANN, Sync(9, (), (0,) * DIGEST_PARTS), 1.0) == []


def test_views_are_synced_periodically_with_random_member() -> None:
    me = machine(ANN, BOB, sync_interval_s=10.0)
    asked = [to for _, effects in live(me, range(1, 101), ANN, BOB) for to, _ in sent(effects, Sync)]
    assert len(asked) in (10, 11)
    assert set(asked) == {ANN, BOB}


def test_dead_member_is_contacted_periodically_but_departed_member_is_not() -> None:
    me = machine(ANN, BOB, CAT, revive_interval_s=10.0)
    me.handle(ANN, gossip(dead(BOB), left(CAT)), 1.0)
    addresses = [address for _, effects in live(me, range(1, 101), ANN) for address in contacted(effects)]
    assert set(addresses) == {"sim://bob"}
    assert 8 <= len(addresses) <= 11


def test_contact_skips_addresses_of_live_and_recently_dead_members() -> None:
    """A node that was killed stays in the list of the store for a while; each contact is a connection to nobody."""
    me = machine(ANN, BOB)
    me.handle(ANN, gossip(dead(BOB)), 1.0)
    assert contacted(me.contact([member(ANN).address, member(BOB).address, "sim://who"])) == ["sim://who"]


def test_tombstones_are_forgotten() -> None:
    me = machine(ANN, BOB, CAT, revive_interval_s=10.0, tombstone_s=50.0)
    me.handle(ANN, gossip(dead(BOB), left(CAT)), 1.0)
    live(me, range(1, 70), ANN)
    assert list(me.members) == [ANN, ME]


def test_probe_from_non_member_is_acked_and_starts_sync() -> None:
    me = machine(ANN)
    effects = me.handle(BOB, Probe(5), 1.0)
    assert sent(effects, ProbeAck) == [(BOB, ProbeAck(5))]
    assert [(to, message.step, message.members) for to, message in sent(effects, Sync)] == [(BOB, 1, (me.me,))]
    assert BOB not in me.members


def test_traffic_from_client_adds_no_member() -> None:
    me = machine(ANN)
    me.note_contact(BOB, 1.0)
    assert list(me.members) == [ANN, ME]


# --- probes for others ---


def test_indirect_probe_relays_ack_to_requester() -> None:
    me = machine(ANN, BOB)
    [(to, probe)] = sent(me.handle(ANN, ProbeRequest(70, BOB, 1.0), 1.0), Probe)
    assert to == BOB
    assert me.handle(BOB, ProbeAck(probe.seq), 1.1) == [Send(ANN, ProbeAck(70))]
    assert sent(me.flush(3.0), ProbeNack) == []


def test_any_message_from_indirect_probe_target_counts_as_ack() -> None:
    me = machine(ANN, BOB)
    me.handle(ANN, ProbeRequest(70, BOB, 1.0), 1.0)
    me.note_contact(BOB, 1.5)
    assert (ANN, ProbeAck(70)) in sent(me.flush(1.8), ProbeAck)


def test_probe_request_for_unknown_target_self_or_over_limit_is_answered_immediately() -> None:
    me = machine(ANN, BOB, max_pending_probes=1)
    assert me.handle(ANN, ProbeRequest(70, CAT, 1.0), 1.0) == [Send(ANN, ProbeNack(70))], "unknown"
    assert me.handle(ANN, ProbeRequest(71, ME, 1.0), 1.0) == [Send(ANN, ProbeAck(71))], "it is me"
    me.handle(ANN, ProbeRequest(72, BOB, 1.0), 1.0)
    assert me.handle(ANN, ProbeRequest(73, BOB, 1.0), 1.0) == [Send(ANN, ProbeNack(73))], "too many"


def test_indirect_probe_timeout_is_clamped() -> None:
    me = machine(ANN, BOB)
    me.handle(ANN, ProbeRequest(70, BOB, 1e300), 1.0)
    me.handle(ANN, ProbeRequest(71, BOB, -5.0), 1.0)
    assert (ANN, ProbeNack(71)) in sent(me.flush(1.0), ProbeNack)
    nacks = [nack for at in range(2, 10) for _, nack in sent(me.flush(float(at)), ProbeNack)]
    assert ProbeNack(70) in nacks


# --- hints ---


def hinted(*known: NodeId, now: float = 0.01) -> Membership:
    """A machine whose connection to BOB has just broken, before any probe of its own."""
    me = machine(*known)
    me.disconnected(BOB, now)
    return me


def test_disconnect_triggers_immediate_direct_and_indirect_probe() -> None:
    me = machine(ANN, BOB, CAT)
    effects = me.disconnected(BOB, 0.01)
    [(target, probe)] = sent(effects, Probe)
    assert target == BOB
    requests = sent(effects, ProbeRequest)
    assert sorted(to for to, _ in requests) == [ANN, CAT]
    assert {request for _, request in requests} == {ProbeRequest(probe.seq, BOB, SETTINGS.hint_timeout_s)}
    assert events(effects) == [], "a hint is no proof"


@pytest.mark.parametrize("answering", [BOB, ANN])
def test_peer_that_acks_probe_after_disconnect_is_not_suspected(answering: NodeId) -> None:
    me = hinted(ANN, BOB)
    assert me.handle(answering, ProbeAck(1), 0.1) == []
    assert events(me.flush(0.17)) == []


def test_message_in_flight_at_disconnect_does_not_count_as_ack() -> None:
    me = hinted(ANN, BOB)
    me.note_contact(BOB, 0.05)
    assert events(me.flush(0.17)) == [MemberSuspected(member(BOB, status=Status.SUSPECT))]


@pytest.mark.parametrize("is_answered", [True, False])
def test_ack_of_probe_before_disconnect_does_not_clear_peer(is_answered: bool) -> None:
    """Neither if the answer to it is read late, nor if anything else is."""
    me = machine(BOB)
    probed_at, _, probe = next_probe(me)
    me.disconnected(BOB, probed_at + 0.95)
    me.note_contact(BOB, probed_at + 0.96)
    if is_answered:
        me.handle(BOB, ProbeAck(probe.seq), probed_at + 0.96)
    while me.deadline() < probed_at + 2.0:
        me.flush(me.deadline())
    assert status_of(me, BOB) is Status.DEAD


def test_peer_disconnected_from_two_nodes_is_declared_dead_quickly() -> None:
    me = hinted(ANN, BOB, CAT)
    me.handle(ANN, ProbeNack(1, is_cut_off=True), 0.1)
    effects = me.flush(0.16)
    assert events(effects) == [MemberSuspected(member(BOB, status=Status.SUSPECT))]
    assert (BOB, gossip(suspect(BOB, ME, ANN, cut_off=(ME, ANN)))) in sent(effects, Gossip)
    assert events(me.flush(0.40)) == []
    assert events(me.flush(0.42)) == [MemberDied(member(BOB, status=Status.DEAD), has_crashed=True)]


def test_peer_disconnected_from_one_node_gets_full_suspicion_timeout() -> None:
    me = hinted(ANN, BOB, CAT)
    me.handle(ANN, ProbeNack(1), 0.1)
    me.handle(CAT, ProbeNack(1), 0.1)
    me.flush(0.16)
    assert events(me.flush(12.0)) == []
    assert events(me.flush(12.2)) == [MemberDied(member(BOB, status=Status.DEAD), has_crashed=True)]


def test_own_disconnect_suffices_for_quick_death_when_no_witness_is_left() -> None:
    me = machine(ANN, BOB)
    me.disconnected(ANN, 0.01)
    me.disconnected(BOB, 0.01)
    me.flush(0.17)
    assert {type(event) for event in events(me.flush(0.43))} == {MemberDied}
    assert [each.id for each in me.alive()] == [ME]


def test_suspicion_is_shortened_when_last_witness_dies_too() -> None:
    """Both processes are killed, the second just after it was counted on to confirm the first. Alone that would take
    12 s."""
    me = hinted(ANN, BOB)
    me.flush(0.17)
    me.disconnected(ANN, 0.2)
    while me.deadline() < 8.0:
        me.flush(me.deadline())
    assert [each.id for each in me.alive()] == [ME]


def test_nack_reports_that_helper_is_disconnected_too() -> None:
    me = hinted(ANN, BOB)
    me.handle(ANN, ProbeRequest(70, BOB, 0.1), 0.02)
    assert (ANN, ProbeNack(70, is_cut_off=True)) in sent(me.flush(0.11), ProbeNack)


def test_disconnect_of_dead_unknown_or_already_probed_peer_is_ignored() -> None:
    me = hinted(ANN, BOB, CAT)
    me.handle(ANN, gossip(dead(CAT)), 0.02)
    assert me.disconnected(BOB, 0.03) == [], "being looked into"
    assert me.disconnected(CAT, 0.03) == [], "dead already"
    assert me.disconnected(NodeId("client"), 0.03) == []
    assert me.disconnected(ME, 0.03) == []
    assert machine(ANN, BOB, max_pending_probes=1).disconnected(BOB, 0.0) != []


def test_disconnect_probes_are_limited_by_max_pending_probes() -> None:
    me = machine(ANN, BOB, max_pending_probes=1)
    me.disconnected(ANN, 0.01)
    assert me.disconnected(BOB, 0.01) == []


# --- time ---


def test_an_early_tick_does_nothing() -> None:
    me = machine(ANN, BOB)
    at, _, _ = next_probe(me)
    assert me.flush(at) == []
    assert me.flush(0.0) == []


def test_lone_node_has_no_deadline_until_a_peer_joins() -> None:
    me = machine()
    me.update_self(0.0, slots=5)
    assert me.deadline() == math.inf
    me.handle(ANN, gossip(member(ANN)), 100.0)
    me.flush(100.0)
    at, to, _ = next_probe(me)
    assert 100.0 <= at <= 101.0
    assert to == ANN


def test_late_tick_probes_indirectly_before_suspecting() -> None:
    """The answer may be among what has not been read yet."""
    me = machine(ANN, BOB)
    at, target, _ = next_probe(me)
    effects = me.flush(at + 100.0)
    assert [request.target for _, request in sent(effects, ProbeRequest)] == [target]
    assert status_of(me, target) is Status.ALIVE


def test_local_stall_does_not_count_towards_suspicion_timeout() -> None:
    me = machine(ANN, BOB, CAT)
    me.handle(ANN, gossip(suspect(BOB, ANN)), 1.0)
    me.loop_was_late(1000.0, 1010.0)
    assert events(me.flush(1010.0)) == []
    assert status_of(me, BOB) is Status.SUSPECT
    while status_of(me, BOB) is Status.SUSPECT:
        died_at = me.deadline()
        me.flush(died_at)
    assert died_at == pytest.approx(1013.0)


@pytest.mark.parametrize("is_told_first", [True, False])
@pytest.mark.parametrize("last_words", [gossip(), gossip(suspect(BOB, ANN))], ids=["nothing new", "an accusation"])
@pytest.mark.parametrize("is_cut_off", [True, False])
def test_death_during_local_stall_is_detected_promptly(
    is_told_first: bool, last_words: Gossip, is_cut_off: bool
) -> None:
    """Its last words lay in the socket, and are read before or after the node knows how late it is."""
    me = machine(ANN, BOB, CAT)
    me.flush(1.0)
    woke, slept_s = 1001.0, 1000.0
    if is_told_first:
        me.loop_was_late(slept_s, woke)
    me.handle(ANN, last_words, woke)
    me.handle(BOB, gossip(), woke)
    if is_cut_off:
        me.disconnected(BOB, woke)
    if not is_told_first:
        me.loop_was_late(slept_s, woke)
    while me.members[BOB].status is not Status.DEAD:
        now = me.deadline()
        for peer in (ANN, CAT):
            me.note_contact(peer, now)
        me.flush(now)
    assert now < woke + 60.0


def test_loop_lateness_below_threshold_is_ignored() -> None:
    me = machine(ANN, BOB)
    before = me.deadline()
    me.loop_was_late(SETTINGS.late_s * 0.99, 1.0)
    assert me.deadline() == before
    me.loop_was_late(SETTINGS.late_s, 1.0)
    assert me.deadline() == before + SETTINGS.late_s


def test_without_lifeguard_lateness_changes_nothing() -> None:
    me = machine(ANN, BOB, has_lifeguard=False)
    before = me.deadline()
    me.loop_was_late(100.0, 1.0)
    assert me.deadline() == before


@given(st.lists(st.tuples(st.floats(0.1, 1e6), st.floats(0.0, 3.0)), max_size=20))
def test_tick_at_deadline_always_advances_deadline(lateness: list[tuple[float, float]]) -> None:
    """Rounding must not make the shell spin on a deadline that never passes."""
    me = machine(ANN, BOB)
    me.join(["tcp://10.0.0.9:40000"], 0.0)  # so that there is something to do when both are dead and forgotten
    now = 0.0
    for late_s, pause_s in lateness:
        now = max(now + pause_s, me.deadline()) + late_s
        me.loop_was_late(late_s, now)
        now = max(now, me.deadline())
        me.flush(now)
        assert me.deadline() > now


# --- nodes of another mesh ---


def test_node_of_another_mesh_is_refused_and_reported_once() -> None:
    """Two names are two meshes, though they may have one key."""
    stranger = replace(member(ANN), mesh="other")
    me = Membership(replace(member(ME), mesh="lab"), SETTINGS, random.Random(1))
    reported = [events(me.handle(ANN, message, 1.0)) for message in (Sync(1, (stranger,)), gossip(stranger))]
    assert reported == [[StrangerRefused(stranger, "other")], []]
    assert set(me.members) == {ME}
    me.handle(BOB, gossip(member(BOB)), 1.0)
    assert BOB in me.members, "a node of before names had a place in records"


# --- what this node says of itself ---


def test_own_record_change_is_gossiped_with_higher_incarnation() -> None:
    me = machine(ANN)
    effects = me.update_self(1.0, queues=("gpu",), is_draining=True)
    changed = member(ME, incarnation=1, queues=("gpu",), is_draining=True)
    assert me.me == changed
    assert sent(effects, Gossip) == [(ANN, gossip(changed))]


def test_oversized_own_record_raises() -> None:
    with pytest.raises(UsageError, match=r"record are 5.* expected at most 4096; serve fewer queues"):
        Membership(member(ME, name="x" * 5000), SETTINGS, random.Random(1))
    me = machine()
    with pytest.raises(UsageError, match="expected at most 4096"):
        me.update_self(1.0, queues=("x" * MAX_RECORD_LENGTH,))
    assert me.me == member(ME)


def test_leave_notifies_several_peers_and_then_sends_nothing() -> None:
    me = machine(ANN, BOB, CAT, DAN, leave_fanout=3)
    effects = me.leave(1.0)
    assert len({to for to, _ in sent(effects, Gossip)}) == len(effects) == 3
    assert {message for _, message in sent(effects, Gossip)} == {gossip(left(ME))}
    assert me.me.status is Status.LEFT
    assert me.deadline() == math.inf
    assert me.flush(100.0) == me.handle(ANN, Probe(1), 2.0) == me.disconnected(ANN, 2.0) == []


def test_own_messages_that_come_back_are_ignored() -> None:
    assert machine(ANN).handle(ME, Probe(1), 1.0) == []


def test_in_a_large_mesh_only_neighbours_are_probed_and_only_their_loss_is_checked_through_others() -> None:
    peers = [NodeId(f"n{number}") for number in range(99)]
    me, probed = machine(*peers), set()
    for _ in range(200):
        at, target, probe = next_probe(me)
        me.handle(target, ProbeAck(probe.seq), at)
        probed.add(target)
    assert 12 <= len(probed) <= 16
    far, near = min(set(peers) - probed), min(probed)
    assert [to for to, _ in sent(me.disconnected(far, at), Probe | ProbeRequest)] == [far]
    helpers = {to for to, _ in sent(me.disconnected(near, at), ProbeRequest)}
    assert len(helpers) == 3
    assert helpers < probed


@pytest.mark.parametrize(("count", "wait_s"), [(32, 0.4), (64, 0.8), (128, 1.2)])
def test_the_larger_a_mesh_the_longer_a_probe_waits_for_its_answer(count: int, wait_s: float) -> None:
    me = machine(*(NodeId(f"n{number}") for number in range(count - 1)))
    at, _, _ = next_probe(me)
    assert not sent(me.flush(at + wait_s - 0.01), ProbeRequest)
    assert sent(me.flush(at + wait_s + 0.01), ProbeRequest)
