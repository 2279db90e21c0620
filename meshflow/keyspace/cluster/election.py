"""Proposes the next layout: the proposer of Paxos.

Several keepers may propose at the same time. Each tries again after a random pause until one layout is decided, which
may be that of another keeper.

Invariant: a ballot is never used for two proposals, because the rounds of a node only increase.
"""

import random

from meshflow.ids import NodeId
from meshflow.keyspace.cluster.ballots import has_majority
from meshflow.protocol.keyspace_messages import Accepted, AskAccept, AskVote, Ballot, Decided, Layout, Vote

_ROUND_S = 0.25
"""The maximum time for all answers. Voters write to their disks before they answer."""


class Election:
    """The part of one node in the decisions about layouts, one after the other."""

    def __init__(self, me: NodeId, rng: random.Random) -> None:
        self.is_open = False
        self._me = me
        self._rng = rng
        self._base = self._proposal = Layout()
        self._round = 0
        """The highest known number of a round."""
        self._ballot = Ballot()
        self._votes: dict[str, Vote] = {}
        self._accepted: set[str] = set()
        self._retry_at = 0.0

    def propose(self, base: Layout, proposal: Layout, now: float) -> AskVote | None:
        """Propose `proposal` as the successor of `base`. Must be called until there is a successor. Returns the
        messages for all keepers."""
        if self.is_open and self._base.number == base.number and now < self._retry_at:
            return None
        self.is_open = True
        self._base, self._proposal = base, proposal
        self._round += 1
        self._ballot = Ballot(self._round, self._me)
        self._votes.clear()
        self._accepted.clear()
        self._retry_at = now + _ROUND_S * (1 + self._rng.random())
        return AskVote(base, self._ballot)

    def deadline(self) -> float:
        """The time at which `propose` must be called again."""
        return self._retry_at

    def close(self) -> None:
        """End the election, because a newer layout is known, or its time is over."""
        self.is_open = False

    def handle(self, answer: Vote | Accepted) -> AskAccept | Decided | None:
        """Process an answer. Returns the messages for all keepers, if there are any."""
        self._round = max(self._round, answer.ballot.round)
        if not self.is_open or answer.number != self._base.number + 1 or answer.ballot != self._ballot:
            return None
        if isinstance(answer, Vote):
            return self._count(answer)
        self._accepted.add(answer.voter)
        return Decided(self._proposal) if has_majority(self._base, self._accepted) else None

    def _count(self, vote: Vote) -> AskAccept | None:
        had_majority = has_majority(self._base, self._votes)
        self._votes[vote.voter] = vote
        if had_majority or not has_majority(self._base, self._votes):
            return None
        before = max(self._votes.values(), key=lambda each: each.accepted)
        if before.layout is not None:
            self._proposal = before.layout
        return AskAccept(self._ballot, self._proposal)
