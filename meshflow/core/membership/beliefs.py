"""What a node believes about the members, and when it changes its beliefs.

There are three sources: the records that members spread about themselves, verdicts of other members, and the
observations of this node. Every change is queued to be spread, and reported to the rest of the node as an event.

Invariants:
1. A claim changes a belief only if it is newer (`view.is_newer`). So duplicate, late and reordered news have no effect.
2. A member is declared dead only after it was suspect for some time, here or at a living peer that says so. The
   exception is a member whose address now belongs to another id.
3. If somebody claims that this node is suspect or dead, it refutes this at once, to all members and to the sender.
4. If this node accuses a member, or considers it dead while it still sends messages, the member is told so and can
   refute (Lifeguard's buddy system).
5. If a member still communicates with this node, it is not declared dead because of other members alone. Nor does a
   verdict count fully if its sender was recently considered dead here: it is only an accusation. But a member that
   talks for long without refuting is *deaf*, and counts as dead.
6. A node that names another mesh never becomes a member. Nor does an outdated one, which is also told to leave: it may
   have the store, and would take the runs of nodes that do not answer it.
7. Claims of an unknown sender count only if they are about the sender itself, and make it a member only if they are its
   own record. So clients, which send other messages, never become members.
8. A node behind a gateway cannot tell the death of others from a fault of its own line. So it accuses only its gateway
   and the members behind itself, and its verdicts count only for these members, or about them.

Source: SWIM, section 4.2; Lifeguard (arXiv 1707.00788); invariant 5 is ours.
"""

import math
import random
from collections import deque
from collections.abc import Iterable, Sequence

from meshflow.core.membership.gossip import GossipQueue, transmit_limit
from meshflow.core.membership.membership_settings import MembershipSettings
from meshflow.core.membership.neighbours import Neighbours
from meshflow.core.membership.suspicion import CUT_OFF_QUORUM, MAX_CONFIRMATIONS, Suspicions
from meshflow.core.membership.view import MAX_INCARNATION, View, is_acceptable, is_living, is_newer
from meshflow.core.worker.recent import Recent
from meshflow.ids import NodeId
from meshflow.protocol.client_messages import Drain
from meshflow.protocol.effects import Effect, Emit, Forget, Send
from meshflow.protocol.events import (
    MemberDied,
    MemberJoined,
    MemberLeft,
    MemberSuspected,
    MemberUpdated,
    OutdatedRefused,
    Refusal,
    Refuted,
    StrangerRefused,
)
from meshflow.protocol.member import Member, Status
from meshflow.protocol.messages import Gossip, News, Verdict
from meshflow.protocol.structs import replace

_LATE_DATA_S = 120.0
"""Data that was sent into a broken connection may still arrive during this time, because TCP repeats it after pauses
that double up to this value."""

_MAX_REFUSED = 100

_MIN_STOPS, _MAX_STOPS, _LOST_S, _RECENT_S = 3, 100, 2.0, 10.0
"""A node is starved if it was late by so much in the recent time. A timer shows about half of a stop."""

_DEAF_ROUNDS = 20
"""The number of probe intervals in which a suspect that sends messages must also refute."""

_MAX_ACCUSERS = MAX_CONFIRMATIONS + 1 + CUT_OFF_QUORUM
"""The maximum number of accusers in a case, so no more accusers of a verdict are read."""


_NO_NEWS = News()


