"""Failure detection, spreading of news, and joining, as one state machine without a socket or a clock.

Each node probes one neighbour per interval, in turns, and skips those that have just sent something. If one answers
neither directly nor through other members, it becomes suspect, and dead if it does not refute in time. Records and
verdicts are sent with probes and answers, and with gossip while there is news. Now and then two nodes compare digests
of their views, and dead members are contacted, so that lost news and partitions are repaired.

The shell must do the following:
1. It calls `handle` for every membership message, `note_contact` for everything else from an authenticated peer, and
   `flush` when `deadline()` has passed, after it has processed all received messages. It may call `flush` earlier or
   later.
2. It performs the effects in order. A `Send` to a member that cannot be reached is dropped. `Forget` closes the
   connections to a member, and a later `Send` or `SendTo` may open one again.
3. It calls `disconnected` when the peer has closed or reset a connection, or refused to open it again. It does not call
   it when it has closed the connection itself, for example after a missed heartbeat of the transport: a stopped or slow
   process must get the longer time.
4. If its event loop could not run for a while, it calls `loop_was_late` before `flush`, before or after it has
   processed the received messages.

Invariants beside those of `beliefs.py` and `probes.py`:
1. A node that is alone, or whose seeds are not alive, continues to contact its seeds.
2. Time in which this node did not run does not count against others: all times inside come from a clock that stops
   meanwhile.
3. The messages per second and the connections of a node do not grow with the mesh, except while views differ.

Source: SWIM (DSN 2002), Lifeguard (arXiv 1707.00788). Sync by digests, hints and contacting the dead are ours.
"""

import math
import random
from collections.abc import Callable, Iterable, Sequence
from typing import TypedDict, Unpack, assert_never

from meshflow.core.membership.beliefs import Beliefs
from meshflow.core.membership.link_meter import LinkMeter
from meshflow.core.membership.links import Links
from meshflow.core.membership.membership_settings import MembershipSettings
from meshflow.core.membership.probes import PendingProbe, Probes
from meshflow.core.membership.view import MAX_RECORD_LENGTH, record_length
from meshflow.errors import UsageError
from meshflow.ids import NodeId
from meshflow.moved import former_names
from meshflow.protocol.effects import Effect, Send, SendTo
from meshflow.protocol.links import SlowLink
from meshflow.protocol.member import FolderClaims, Gateway, HostPath, Member, PoolOffer, Status
from meshflow.protocol.messages import (
    Gossip,
    MembershipMessage,
    News,
    Probe,
    ProbeAck,
    ProbeNack,
    ProbeRequest,
    Sync,
    Verdict,
)
from meshflow.protocol.replicas import ReplicaOffer
from meshflow.protocol.requests import Reach
from meshflow.protocol.structs import replace

MAX_SEEDS = 64
"""The limit is higher than any sensible number of seeds; further ones are ignored."""


_NACK_SHARE = 0.8
"""The part of the asker's waiting time after which a helper gives up, so that its nack arrives in time (Lifeguard)."""

_REVIVE_FACTOR = 3.0
"""The number of contacts for each dead member and interval by the whole mesh. With three, at least one happens in 19 of
20 intervals."""

_FRESH_ROUNDS = 2
"""Members that have sent a message within this number of probe intervals are not probed. More would save messages in
small meshes, but silent members would be detected later."""

_SMALL_MESH = 32
"""Each doubling of the members beyond this number gives the target of a probe one more `probe_interval_s`."""

_GATEWAY_PATIENCE = 8.0
"""The least factor for the time limits of probes that pass a gateway. They wait behind the pieces of large values, of
which a second is on its way in each direction."""

_ROUND_TRIP_MARGIN = 4.0
"""A probe waits for at least so many round trips of a slow link before it asks helpers, but no longer than
behind a gateway."""

_CHECK_ROUNDS = 3
"""The probe intervals that each step in the check of a link may take."""

_REACH_ROUNDS = 10
"""A node that no member has answered for so many probe intervals is alone."""

_DEAF_S = 60.0
"""For this time, a member that was found to be deaf is reported."""

_OPENING, _ANSWER, _CLOSING = 1, 2, 3
"""The steps of a sync."""

