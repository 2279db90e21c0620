"""The credit that a node has granted: how many more jobs each owner may send.

Credit is the total number of jobs granted since the first contact, so lost and duplicated messages do no harm. Jobs
that were granted but have not arrived are outstanding.

Invariants:
1. Owners that have offered work get credit in turns, for free slots. If none has offered work, the credit stays with
   the owner that was the last to send work, so that its next job needs no offer. An offer of another owner withdraws
   the credit that it needs.
2. An owner gets credit for more than the free slots only if it has more than one job for each node, and only for these
   additional jobs, because a job must not wait for a busy slot while another slot is free. But while others get such
   credit again and again, no slot becomes free, so an owner that was passed over `_MAX_PASSED` times gets it for all
   its jobs. It is granted in steps of at least a quarter.
3. Only owners that have offered work have an entry here, until they are gone. The work for a message does not grow with
   their number.
4. Of the owners that need credit, only those with the highest priority get some. Clients always take their turns,
   because tasks of any priority may wait for their calls. If the jobs of several users wait, the users share the credit
   first, and this rule chooses an owner for each user (`user_turns.py`).

Source: TCP's window, and when it is worth sending (RFC 1122, 4.2.3.3); the share of each node is that of guided
self-scheduling (Polychronopoulos & Kuck 1987).
"""

import math
from collections.abc import Callable, Iterator, Mapping

from meshflow.core.worker.user_turns import UserTurns
from meshflow.ids import NodeId
from meshflow.protocol.structs import Struct

_MAX_PASSED = 12
"""With fewer, a short backlog of another owner would send jobs to busy slots. With more, a small run waits longer."""


class _Owner(Struct, frozen=False):
    granted: int = 0
    received: int = 0
    share: int = 0
    """The number of jobs that wait at this owner for each node, rounded up. If it is not 0, the owner needs credit. It
    becomes 0 when the owner gets some."""
    priority: int | None = None
    """The highest priority of these jobs; None: the owner is a client."""
    users: Mapping[str, int] | None = None
    """As in `Offer`."""
    passed_count: int = 0
    """How often others have got credit since it began to need some."""
    turn: int = 0
    """The position of the owner in the order for extra credit that remains after an equal division. An owner that got
    some moves to the end."""
    granted_at: float = -math.inf
    """The time at which credit was last granted and sent; infinity: the current credit must be sent again now."""

    @property
    def outstanding(self) -> int:
        return max(0, self.granted - self.received)


