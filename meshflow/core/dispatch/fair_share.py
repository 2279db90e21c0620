"""Fair share: how many slots each user, workflow and workflow run uses, so that the next job goes to the smallest.

A dag run is charged to a path of *accounts*, from the widest to the narrowest. Each queue is counted separately,
because the slots that a workflow has on one queue are of no use to it on another.

Invariant: jobs are counted only while accounts compete, and then only those of the runs that have changed.
"""

from collections.abc import Callable, Mapping

from meshflow.ids import RunId, workflow_of
from meshflow.protocol.structs import Struct, field

SlotsInUse = Callable[[RunId], Mapping[str, int]]
"""The number of jobs of a dag run that take slots, by queue."""


class Account(Struct, frozen=False, eq=False):
    """A user, a workflow of a user, or a workflow run."""

    key: tuple[str, ...]
    loads: dict[str, int] = field(default_factory=dict)
    """The number of its jobs on nodes, by queue."""
    last_turn: int = 0
    """Larger for an account that has got a job more recently."""
    run_count: int = 0


class FairShare:
    """The accounts of the dag runs of one owner. A run that was not added has none."""

    def __init__(self, slots_in_use: SlotsInUse = lambda _: {}) -> None:
        self.paths: dict[RunId, list[Account]] = {}
        self.users: dict[RunId, Account] = {}
        """The first account of each path."""
        self.count_other_owners: Callable[[str, int], int] = lambda user, priority: 0
        """At how many other owners the jobs of a user wait with this priority."""
        self._slots_in_use = slots_in_use
        self._accounts: dict[tuple[str, ...], Account] = {}
        self._counted: dict[RunId, dict[str, int]] = {}
        self._changed: dict[RunId, None] = {}
        self._turn = 0

    def add(self, run: RunId, workflow: str, user: str = "") -> None:
        """Begin to count a dag run of the workflow with this name. `user` has no host."""
        path = self.paths[run] = []
        for key in ((user,), (user, workflow), (user, workflow, workflow_of(run))):
            path.append(self._accounts.setdefault(key, Account(key)))
            path[-1].run_count += 1
        self._counted[run], self.users[run] = {}, path[0]

    def remove(self, run: RunId) -> None:
        """Forget a dag run that has no waiting jobs."""
        self._set_counts(run, {})
        self._changed.pop(run, None)
        del self._counted[run], self.users[run]
        for account in self.paths.pop(run):
            account.run_count -= 1
            if not account.run_count:
                del self._accounts[account.key]

    def user_of(self, run: RunId) -> str:
        """The user of a dag run; empty: unknown."""
        return self.users[run].key[0] if run in self.users else ""

    def invalidate(self, run: RunId) -> None:
        """Jobs of the dag run may have started or ended."""
        self._changed[run] = None

    def charge(self, run: RunId, queue: str, count: int) -> None:
        """The dag run gets this number of further slots."""
        if run not in self.paths:
            return
        if run in self._changed and len(self.paths) > 1:
            self._recount()
        self._turn += 1
        self._counted[run][queue] = self._counted[run].get(queue, 0) + count
        for account in self.paths[run]:
            account.loads[queue] = account.loads.get(queue, 0) + count
            account.last_turn = self._turn

    def load(self, account: Account, queue: str) -> int:
        """The number of slots of a queue that the account uses."""
        if self._changed:
            self._recount()
        return account.loads.get(queue, 0)

    def load_in_mesh(self, user: Account, queue: str, priority: int) -> float:
        """An estimate, which assumes that the user gets as many slots from each other owner as from this one. With few
        slots, the load here is often zero, so a job that has ended counts half for one turn per other owner."""
        other_count = self.count_other_owners(user.key[0], priority)
        is_recent = self._turn - user.last_turn < other_count
        return max(self.load(user, queue), 0.5 * is_recent) * (1 + other_count)

    def total_load(self, account: Account) -> int:
        """The number of slots of all queues that the account uses."""
        if self._changed:
            self._recount()
        return sum(account.loads.values())

    def _recount(self) -> None:
        changed, self._changed = self._changed, {}
        for run in changed:
            self._set_counts(run, self._slots_in_use(run))

    def _set_counts(self, run: RunId, counts: Mapping[str, int]) -> None:
        before, self._counted[run] = self._counted[run], dict(counts)
        for queue in {**before, **counts}:
            for account in self.paths[run]:
                account.loads[queue] = account.loads.get(queue, 0) + counts.get(queue, 0) - before.get(queue, 0)