_SYNC_AGAIN_SHARE = 0.2
"""The part of the sync interval after which views are compared again if they differed. If this node has missed
something, it may have missed more, for example when many nodes start at once."""


class MemberFields(TypedDict, total=False):
    """The fields of its own record that a node may change while it runs."""

    address: str
    further_hosts: tuple[str, ...]
    name: str
    host: str
    queues: tuple[str, ...]
    slots: int
    store: str
    has_store: bool
    store_generation: int
    replica: ReplicaOffer | None
    is_draining: bool
    resources: str
    pools: tuple[PoolOffer, ...]
    ailment: str
    client_folders: tuple[HostPath, ...]
    limits: tuple[str, ...]
    folder_claims: FolderClaims | None
    via: tuple[Gateway, ...]
    link: SlowLink | None


@former_names(heard_from="note_contact")
class Membership:
    """One node's part in the membership protocol. Peer input never raises."""

    def __init__(
        self, me: Member, settings: MembershipSettings, rng: random.Random, known: Iterable[Member] = ()
    ) -> None:
        """Start with `me` and, if others are known already, with `known`.

        Raises:
            UsageError: the record of `me` is longer than peers accept.
        """
        _check_length(me)
        self._settings = settings
        self._rng = rng
        self._beliefs = Beliefs(me, settings, rng, known)
        self._probes = Probes(settings.max_pending_probes)
        self._seeds = Seeds(settings.join_retry_s, settings.join_retry_max_s)
        self.members = self._beliefs.view.members
        """All known members: `{NodeId: Member}`. This includes this node, and members that died or left recently. Must
        not be changed."""
        self.links = Links(_CHECK_ROUNDS * settings.probe_interval_s)
        self.meter = LinkMeter(self.members)
        self.cached_deadline = self.links.cached_deadline
        self._heard_at = -math.inf
        """The time of the last message which shows that a member reaches this node, and takes it for alive."""
        self._has_peers = False
        """Whether there was another member at the last flush. A node that is alone has nothing to do."""
        self._has_left = False
        self._lost_s = 0.0
        """The time during which this node did not run, in seconds."""
        self._probe_at = self._gossip_at = self._sync_at = self._revive_at = 0.0

    @property
    def me(self) -> Member:
        """This node's own record."""
        return self._beliefs.view.me

    def alive(self) -> list[Member]:
        """Members that are alive or suspect, including this node, in the order in which they became known. The list is
        shared until the view changes, so the caller must not change it."""
        return self._beliefs.view.living()

    def reach(self, now: float) -> Reach:
        """From where this node gets messages."""
        since = self._own_time(now) - _REACH_ROUNDS * self._settings.probe_interval_s
        hosts = {each.host for each in self.nodes() if each.status is Status.ALIVE and each.id != self.me.id}
        if hosts and self._heard_at >= since:
            return Reach.HOST if hosts == {self.me.host} else Reach.MESH
        is_stranger = self._heard_at == -math.inf and self._seeds.are_given
        return Reach.NONE if is_stranger or not self.me.has_store else Reach.ALONE

    def deaf(self, now: float) -> list[Member]:
        """The members whose messages have lately come, although they got none."""
        since, least_s = self._own_time(now) - _DEAF_S, _REACH_ROUNDS * self._settings.probe_interval_s
        found = [peer for peer, (first, last) in self._beliefs.deaf.items() if last > max(since, first + least_s)]
        return [self.members[peer] for peer in found if self.members[peer].status is not Status.LEFT]

    def had_cut_link(self, member: NodeId, within_s: float, now: float) -> bool:
        """Whether some node has needed a helper to reach `member` within this time."""
        return self._beliefs.relayed_at.get(member, -math.inf) > self._own_time(now) - within_s

    def was_absent(self, member: Member, within_s: float, now: float) -> bool:
        """Whether `member` is not alive, or has returned from the dead within this time."""
        is_back = self._beliefs.is_back_since(member.id, self._own_time(now) - within_s)
        return is_back or member.status is not Status.ALIVE

    def may_seem_dead(self, silent_s: float) -> bool:
        """Whether another node may have declared this node dead if it was silent for this time."""
        return silent_s >= self._settings.suspicion_mult * self._settings.probe_interval_s and len(self.nodes()) > 1

    def is_starved(self, now: float) -> bool:
        """Whether this node has often been unable to run lately."""
        return self._beliefs.health.is_starved(now)

    # --- commands ---

    def nodes(self) -> list[Member]:
        """The members that take part in runs. Keepers only store keys."""
        return [member for member in self.alive() if not member.is_keeper]

    def join(self, addresses: Sequence[str], now: float) -> list[Effect]:
        """Contact the nodes at these addresses, now and until they are members. One address is enough."""
        self._seeds.add([address for address in addresses if address != self.me.address], self._own_time(now))
        return self.flush(now)

    def contact(self, addresses: Iterable[str]) -> list[Effect]:
        """Contact the nodes at those addresses once, unless they are known here. Members that died recently are known,
        and are contacted one by one (`_revive`)."""
        known = {member.address: None for member in self.members.values()}
        unknown = [address for address in dict.fromkeys(addresses) if address not in known]
        return [] if self._has_left else [SendTo(address, self._sync_request()) for address in unknown]

    def update_self(self, now: float, **fields: Unpack[MemberFields]) -> list[Effect]:
        """Change this node's own record, and spread it.

        Raises:
            UsageError: the record would be longer than peers accept; nothing was changed.
        """
        changed = replace(self.me, incarnation=self.me.incarnation + 1, **fields)
        _check_length(changed)
        self._beliefs.update_self(changed, self._own_time(now))
        return self.flush(now)

    def move(self, address: str, now: float) -> None:
        """Set a new address of this node. The next `update_self` spreads it."""
        self.cached_deadline.clear()
        self._beliefs.update_self(replace(self.me, address=address), self._own_time(now))

    def leave(self, now: float) -> list[Effect]:
        """Inform several peers at once that this node leaves. They inform the others. From then on, this node sends
        nothing."""
        self.cached_deadline.clear()
        self._has_left = True
        self._beliefs.update_self(replace(self.me, status=Status.LEFT), self._own_time(now))
        goodbye = Gossip(News(verdicts=(Verdict(self.me.id, self.me.incarnation, Status.LEFT),)))
        return [Send(peer, goodbye) for peer in self._beliefs.rotation.sample(self._settings.leave_fanout)]

    def loop_was_late(self, seconds: float, now: float, worked_s: float = 0.0) -> None:
        """This node could not run for `seconds`. It trusts itself less, and the silence of others during this time does
        not count. `worked_s` is its CPU time since it was last late, which may explain this."""
        self.cached_deadline.clear()
        if self._settings.has_lifeguard and seconds >= self._settings.late_s:
            self._lost_s += seconds
            if worked_s < seconds:
                self._beliefs.health.note_stop(seconds - worked_s, now)
            self._probes.rewind(self._own_time(now), seconds)
            self._beliefs.rewind(self._own_time(now))
            self._beliefs.health.worsen()

    # --- input ---

    def note_contact(self, sender: NodeId, now: float) -> None:
        """An authenticated message of another kind has come from `sender`, so `sender` is alive."""
        self._beliefs.note_contact(sender, self._own_time(now))

    def note_download(self, host: str, size_bytes: int, took_s: float, now: float) -> None:
        """A value or a file has arrived from a host."""
        if host != self.me.host:
            self.meter.note_download(host, size_bytes, took_s, now)

    def disconnected(self, peer: NodeId, now: float) -> list[Effect]:
        """The connection to `peer` broke. Probe it at once, with a short time limit; a neighbour also through
        others."""
        self.cached_deadline.clear()
        now = self._own_time(now)
        if self._has_left or peer == self.me.id or not self._beliefs.is_living(peer):
            return []
        self._beliefs.cut_off.setdefault(peer, now)
        if self._probes.is_hint_pending(peer):
            return []
        lasts_s = self._settings.hint_timeout_s * self._beliefs.health.multiplier
        probe = self._probes.open(peer, now, lasts_s, is_hint=True)
        if probe is None:
            return []
        # Helpers would find their connections refused too, and ask others, until all members have asked.
        helpers = self._helpers(peer) if peer in self._beliefs.neighbours else []
        return [self._probe(probe), *self._probe_indirectly(probe, helpers, now)]

    def handle(self, sender: NodeId, message: MembershipMessage, now: float) -> list[Effect]:
        """Process a message from `sender`, which may not be a member. Like any other message, it is a sign of life."""
        self.cached_deadline.clear()
        now = self._own_time(now)
        if self._has_left or sender == self.me.id:
            return []
        self._beliefs.note_contact(sender, now)
        match message:
            case Probe(seq=seq, news=news):
                effects = self._beliefs.apply_news(news, sender, now)
                effects.append(Send(sender, ProbeAck(seq, self._beliefs.news_for(sender))))
            case ProbeAck(seq=seq, news=news):
                effects = self._beliefs.apply_news(news, sender, now)
                self.meter.note_answer(sender, seq, now + self._lost_s)
                if (probe := self._probes.acked(seq, sender)) is not None:
                    self._note_answerer(probe, sender, now)
                    effects += self._succeed(probe)
            case ProbeRequest(news=news):
                effects = [*self._beliefs.apply_news(news, sender, now), *self._probe_for(sender, message, now)]
            case ProbeNack(seq=seq, is_cut_off=is_cut_off):
                effects = []
                self._probes.nacked(seq, sender, is_cut_off)
            case Gossip(news=news):
                effects = self._beliefs.apply_news(news, sender, now)
            case Sync():
                effects = self._apply_sync(sender, message, now)
            case _:
                assert_never(message)
        if sender not in self.members and not isinstance(message, Sync):
            effects.append(Send(sender, self._sync_request()))  # if it is a member, its answer will introduce it
        elif _accepts(message, self.me.id):
            self._heard_at = now
        elif sender in self.members and self.members[sender].status is Status.DEAD:
            self._beliefs.deaf[sender] = self._beliefs.deaf.get(sender, (now,))[0], now
            self.links.expect(sender)  # If it is back instead, it will pass the check.
        return effects

    # --- time ---

    def deadline(self) -> float:
        """The time at which `flush` is next due; infinity: never."""
        if self._has_left:
            return math.inf
        beliefs = self._beliefs
        own_at = min(
            self._probes.next_at(),
            beliefs.suspicions.next_at(),
            self._revive_at if beliefs.view.oldest_tombstone() else math.inf,
            self._seeds.next_at(),
            self.links.deadline(),
        )
        if beliefs.rotation:
            own_at = min(own_at, self._probe_at, self._sync_at, self._gossip_at if beliefs.queue else math.inf)
        at = own_at + self._lost_s
        # After rounding, `flush` must find something due at this time. Otherwise, the shell would call it forever.
        return at if self._own_time(at) >= own_at else math.nextafter(at, math.inf)

    def flush(self, now: float) -> list[Effect]:
        """Perform everything that is due."""
        self.cached_deadline.clear()
        now = self._own_time(now)
        if self._has_left:
            return []
        if self._beliefs.rotation and not self._has_peers:
            self._start_timers(now)
        self._has_peers = bool(self._beliefs.rotation)
        effects: list[Effect] = []
        for probe in self._probes.due(now):
            if probe.has_asked:
                effects += self._fail(probe, now)
            else:
                effects += self._probe_indirectly(probe, self._helpers(probe.target), now)
        effects += self._beliefs.expire_suspicions(now)
        effects += [effect for peer in self.links.due(now) for effect in self._check_link(peer, now)]
        if now >= self._probe_at:
            effects += self._open_round(now)
        if now >= self._sync_at:
            self._sync_at = now + self._settings.sync_interval_s
            effects += [Send(peer, self._sync_request()) for peer in self._sync_partners()]
        if now >= self._revive_at:
            effects += self._revive(now)
        if now >= self._seeds.next_at():
            seeds = self._seeds.take_due(now, self._beliefs.view.at_address)
            effects += [SendTo(address, self._sync_request()) for address in seeds]
        if now >= self._gossip_at and self._beliefs.queue:
            effects += self._spread(now)
        return effects

    tick = flush
    """Another name of `flush`, which programs use."""

    def _own_time(self, now: float) -> float:
        return now - self._lost_s

    def _start_timers(self, now: float) -> None:
        # At random within their intervals, so that nodes that met at the same time do not always act together.
        self._probe_at = now + self._rng.random() * self._settings.probe_interval_s
        self._sync_at = now + self._rng.random() * self._settings.sync_interval_s
        self._revive_at = now + self._rng.random() * self._settings.revive_interval_s

    # --- probing ---

    def _open_round(self, now: float) -> list[Effect]:
        settings, multiplier = self._settings, self._beliefs.health.multiplier
        self._probe_at = now + settings.probe_interval_s * multiplier
        target = self._silent_gateway(now) or self._beliefs.rotation.next()
        if target is None or self._has_recent_contact(target, now):
            return []
        factor = max(multiplier * self._patience(), *map(self._link_patience, (self.me, self.members[target])))
        lasts_s, asks_after_s = settings.probe_interval_s * factor, settings.probe_timeout_s * factor
        probe = self._probes.open(target, now, lasts_s, asks_after_s=asks_after_s)
        return [] if probe is None else [self._probe(probe)]

    def _silent_gateway(self, now: float) -> NodeId | None:
        """If it is dead, no other probe gets an answer, and its turn would come late."""
        if not self.me.via:
            return None
        gateway = self.me.via[0].node
        since = now - _REACH_ROUNDS * self._settings.probe_interval_s
        is_silent = self._beliefs.is_living(gateway) and not self._beliefs.has_contact_since(gateway, since)
        return gateway if is_silent else None

    def _link_patience(self, end: Member) -> float:
        """The least factor for the time limits of a probe from or to this member."""
        if end.via:
            return _GATEWAY_PATIENCE
        round_trip_s = end.link.round_trip_s if end.link else 0.0
        return min(_GATEWAY_PATIENCE, _ROUND_TRIP_MARGIN * round_trip_s / self._settings.probe_timeout_s)

    def _check_link(self, peer: NodeId, now: float) -> list[Effect]:
        if peer == self.me.id or not self._beliefs.is_living(peer):
            self.links.checked(peer, None)
            return []
        probe = self._probes.open(peer, now, 2 * self.links.pause_s, asks_after_s=self.links.pause_s)
        if probe is None:
            return []
        probe.is_check = True
        return [self._probe(probe)]

    def _note_answerer(self, probe: PendingProbe, answerer: NodeId, now: float) -> None:
        if self._shows_cut_link(probe, answerer, now) and probe.target in self.members:
            self._beliefs.relayed_at[probe.target] = now
        if probe.is_check:
            self.links.checked(probe.target, answerer)
        elif answerer != probe.target:
            self.links.expect(probe.target)
        if answerer == probe.target and self.members.get(answerer, self.me).status is Status.ALIVE:
            self._beliefs.deaf.pop(answerer, None)

    def _shows_cut_link(self, probe: PendingProbe, answerer: NodeId, now: float) -> bool:
        """Whether an answer shows that the target works, but has a cut link. A helper also vouches for a deaf member
        that still talks, so a helper's answer does not count while the target's messages arrive directly."""
        if answerer == probe.target:
            return probe.asker is not None
        since = now - _REACH_ROUNDS * self._settings.probe_interval_s
        return probe.target in self.links.relayed_from or not self._beliefs.has_contact_since(probe.target, since)

    def _has_recent_contact(self, target: NodeId, now: float) -> bool:
        # This is as good as an answer. In a small mesh, the member has often just probed this node, or answered.
        if now > self._heard_at + _CHECK_ROUNDS * self._settings.probe_interval_s:
            return False  # Only an answer shows that the messages of this node get out.
        if self.members[target].host != self.me.host and self.meter.needs_probes(target):
            return False
        is_alive = self.members[target].status is Status.ALIVE and target not in self._beliefs.cut_off
        return is_alive and self._beliefs.has_contact_since(
            target, now - _FRESH_ROUNDS * self._settings.probe_interval_s
        )

    def _probe(self, probe: PendingProbe) -> Effect:
        self.meter.note_probe(probe.target, probe.seq, probe.sent_at + self._lost_s)
        return Send(probe.target, Probe(probe.seq, self._beliefs.news_for(probe.target)))

    def _probe_indirectly(self, probe: PendingProbe, helpers: list[NodeId], now: float) -> list[Effect]:
        left_s = self._probes.ask(probe, helpers, now)
        return [
            Send(helper, ProbeRequest(probe.seq, probe.target, left_s, self._beliefs.news_for(helper)))
            for helper in helpers
        ]

    def _helpers(self, target: NodeId) -> list[NodeId]:
        # Suspects would hardly answer, and their missing nacks would count against the health of this node.
        count = self._settings.indirect_count
        drawn = self._beliefs.rotation.sample(2 * count, without=target)
        return [peer for peer in drawn if self.members[peer].status is Status.ALIVE][:count]

    def _probe_for(self, asker: NodeId, request: ProbeRequest, now: float) -> list[Effect]:
        """Probe a member for another one. If this is pointless, answer at once."""
        if request.target == self.me.id:
            return [Send(asker, ProbeAck(request.seq, self._beliefs.news_for(asker)))]
        probe = None
        if self._beliefs.is_living(request.target):
            lasts_s = _NACK_SHARE * min(max(request.timeout_s, 0.0), self._longest_probe_s())
            probe = self._probes.open(request.target, now, lasts_s, asker=(asker, request.seq))
        return [Send(asker, ProbeNack(request.seq))] if probe is None else [self._probe(probe)]

    def _longest_probe_s(self) -> float:
        return self._settings.probe_interval_s * (1 + self._settings.max_health_score) * self._patience()

    def _patience(self) -> float:
        """The factor for the time limits of regular probes. In a large mesh, some node is always late, and all pay for
        each false suspicion."""
        return 1.0 + math.log2(max(1.0, self._beliefs.view.living_count / _SMALL_MESH))

    def _succeed(self, probe: PendingProbe) -> list[Effect]:
        self._beliefs.answered(probe.target, math.inf if probe.is_hint else probe.sent_at)
        if probe.asker is not None:
            asker, seq = probe.asker
            return [Send(asker, ProbeAck(seq, self._beliefs.news_for(asker)))]
        if not probe.is_hint:
            self._beliefs.health.improve()
        return []

    def _fail(self, probe: PendingProbe, now: float) -> list[Effect]:
        self._probes.close(probe)
        if probe.is_check:
            self.links.checked(probe.target, None)
            return []
        # After a hint, only an answer counts. Other messages may have been sent before the connection broke.
        if not probe.is_hint and self._beliefs.has_contact_since(probe.target, probe.sent_at):
            return self._succeed(probe)
        is_cut_off = probe.target in self._beliefs.cut_off
        if probe.asker is not None:
            asker, seq = probe.asker
            return [Send(asker, ProbeNack(seq, is_cut_off))]
        # Without helpers, the cause is unknown. With helpers, a silent one suggests that this node is the cause.
        if not probe.is_hint and (probe.has_missed_nack or not probe.nacks):
            self._beliefs.health.worsen()
        cut_off_helpers = [(helper, True) for helper, answer in probe.nacks.items() if answer]
        return self._beliefs.accuse(probe.target, [(self.me.id, is_cut_off), *cut_off_helpers], now)

    # --- spreading, comparing, finding again ---

    def _spread(self, now: float) -> list[Effect]:
        self._gossip_at = now + self._settings.gossip_interval_s
        peers = self._beliefs.rotation.sample(self._settings.gossip_fanout)
        return [Send(peer, Gossip(self._beliefs.news_for(peer))) for peer in peers if self._beliefs.queue]

    def _sync_partners(self) -> list[NodeId]:
        """A node with a gateway cannot find a death by itself, and does not believe others like it."""
        return [self.me.via[0].node] if self.me.via else self._beliefs.rotation.sample(1)

    def _sync_request(self) -> Sync:
        return Sync(_OPENING, (self.me,), self._beliefs.view.digests())

    def _apply_sync(self, sender: NodeId, message: Sync, now: float) -> list[Effect]:
        effects: list[Effect] = []
        for record in message.members:
            effects += self._beliefs.apply_record(record, sender, now)
        if message.step == _ANSWER:
            self._sync_at = min(self._sync_at, now + _SYNC_AGAIN_SHARE * self._settings.sync_interval_s)
        if message.digests and message.step in (_OPENING, _ANSWER):
            effects += self._answer_sync(sender, message)
        return effects

    def _answer_sync(self, sender: NodeId, message: Sync) -> list[Effect]:
        """Send the differences, in messages of limited size. Each begins with this node's own record, because the
        receiver may not know this node, and claims of an unknown sender count only if they are about itself."""
        view, size = self._beliefs.view, self._settings.max_sync_members
        parts = view.differing(message.digests)
        if not parts:
            return []
        members = view.in_parts(parts)
        pages = [(self.me, *members[start : start + size]) for start in range(0, len(members), size)] or [(self.me,)]
        if message.step == _ANSWER:
            return [Send(sender, Sync(_CLOSING, page)) for page in pages]
        *others, last = pages
        return [
            *(Send(sender, Sync(_ANSWER, page)) for page in others),
            Send(sender, Sync(_ANSWER, last, view.digests())),
        ]

    def _revive(self, now: float) -> list[Effect]:
        """Contact a dead member, because it may be back. This happens at random, so that the whole mesh contacts each
        one a few times. A node behind a gateway cannot be contacted, and looks for its gateway itself."""
        self._revive_at = now + self._settings.revive_interval_s
        view = self._beliefs.view
        self._beliefs.forget_outdated(now)
        dead = [] if self.me.via else [each for each in view.dead() if not self.members[each].via]
        if not dead or self._rng.random() * view.living_count >= _REVIVE_FACTOR * len(dead):
            return []
        return [SendTo(address, self._sync_request()) for address in self.members[self._rng.choice(dead)].addresses]


