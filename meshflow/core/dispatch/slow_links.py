"""Which jobs are worth crossing a slow link (`Member.link`).

Invariants:
1. A job crosses a slow link only if that takes less time than the last job of its line would wait for the other nodes.
   This wait follows from how fast the line has moved, so it also grows while those nodes work for somebody else.
2. A job that only nodes behind such a link can run never waits.
3. Such a node gets one job at a time, and takes over no others in advance.
"""

import math
from collections.abc import Callable, Collection, Mapping

from meshflow.core.dispatch.queue import JobQueue, Waiting
from meshflow.ids import NO_NODE, NodeId
from meshflow.protocol.links import SlowLink
from meshflow.protocol.member import Member

ASSUMED_BYTES = 12_000_000
"""What a job moves if none of its kind has completed. For so much, a free slot elsewhere waits a tenth of a second."""

_ASSUMED_BYTES_PER_S = 2.5e6
"""The speed of a far link that no download has measured: 20 Mbit/s."""

_ROUND_TRIPS = 10
"""For a job, its code, its requests and its report."""

JobBytes = Callable[[Waiting, int], int]
"""The bytes of the inputs and results of a job, given those of its inputs at its home."""


class SlowLinks:
    """For the jobs of the owner `me`, which may be a client."""

    def __init__(self, me: NodeId) -> None:
        self.job_bytes: JobBytes = lambda _, input_bytes: max(input_bytes, ASSUMED_BYTES)
        self.links: dict[NodeId, SlowLink] = {}
        """Those of the members that have one."""
        self.waits_until = math.inf
        """When the node that `pop` has left without a job gets one."""
        self._me = me
        self._members: Mapping[NodeId, Member] = {}
        self._busy_until: dict[NodeId, float] = {}
        """When the link of each node will have carried the jobs that it has got."""

    def set_members(self, members: Mapping[NodeId, Member]) -> None:
        """Update the living members."""
        self._members = members
        self.links = {node: member.link for node, member in members.items() if member.link and member.slots}
        self._busy_until = {node: at for node, at in self._busy_until.items() if node in self.links}

    def applies(self, jobs: JobQueue, taker: NodeId, able: Collection[NodeId]) -> bool:
        """Whether the node must get its next job by `pop`. `able` are the nodes that match the jobs."""
        source = jobs.next_for(taker).holder
        if self._slow_end(taker, source) == NO_NODE:
            return taker in self.links and source != NO_NODE and self._has_near(NO_NODE, able)  # Invariant 3.
        return self._has_near(source, able)

    def pop(self, jobs: JobQueue, taker: NodeId, able: Collection[NodeId], now: float) -> Waiting | None:
        """The next job for such a node; None: it should leave the jobs to the others for now."""
        job, source, input_bytes = jobs.next_for(taker)
        end = self._slow_end(taker, source)
        if end != NO_NODE and self._has_near(source, able):
            link = self.links[end]
            transfer_s = self.job_bytes(job, input_bytes) / (link.bytes_per_s or _ASSUMED_BYTES_PER_S)
            queued_s = max(0.0, self._busy_until.get(end, now) - now)
            self.waits_until = jobs.waits_longer_at(queued_s + transfer_s + _ROUND_TRIPS * link.round_trip_s, now)
            if now < self.waits_until:
                return None
            self._busy_until[end] = now + queued_s + transfer_s
        jobs.pop(job)
        return job

    def _has_near(self, source: NodeId, able: Collection[NodeId]) -> bool:
        return any(self._slow_end(node, source) == NO_NODE for node in able)

    def _slow_end(self, taker: NodeId, source: NodeId) -> NodeId:
        """The node whose slow link lies between the two; NO_NODE: there is none. Without a source, the job comes from
        its owner."""
        members = self._members
        origin = members.get(source or self._me)
        if origin is not None and taker in members and members[taker].host == origin.host:
            return NO_NODE
        return next((node for node in (taker, source) if node in self.links), NO_NODE)
