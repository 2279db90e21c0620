"""How a keeper takes part in decisions about the layout.

The first living keeper makes proposals, and the voters of all hosts decide (`election.py`, `ballots.py`). If there is
no keyspace yet, the store decides who creates it.
"""

import random
from collections.abc import Callable, Collection
from typing import Protocol

from meshflow.ids import NodeId
from meshflow.keyspace.cluster import ballots, layouts
from meshflow.keyspace.cluster.election import Election
from meshflow.protocol.keyspace_messages import (
    Accepted,
    AskAccept,
    AskLayout,
    AskToKeep,
    AskVote,
    Decided,
    Keeper,
    Layout,
    Settled,
    Vote,
)

_ASK_S = 0.2
"""The pause between two attempts to become a keeper, or to found a keyspace."""

_LOST_S = 10.0
"""The time for missing keepers of other hosts that have the keys. After this time, the keyspace continues with the
saved keys."""

STARTUP_S = 2.0
"""For this time after its start, a keeper may not know all other keepers yet, and does not regard any as gone."""

_COMPARE_S = 5.0
"""The pause between two checks whether others know a newer layout."""

CoordinatorMessage = Accepted | AskAccept | AskLayout | AskToKeep | AskVote | Decided | Settled | Vote
SendMessage = Callable[[NodeId, CoordinatorMessage], None]


class Voter(Protocol):
    """The vote of this host."""

    layout: Layout
    """The newest layout that this voter knows to be decided."""

    def vote(self, ask: AskVote | AskAccept) -> ballots.Answer:
        """The answer of `ballots.vote`, with the memory from the disk."""

    def learn(self, layout: Layout) -> None:
        """This layout is decided."""

    def is_running(self, node: NodeId) -> bool:
        """Whether this keeper of the host is a running process, even if it sends no messages."""