class Beliefs:
    """The view of one node, and the rules for its changes."""

    def __init__(self, me: Member, settings: MembershipSettings, rng: random.Random, known: Iterable[Member]) -> None:
        self.view = View(me, settings, known)
        self.suspicions = Suspicions(settings)
        self.queue = GossipQueue()
        self.neighbours = Neighbours(me.id, rng, [member.id for member in self.view.living() if member.id != me.id])
        self.rotation = self.neighbours.rotation
        self.health = LocalHealth(settings.max_health_score if settings.has_lifeguard else 0)
        self.cut_off: dict[NodeId, float] = {}
        """Living members to which the connection of this node broke, and that have not answered a probe since; with the
        time of the break."""
        self.deaf: dict[NodeId, tuple[float, float]] = {}
        """The members that talk as if they had not heard this node, with the first and the last time of that."""
        self.relayed_at: dict[NodeId, float] = {}
        """The last time at which a member answered a probe through a helper, which may be this node."""
        self._contact_at: dict[NodeId, float] = {}
        self._back_at: dict[NodeId, float] = {}
        """The times at which members returned that this node had considered dead."""
        self._refused: Recent[NodeId, None] = Recent(_MAX_REFUSED)
        """The refused nodes that were already reported."""
        self._settings = settings
        self._my_id = me.id

    # --- what is known ---

    def is_living(self, member: NodeId) -> bool:
        """Whether `member` is known and neither dead nor gone."""
        record = self.view.members.get(member)
        return record is not None and is_living(record)

    def note_contact(self, sender: NodeId, now: float) -> None:
        """Note that `sender` has sent a message of any kind."""
        if sender in self.view.members:
            self._contact_at[sender] = now

    def rewind(self, now: float) -> None:
        """The clock was set back to `now`: times that are now in the future are replaced by `now`. Otherwise, a member
        that has died in the meantime would count as alive until these times."""
        for times in (self._contact_at, self._back_at, self.cut_off):
            times.update({member: now for member, at in times.items() if at > now})
        self.suspicions.rewind(now)

    def has_contact_since(self, member: NodeId, at: float) -> bool:
        """Whether `member` has sent a message after `at`. Its last messages may be read shortly after the end of its
        connection, and do not count."""
        data_ends_at = self.cut_off.get(member, -math.inf) + self._settings.hint_timeout_s
        return self._contact_at.get(member, -math.inf) > max(at, data_ends_at)

    def is_back_since(self, member: NodeId, at: float) -> bool:
        """Whether `member` was considered dead here, and has returned after `at`."""
        return self._back_at.get(member, -math.inf) > at

    def news_for(self, peer: NodeId) -> News:
        """The news for `peer`: first the claims about the peer itself, then the news that was sent least often."""
        limit = transmit_limit(self._settings.transmit_mult, self.view.living_count)
        subjects = self.queue.take(self._settings.max_updates, limit) if self.queue else []
        if self._must_notify(peer):
            subjects = [peer, *(subject for subject in subjects if subject != peer)]
        if not subjects:
            return _NO_NEWS
        records = [self.view.members[subject] for subject in subjects]
        return News(
            tuple([record for record in records if record.status is Status.ALIVE]),
            tuple([self.verdict(record) for record in records if record.status is not Status.ALIVE]),
        )

    def _must_notify(self, peer: NodeId) -> bool:
        record = self.view.members.get(peer)
        if record is None or record.status is Status.ALIVE:
            return False
        return record.status is not Status.SUSPECT or self._settings.has_lifeguard

    def verdict(self, record: Member) -> Verdict:
        """The verdict of this node about a member that is not alive."""
        case = self.suspicions.get(record.id)
        if case is None:
            return Verdict(record.id, record.incarnation, record.status)
        cut_off = tuple([accuser for accuser, is_cut_off in case.accusers.items() if is_cut_off])
        return Verdict(record.id, record.incarnation, record.status, tuple(case.accusers), cut_off)

    # --- what others say ---

    def apply_news(self, news: News, sender: NodeId, now: float) -> list[Effect]:
        """Process the news that `sender` passes on."""
        effects: list[Effect] = []
        for record in news.members:
            effects += self.apply_record(record, sender, now)
        if sender in self.view.members:
            for verdict in news.verdicts:
                effects += self._apply_verdict(verdict, sender, now)
        return effects

    def apply_record(self, record: Member, sender: NodeId, now: float) -> list[Effect]:
        """Process a member's record, which the member has spread or which is in the view of `sender`."""
        # Suspicion travels as verdicts, which name the accusers; a suspect in a view is a living member.
        status = Status.ALIVE if is_living(record) else record.status
        known = self.view.members.get(record.id)
        is_news = known is None or is_newer(record.incarnation, status, known)
        if not is_news and record.id != self._my_id:
            return []  # first, because this is true for nearly every record of a sync
        if not is_acceptable(record) or (sender != record.id and sender not in self.view.members):
            return []
        if record.is_foreign_to(self.view.me.mesh):
            return self._refuse(StrangerRefused(record, record.mesh))
        if record.is_outdated and self.view.me.build:  # Keepers have no build, and leave this to the nodes.
            effects = self._refuse(OutdatedRefused(record)) if is_living(record) else []
            return [*effects, Send(sender, Drain(0))] if sender == record.id else effects
        if status is Status.DEAD:
            return self._apply_death_claim(record, sender, now)
        if status is Status.LEFT:
            return self._apply_verdict(Verdict(record.id, record.incarnation, status), sender, now)
        if record.id == self._my_id:
            is_forged = self.view.me.incarnation < record.incarnation < MAX_INCARNATION
            return self._refute(record.incarnation, record.status, sender, now) if is_forged else []
        return self._become_known(record, sender, now) if known is None else self._become_alive(record, now)

    def _apply_verdict(self, verdict: Verdict, sender: NodeId, now: float) -> list[Effect]:
        known = self.view.members.get(verdict.id)
        if known is None or verdict.status is Status.ALIVE or not 0 <= verdict.incarnation < MAX_INCARNATION:
            return []
        if verdict.id == self._my_id:
            return self._refute(verdict.incarnation, verdict.status, sender, now)
        if verdict.status is not Status.LEFT and not self._may_judge(sender, known):
            return []
        if verdict.status is Status.SUSPECT:
            return self._apply_accusation(verdict, now)
        if not is_newer(verdict.incarnation, verdict.status, known):
            return []
        if verdict.status is Status.DEAD and not self.is_living(sender):
            return []  # a member that was cut off itself cannot know which members are dead
        is_doubtful = self._is_responsive(verdict.id, now) or self._is_just_back(sender, now)
        if verdict.status is Status.DEAD and is_living(known) and is_doubtful:
            return self.accuse(verdict.id, [(sender, False)], now)
        return self._become_gone(verdict.id, verdict.incarnation, verdict.status, now)

    def _may_judge(self, sender: NodeId, subject: Member) -> bool:
        """Invariant 8."""
        judge = self.view.members.get(sender)
        return judge is None or not judge.via or subject.is_behind(sender) or self.view.me.is_behind(sender)

    def _is_responsive(self, member: NodeId, now: float) -> bool:
        is_fresh = self.has_contact_since(member, now - self._settings.probe_interval_s)
        return is_fresh and member not in self.cut_off

    def _is_just_back(self, member: NodeId, now: float) -> bool:
        # The claim may be from the time when the sender was cut off, and considered unreachable members dead.
        return now < self._back_at.get(member, -math.inf) + _LATE_DATA_S

    def _apply_accusation(self, verdict: Verdict, now: float) -> list[Effect]:
        case = self.suspicions.get(verdict.id)
        if case is not None and case.incarnation == verdict.incarnation and not case.can_learn(bool(verdict.cut_off)):
            return []  # this is true for nearly every accusation when there are many
        return self._suspect(verdict.id, verdict.incarnation, self._accusers_in(verdict), now)

    def _accusers_in(self, verdict: Verdict) -> list[tuple[NodeId, bool]]:
        # Only living members count: accusers cannot be invented, and dead ones were cut off themselves.
        cut_off = verdict.cut_off[:_MAX_ACCUSERS]
        return [
            (accuser, accuser in cut_off) for accuser in verdict.accusers[:_MAX_ACCUSERS] if self.is_living(accuser)
        ]

    def _apply_death_claim(self, record: Member, sender: NodeId, now: float) -> list[Effect]:
        """Process the claim of a view that a member is dead. After a partition, each side claims this about all members
        of the other side, so the claim must not be believed at once. But if it is true, and the news was lost, this
        node must find out."""
        if record.id == self._my_id:
            return self._refute(record.incarnation, record.status, sender, now)
        known = self.view.members.get(record.id)
        if known is None or not is_living(known) or not is_newer(record.incarnation, Status.DEAD, known):
            return []
        effects: list[Effect] = []
        if self.is_living(sender) and self._may_judge(sender, known):
            effects = self._suspect(record.id, record.incarnation, [(sender, False)], now)
        verdict = Verdict(record.id, record.incarnation, Status.DEAD)
        return [*effects, Send(record.id, Gossip(News(verdicts=(verdict,))))]

    # --- what we find out ---

    def accuse(self, suspect: NodeId, accusers: Sequence[tuple[NodeId, bool]], now: float) -> list[Effect]:
        """Add accusers of a suspect, each with the information whether its connection to the suspect has also broken.
        The suspect is informed."""
        record = self.view.members.get(suspect)
        if record is None or not is_living(record):
            return []
        via = self.view.me.via
        if via and suspect != via[0].node and not record.is_behind(self._my_id):  # invariant 8
            return []
        effects = self._suspect(suspect, record.incarnation, accusers, now)
        return [*effects, *self._notify_accused(suspect)]

    def expire_suspicions(self, now: float) -> list[Effect]:
        """Declare suspects dead if their time to refute is over."""
        effects: list[Effect] = []
        for suspect in self.suspicions.due(now):
            case = self.suspicions.get(suspect)
            assert case is not None, f"a deadline without a case: {suspect!r}"
            talks, ignored_s = self.has_contact_since(suspect, case.started_at), case.ignored_s + now - case.started_at
            if talks:
                self.cut_off.pop(suspect, None)
                self.suspicions.prolong(suspect, now, ignored_s)
            if talks and ignored_s < _DEAF_ROUNDS * self._settings.probe_interval_s:
                effects += self._notify_accused(suspect)
                continue
            self.deaf |= {suspect: (now - ignored_s, now)} if talks else {}
            effects += self._become_gone(suspect, case.incarnation, Status.DEAD, now)
        return effects

    def answered(self, member: NodeId, sent_at: float) -> None:
        """`member` has answered a probe, possibly before the connection broke."""
        if member in self.cut_off and sent_at >= self.cut_off[member]:
            del self.cut_off[member]

    def forget_outdated(self, now: float) -> None:
        """Forget members that have been gone for a long time."""
        for member in self.view.outdated(now):
            self._forget(member)

    def update_self(self, changed: Member, now: float) -> None:
        """Replace this node's own record, and spread it."""
        self.view.put(changed, now)
        self.queue.add(changed.id)

    def _refuse(self, refusal: Refusal) -> list[Effect]:
        if refusal.member.id in self._refused:
            return []  # It tries again and again.
        self._refused.note(refusal.member.id, None)
        return [Emit(refusal)]

    # --- changes of mind, each named for the new belief ---

    def _become_known(self, record: Member, sender: NodeId, now: float) -> list[Effect]:
        if not self._make_room():
            return []
        effects: list[Effect] = []
        if sender == record.id:
            # It speaks from there now, so whoever had this address before is gone. Hearsay would not do: it might be
            # the old member of whom we hear late. Nor would one of several addresses, which other hosts may have too.
            for old in self.view.at_address(record.address):
                if old.id != self._my_id and _has_same_port(old, record):
                    effects += self._become_gone(old.id, old.incarnation, Status.DEAD, now, is_replaced=True)
        return [*effects, *self._become_alive(record, now)]

    def _become_alive(self, record: Member, now: float) -> list[Effect]:
        is_known, was_living = record.id in self.view.members, self.is_living(record.id)
        alive = record if record.status is Status.ALIVE else replace(record, status=Status.ALIVE)
        self.view.put(alive, now)
        self.suspicions.drop(alive.id)
        self.queue.add(alive.id)
        if was_living:
            return [Emit(MemberUpdated(alive))]
        if is_known:
            self._back_at[alive.id] = now
        self.neighbours.add(alive.id)
        return [Emit(MemberJoined(alive))]

    def _suspect(
        self, member: NodeId, incarnation: int, accusers: Sequence[tuple[NodeId, bool]], now: float
    ) -> list[Effect]:
        record = self.view.members[member]
        if not accusers or not is_living(record) or incarnation < record.incarnation:
            return []
        effects: list[Effect] = []
        if is_newer(incarnation, Status.SUSPECT, record):
            record = replace(record, incarnation=incarnation, status=Status.SUSPECT)
            self.view.put(record, now)
            self.suspicions.start(member, incarnation, self.view.living_count, now)
            effects = [Emit(MemberSuspected(record))]
        if self.suspicions.accuse(member, accusers, self._quorum(), now):
            self.queue.add(member)
        return effects

    def _quorum(self) -> int:
        # If all other connections of this node also broke, no member is left that could confirm this.
        others = self.view.living_count - 1
        return CUT_OFF_QUORUM if others > max(1, len(self.cut_off)) else 1

    def _become_gone(
        self, member: NodeId, incarnation: int, status: Status, now: float, *, is_replaced: bool = False
    ) -> list[Effect]:
        record = self.view.members[member]
        was_living = is_living(record)
        gone = replace(record, incarnation=incarnation, status=status)
        self.view.put(gone, now)
        self.queue.add(member)
        if not was_living:
            return []  # a member that died and left, or died twice, is reported once
        case = self.suspicions.get(member)
        has_crashed = is_replaced or member in self.cut_off or (case is not None and case.cut_off_count > 0)
        self.suspicions.drop(member)
        self.neighbours.remove(member)
        self.cut_off.pop(member, None)
        self._contact_at.pop(member, None)
        self._back_at.pop(member, None)
        return [Emit(MemberDied(gone, has_crashed) if status is Status.DEAD else MemberLeft(gone)), Forget(member)]

    def _refute(self, claimed: int, status: Status, sender: NodeId, now: float) -> list[Effect]:
        me = self.view.me
        if claimed < me.incarnation:
            # It was already refuted, and the sender does not know this.
            return [Send(sender, Gossip(News(members=(me,))))]
        self.health.worsen()
        if status is Status.DEAD:
            self._recover_from_isolation(now)
        me = replace(me, incarnation=claimed + 1)
        self.update_self(me, now)
        return [Emit(Refuted(me.incarnation)), Send(sender, Gossip(News(members=(me,))))]

    def _recover_from_isolation(self, now: float) -> None:
        """Other members considered this node dead, so it was cut off. Members that this node considers dead or suspect
        may only have been out of reach."""
        for member in self.view.dead():
            self.queue.drop(member)
        for suspect in self.suspicions.suspects():
            self.suspicions.prolong(suspect, now)

    def _notify_accused(self, member: NodeId) -> list[Effect]:
        if not self._settings.has_lifeguard:
            return []
        return [Send(member, Gossip(News(verdicts=(self.verdict(self.view.members[member]),))))]

    def _make_room(self) -> bool:
        members, limit = self.view.members, self._settings.max_members
        while len(members) >= limit and (oldest := self.view.oldest_tombstone()) is not None:
            self._forget(oldest)
        return len(members) < limit

    def _forget(self, member: NodeId) -> None:
        self.view.forget(member)
        self.queue.drop(member)
        self._contact_at.pop(member, None)
        self.deaf.pop(member, None)
        self.relayed_at.pop(member, None)


