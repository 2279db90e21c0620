"""The regular tasks of a node in the store, except managing runs: it registers itself, cleans the store, and starts
schedules."""

from collections.abc import Sequence

from meshflow.core.membership.membership import Membership
from meshflow.core.node_settings import NodeSettings
from meshflow.core.upkeep.node_list import NodeRegistry
from meshflow.core.upkeep.retention import Retention
from meshflow.core.upkeep.schedules import Calendar, Schedules
from meshflow.core.wall_clock import WallClock
from meshflow.ids import NodeId
from meshflow.protocol.asks import (
    NodeRegistration,
    OverlapCheck,
    PendingAsks,
    ScheduledCreation,
    ScheduleScan,
    StoreCleanup,
)
from meshflow.protocol.effects import Effect

UpkeepPurpose = NodeRegistration | StoreCleanup | ScheduleScan | OverlapCheck | ScheduledCreation


class Upkeep:
    """The machines that maintain the store. Each sends requests when it is due, and processes the answers."""

    def __init__(
        self,
        membership: Membership,
        asks: PendingAsks,
        registry: NodeRegistry,
        settings: NodeSettings,
        calendar: Calendar | None,
        wall: WallClock,
        now: float,
    ) -> None:
        self.cached_deadline = registry.cached_deadline
        self._membership = membership
        self._wall = wall
        self._registry = registry
        self._retention = Retention(asks, settings.retention, now)
        self._schedules = Schedules(membership.me.id, asks, calendar, now)

    def flush(self, now: float) -> list[Effect]:
        """Perform everything that is due."""
        self.cached_deadline.clear()
        me, alive, wall_at = self._membership.me, self._membership.nodes(), self._wall.at(now)
        effects = self._registry.flush(now, wall_at) + self._retention.flush(me, alive, now, wall_at)
        return effects + self._schedules.flush(me, alive, now)

    def deadline(self) -> float:
        """When `flush` is next due."""
        return min(self._registry.deadline(), self._retention.deadline(), self._schedules.deadline())

    def answered(self, purpose: UpkeepPurpose, answers: Sequence[object], now: float) -> tuple[list[Effect], list[str]]:
        """The store has performed the request for `purpose`. Returns the effects that follow, and addresses of nodes to
        contact."""
        self.cached_deadline.clear()
        wall_at = self._wall.at(now)
        match purpose:
            case NodeRegistration():
                return [], self._registry.answered(answers, now, wall_at)
            case StoreCleanup():
                self._retention.answered(answers, now)
                return [], []
            case _:
                return self._schedules.answered(purpose, answers, now, wall_at), []

    def leave(self, me: NodeId) -> Effect:
        """The node leaves, and is not registered any more."""
        return self._registry.leave(me)
