"""Measures how far this node is from the rest of its mesh, from its probes and downloads. The result is `Member.link`.

Both ends of a link measure the same delay. So the distance is that to the store, which owners need for every decision.

Invariants:
1. Only the best of several measurements counts, because a busy host or a full queue makes the others worse.
2. The result changes only by large steps, because each change is gossiped.
"""

import math
from collections import deque
from collections.abc import Mapping
from typing import NamedTuple

from meshflow.core.worker.recent import Recent
from meshflow.ids import NodeId
from meshflow.protocol.links import FAR_S, LEAST_MEASURED_BYTES, SLOW_BYTES_PER_S, SlowLink
from meshflow.protocol.member import Member, Status

_PROBE_COUNT = 5
_DOWNLOAD_COUNT = 3
"""So many downloads must be slow before a link without delay is."""

_LONGEST_S = 1.0
"""A later answer comes from a node that was stopped or cut off."""

_DELAY_WINDOW_S = 60.0
"""A round trip counts in its own window and in the next."""
_SPEED_WINDOW_S = 3600.0

_UPDATE_S = 0.5
_STEP = 1.5
_MAX_REMEMBERED = 64


class _Download(NamedTuple):
    started_at: float
    ended_at: float
    size_bytes: int


class _Speed(NamedTuple):
    at: float
    bytes_per_s: float


class _RoundTrips:
    """Those to one peer."""

    def __init__(self, now: float) -> None:
        self._began_at = now
        self._count = 0
        self._least_s = math.inf
        self._previous_s = math.inf

    @property
    def least_s(self) -> float:
        """Infinity: too few were measured. A single short one is proof enough."""
        counts = self._count >= _PROBE_COUNT or self._least_s < FAR_S
        return min(self._previous_s, self._least_s if counts else math.inf)

    def add(self, seconds: float, now: float) -> None:
        if self._count >= _PROBE_COUNT and now >= self._began_at + _DELAY_WINDOW_S:
            self._previous_s = self._least_s
            self._least_s = math.inf
            self._began_at = now
            self._count = 0
        self._count += 1
        self._least_s = min(self._least_s, seconds)


class LinkMeter:
    """For the node whose view has these `members`."""

    def __init__(self, members: Mapping[NodeId, Member]) -> None:
        self._members = members
        self._sent: Recent[tuple[NodeId, int], float] = Recent(_MAX_REMEMBERED)
        """When probes were sent. An answer may come after its probe has failed."""
        self._round_trips: dict[NodeId, _RoundTrips] = {}
        self._downloads: deque[_Download] = deque(maxlen=_MAX_REMEMBERED)
        self._speeds: deque[_Speed] = deque(maxlen=_MAX_REMEMBERED)
        self.due_at = math.inf
        """From when `link` may have another result."""

    def note_probe(self, target: NodeId, seq: int, now: float) -> None:
        """A probe is sent."""
        self._sent.note((target, seq), now)

    def note_answer(self, sender: NodeId, seq: int, now: float) -> None:
        """A probe was answered, perhaps by a helper."""
        took_s = now - self._sent.get((sender, seq), -math.inf)
        self._sent.drop((sender, seq))
        if took_s <= _LONGEST_S:
            if sender not in self._round_trips:
                self._round_trips[sender] = _RoundTrips(now)
                self.due_at = min(self.due_at, now)
            self._round_trips[sender].add(took_s, now)

    def needs_probes(self, peer: NodeId) -> bool:
        """Whether a peer seems far, and more probes must confirm this."""
        return peer in self._round_trips and not self._is_measured(peer)

    def _is_measured(self, peer: NodeId) -> bool:
        return peer in self._round_trips and self._round_trips[peer].least_s < math.inf

    def note_download(self, host: str, size_bytes: int, took_s: float, now: float) -> None:
        """Data has arrived from another host. Downloads that overlap have shared the link."""
        sources = [each for each in self._members.values() if each.host == host]
        if size_bytes < LEAST_MEASURED_BYTES or took_s <= 0 or not sources or any(each.link for each in sources):
            return
        self._downloads.append(_Download(now - took_s, now, size_bytes))
        together = [each for each in self._downloads if each.ended_at > now - took_s]
        span_s = now - min(each.started_at for each in together)
        self._speeds.append(_Speed(now, max(size_bytes / took_s, sum(each.size_bytes for each in together) / span_s)))

    def link(self, me: Member, now: float) -> SlowLink | None:
        """The link that the record of this node should have."""
        self.due_at = now + _UPDATE_S
        round_trip_s = self._round_trip_s(me)
        if round_trip_s is None:
            return me.link
        speeds = [each.bytes_per_s for each in self._speeds if each.at > now - _SPEED_WINDOW_S]
        bytes_per_s = max(speeds, default=0.0)
        margin = _STEP if me.link else 1.0
        is_narrow = round_trip_s > 0 and len(speeds) >= _DOWNLOAD_COUNT and bytes_per_s < SLOW_BYTES_PER_S * margin
        if round_trip_s * margin < FAR_S and not is_narrow:
            return None
        measured = SlowLink(round_trip_s, bytes_per_s)
        return me.link if me.link and all(map(_is_similar, me.link, measured)) else measured

    def _round_trip_s(self, me: Member) -> float | None:
        """0: this host has the only store. None: it is not known."""
        self._round_trips = {peer: each for peer, each in self._round_trips.items() if peer in self._members}
        others = [each for each in self._members.values() if each.status is Status.ALIVE and not each.is_keeper]
        store_hosts = {each.host: None for each in others if each.has_store}
        if [*store_hosts] == [me.host]:
            return 0.0
        measured = [each for each in others if each.host != me.host and self._is_measured(each.id)]
        if me.host not in store_hosts and (holders := [each for each in measured if each.has_store]):
            return min(self._round_trips[each.id].least_s for each in holders)
        round_trips_s = sorted(self._round_trips[each.id].least_s for each in measured)
        return round_trips_s[(len(round_trips_s) - 1) // 2] if measured else None


def _is_similar(old: float, new: float) -> bool:
    return old <= new * _STEP and new <= old * _STEP