class Coordinator:
    """The part of one keeper in the decisions about layouts.

    Args:
        me: this keeper, as the others know it.
        voter: the voter of this host.
        send: sends a message.
        bootstrap: called to decide the first layout; the result arrives as `Decided`.
        copies: the number of copies, without that of the leader.
    """

    def __init__(
        self,
        me: Keeper,
        voter: Voter,
        send: SendMessage,
        bootstrap: Callable[[Layout], None],
        rng: random.Random,
        copies: int,
    ) -> None:
        self.layout = Layout()
        """The newest layout that this keeper knows."""
        self.is_member = False
        """Whether this keeper is part of the layout."""
        self.alive: dict[NodeId, Keeper | None] = {me.node: me}
        """The present keepers; None: the keeper has not introduced itself yet."""
        self.leaving: set[NodeId] = set()
        self.copies = copies
        self._me = me
        self._voter = voter
        self._send = send
        self._bootstrap = bootstrap
        self._election = Election(me.node, rng)
        self._is_settled = False
        """Whether the right keepers have the keys."""
        self._awaited: dict[NodeId, float] = {}
        """The keepers that have disappeared, and the time until which they are expected back."""
        self._without_layout: set[NodeId] = set()
        """The keepers that report that there is no layout yet."""
        self._ask_at = self._compare_at = 0.0
        self._review_at = float("inf")
        self._began_at: float | None = None
        self._needs_review = True
        """Whether a new decision may be necessary."""
        self.is_waiting = False
        """Whether all keepers with the keys are silent, but may come back."""
        self.wanted: tuple[NodeId, ...] = ()
        """The keepers that should have the keys."""
        self._learn(voter.layout)

    @property
    def first(self) -> NodeId:
        """The keeper that proposes layouts: the first present keeper of the layout, or the first of the candidates if
        none is present."""
        present = (keeper.node for keeper in self.layout.keepers if keeper.node in self.alive)
        return next(present, min(self.alive))

    @property
    def staying(self) -> set[NodeId]:
        """The present keepers that can take over the keys."""
        return {node for node, keeper in self.alive.items() if keeper is None or keeper.voter} - self.leaving

    @property
    def has_majority(self) -> bool:
        """Whether most hosts of the layout are present."""
        voters = {keeper.voter for keeper in self.alive.values() if keeper is not None}
        return not self.layout.number or ballots.has_majority(self.layout, voters)

    def update_alive(self, alive: Collection[NodeId]) -> None:
        """The present keepers have changed."""
        known = {keeper.node: keeper for keeper in self.layout.keepers} | {self._me.node: self._me}
        self._awaited |= dict.fromkeys(set(self.alive).difference(alive), float("inf"))
        self.alive = {node: self.alive.get(node) or known.get(node) for node in dict.fromkeys((*alive, self._me.node))}
        self.leaving &= set(self.alive)
        self._without_layout &= set(self.alive)
        self._invalidate()

    def leave(self) -> None:
        """This keeper is about to end. The next `flush` tells the others, before any other message."""
        self.leaving.add(self._me.node)
        self._ask_at = 0.0
        self._invalidate()

    def handle(self, sender: NodeId, message: CoordinatorMessage) -> None:
        """Process a message from a keeper."""
        match message:
            case AskVote() | AskAccept():
                answer = self._voter.vote(message) if self._me.voter else None
                if answer is not None:
                    self._send(sender, answer)
            case Vote() | Accepted():
                result = self._election.handle(message)
                if result is not None:
                    self._broadcast(result)
            case AskLayout(number=number):
                if number < self.layout.number or not self.layout.number:
                    self._send(sender, Decided(self.layout))
                elif number > self.layout.number:
                    self._send(sender, AskLayout(self.layout.number))
            case Decided(layout=layout):
                if layout.number:
                    self._learn(layout)
                else:
                    self._without_layout.add(sender)
            case AskToKeep(keeper=keeper, is_leaving=is_leaving):
                known = self.alive.get(sender), sender in self.leaving
                if sender in self.alive and known != (keeper, is_leaving):
                    self.alive[sender] = keeper
                    self.leaving |= {sender} if is_leaving else set()
                    self._invalidate()
            case Settled(number=number):
                if number == self.layout.number:
                    self._is_settled = self._needs_review = True

    def flush(self, now: float) -> None:
        """Perform everything that is due."""
        if self._began_at is None:
            self._began_at = now
        if now >= self._compare_at:
            self._compare_at = now + _COMPARE_S
            for node in self.alive:
                if node != self._me.node:
                    self._send(node, AskLayout(self.layout.number))
        if now >= self._ask_at and (not self.is_member or self._me.node in self.leaving):
            self._ask_at = now + _ASK_S
            self._request_membership()
        if self._election.is_open and now >= self._election.deadline():
            self._election.close()
            self._needs_review = True
        if now >= self._review_at:
            self._review_at = float("inf")
            self._needs_review = True
        if self._awaited:
            awaited = {node: min(until, now + _LOST_S) for node, until in self._awaited.items()}
            self._awaited = {node: until for node, until in awaited.items() if now < until and node not in self.alive}
        if not self._needs_review or self.first != self._me.node or not self.layout.number:
            return
        if now < self._began_at + STARTUP_S and any(each.node not in self.alive for each in self.layout.keepers):
            return
        self._needs_review = False
        proposal = self._next_layout(now)
        if proposal is not None:
            ask = self._election.propose(self.layout, proposal, now)
            if ask is not None:
                self._broadcast(ask)

    def deadline(self) -> float:
        """The time at which `flush` must be called if nothing is received."""
        due = [self._compare_at, self._review_at]
        if not self.is_member or self._me.node in self.leaving:
            due.append(self._ask_at)
        if self._election.is_open:
            due.append(self._election.deadline())
        return min(due)

    # --- parts ---

    def _invalidate(self) -> None:
        """Something has changed that may require a new layout."""
        self._needs_review = True
        self.is_waiting = False
        self.wanted = layouts.wanted(self.layout, self.copies, self.leaving)

    def _broadcast(self, message: CoordinatorMessage) -> None:
        for node in self.alive:
            self._send(node, message)

    def _learn(self, layout: Layout) -> None:
        if layout.number <= self.layout.number:
            return
        self.layout = layout
        self.is_member = any(keeper.node == self._me.node for keeper in layout.keepers)
        self._voter.learn(layout)
        self._election.close()
        self._is_settled = False
        self.update_alive(list(self.alive))

    def _request_membership(self) -> None:
        if self.layout.number:
            self._broadcast(AskToKeep(self._me, self._me.node in self.leaving))
        else:
            others = [node for node in self.alive if node != self._me.node]
            for node in others:
                self._send(node, AskLayout(0))
            if self._me.voter and self._without_layout.issuperset(others):
                self._bootstrap(layouts.first(self._me))

    def _next_layout(self, now: float) -> Layout | None:
        """The next layout; None if no change is necessary."""
        layout = self.layout
        known = {keeper.node for keeper in layout.keepers}
        new = [
            keeper
            for node, keeper in self.alive.items()
            if keeper is not None and node not in known and node not in self.leaving
        ]
        gone = known - set(self.alive)
        if layouts.is_sharded(layout) and (known != gone or not new):
            return None
        self.is_waiting = gone.issuperset(layouts.holders(layout)) and self._may_return(now)
        if self.is_waiting:
            self._review_at = now + _ASK_S
            return None
        if new or gone:
            changed = layouts.changed(layout, gone, new)
            return changed if layouts.holders(changed) else None  # Only guests are left.
        return (
            layouts.moved(layout, self.wanted) if self._is_settled and self.wanted != layout.shards[0].nodes else None
        )

    def _may_return(self, now: float) -> bool:
        """Whether a missing keeper has all keys, and may only be suspended."""
        voters = {keeper.node: keeper.voter for keeper in self.layout.keepers}
        return any(
            self._voter.is_running(node) if voters.get(node) == self._me.voter else now < self._awaited.get(node, 0)
            for node in layouts.holders(self.layout)
        )