def _has_same_port(one: Member, other: Member) -> bool:
    """Behind a gateway, an address is a private one, which another host may have too."""
    is_private = bool(one.via or other.via)
    return one.addresses == other.addresses and (one.host == other.host or not is_private)


class LocalHealth:
    """How much a node trusts its own judgement of other nodes: a score from 0 (fully) to `max_score`.

    If a node misses answers, must refute suspicions, or has a late event loop, it is probably slow itself. It then
    gives other nodes more time: its probes take `score + 1` times as long. Each success reduces the score by one.

    Source: Lifeguard, Local Health Multiplier and LHA-Probe.
    """

    def __init__(self, max_score: int) -> None:
        self._max_score = max_score
        self.score = 0
        self._stops: deque[tuple[float, float]] = deque(maxlen=_MAX_STOPS)

    def note_stop(self, seconds: float, now: float) -> None:
        """The node could not run for this time."""
        self._stops.append((now, seconds))

    def is_starved(self, now: float) -> bool:
        """Whether it has often been unable to run lately. A few stops do not count, however long."""
        while self._stops and self._stops[0][0] <= now - _RECENT_S:
            self._stops.popleft()
        return len(self._stops) >= _MIN_STOPS and sum(seconds for _, seconds in self._stops) >= _LOST_S

    @property
    def multiplier(self) -> int:
        """The factor for probe intervals and timeouts."""
        return self.score + 1

    def improve(self) -> None:
        """A probe of this node was answered."""
        self.score = max(0, self.score - 1)

    def worsen(self) -> None:
        """Something went wrong, and this node itself may be the cause."""
        self.score = min(self._max_score, self.score + 1)