class Seeds:
    """The addresses that a node uses to join, and the time at which each is due.

    If a seed is not the address of a living member, it is contacted repeatedly, less and less often. So a node can join
    even if its seed starts later. This also ends a partition that lasted so long that both sides have forgotten each
    other.
    """

    def __init__(self, retry_s: float, retry_max_s: float) -> None:
        self._retry_s = retry_s
        self._retry_max_s = retry_max_s
        self._due_at: dict[str, float] = {}
        self._delay_s: dict[str, float] = {}
        self._next_at = math.inf

    @property
    def are_given(self) -> bool:
        """Whether there are any."""
        return bool(self._due_at)

    def add(self, addresses: Iterable[str], now: float) -> None:
        """Contact these seeds from now on. Known ones are contacted again at once."""
        for address in addresses:
            if address in self._due_at or len(self._due_at) < MAX_SEEDS:
                self._plan(address, now, self._retry_s)

    def take_due(self, now: float, members_at: Callable[[str], Sequence[object]]) -> list[str]:
        """The seeds to contact now. Each is due again after a delay, which becomes longer each time. A seed with a
        living member is only checked again later; if it must be contacted then, the delay is short again."""
        found = []
        for address in [address for address, at in self._due_at.items() if at <= now]:
            if members_at(address):
                self._plan(address, now + self._retry_max_s, self._retry_s)
            else:
                delay_s = self._delay_s[address]
                self._plan(address, now + delay_s, min(2 * delay_s, self._retry_max_s))
                found.append(address)
        return found

    def next_at(self) -> float:
        """The time at which the first seed is due; infinity if there are none."""
        return self._next_at

    def _plan(self, address: str, at: float, next_delay_s: float) -> None:
        self._due_at[address] = at
        self._delay_s[address] = next_delay_s
        self._next_at = min(self._due_at.values())


def _accepts(message: MembershipMessage, me: NodeId) -> bool:
    """Whether the sender takes `me` for a member that is alive. Dead ones get messages too."""
    if isinstance(message, Sync):
        return message.step != _OPENING and all(
            each.id != me or each.status is Status.ALIVE for each in message.members
        )
    return not isinstance(message, ProbeNack) and all(verdict.id != me for verdict in message.news.verdicts)


def _check_length(me: Member) -> None:
    if record_length(me) > MAX_RECORD_LENGTH:
        raise UsageError(
            f"the texts in this node's record are {record_length(me)} characters long; expected at most"
            f" {MAX_RECORD_LENGTH}; serve fewer queues or give them shorter names"
        )
