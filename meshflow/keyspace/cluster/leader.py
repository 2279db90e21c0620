"""The leader of the keys: it sends its changes to the followers, and waits for them.

Invariants:
1. Actions that depend on a change (`when_safe`) happen after all holders of the keys have this change, in order.
2. A follower that is still copying the keys delays nobody. When it has almost all of them, everything waits for it,
   because otherwise it would never be complete under continuous writes. It becomes a holder when it has everything up
   to this moment.
"""

from collections import deque
from collections.abc import Callable, Collection, Iterator

from meshflow.ids import NodeId
from meshflow.keyspace.cluster.shard import Shard
from meshflow.protocol.keyspace_messages import Entry, Mark, ShardEntries

_RESEND_S = 0.3
"""If a follower does not confirm entries for this time, they are sent again. The time doubles with each attempt,
because large amounts of data take long. Data is only lost when a connection breaks."""

_MAX_LAG = 1000
"""When a learner lacks at most this number of entries, it becomes a holder, and answers wait for it."""

_UNKNOWN = -1
"""This value replaces a position that is not known yet: the follower should have the data from the start of the term,
but has not confirmed it."""


class _Follower:
    """The progress of one follower.

    Args:
        base: the position of the complete data that it was sent; `_UNKNOWN`: it was not sent any.
    """

    def __init__(self, base: int) -> None:
        self.base = self.sent = base
        self.acked = _UNKNOWN
        self.joined_at = 0
        """The position that the follower must reach before it counts as a holder. Earlier changes were answered without
        waiting for it."""
        self.acked_at = 0.0
        self.resend_s = _RESEND_S


class Leader:
    """The leader of one term.

    Args:
        holders: the other keepers with a complete copy.
    """

    def __init__(self, shard: Shard, term: int, holders: Collection[NodeId]) -> None:
        self.shard = shard
        self.is_paused = False
        """Whether changes are refused until the next layout."""
        self._before = shard.mark
        shard.mark = Mark(term, 0)
        self._entries: deque[Entry] = deque()
        self._dropped_count = 0
        """The number of dropped entries, which all followers have."""
        self._holders = {node: _Follower(_UNKNOWN) for node in holders}
        self._learners: dict[NodeId, _Follower] = {}
        shard.engine.keeps_log = bool(holders)
        self._waiting: deque[tuple[int, Callable[[], None], Callable[[], None] | None]] = deque()

    @property
    def position(self) -> int:
        """The position of the last entry."""
        return self.shard.mark.position

    def add(self, entry: Entry) -> None:
        """Add an entry for a change that was made."""
        self.shard.note(entry)
        self._entries.append(entry)
        self._drop()

    def when_safe(self, action: Callable[[], None], otherwise: Callable[[], None] | None = None) -> None:
        """Call `action` when all holders have the current data, or `otherwise` if this will never be known."""
        if self._waiting or not self.is_safe:
            self._waiting.append((self.position, action, otherwise))
        else:
            action()

    def step_down(self) -> None:
        """Stop leading, because another keeper leads now."""
        for _, _, otherwise in self._waiting:
            if otherwise is not None:
                otherwise()
        self._waiting.clear()

    @property
    def is_safe(self) -> bool:
        """Whether all holders have everything."""
        return all(each.acked == self.position for each in self._holders.values())

    @property
    def is_quiet(self) -> bool:
        """Whether there is nothing to wait for, and nothing to send."""
        return not self._learners and not self._waiting and self.is_safe

    # --- followers ---

    def add_learner(self, node: NodeId) -> None:
        """Add `node` as a learner. It is being sent the complete data."""
        self.shard.engine.keeps_log = True
        self._holders.pop(node, None)
        self._learners[node] = _Follower(self.position)

    def has_follower(self, node: NodeId) -> bool:
        """Whether this keeper is a holder or a learner."""
        return node in self._holders or node in self._learners

    def retain_followers(self, nodes: Collection[NodeId]) -> None:
        """Remove all followers except these."""
        for followers in (self._holders, self._learners):
            for node in [node for node in followers if node not in nodes]:
                del followers[node]
        self.shard.engine.keeps_log = bool(self._holders or self._learners)
        self._settle()

    def is_held_by(self, nodes: Collection[NodeId]) -> bool:
        """Whether each of these keepers has all answered changes, and will have all later ones."""
        return all(
            node in self._holders and self._holders[node].acked >= self._holders[node].joined_at for node in nodes
        )

    def has_all(self, nodes: Collection[NodeId]) -> bool:
        """Whether each of these keepers has all entries."""
        return all(node in self._holders and self._holders[node].acked == self.position for node in nodes)

    def acknowledge(self, node: NodeId, mark: Mark, now: float) -> None:
        """`node` has confirmed the entries up to `mark`."""
        follower = self._holders.get(node) or self._learners.get(node)
        if follower is None or mark.term != self.shard.mark.term:
            return
        follower.acked_at = now
        if mark.position > follower.acked:
            follower.acked = mark.position
            follower.resend_s = _RESEND_S
            follower.sent = max(follower.sent, follower.acked)
            if node in self._learners and follower.acked >= self.position - _MAX_LAG:
                self._holders[node] = self._learners.pop(node)
                follower.joined_at = self.position
            self._settle()

    def pending_entries(self, now: float) -> Iterator[tuple[NodeId, ShardEntries]]:
        """The messages to the followers."""
        for followers in (self._holders, self._learners):
            for node, follower in followers.items():
                is_silent = follower.acked < follower.sent and now - follower.acked_at > follower.resend_s
                if is_silent:
                    follower.resend_s *= 2
                    follower.sent = max(follower.acked, follower.base)
                if is_silent or follower.sent < self.position:
                    start = max(follower.sent, 0)
                    entries = tuple(self._entries)[start - self._dropped_count :]
                    term = self.shard.mark.term
                    yield node, ShardEntries(0, Mark(term, start), entries, self._before)
                    follower.sent, follower.acked_at = self.position, now

    def _settle(self) -> None:
        self._drop()
        safe = min((each.acked for each in self._holders.values()), default=self.position)
        while self._waiting and self._waiting[0][0] <= safe:
            _, action, _ = self._waiting.popleft()
            action()

    def _drop(self) -> None:
        followers = (*self._holders.values(), *self._learners.values())
        known = min((each.acked for each in followers), default=self.position)
        while self._dropped_count < known:
            self._entries.popleft()
            self._dropped_count += 1
