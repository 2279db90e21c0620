"""Which owners get the credit of a node while the jobs of several users wait (`docs/internals/scheduling.md`)."""

from collections import Counter
from collections.abc import Container, Mapping, Sequence

from meshflow.ids import NodeId


class UserTurns:
    """The users whose jobs wait at each owner. A user is the name of an account; empty: the user is unknown."""

    def __init__(self) -> None:
        self.waiting: dict[NodeId, Mapping[str, int]] = {}
        """For each owner with waiting jobs, the highest priority of each user."""
        self._owner_counts = Counter[tuple[str, int]]()
        self._turns: dict[str, int] = {}
        self._owner_turns: dict[NodeId, dict[str, int]] = {}
        """When each owner has last got credit for each user."""
        self._turn = 0

    def update(self, owner: NodeId, users: Mapping[str, int]) -> None:
        """Replace the users of an owner. Empty: no jobs wait there."""
        self._owner_counts.update(users.items())
        self._owner_counts -= Counter(self.waiting.pop(owner, {}).items())
        if users:
            self.waiting[owner] = users
        elif not self.waiting:
            self._turns.clear()

    def forget(self, owner: NodeId) -> None:
        """The owner is gone."""
        self.update(owner, {})
        self._owner_turns.pop(owner, None)

    def count_other_owners(self, owner: NodeId, user: str, priority: int) -> int:
        """The number of further owners at which jobs of the user wait with this priority."""
        return self._owner_counts[user, priority] - (self.waiting.get(owner, {}).get(user) == priority)

    @property
    def users(self) -> list[str]:
        """The users whose jobs wait, once for each priority."""
        return [user for user, _ in self._owner_counts]

    @property
    def has_rivals(self) -> bool:
        """Whether the jobs of several users wait."""
        return len({user for user, _ in self._owner_counts}) > 1

    def choose(
        self, owners: Sequence[NodeId], clients: Container[NodeId], job_counts: Mapping[NodeId, int]
    ) -> dict[NodeId, str]:
        """One owner for each user, beginning with the user who has the fewest jobs on this node. The user's clients,
        and the owners with the user's highest priority, take turns."""
        candidates: dict[str, dict[NodeId, int]] = {}
        for owner in owners:
            for user, priority in self.waiting[owner].items():
                candidates.setdefault(user, {})[owner] = priority
        loads = self._estimate_loads(job_counts)
        chosen: dict[NodeId, str] = {}
        for user in sorted(candidates, key=lambda user: (loads.get(user, 0.0), self._turns.get(user, 0))):
            top = max((priority for owner, priority in candidates[user].items() if owner not in clients), default=0)
            turns = {
                owner: self._owner_turns.get(owner, {}).get(user, 0)
                for owner, priority in candidates[user].items()
                if owner not in chosen and (priority == top or owner in clients)
            }
            if turns:
                chosen[min(turns, key=turns.__getitem__)] = user
        return chosen

    def end_turn(self, user: str, owner: NodeId) -> None:
        """The owner has got credit for the user."""
        self._turn += 1
        self._turns[user] = self._owner_turns.setdefault(owner, {})[user] = self._turn

    def _estimate_loads(self, job_counts: Mapping[NodeId, int]) -> dict[str, float]:
        """Jobs do not name their users, so the jobs of each owner are divided as that owner divides its slots."""
        loads: dict[str, float] = {}
        for owner, count in job_counts.items():
            weights = {user: 1 / self._owner_counts[user, top] for user, top in self.waiting.get(owner, {}).items()}
            total = sum(weights.values())
            for user, weight in weights.items():
                loads[user] = loads.get(user, 0.0) + count * weight / total
        return loads