class Credit:
    """The credit of each owner. `linger_s`: unused credit stays with an owner for at least this time before another one
    gets it. `job_counts` returns the number of jobs that this node has of each owner."""

    def __init__(self, linger_s: float, job_counts: Callable[[], Mapping[NodeId, int]] = dict) -> None:
        self.user_turns = UserTurns()
        self._job_counts = job_counts
        self._linger_s = linger_s
        self._owners: dict[NodeId, _Owner] = {}
        self._demanding: dict[NodeId, _Owner] = {}
        self._unused: dict[NodeId, _Owner] = {}
        """The owners with unused credit."""
        self._unsent: dict[NodeId, _Owner] = {}
        """The owners to which their totals must be sent."""
        self._busy = self.user_turns.waiting
        """Owners with more waiting jobs than the nodes with room have accepted, according to the latest news."""
        self._ahead = 0
        """The part of the unused credit that was granted beyond the free slots, at most."""
        self._turn = 0
        self._last: NodeId | None = None
        self._withdraw_at = math.inf

    def offered(
        self, owner: NodeId, share: int, priority: int | None = 0, users: Mapping[str, int] | None = None
    ) -> None:
        """The owner has `share` jobs for each node. If it already had credit for them, it has not received this, or its
        message was lost, so the totals are sent again. With 0 it has no more jobs, and its remaining credit goes to
        others at once."""
        entry = self._owners.setdefault(owner, _Owner())
        entry.priority, entry.users = priority, users
        self._note_backlog(owner, share)
        self._note_share(owner, entry, share)
        if not entry.share:
            entry.granted_at = -math.inf
        elif entry.outstanding:
            self._unsent[owner] = entry
            entry.granted_at = math.inf

    def arrived(
        self, owner: NodeId, count: int, share: int, priority: int | None = None, users: Mapping[str, int] | None = None
    ) -> None:
        """This number of jobs has arrived from the owner. `share` is as in `offered`; 0: no more jobs wait there.
        `priority` and `users` are those of the waiting jobs; without a priority, neither has changed."""
        entry = self._owners.get(owner)
        if entry is not None:
            entry.received += count
            if priority is not None and entry.priority is not None:
                entry.priority, entry.users = priority, users
            self._note_backlog(owner, share)
            self._note_share(owner, entry, share)
            self._last = owner
            if not entry.outstanding:
                self._unused.pop(owner, None)

    @property
    def has_backlog(self) -> bool:
        """Whether some owner still has waiting jobs, although they may run on any node. In this case, no node is
        idle."""
        return bool(self._busy)

    @property
    def backlog_count(self) -> int:
        """The number of such owners."""
        return len(self._busy)

    @property
    def top_priority(self) -> int | None:
        """The highest priority among such owners, without clients; None: there is no such owner."""
        priorities = [self._owners[owner].priority for owner in self._busy]
        return max([each for each in priorities if each is not None], default=None)

    @property
    def is_wanted(self) -> bool:
        """Whether an owner has jobs for which it has got no credit."""
        return any(owner not in self._unused for owner in self._demanding)

    def others_wait(self, owner: NodeId) -> bool:
        """Whether another owner than this one has waiting jobs."""
        return len(self._busy) > (owner in self._busy)

    def _note_backlog(self, owner: NodeId, share: int) -> None:
        entry = self._owners[owner]
        users = (entry.users or {"": entry.priority or 0}) if share > 0 else {}
        if users != self._busy.get(owner, {}):
            self.user_turns.update(owner, users)

    def _note_share(self, owner: NodeId, entry: _Owner, share: int) -> None:
        entry.share = max(0, share)
        if entry.share:
            self._demanding.setdefault(owner, entry)
        else:
            self._demanding.pop(owner, None)
            entry.passed_count = 0

    def may_wait(self, owner: NodeId, count: int = 1) -> bool:
        """Whether an arrived job with this number of tasks, for which no slot is free, was meant to wait here, at least
        in part. If not, it was sent while its credit, or that of another job, was being withdrawn. True for unknown
        owners."""
        self._ahead -= count
        return self._ahead > -count or owner not in self._owners

    def gone(self, owner: NodeId) -> None:
        """The owner is dead or has left; its credit is void."""
        for entries in (self._owners, self._demanding, self._unused, self._unsent):
            entries.pop(owner, None)
        self.user_turns.forget(owner)
        if self._last == owner:
            self._last = None

    def totals(self, owner: NodeId) -> tuple[int, int]:
        """The granted and the received jobs. The caller sends them with another message."""
        entry = self._owners.get(owner)
        if entry is None:
            return 0, 0
        self._unsent.pop(owner, None)
        return entry.granted, entry.received

    def unsent(self) -> Iterator[NodeId]:
        """Owners whose totals have changed since they were last sent."""
        return iter(self._unsent)

    def grant(self, free: int, ahead: int, now: float) -> None:
        """Grant credit for `free` slots, and for `ahead` jobs beyond them. `free` is negative if jobs wait for a slot.
        Unused credit counts as used."""
        for entry in self._unused.values():
            entry.granted_at = min(entry.granted_at, now)
        for entry in self._unsent.values():
            entry.granted_at = now  # owners cannot use credit that was not sent yet, because messages are collected
        self._allot(free, ahead, now)
        has_unserved = any(owner not in self._unused for owner in self._demanding)
        granted_at = [entry.granted_at for entry in self._unused.values()] if has_unserved else []
        self._withdraw_at = min(granted_at) + self._linger_s if granted_at else math.inf

    def _allot(self, free: int, ahead: int, now: float) -> None:
        unused = sum(entry.outstanding for entry in self._unused.values())
        unserved = sum(entry.share for owner, entry in self._demanding.items() if owner not in self._unused)
        if unserved and unused:
            unused -= self._withdraw(min(unserved, free + ahead) - (free - unused), now)
        self._ahead = max(0, min(self._ahead, unused))
        spare = free - unused
        if self._demanding:
            more = ahead + min(0, spare)
            self._distribute(
                max(0, spare), more if 4 * more >= ahead else 0, now
            )  # A smaller amount is not worth a message.
        elif self._last is not None and spare > 0:
            last = self._owners.get(self._last)
            if last is not None:
                self._add_credit(self._last, last, spare, now)

    def _distribute(self, spare: int, ahead: int, now: float) -> None:
        line, count_before = [*self._demanding.items()], len(self._demanding)
        users: dict[NodeId, str] = {}
        if len(line) > 1 and (spare or ahead):
            line.sort(key=lambda item: (item[0] in self._unused, item[1].turn))
            if self.user_turns.has_rivals:  # invariant 4
                clients = {owner for owner, entry in line if entry.priority is None}
                users = self.user_turns.choose([owner for owner, _ in line], clients, self._job_counts())
                line = [(owner, self._owners[owner]) for owner in users]
            else:
                top = max([entry.priority for _, entry in line if entry.priority is not None], default=0)
                line = [(owner, entry) for owner, entry in line if entry.priority in (top, None)]
        share, odd = divmod(spare, len(line))
        for index, (owner, entry) in enumerate(line):
            count = share
            if index < odd:
                count += 1
                self._turn += 1
                entry.turn = self._turn
            wanted = entry.share - (count if entry.passed_count >= _MAX_PASSED else max(1, count))
            more = max(0, min(wanted, -(-ahead // (len(line) - index))))
            ahead -= more
            self._ahead += more
            if count + more:
                self._add_credit(owner, entry, count + more, now)
                if users:
                    self.user_turns.end_turn(users[owner], owner)
        for entry in self._demanding.values() if len(self._demanding) < count_before else ():
            entry.passed_count += 1

    def _withdraw(self, count: int, now: float) -> int:
        """Withdraw up to `count` of the credit that owners have not used for `linger_s`. They have no work, even if
        they have sent offers."""
        withdrawn = 0
        for owner, entry in list(self._unused.items()):
            if withdrawn < count and entry.granted_at + self._linger_s <= now:
                less = min(entry.outstanding, count - withdrawn)
                withdrawn += less
                entry.granted -= less
                self._unsent[owner] = entry
                self._note_share(owner, entry, 0)
                if not entry.outstanding:
                    del self._unused[owner]
        return withdrawn

    def _add_credit(self, owner: NodeId, entry: _Owner, count: int, now: float) -> None:
        entry.granted = max(entry.granted, entry.received) + count
        entry.granted_at = now
        self._unused[owner] = self._unsent[owner] = entry
        self._note_share(owner, entry, 0)

    def deadline(self) -> float:
        """The time at which `grant` may be able to grant more without any input."""
        return self._withdraw_at
