"""The time of a *guest*: a node that will end soon, as in a batch job.

A guest counts down on its own clock, because the signals of batch systems differ between sites and versions. First it
drains. Shortly before its end it *cuts* the tasks that still run, and leaves. Their owners try them again.
Tasks with `resumes` are ended when the drain begins, and have until the cut to write their checkpoints.
"""

import math
import random

from meshflow.protocol.needs import Needs
from meshflow.protocol.structs import replace

IDLE_S = 300.0
"""A guest leaves after this time without work, unless it is given another one."""


def cut_lead_s(lifetime_s: float) -> float:
    """How long before its end a guest cuts its tasks."""
    return min(60.0, lifetime_s / 20)


def _drain_lead_s(lifetime_s: float) -> float:
    return min(300.0, lifetime_s / 10)


def longest_task_s(lifetime_s: float) -> int:
    """The longest duration that every new guest accepts. It leaves time to start, and to get the task."""
    return int(lifetime_s - cut_lead_s(lifetime_s) - _drain_lead_s(lifetime_s))


def needs_after_cut(needs: Needs, ran_s: float, lifetime_s: float) -> Needs | None:
    """The needs of a task that a guest has cut: twice the time that it had, but not more than a new guest has, unless
    it had that. None: it has run so briefly that nothing is learned."""
    if ran_s < _drain_lead_s(lifetime_s):
        return None
    longest_s = longest_task_s(lifetime_s)
    twice_s = max(1, int(2 * ran_s))
    wanted_s = twice_s if ran_s >= longest_s else min(twice_s, longest_s)
    return replace(needs, duration_s=max(wanted_s, needs.duration_s))


class Lifetime:
    """When a guest drains. It cuts its tasks at `cut_at`."""

    def __init__(self, lifetime_s: float, cut_at: float, idle_s: float, rng: random.Random, now: float) -> None:
        self.cut_at = cut_at
        self.long_work_s = 60.0
        """A large result is saved in the store if it would take this long to make it again, with the results before it.
        Saving all would overload the store."""
        self.alone_s = max(IDLE_S, idle_s)
        """After this time without a task and without a permanent node, it gives up the results that it holds."""
        self.reason = ""
        """Why it drains; empty: it need not."""
        # Jobs that have started together must not all save their values at once.
        self._drain_at = cut_at - _drain_lead_s(lifetime_s) * (1 + rng.random() / 2)
        self._idle_s = idle_s
        self._idle_since: float | None = now
        self._give_up_at = math.inf

    def update(self, now: float, *, is_idle: bool, is_alone: bool) -> None:
        """`is_idle`: the guest has no job, and has delivered all results. `is_alone`: it runs no task, and knows no
        permanent node."""
        self._give_up_at = min(self._give_up_at, now + self.alone_s) if is_alone else math.inf
        if now >= self._give_up_at:
            self.cut_at = min(self.cut_at, now)
            self.reason = f"it has found no permanent node for {self.alone_s:g} s"
        if not is_idle:
            self._idle_since = None
        elif self._idle_since is None:
            self._idle_since = now
        if not self.reason and now >= self.deadline():
            self.reason = "its time ends" if now >= self._drain_at else f"it has had no work for {self._idle_s:g} s"

    def deadline(self) -> float:
        """The next time at which something is due."""
        if self.reason:
            return min(self.cut_at, self._give_up_at)
        idle_at = math.inf if self._idle_since is None else self._idle_since + self._idle_s
        return min(self._drain_at, idle_at, self._give_up_at)
